//! Parses and formats published ports in the syntax of `docker run -p`:
//! `[[ADDRESS:]PORT:]PORT[/PROTOCOL]`, where each port may be a range.

use shoal_proto::net::port::format_range;
use shoal_proto::net::port::syntax::{PortError, PortMapping, without_empty_protocol};
use shoal_proto::v1::{PortProtocol, PortSpec, PublishMode};

/// The ports that one `-p` publishes.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::command) struct PublishedPorts(pub(in crate::command) Vec<PortSpec>);

pub(in crate::command) fn parse(text: &str) -> Result<PublishedPorts, String> {
    if text.contains('=') {
        return parse(&to_short_syntax(text)?);
    }
    let mut mapping = PortMapping::parse(without_empty_protocol(text)).map_err(describe)?;
    // Port 0 selects any free host port, but cannot be part of a range.
    if let Some(ports) = mapping.published.take_if(|ports| ports.contains(&0))
        && ports != (0..=0)
    {
        return Err(describe(PortError::Number(format_range(ports))));
    }
    mapping.check_lengths().map_err(describe)?;
    let specs = mapping.targets.clone().map(|target_port| {
        let mut port = PortSpec {
            protocol: mapping.protocol.into(),
            target_port,
            mode: PublishMode::Host.into(),
            host_ip: mapping.host_ip.clone(),
            ..PortSpec::default()
        };
        port.set_host_ports(mapping.host_ports(target_port).unwrap_or(0..=0));
        port
    });
    Ok(PublishedPorts(specs.collect()))
}

fn describe(error: PortError) -> String {
    let reason = match error {
        PortError::Address(_) => "invalid IP address".to_owned(),
        PortError::Protocol(name) => format!("protocol {name:?} is unknown"),
        PortError::Number(text) | PortError::ReversedRange(text) => {
            format!("invalid port {text:?}")
        }
        PortError::RangeLengths => "the two port ranges must have the same length".to_owned(),
    };
    format!("{reason}; expected [[ADDRESS:]PORT:]PORT[/tcp|udp|sctp]")
}

/// Converts the long syntax, such as `published=8080,target=80,protocol=udp`, to the short syntax.
/// Standalone containers support only host mode.
fn to_short_syntax(text: &str) -> Result<String, String> {
    let (mut published, mut target, mut protocol) = ("", "", "");
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("published", port)) => published = port,
            Some(("target", port)) => target = port,
            Some(("protocol", name)) => protocol = name,
            Some(("mode", "host")) => {}
            _ => {
                return Err(format!(
                    "{part:?}: expected published=PORT, target=PORT, protocol=tcp|udp|sctp or \
                     mode=host"
                ));
            }
        }
    }
    Ok(format!("{published}:{target}/{protocol}"))
}

/// Parses an `--expose` value such as `80` or `8000-8010/tcp`.
pub(super) fn exposed(text: &str) -> Result<PublishedPorts, String> {
    match text.contains([':', '=']) {
        true => {
            Err(format!("{text:?}: expected PORT[-PORT][/tcp|udp|sctp]; use -p to publish a port"))
        }
        false => parse(text),
    }
}

/// Formats ports like Docker (docker/cli, `DisplayablePorts`): `53/udp, 0.0.0.0:8080->80/tcp`.
/// Consecutive ports collapse into a range. Ports mapped to a different host port are listed last.
pub(super) fn show(ports: &[PortSpec]) -> String {
    let bound_address = |port: &PortSpec| match port.published_port {
        0 => String::new(),
        _ => host(port).to_owned(),
    };
    let mut ports: Vec<&PortSpec> = ports.iter().collect();
    ports.sort_by_key(|port| {
        (port.target_port, bound_address(port), port.published_port, port.protocol)
    });

    // The current range for each address and protocol.
    let mut ranges: Vec<((String, PortProtocol), (u32, u32))> = Vec::new();
    let (mut shown, mut remapped) = (Vec::new(), Vec::new());
    for port in ports {
        let (start, key) = (port.target_port, (bound_address(port), port.protocol()));
        let end = *port.target_ports().end();
        if port.published_port != 0 && port.published_ports() != port.target_ports() {
            let [from, to] = [port.published_ports(), port.target_ports()].map(format_range);
            remapped.push(format!("{}:{from}->{to}/{}", key.0, key.1));
            continue;
        }
        match ranges.iter_mut().find(|(known, _)| *known == key) {
            None => ranges.push((key, (start, end))),
            Some((_, (_, last))) if *last + 1 == start => *last = end,
            Some((_, range)) => {
                shown.push(show_range(&key, std::mem::replace(range, (start, end))))
            }
        }
    }
    shown.extend(ranges.iter().map(|(key, range)| show_range(key, *range)));
    shown.extend(remapped);
    shown.join(", ")
}

fn show_range((address, protocol): &(String, PortProtocol), (first, last): (u32, u32)) -> String {
    let ports = format_range(first..=last);
    match address.as_str() {
        "" => format!("{ports}/{protocol}"),
        address => format!("{address}:{ports}->{ports}/{protocol}"),
    }
}

pub(super) fn host(port: &PortSpec) -> &str {
    if port.host_ip.is_empty() { "0.0.0.0" } else { &port.host_ip }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        show(&parse(text).unwrap().0)
    }

    #[test]
    fn parses_docker_port_syntax() {
        assert_eq!(shown("8080:80"), "0.0.0.0:8080->80/tcp");
        assert_eq!(shown("127.0.0.1:53:53/udp"), "127.0.0.1:53->53/udp");
        assert_eq!(shown("[::1]:80:80"), "::1:80->80/tcp");
        assert_eq!(shown("80"), "80/tcp");
        assert_eq!(shown("127.0.0.1::80"), "80/tcp");
        assert_eq!(shown("0:80"), "80/tcp");
        assert_eq!(shown(":8080:80/TCP"), "0.0.0.0:8080->80/tcp");
        assert_eq!(shown("target=53,published=5353,protocol=udp"), "0.0.0.0:5353->53/udp");
        assert_eq!(shown("target=80,mode=host"), "80/tcp");
        assert_eq!(shown("7000-7001:80-81"), "0.0.0.0:7000->80/tcp, 0.0.0.0:7001->81/tcp");
        assert_eq!(shown("80-82"), "80-82/tcp");
    }

    #[test]
    fn host_range_for_single_port_is_kept_as_range() {
        let of = |text: &str| {
            let port = &parse(text).unwrap().0[0];
            (port.published_port, port.published_from, port.published_to, port.target_port)
        };
        assert_eq!(of("8000-8010:80"), (0, 8000, 8010, 80));
        assert_eq!(of("8000-8000:80"), (8000, 0, 0, 80));
        assert_eq!(of("7000-7001:80-81"), (7000, 0, 0, 80));
    }

    #[test]
    fn collapses_only_consecutive_ports() {
        let ports: Vec<PortSpec> = ["80:80", "81:81", "90:82", "91:83/udp", "127.0.0.1:92:84/udp"]
            .iter()
            .flat_map(|text| parse(text).unwrap().0)
            .collect();
        assert_eq!(
            show(&ports),
            "0.0.0.0:80-81->80-81/tcp, 0.0.0.0:90->82/tcp, 0.0.0.0:91->83/udp, 127.0.0.1:92->84/udp"
        );
        assert_eq!(show(&[]), "");
    }

    #[test]
    fn expose_rejects_host_ports() {
        let of = |text: &str| exposed(text).map(|ports| ports.0.len());
        assert_eq!((of("80"), of("8000-8010/udp")), (Ok(1), Ok(11)));
        assert!(of("8080:80").unwrap_err().contains("use -p to publish"));
    }

    #[test]
    fn rejects_invalid_ports() {
        for text in [
            "",
            "0",
            "80-70",
            "a:80",
            "80:80:80:80",
            "80/icmp",
            "1-2:1-3",
            "70000",
            "published=80",
            "target=80,mode=ingress",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
