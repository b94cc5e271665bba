//! Parses container network flags, compatible with `docker run --network`.

use std::net::IpAddr;

use anyhow::bail;
use shoal_proto::net::interface;
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{ContainerNetwork, InterfaceSpec};

/// A parsed `--network` value.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::command) enum NetworkArg {
    /// A network mode: `host`, `none` or `container:NAME`.
    Mode(String),
    /// An attachment to a network.
    Attachment(Box<ContainerNetwork>),
}

/// Flags such as `--ip` that apply when the container has exactly one network.
#[derive(Debug, Default)]
pub(in crate::command) struct EndpointFlags {
    pub(in crate::command) aliases: Vec<String>,
    pub(in crate::command) address: Option<String>,
    pub(in crate::command) address6: Option<String>,
    pub(in crate::command) mac_address: Option<String>,
    pub(in crate::command) link_local: Vec<IpAddr>,
}

pub(in crate::command) fn parse(text: &str) -> Result<NetworkArg, String> {
    if NamespaceMode::parse(text).replaces_networks() {
        return Ok(NetworkArg::Mode(text.to_owned()));
    }

    let mut network = ContainerNetwork::default();
    if text.contains('=') {
        text.split(',').try_for_each(|part| set_option(&mut network, part))?;
    } else {
        text.clone_into(&mut network.network);
    }

    if network.network.is_empty() {
        return Err("a network name is required".to_owned());
    }
    if let Some(spec) = &network.interface {
        interface::check(spec).map_err(|error| error.to_string())?;
    }
    Ok(NetworkArg::Attachment(Box::new(network)))
}

/// Applies one `KEY=VALUE` field of `--network`.
fn set_option(network: &mut ContainerNetwork, part: &str) -> Result<(), String> {
    let (key, value) = part.split_once('=').ok_or(format!("{part:?} has no value"))?;
    match key {
        "name" => value.clone_into(&mut network.network),
        "ip" => value.clone_into(&mut network.address),
        "ip6" => value.clone_into(&mut network.address6),
        "mac-address" => value.clone_into(&mut network.mac_address),
        "alias" => network.aliases.push(value.to_owned()),
        "driver-opt" => set_driver_option(network.interface.get_or_insert_default(), value)?,
        "gw-priority" => {
            network.interface.get_or_insert_default().gateway_priority =
                value.parse().map_err(|_| format!("gw-priority {value:?} is not a number"))?;
        }
        "link-local-ip" => {
            let interface = network.interface.get_or_insert_default();
            interface.link_local.push(value.to_owned());
        }
        _ => {
            return Err(format!(
                "unknown key {key:?}; valid keys: name, ip, ip6, mac-address, alias, driver-opt, \
                 gw-priority and link-local-ip"
            ));
        }
    }
    Ok(())
}

/// Applies a `NAME=VALUE` driver option to an attachment's interface.
fn set_driver_option(interface: &mut InterfaceSpec, text: &str) -> Result<(), String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    interface::set(interface, name, value).map_err(|error| format!("{name}: {error}"))
}

/// Builds the interface options for `ctl network connect`. Returns `None` if none are set.
pub(in crate::command) fn interface_of(
    options: &[String],
    gateway_priority: i32,
    link_local: &[IpAddr],
) -> anyhow::Result<Option<InterfaceSpec>> {
    let link_local = link_local.iter().map(ToString::to_string).collect();
    let mut interface = InterfaceSpec { gateway_priority, link_local, ..InterfaceSpec::default() };
    for option in options {
        set_driver_option(&mut interface, option).map_err(anyhow::Error::msg)?;
    }
    Ok((interface != InterfaceSpec::default()).then_some(interface))
}

/// Combines the `--network` values and endpoint flags into a network mode and a list of
/// attachments.
pub(in crate::command) fn resolve(
    chosen: Vec<NetworkArg>,
    flags: EndpointFlags,
) -> anyhow::Result<(String, Vec<ContainerNetwork>)> {
    let EndpointFlags { aliases, address, address6, mac_address, link_local } = flags;
    let has_address = address.is_some() || address6.is_some() || mac_address.is_some();
    let has_endpoint_flags = has_address || !aliases.is_empty() || !link_local.is_empty();

    let mut mode = String::new();
    let mut networks = Vec::new();
    for choice in chosen {
        match choice {
            NetworkArg::Mode(text) if mode.is_empty() || mode == text => mode = text,
            NetworkArg::Mode(text) => {
                bail!("--network {mode} and --network {text} are mutually exclusive")
            }
            NetworkArg::Attachment(network) => networks.push(*network),
        }
    }

    if !mode.is_empty() {
        if let Some(other) = networks.first() {
            bail!("--network {mode} and --network {} are mutually exclusive", other.network);
        }
        if has_endpoint_flags {
            bail!(
                "--ip, --ip6, --mac-address, --link-local-ip and --network-alias cannot be used \
                 with --network {mode}"
            );
        }
        return Ok((mode, networks));
    }
    if !has_endpoint_flags {
        return Ok((mode, networks));
    }

    if networks.is_empty() {
        networks
            .push(ContainerNetwork { network: "bridge".to_owned(), ..ContainerNetwork::default() });
    }
    let [network] = &mut networks[..] else {
        bail!(
            "with multiple networks, set the options on each network: --network \
             name=NAME,ip=ADDRESS,ip6=ADDRESS,mac-address=MAC,alias=ALIAS"
        );
    };

    network.aliases.extend(aliases);
    if !link_local.is_empty() {
        let more = link_local.iter().map(ToString::to_string);
        network.interface.get_or_insert_default().link_local.extend(more);
    }
    if let Some(address) = address {
        network.address = address;
    }
    if let Some(address6) = address6 {
        network.address6 = address6;
    }
    if let Some(mac_address) = mac_address {
        network.mac_address = mac_address;
    }
    Ok((mode, networks))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(texts: &[&str], flags: EndpointFlags) -> Result<(String, Vec<String>), String> {
        let parsed: Result<Vec<NetworkArg>, String> =
            texts.iter().map(|text| parse(text)).collect();
        let (mode, networks) = resolve(parsed?, flags).map_err(|error| error.to_string())?;
        let shown = networks.iter().map(|attachment| {
            let aliases = attachment.aliases.join("+");
            format!(
                "{} {} {} {aliases}",
                attachment.network, attachment.address, attachment.mac_address
            )
        });
        Ok((mode, shown.map(|text| text.trim_end().to_owned()).collect()))
    }

    #[test]
    fn parses_docker_network_syntax() {
        let none = EndpointFlags::default;
        let on = |names: &[&str]| (String::new(), names.iter().map(|n| (*n).to_owned()).collect());
        assert_eq!(chosen(&[], none()), Ok(on(&[])));
        assert_eq!(chosen(&["a", "b"], none()), Ok(on(&["a", "b"])));
        assert_eq!(chosen(&["host"], none()), Ok(("host".to_owned(), vec![])));
        assert_eq!(
            chosen(&["name=a,ip=10.0.0.2,alias=x,alias=y"], none()),
            Ok(on(&["a 10.0.0.2  x+y"]))
        );
        let more = || EndpointFlags {
            aliases: vec!["x".to_owned()],
            address: Some("10.0.0.2".to_owned()),
            address6: None,
            mac_address: Some("02:42:00:00:00:01".to_owned()),
            link_local: Vec::new(),
        };
        assert_eq!(chosen(&["a"], more()), Ok(on(&["a 10.0.0.2 02:42:00:00:00:01 x"])));
        assert_eq!(chosen(&[], more()), Ok(on(&["bridge 10.0.0.2 02:42:00:00:00:01 x"])));
        let six =
            || EndpointFlags { address6: Some("fd00::2".to_owned()), ..EndpointFlags::default() };
        for (text, flags) in
            [("name=a,ip6=fd00::2", none()), ("a", six()), ("name=a,ip6=::1", six())]
        {
            let (_, networks) = resolve(vec![parse(text).unwrap()], flags).unwrap();
            assert_eq!(networks[0].address6, "fd00::2", "{text}");
        }
        let text = "name=a,gw-priority=-2,driver-opt=com.docker.network.endpoint.ifname=eth7";
        let link_local = vec!["169.254.1.1".parse().unwrap()];
        let flags = EndpointFlags { link_local, ..EndpointFlags::default() };
        let (_, networks) = resolve(vec![parse(text).unwrap()], flags).unwrap();
        let interface = networks[0].interface.clone().unwrap();
        assert_eq!((interface.gateway_priority, interface.name.as_str()), (-2, "eth7"));
        assert_eq!(interface.link_local, ["169.254.1.1"]);
        for (texts, flags) in [
            (&["host"][..], six()),
            (&["a", "b"], six()),
            (&["host", "none"], none()),
            (&["host", "a"], none()),
            (&["host"], more()),
            (&["a", "b"], more()),
            (&["name=a,colour=red"], none()),
            (&["ip=1.2.3.4"], none()),
            (&["name=a,gw-priority=high"], none()),
            (&["name=a,link-local-ip=here"], none()),
            (&["name=a,driver-opt=mtu=1"], none()),
        ] {
            assert!(chosen(texts, flags).is_err(), "{texts:?}");
        }
    }
}
