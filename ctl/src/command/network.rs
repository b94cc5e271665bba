//! `ctl network`.

mod ls;

use std::net::{IpAddr, Ipv4Addr};
use std::process::ExitCode;

use anyhow::{anyhow, bail};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use shoal_proto::net::mtu::{self, MtuError};
use shoal_proto::net::{dual_stack, ip_range};
use shoal_proto::v1::{
    ConnectNetworkRequest, ContainerNetwork, CreateNetworkRequest, DisconnectNetworkRequest,
    NetworkSpec, PruneNetworksRequest, RemoveNetworkRequest,
};
use tonic::Code;

use super::container::lifecycle::warn;
use super::container::network::interface_of;
use super::container::options::pairs;
use super::inspect;
use super::prune::{Only, section};
use crate::client::Client;
use crate::ui::batch::Outcome;
use crate::ui::confirm::confirm;
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make a network that spans all nodes
    Create(Create),
    /// List the networks
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    /// Show all that is known of networks and who has which address, as JSON
    Inspect(Inspect),
    /// Remove networks that nothing uses
    #[command(visible_alias = "remove")]
    Rm {
        /// The networks
        #[arg(required = true, value_parser = NonEmptyStringValueParser::new())]
        networks: Vec<String>,
        /// What is not there is no failure
        #[arg(short, long)]
        force: bool,
    },
    /// Put a container of this node on a network, at once when it runs
    Connect(Connect),
    /// Take a container of this node off a network
    Disconnect {
        /// The network
        network: String,
        /// The container
        container: String,
        /// What is not there is no failure
        #[arg(short, long)]
        force: bool,
    },
    /// Remove all networks of no stack that nothing uses
    Prune(Prune),
}

/// Which are shown.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    named: inspect::Named,
    /// Show who is on them, which is so anyway
    #[arg(short, long, hide = true)]
    verbose: bool,
}

/// Which go.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Don't ask
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    only: Only,
}

#[derive(Debug, Args)]
pub(crate) struct Connect {
    /// Further names of the container there
    #[arg(long, value_name = "ALIAS", value_delimiter = ',')]
    alias: Vec<String>,
    /// Its address there [default: a free one]
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    ip: String,
    /// Its IPv6 address there, which goes with the other; instead of --ip, or to make sure of it
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    ip6: String,
    /// Its hardware address there [default: made of the address]
    #[arg(long, value_name = "MAC", default_value = "", hide_default_value = true)]
    mac_address: String,
    /// Further address there, which nobody else is told of
    #[arg(long, value_name = "ADDRESS")]
    link_local_ip: Vec<IpAddr>,
    /// Its default route goes by the network with the highest [default: 0]
    #[arg(
        long,
        value_name = "NUMBER",
        default_value_t = 0,
        hide_default_value = true,
        allow_hyphen_values = true
    )]
    gw_priority: i32,
    /// Of its interface there: com.docker.network.endpoint.ifname=NAME, or .sysctls=NAME=VALUE,…
    #[arg(long, value_name = "NAME=VALUE")]
    driver_opt: Vec<String>,
    /// The network
    network: String,
    /// The container
    container: String,
}

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Name of the network
    name: String,
    /// Its addresses, such as 10.1.0.0/24 [default: a free range of the cluster's]; with --ipv6 a
    /// second one says those of IPv6, such as fd00:1::/64
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    subnet: Vec<String>,
    /// The nodes' address on it [default: the first]; with --ipv6 the IPv6 address that goes with it
    /// may be given too
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    gateway: Vec<String>,
    /// There is always IPv4
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = ["true"])]
    ipv4: Option<String>,
    /// IPv6 beside IPv4: each address has a second one, in the same place of the IPv6 range
    #[arg(long)]
    ipv6: bool,
    /// Part of the subnet that addresses are given from [default: all of it]
    #[arg(long, value_name = "CIDR", default_value = "", hide_default_value = true)]
    ip_range: String,
    /// Address of the subnet that is never given: NAME=ADDRESS
    #[arg(long, value_name = "NAME=ADDRESS", value_parser = reserved)]
    aux_address: Vec<(String, String)>,
    /// Option: com.docker.network.driver.mtu=BYTES, or mtu=BYTES; the interfaces have less where
    /// the way between the nodes takes less
    #[arg(short = 'o', long = "opt", value_name = "NAME=VALUE", value_parser = option)]
    mtu: Option<u32>,
    /// No way out of the network
    #[arg(long)]
    internal: bool,
    /// Single containers may be on it; false: services alone
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_value_t = true,
        default_missing_value = "true",
        action = clap::ArgAction::Set
    )]
    attachable: bool,
    /// Label: NAME=VALUE
    #[arg(long)]
    label: Vec<String>,
    /// There is one kind of network; overlay and bridge are taken for it
    #[arg(short, long, value_parser = ["overlay", "bridge"], hide = true)]
    driver: Option<String>,
}

impl Create {
    fn spec(self) -> anyhow::Result<NetworkSpec> {
        let (subnet, subnet6) = by_family("--subnet", self.subnet)?;
        let (gateway, gateway6) = by_family("--gateway", self.gateway)?;
        let mut spec = NetworkSpec {
            name: self.name,
            labels: pairs(&self.label),
            subnet,
            gateway,
            internal: self.internal,
            attachable: self.attachable,
            enable_ipv6: self.ipv6,
            subnet6,
            mtu: self.mtu.unwrap_or_default(),
            ip_range: self.ip_range,
            aux_addresses: self.aux_address.into_iter().collect(),
            pairs: Vec::new(),
        };
        let without = [("--subnet", &spec.subnet6), ("--gateway", &gateway6)];
        let without = without.into_iter().find(|(_, text)| !self.ipv6 && !text.is_empty());
        if let Some((option, text)) = without {
            bail!("{option} {text} has no effect without --ipv6");
        }
        dual_stack::asked(&spec).map_err(|error| anyhow!("--subnet: {error}"))?;
        if !gateway6.is_empty() {
            let pair = dual_stack::gateway_pair(&spec, &gateway6)
                .map_err(|error| anyhow!("--gateway: {error}"))?;
            spec.pairs.extend(pair);
        }
        mtu::check(&spec).map_err(|error| anyhow!("--opt: {error}"))?;
        ip_range::range(&spec).map_err(|error| anyhow!("--ip-range: {error}"))?;
        Ok(spec)
    }
}

fn option(text: &str) -> Result<u32, MtuError> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    // Whether it is for IPv6 too is another option's to say.
    mtu::of_option(name, value, false)
}

fn reserved(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, address)) if address.parse::<Ipv4Addr>().is_ok() => {
            Ok((name.to_owned(), address.to_owned()))
        }
        _ => Err("want NAME=ADDRESS, with an IPv4 address".to_owned()),
    }
}

/// The one for IPv4 and the one for IPv6; each may be missing, and is empty then.
fn by_family(option: &str, given: Vec<String>) -> anyhow::Result<(String, String)> {
    let (mut first, mut second) = (String::new(), String::new());
    for text in given {
        let (own, family) = match text.contains(':') {
            true => (&mut second, "IPv6"),
            false => (&mut first, "IPv4"),
        };
        if !own.is_empty() {
            bail!("{option} {own} and {option} {text}: a network has one for {family}");
        }
        *own = text;
    }
    Ok((first, second))
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(create) => {
            let request = CreateNetworkRequest { spec: Some(create.spec()?) };
            let made = client.control.create_network(request).await?.into_inner();
            output::line(made.network.unwrap_or_default().id)?;
        }
        Command::Ls(args) => ls::ls(client, &args).await?,
        Command::Inspect(args) => return args.named.run(client, inspect::Kind::Network).await,
        Command::Connect(connect) => {
            let Connect { driver_opt, gw_priority, link_local_ip, .. } = &connect;
            let interface = interface_of(driver_opt, *gw_priority, link_local_ip)?;
            let network = ContainerNetwork {
                network: connect.network,
                address: connect.ip,
                mac_address: connect.mac_address,
                aliases: connect.alias,
                address6: connect.ip6,
                interface,
            };
            let request =
                ConnectNetworkRequest { container: connect.container, network: Some(network) };
            warn(client.containers.connect_network(request).await?);
        }
        Command::Disconnect { network, container, force } => {
            let request = DisconnectNetworkRequest { container, network };
            match client.containers.disconnect_network(request).await {
                Err(status) if force && status.code() == Code::NotFound => {}
                done => warn(done?),
            }
        }
        Command::Rm { networks, force } => return rm(client, networks, force).await,
        Command::Prune(args) => prune(client, &args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn prune(client: &mut Client, args: &Prune) -> anyhow::Result<()> {
    match args.force || confirm("all networks of no stack that nothing uses")? {
        true => remove_unused(client, &args.only).await,
        false => Ok(()),
    }
}

pub(super) async fn remove_unused(client: &mut Client, only: &Only) -> anyhow::Result<()> {
    let request = PruneNetworksRequest {
        until: only.until(),
        labels: only.labels(),
        without_labels: only.without_labels(),
    };
    let pruned = client.control.prune_networks(request).await?.into_inner();
    section("Networks", &pruned.names)
}

async fn rm(client: &mut Client, networks: Vec<String>, force: bool) -> anyhow::Result<ExitCode> {
    let mut outcome = Outcome::new();
    for network in networks {
        let removed = client.control.remove_network(RemoveNetworkRequest { network }).await;
        if force && removed.as_ref().is_err_and(|status| status.code() == Code::NotFound) {
            continue;
        }
        outcome.add(removed, |removed| removed.into_inner().name)?;
    }
    Ok(outcome.code)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        create: Create,
    }

    fn spec(words: &str) -> anyhow::Result<NetworkSpec> {
        let words = ["ctl", "back"].into_iter().chain(words.split_whitespace());
        Line::try_parse_from(words)?.create.spec()
    }

    #[test]
    fn a_subnet_is_for_the_family_that_it_is_of() {
        for (words, subnet, subnet6, gateway) in [
            ("", "", "", ""),
            ("--subnet 10.1.0.0/24 --gateway 10.1.0.9", "10.1.0.0/24", "", "10.1.0.9"),
            ("--ipv6", "", "", ""),
            ("--ipv6 --subnet 10.1.0.0/24", "10.1.0.0/24", "", ""),
            ("--ipv6 --subnet fd00:1::/64", "", "fd00:1::/64", ""),
            (
                "--ipv6 --subnet fd00:1::/64 --gateway fd00:1::9 --subnet 10.1.0.0/24 --gateway \
                 10.1.0.9",
                "10.1.0.0/24",
                "fd00:1::/64",
                "10.1.0.9",
            ),
            // The managers say what is wrong with it.
            ("--subnet ten", "ten", "", ""),
        ] {
            let spec = spec(words).unwrap();
            let shown = (spec.subnet.as_str(), spec.subnet6.as_str(), spec.gateway.as_str());
            assert_eq!(shown, (subnet, subnet6, gateway), "{words}");
            assert_eq!(spec.enable_ipv6, words.contains("--ipv6"), "{words}");
        }
    }

    #[test]
    fn an_mtu_and_what_of_the_subnet_is_given_are_asked_for() {
        for (words, mtu) in [
            ("", 0),
            ("-o com.docker.network.driver.mtu=1400", 1400),
            ("--opt mtu=1280 --ipv6", 1280),
        ] {
            assert_eq!(spec(words).unwrap().mtu, mtu, "{words}");
        }
        let words = "--subnet 10.9.0.0/16 --ip-range 10.9.5.0/24 --aux-address a=10.9.0.5 \
                     --aux-address b=10.9.0.6";
        let made = spec(words).unwrap();
        assert_eq!((made.subnet.as_str(), made.ip_range.as_str()), ("10.9.0.0/16", "10.9.5.0/24"));
        assert_eq!(made.aux_addresses.get("b").map(String::as_str), Some("10.9.0.6"));
        assert_eq!(made.aux_addresses.len(), 2);
        for (words, said) in [
            ("--opt encrypted", "can't be encrypted yet"),
            ("--opt mtu=100", "100 is not from 576 to 65535"),
            ("--opt mtu", "\"\" is not a number of bytes"),
            ("--opt mtu=1000 --ipv6", "--opt: 1000 is too small for IPv6, which needs 1280"),
            ("--ip-range 10.9.5.0/24", "--ip-range: 10.9.5.0/24 needs an IPv4 subnet"),
            ("--aux-address 10.9.0.5", "want NAME=ADDRESS"),
            ("--aux-address a=b", "want NAME=ADDRESS"),
        ] {
            let error = spec(words).unwrap_err().to_string();
            assert!(error.contains(said), "{words}: {error}");
        }
    }

    #[test]
    fn what_can_not_be_is_said_with_the_option() {
        for (words, said) in [
            ("--subnet fd00:1::/64", "--subnet fd00:1::/64 has no effect without --ipv6"),
            ("--gateway fd00:1::1", "--gateway fd00:1::1 has no effect without --ipv6"),
            (
                "--ipv6 --subnet fd00:1::/64 --subnet fd00:2::/64",
                "--subnet fd00:1::/64 and --subnet fd00:2::/64: a network has one for IPv6",
            ),
            (
                "--subnet 10.1.0.0/24 --subnet 10.2.0.0/24",
                "--subnet 10.1.0.0/24 and --subnet 10.2.0.0/24: a network has one for IPv4",
            ),
            ("--ipv6 --subnet fe80::/64", "--subnet: fe80::/64 has link-local addresses"),
            ("--ipv6 --subnet fd00:1::/64 --gateway fd00:1::2", "--gateway: fd00:1::2 does not go"),
            ("--ipv6 --gateway fd00:1::1", "--gateway: fd00:1::1 has no subnet"),
        ] {
            let error = spec(words).unwrap_err().to_string();
            assert!(error.starts_with(said), "{words}: {error}");
        }
    }
}
