//! Implements the `ctl network` subcommands.

mod check;
mod ls;

use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{anyhow, bail};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use shoal_proto::net::bridge::{self, Outcome};
use shoal_proto::net::mtu::{self, MtuError};
use shoal_proto::net::{dual_stack, ip_range};
use shoal_proto::v1::{
    ConnectNetworkRequest, ContainerNetwork, CreateNetworkRequest, DisconnectNetworkRequest,
    LanSpec, NetworkSpec, PruneNetworksRequest,
};
use tonic::Code;

use super::container::lifecycle::warn;
use super::container::network::interface_of;
use super::container::options::pairs;
use super::inspect;
use super::prune::{PruneFilter, print_deleted};
use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::confirm::confirm;
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Test the overlay network between nodes; exit with 1 if a path is broken
    Check(check::Check),
    /// Create a network that spans all nodes
    Create(Create),
    /// List networks
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    /// Display detailed information on networks, including allocated addresses
    Inspect(Inspect),
    /// Remove one or more unused networks
    #[command(visible_alias = "remove")]
    Rm {
        /// Network names or IDs
        #[arg(required = true, value_parser = NonEmptyStringValueParser::new())]
        networks: Vec<String>,
        /// Do not fail if a network does not exist
        #[arg(short, long)]
        force: bool,
    },
    /// Connect a container on this node to a network
    Connect(Connect),
    /// Disconnect a container on this node from a network
    Disconnect {
        /// Network name or ID
        network: String,
        /// Container name or ID
        container: String,
        /// Do not fail if the network or container does not exist
        #[arg(short, long)]
        force: bool,
    },
    /// Remove all unused networks that do not belong to a stack
    Prune(Prune),
}

/// Options for `ctl network inspect`.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    named: inspect::TypedInspect,
    /// Ignored; endpoints are always shown
    #[arg(short, long, hide = true)]
    verbose: bool,
}

/// Options for `ctl network prune`.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    only: PruneFilter,
}

#[derive(Debug, Args)]
pub(crate) struct Connect {
    /// Add a network-scoped alias for the container
    #[arg(long, value_name = "ALIAS", value_delimiter = ',')]
    alias: Vec<String>,
    /// IPv4 address [default: a free address]
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    ip: String,
    /// IPv6 address [default: a free address]
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    ip6: String,
    /// MAC address [default: derived from the IP address]
    #[arg(long, value_name = "MAC", default_value = "", hide_default_value = true)]
    mac_address: String,
    /// Add an alias for another container (CONTAINER[:ALIAS])
    #[arg(long, value_name = "CONTAINER")]
    link: Vec<String>,
    /// Add a link-local address, which is not advertised to other containers
    #[arg(long, value_name = "ADDRESS")]
    link_local_ip: Vec<IpAddr>,
    /// Gateway priority; the network with the highest value provides the default route [default: 0]
    #[arg(
        long,
        value_name = "NUMBER",
        default_value_t = 0,
        hide_default_value = true,
        allow_hyphen_values = true
    )]
    gw_priority: i32,
    /// Interface option: com.docker.network.endpoint.ifname=NAME or
    /// com.docker.network.endpoint.sysctls=NAME=VALUE,…
    #[arg(long, value_name = "NAME=VALUE")]
    driver_opt: Vec<String>,
    /// Network name or ID
    network: String,
    /// Container name or ID
    container: String,
}

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Name of the network
    name: String,
    /// Subnet in CIDR format (e.g. 10.1.0.0/24); with --ipv6, repeat for IPv6 (e.g. fd00:1::/64)
    /// [default: allocated from the cluster's pool]
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    subnet: Vec<String>,
    /// Gateway address; with --ipv6, repeat for IPv6 [default: the subnet's first address]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    gateway: Vec<String>,
    /// Ignored; IPv4 is always enabled
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = ["true"])]
    ipv4: Option<String>,
    /// Enable IPv6
    #[arg(long)]
    ipv6: bool,
    /// Allocate container addresses from a sub-range; with --ipv6, repeat for IPv6 [default: the
    /// entire subnet]
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    ip_range: Vec<String>,
    /// Reserve an address so that it is never allocated
    #[arg(long, value_name = "NAME=ADDRESS", value_parser = parse_aux_address)]
    aux_address: Vec<(String, String)>,
    /// Set a driver option: encrypted, mtu=BYTES (or com.docker.network.driver.mtu),
    /// com.docker.network.bridge.enable_icc, .enable_ip_masquerade and .host_binding_ipv4, and for
    /// macvlan and ipvlan parent=INTERFACE, macvlan_mode, ipvlan_mode and ipvlan_flag
    #[arg(short = 'o', long = "opt", value_name = "NAME=VALUE")]
    options: Vec<String>,
    /// Block external connectivity
    #[arg(long)]
    internal: bool,
    /// Allow standalone containers to attach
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
    /// Set a label on the network (NAME=VALUE)
    #[arg(long)]
    label: Vec<String>,
    /// Network driver; overlay and bridge are equivalent. macvlan and ipvlan attach containers to
    /// the LAN of the interface that --opt parent names
    #[arg(short, long, value_parser = ["overlay", "bridge", "macvlan", "ipvlan"], default_value = "overlay")]
    driver: String,
}

impl Create {
    fn spec(self) -> anyhow::Result<NetworkSpec> {
        let (subnet, subnet6) = by_family("--subnet", self.subnet)?;
        let (gateway, gateway6) = by_family("--gateway", self.gateway)?;
        let (ip_range, ip_range6) = by_family("--ip-range", self.ip_range)?;
        let (aux_addresses6, aux_addresses) =
            self.aux_address.into_iter().partition(|(_, address)| address.contains(':'));
        let mut spec = NetworkSpec {
            name: self.name,
            labels: pairs(&self.label),
            subnet,
            gateway,
            internal: self.internal,
            attachable: self.attachable,
            enable_ipv6: self.ipv6,
            subnet6,
            ip_range,
            ip_range6,
            aux_addresses,
            aux_addresses6,
            ..NetworkSpec::default()
        };

        let ipv6_options = [("--subnet", &spec.subnet6), ("--gateway", &gateway6)];
        let needs_ipv6 = ipv6_options.into_iter().find(|(_, text)| !self.ipv6 && !text.is_empty());
        if let Some((option, text)) = needs_ipv6 {
            bail!("{option} {text} has no effect without --ipv6");
        }

        // This call only validates the IPv6 subnet.
        dual_stack::requested_subnet(&spec).map_err(|error| anyhow!("--subnet: {error}"))?;
        if !gateway6.is_empty() {
            dual_stack::set_gateway(&mut spec, &gateway6)
                .map_err(|error| anyhow!("--gateway: {error}"))?;
        }
        set_driver(&mut spec, &self.driver, &self.options)
            .map_err(|error| anyhow!("--opt: {error}"))?;

        // These calls only validate the IPv4 and IPv6 ranges.
        ip_range::range(&spec).map_err(|error| anyhow!("--ip-range: {error}"))?;
        dual_stack::range(&spec).map_err(|error| anyhow!("--ip-range: {error}"))?;
        Ok(spec)
    }
}

/// Applies `--driver` and `--opt` to `spec`. Each option is tried as a macvlan or ipvlan option, as
/// `encrypted`, as a bridge option and finally as the MTU.
fn set_driver(spec: &mut NetworkSpec, driver: &str, options: &[String]) -> anyhow::Result<()> {
    let mut lan = LanSpec::for_driver(driver);
    for text in options {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        if lan.as_mut().is_some_and(|lan| lan.set_option(name, value)) {
            continue;
        }
        if let Some(encrypted) = shoal_proto::net::encrypted_option(name, value) {
            spec.encrypted = encrypted;
            continue;
        }
        match bridge::set_option(spec, name, value).map_err(|error| anyhow!("{name}: {error}"))? {
            Outcome::Applied => continue,
            Outcome::Ignored(reason) => bail!("{name} would have no effect: {reason}"),
            Outcome::Unknown => {}
        }
        spec.mtu = match mtu::from_option(name, value, spec.enable_ipv6) {
            Err(MtuError::Unknown { .. }) => {
                bail!("the {driver} driver has no option {name:?}; see --help")
            }
            parsed => parsed?,
        };
    }

    if let Some(lan) = lan {
        lan.apply_to(spec)?;
    }
    Ok(())
}

fn parse_aux_address(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, address)) if address.parse::<IpAddr>().is_ok() => {
            Ok((name.to_owned(), address.to_owned()))
        }
        _ => Err("expected NAME=ADDRESS, with an IP address".to_owned()),
    }
}

/// Splits a repeated option into its IPv4 and IPv6 values. A missing value is empty.
fn by_family(option: &str, given: Vec<String>) -> anyhow::Result<(String, String)> {
    let (mut ipv4, mut ipv6) = (String::new(), String::new());
    for text in given {
        let (slot, family) = match text.contains(':') {
            true => (&mut ipv6, "IPv6"),
            false => (&mut ipv4, "IPv4"),
        };
        if !slot.is_empty() {
            bail!("{option} {slot} and {option} {text}: only one {family} value is allowed");
        }
        *slot = text;
    }
    Ok((ipv4, ipv6))
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(create) => {
            let request = CreateNetworkRequest { spec: Some(create.spec()?) };
            let created = client.control.create_network(request).await?.into_inner();
            output::line(created.network.unwrap_or_default().id)?;
        }
        Command::Check(args) => return check::run(client, args).await,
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
                links: connect.link,
                ..ContainerNetwork::default()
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
    match args.force || confirm("all unused networks that do not belong to a stack")? {
        true => remove_unused(client, &args.only).await,
        false => Ok(()),
    }
}

pub(super) async fn remove_unused(client: &mut Client, only: &PruneFilter) -> anyhow::Result<()> {
    let request = PruneNetworksRequest {
        until: only.until(),
        labels: only.labels(),
        without_labels: only.without_labels(),
    };
    let pruned = client.control.prune_networks(request).await?.into_inner();
    print_deleted("Networks", &pruned.names)
}

async fn rm(client: &mut Client, networks: Vec<String>, force: bool) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    for network in networks {
        let removed = client.remove_network(network).await;
        if force && removed.as_ref().is_err_and(|status| status.code() == Code::NotFound) {
            continue;
        }
        outcome.add(removed, |name| name)?;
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
    fn assigns_subnets_by_address_family() {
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
            // The managers validate the subnet.
            ("--subnet ten", "ten", "", ""),
        ] {
            let spec = spec(words).unwrap();
            let shown = (spec.subnet.as_str(), spec.subnet6.as_str(), spec.gateway.as_str());
            assert_eq!(shown, (subnet, subnet6, gateway), "{words}");
            assert_eq!(spec.enable_ipv6, words.contains("--ipv6"), "{words}");
        }
    }

    #[test]
    fn parses_mtu_and_ip_range() {
        for (words, mtu) in [
            ("", 0),
            ("-o com.docker.network.driver.mtu=1400", 1400),
            ("--opt mtu=1280 --ipv6", 1280),
        ] {
            assert_eq!(spec(words).unwrap().mtu, mtu, "{words}");
        }
        let words = "--subnet 10.9.0.0/16 --ip-range 10.9.5.0/24 --aux-address a=10.9.0.5 \
                     --aux-address b=10.9.0.6";
        let created = spec(words).unwrap();
        assert_eq!(
            (created.subnet.as_str(), created.ip_range.as_str()),
            ("10.9.0.0/16", "10.9.5.0/24")
        );
        assert_eq!(created.aux_addresses.get("b").map(String::as_str), Some("10.9.0.6"));
        assert_eq!(created.aux_addresses.len(), 2);
        for (words, fragment) in [
            ("--opt mtu=100", "100 must be between 576 and 65535"),
            ("--opt mtu", "\"\" is not a number of bytes"),
            ("--opt mtu=1000 --ipv6", "--opt: 1000 is too small for IPv6, which needs 1280"),
            ("--ip-range 10.9.5.0/24", "--ip-range: 10.9.5.0/24 needs an IPv4 subnet"),
            ("--aux-address 10.9.0.5", "expected NAME=ADDRESS"),
            ("--aux-address a=b", "expected NAME=ADDRESS"),
        ] {
            let error = spec(words).unwrap_err().to_string();
            assert!(error.contains(fragment), "{words}: {error}");
        }
    }

    #[test]
    fn parses_lan_options() {
        use shoal_proto::net::lan::{Mode, Switching};
        for (words, mode, switching) in [
            ("-d macvlan", Mode::Macvlan, Switching::Bridge),
            ("-d macvlan -o macvlan_mode=vepa -o mtu=1400", Mode::Macvlan, Switching::Vepa),
            ("-d ipvlan", Mode::IpvlanL2, Switching::Bridge),
            (
                "-d ipvlan -o ipvlan_mode=l3 -o ipvlan_flag=private",
                Mode::IpvlanL3,
                Switching::Private,
            ),
        ] {
            let lan =
                spec(&format!("{words} -o parent=eth0")).unwrap().lan.unwrap().parse().unwrap();
            assert_eq!((lan.parent.as_str(), lan.mode, lan.switching), ("eth0", mode, switching));
        }
        let without_parent = spec("-d macvlan").unwrap();
        assert!(without_parent.internal && without_parent.lan.is_none());
    }

    #[test]
    fn errors_name_the_option() {
        for (words, fragment) in [
            ("--subnet fd00:1::/64", "--subnet fd00:1::/64 has no effect without --ipv6"),
            ("-o parent=eth0", "--opt: the overlay driver has no option"),
            ("-d macvlan -o parent=a/b", "--opt: invalid parent"),
            ("-d ipvlan -o parent=eth0 -o ipvlan_mode=l4", "--opt: invalid ipvlan_mode"),
            ("--gateway fd00:1::1", "--gateway fd00:1::1 has no effect without --ipv6"),
            (
                "--ipv6 --subnet fd00:1::/64 --subnet fd00:2::/64",
                "--subnet fd00:1::/64 and --subnet fd00:2::/64: only one IPv6 value is allowed",
            ),
            (
                "--subnet 10.1.0.0/24 --subnet 10.2.0.0/24",
                "--subnet 10.1.0.0/24 and --subnet 10.2.0.0/24: only one IPv4 value is allowed",
            ),
            (
                "--ipv6 --subnet fe80::/64",
                "--subnet: subnet fe80::/64 includes link-local addresses",
            ),
            (
                "--ipv6 --subnet fd00:1::/64 --gateway fd00:2::2",
                "--gateway: fd00:2::2 is not a host address",
            ),
            ("--ipv6 --gateway fd00:1::1", "--gateway: fd00:1::1 has no subnet"),
        ] {
            let error = spec(words).unwrap_err().to_string();
            assert!(error.starts_with(fragment), "{words}: {error}");
        }
    }
}
