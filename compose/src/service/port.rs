//! Converts a service's `ports:`.

use shoal_proto::net::port::coalesce;
use shoal_proto::net::port::syntax::{PortError, address, protocol, range, split_protocol};
use shoal_proto::v1::{PortProtocol, PortSpec, PublishMode};

use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};

pub(super) fn read(service: &mut Section<'_>, log: &mut Log) -> Vec<PortSpec> {
    let path = service.key_path("ports");
    let mut ports = Vec::new();
    for item in service.items("ports") {
        let Some(port) = read_port(Section::new(&path, item), log) else { continue };
        // A range expands to many ports, so charge them against the size limit.
        let others = (port.published_to - port.published_from) as usize;
        if others == 0 || log.charge(item.location, others * PORT_WEIGHT).is_some() {
            ports.extend(port.expand_range());
        }
    }
    coalesce(&ports)
}

/// Number of tree nodes in a long-syntax port.
const PORT_WEIGHT: usize = 9;

fn read_port(mut section: Section<'_>, log: &mut Log) -> Option<PortSpec> {
    let target = section.parsed("target", log, |text| match parse_int::<u32>(text) {
        Ok(port @ 1..=65535) => Ok(port),
        _ => Err(PortError::Number(text.to_owned())),
    });
    let published = section.parsed("published", log, |text| range(text, 0));
    let host_ip = section.parsed("host_ip", log, address);
    let name = section.text("name");
    let protocol = section.parsed("protocol", log, protocol);
    let mode = section.parsed("mode", log, |text| match text {
        "ingress" => Ok(PublishMode::Ingress),
        "host" => Ok(PublishMode::Host),
        other => Err(format!("invalid mode {other:?}: expected ingress or host")),
    });
    let proxy_protocol = proxy_protocol(&mut section, protocol, log);
    // `app_protocol` is informational only.
    section.ignore(&["app_protocol"]);
    section.finish(log);
    let mut port = PortSpec {
        target_port: target?,
        host_ip: host_ip.unwrap_or_default(),
        name: name.unwrap_or_default(),
        proxy_protocol,
        ..PortSpec::default()
    };
    port.set_host_ports(published.unwrap_or(0..=0));
    port.set_protocol(protocol.unwrap_or(PortProtocol::Tcp));
    port.set_mode(mode.unwrap_or(PublishMode::Ingress));
    Some(port)
}

/// Returns whether the port uses the PROXY protocol, which requires TCP.
fn proxy_protocol(
    section: &mut Section<'_>,
    protocol: Option<PortProtocol>,
    log: &mut Log,
) -> bool {
    let key = "x-shoal-proxy-protocol";
    let (path, place) = (section.key_path(key), section.location_of(key));
    let is_enabled = section.flag(key).unwrap_or(false);
    if let (true, Some(place), Some(protocol)) = (is_enabled, place, protocol)
        && protocol != PortProtocol::Tcp
    {
        log.error(place, format!("{path}: requires tcp, but the port uses {protocol}"));
    }
    is_enabled
}

/// Validates an `expose:` entry: `PORT[-PORT][/PROTOCOL]`.
pub(super) fn check_expose(text: &str) -> Result<(), PortError> {
    range(split_protocol(text)?.0, 1).map(drop)
}

#[cfg(test)]
mod tests {
    use super::check_expose;

    #[test]
    fn expose_accepts_only_ports_and_ranges() {
        for text in ["80", "9000-9002", "53/udp"] {
            assert_eq!(check_expose(text), Ok(()), "{text}");
        }
        for text in ["", "0", "80-x", "80-", "9-8", "80/x", "80:80", "70000"] {
            assert!(check_expose(text).is_err(), "{text}");
        }
    }
}
