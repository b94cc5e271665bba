//! Parses and formats a service's published ports, in short (`docker run`) or long syntax.

use shoal_proto::net::port::{coalesce, format_range, syntax};
use shoal_proto::v1::{PortProtocol, PortSpec, PublishMode};

use crate::command::container::port::{self, PublishedPorts};

/// Parses a `--publish` value.
///
/// # Errors
///
/// Returns an error if the value is neither valid short nor long syntax.
pub(super) fn parse(text: &str) -> Result<PublishedPorts, String> {
    if text.contains('=') {
        return long(text).map(|port| PublishedPorts(port.expand_range().collect()));
    }
    let mut published = port::parse(text)?;
    // Service ports default to ingress mode, unlike those of standalone containers.
    published.0.iter_mut().for_each(|port| port.set_mode(PublishMode::Ingress));
    Ok(PublishedPorts(published.0.iter().flat_map(PortSpec::expand_range).collect()))
}

fn long(text: &str) -> Result<PortSpec, String> {
    let mut spec = PortSpec::default();
    for part in text.split(',') {
        let Some((key, value)) = part.split_once('=') else {
            return Err(format!("{part:?} is not KEY=VALUE"));
        };
        set_option(&mut spec, key, value)?;
    }

    if spec.proxy_protocol && spec.protocol() != PortProtocol::Tcp {
        let protocol = spec.protocol();
        return Err(format!("proxy-protocol requires tcp, but the port uses {protocol}"));
    }
    match spec.target_port {
        0 => Err("the container's port is missing: target=PORT".to_owned()),
        _ => Ok(spec),
    }
}

fn set_option(spec: &mut PortSpec, key: &str, value: &str) -> Result<(), String> {
    match key {
        "target" => match value.parse::<u32>() {
            Ok(port @ 1..=65535) => spec.target_port = port,
            _ => return Err(format!("{key}: {value:?} is not a port from 1 to 65535")),
        },
        // As in Docker, this selects any free port.
        "published" if ["", "0"].contains(&value) => {}
        "published" => match syntax::range(value, 1) {
            Ok(ports) => spec.set_host_ports(ports),
            Err(_) => return Err(format!("published: {value:?} is neither a port nor a range")),
        },
        "mode" => spec.set_mode(match value {
            "ingress" => PublishMode::Ingress,
            "host" => PublishMode::Host,
            other => return Err(format!("mode {other:?} is neither ingress nor host")),
        }),
        "protocol" => spec.set_protocol(protocol(value)?),
        "host_ip" => match value.parse::<std::net::IpAddr>() {
            Ok(address) => spec.host_ip = address.to_string(),
            Err(_) => return Err(format!("host_ip: invalid IP address {value:?}")),
        },
        "name" => value.clone_into(&mut spec.name),
        "proxy-protocol" => match value.parse::<bool>() {
            Ok(flag) => spec.proxy_protocol = flag,
            Err(_) => return Err(format!("{key}: {value:?} is neither true nor false")),
        },
        other => {
            return Err(format!(
                "unknown key {other:?}; valid keys: target, published, mode, protocol, host_ip, \
                 name and proxy-protocol"
            ));
        }
    }
    Ok(())
}

fn protocol(text: &str) -> Result<PortProtocol, String> {
    match text {
        "tcp" => Ok(PortProtocol::Tcp),
        "udp" => Ok(PortProtocol::Udp),
        "sctp" => Ok(PortProtocol::Sctp),
        other => Err(format!("protocol {other:?} is unknown; valid values: tcp, udp and sctp")),
    }
}

/// Formats a port as `*:8080->80/tcp`, or as `80/tcp` if the published port is assigned
/// automatically.
pub(in crate::command) fn published(port: &PortSpec) -> String {
    let host = if port.host_ip.is_empty() { "*" } else { &port.host_ip };
    let target = format!("{}/{}", format_range(port.target_ports()), port.protocol());
    match (port.published_port, port.published_from) {
        (0, 0) => target,
        (0, from) => format!("{host}:{from}-{}->{target}", port.published_to),
        _ => format!("{host}:{}->{target}", format_range(port.published_ports())),
    }
}

/// Returns whether two ports have the same container port and protocol.
fn same_target(left: &PortSpec, right: &PortSpec) -> bool {
    (left.target_port, left.protocol) == (right.target_port, right.protocol)
}

/// Returns whether `new` replaces `old`: they use the same host port, or both are auto-assigned
/// with the same target and mode. Otherwise both are kept, as in Docker.
fn replaces(new: &PortSpec, old: &PortSpec) -> bool {
    let is_of_other_family =
        matches!((&*new.host_ip, &*old.host_ip), ("0.0.0.0", "::") | ("::", "0.0.0.0"));
    match (new.published_port, old.published_port) {
        (0, 0) => same_target(new, old) && new.mode == old.mode,
        _ => new.overlaps(old) && !is_of_other_family,
    }
}

/// Adds published ports. An existing range loses only the ports that are replaced.
pub(super) fn add(ports: &mut Vec<PortSpec>, added: &[PublishedPorts]) {
    if added.is_empty() {
        return;
    }
    let added: Vec<PortSpec> = added.iter().flat_map(|ports| coalesce(&ports.0)).collect();
    let old = ports.iter().flat_map(PortSpec::individual_ports);
    let kept: Vec<_> = old.filter(|old| !added.iter().any(|new| replaces(new, old))).collect();
    *ports = [coalesce(&kept), added].concat();
}

/// The container ports selected by `--publish-rm`: `80`, `53/udp` or a full `--publish` value.
#[derive(Debug, Clone)]
pub(in crate::command::service) struct Target(Vec<PortSpec>);

impl Target {
    /// Parses a `--publish-rm` value.
    ///
    /// # Errors
    ///
    /// Returns an error if the value is not a valid port specification.
    pub(in crate::command::service) fn parse(text: &str) -> Result<Self, String> {
        parse(text).map(|published| Self(coalesce(&published.0)))
    }

    pub(in crate::command::service) fn matches(&self, port: &PortSpec) -> bool {
        self.0.iter().any(|named| {
            named.protocol == port.protocol && named.target_ports().contains(&port.target_port)
        })
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let words: Vec<String> = self
            .0
            .iter()
            .map(|port| format!("{}/{}", format_range(port.target_ports()), port.protocol()))
            .collect();
        f.write_str(&words.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_port_splits_a_range() {
        let mut ports = Vec::new();
        for text in ["100-200:100-200", "150:80"] {
            add(&mut ports, &[parse(text).unwrap()]);
        }
        let shown: Vec<String> = ports.iter().map(published).collect();
        assert_eq!(shown, ["*:100-149->100-149/tcp", "*:151-200->151-200/tcp", "*:150->80/tcp"]);
    }

    #[test]
    fn added_port_replaces_same_published_port() {
        let port = |text| parse(text).unwrap().0.remove(0);
        for (new, old, is_replaced) in [
            ("8090:80", "8080:80", false),
            ("8080:81", "8080:80", true),
            ("8080:80/udp", "8080:80", false),
            ("80", "8080:80", false),
            ("80", "80", true),
            ("target=80,mode=host", "80", false),
            ("[::]:8080:80", "0.0.0.0:8080:80", false),
            ("81", "80", false),
        ] {
            assert_eq!(replaces(&port(new), &port(old)), is_replaced, "{new} and {old}");
        }
    }

    #[test]
    fn parses_short_and_long_syntax() {
        let short = &parse("8080:80").unwrap().0[0];
        assert_eq!((short.published_port, short.target_port), (8080, 80));
        assert_eq!(short.mode(), PublishMode::Ingress);
        let long = &parse("target=53,published=5353,protocol=udp,mode=host").unwrap().0[0];
        assert_eq!((long.published_port, long.target_port), (5353, 53));
        assert_eq!((long.protocol(), long.mode()), (PortProtocol::Udp, PublishMode::Host));
        let left = &parse("target=80,mode=host").unwrap().0[0];
        assert!(left.is_node_assigned());
        let range = &parse("target=80,published=8000-8010,mode=host").unwrap().0[0];
        assert_eq!((range.published_from, range.published_to), (8000, 8010));
        assert_eq!(published(range), "*:8000-8010->80/tcp");
        let all =
            ["8000-8002:80", "target=80,published=8000-8002"].map(|text| parse(text).unwrap().0);
        let numbers =
            all.map(|ports| ports.iter().map(|port| port.published_port).collect::<Vec<_>>());
        assert_eq!(numbers, [[8000, 8001, 8002], [8000, 8001, 8002]]);
        assert_eq!((published(left), published(short)), ("80/tcp".into(), "*:8080->80/tcp".into()));
        for wrong in [
            "published=80",
            "target=80,published=9-8",
            "target=0",
            "target=80,mode=x",
            "target=80,x=1",
            "target=80,x",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn proxy_protocol_requires_long_syntax_and_tcp() {
        let uses_proxy_protocol =
            |text: &str| parse(text).map(|published| published.0[0].proxy_protocol);
        assert_eq!(uses_proxy_protocol("8080:80"), Ok(false));
        assert_eq!(uses_proxy_protocol("target=80,proxy-protocol=true"), Ok(true));
        assert_eq!(uses_proxy_protocol("target=80,proxy-protocol=false,protocol=udp"), Ok(false));
        assert!(
            uses_proxy_protocol("target=80,proxy-protocol=yes")
                .unwrap_err()
                .contains("true nor false")
        );
        // The order of the fields does not matter.
        for wrong in ["proxy-protocol=true,protocol=udp", "protocol=sctp,proxy-protocol=true"] {
            let error = uses_proxy_protocol(&format!("target=80,{wrong}")).unwrap_err();
            assert!(error.contains("requires tcp"), "{error}");
        }
    }

    #[test]
    fn removal_target_matches_protocol() {
        let port = |text: &str| parse(text).unwrap().0[0].clone();
        assert!(Target::parse("80").unwrap().matches(&port("8080:80")));
        assert!(Target::parse("8080:80").unwrap().matches(&port("9090:80")));
        assert!(!Target::parse("53/udp").unwrap().matches(&port("53:53")));
    }
}
