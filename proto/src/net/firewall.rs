//! Decides which published ports the firewalls of a host close, from the facts that its node reports.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use super::port::{NODE_PORT_RANGE, addresses_overlap, format_range};
use crate::v1::{FirewallBlock, HostFirewall, OwnedPorts, PortInterval, PortSpec};

/// Stands for a port in [`FirewallBlock::fix`]. A range is written as `8000-8010`.
pub const PORT_PLACEHOLDER: &str = "{FIRST-LAST}";
/// Like [`PORT_PLACEHOLDER`], but a range is written as `8000:8010`.
pub const IPTABLES_PORT_PLACEHOLDER: &str = "{FIRST:LAST}";

/// A published port that a firewall closes. Displayed as a sentence with the command that opens it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockedPort {
    /// The port or range, such as `5432/tcp`.
    pub port: String,
    /// The firewall, such as `ufw`.
    pub firewall: String,
    /// How to open the port.
    pub fix: String,
}

impl BlockedPort {
    /// Describes the problem, without the fix.
    #[must_use]
    pub fn problem(&self) -> String {
        format!("{} blocks the published port {}", self.firewall, self.port)
    }
}

impl fmt::Display for BlockedPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}; {}", self.problem(), self.fix)
    }
}

impl HostFirewall {
    /// Returns the closed parts of a port that the service or container `owner_id` publishes. A
    /// port without a number has none.
    #[must_use]
    pub fn blocked(&self, owner_id: &str, port: &PortSpec) -> Vec<BlockedPort> {
        if port.published_port == 0 {
            return Vec::new();
        }

        let is_kept = self.kept_ports.iter().any(|kept| kept.includes(owner_id, port));
        let host_ip = port.address().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)).to_string();
        let blocks = self.blocks.iter().filter(|block| {
            let applies = block.protocol == port.protocol && block.host_ips.contains(&host_ip);
            applies && (block.denied || !is_kept)
        });
        blocks.flat_map(|block| block.closed_parts(port.published_ports())).collect()
    }
}

impl FirewallBlock {
    /// Returns the parts of `ports` that are closed.
    #[must_use]
    pub fn closed_parts(&self, ports: RangeInclusive<u32>) -> Vec<BlockedPort> {
        let overlap = |closed: &PortInterval| {
            closed.first.max(*ports.start())..=closed.last.min(*ports.end())
        };
        let describe = |part: RangeInclusive<u32>| {
            let range = format_range(part);
            let fix = self.fix.replace(IPTABLES_PORT_PLACEHOLDER, &range.replace('-', ":"));
            BlockedPort {
                port: format!("{range}/{}", self.protocol()),
                firewall: self.firewall.clone(),
                fix: fix.replace(PORT_PLACEHOLDER, &range),
            }
        };
        self.ports.iter().map(overlap).filter(|part| !part.is_empty()).map(describe).collect()
    }
}

impl OwnedPorts {
    /// Returns the numbers that a host-mode port can have.
    #[must_use]
    pub fn of(owner_id: &str, port: &PortSpec) -> Self {
        let numbers = match (port.published_port, port.published_from) {
            (0, 0) => NODE_PORT_RANGE,
            (0, from) => from..=port.published_to,
            _ => port.published_ports(),
        };
        Self {
            owner_id: owner_id.to_owned(),
            protocol: port.protocol,
            ports: Some(PortInterval { first: *numbers.start(), last: *numbers.end() }),
            host_ip: port.host_ip.clone(),
        }
    }

    fn includes(&self, owner_id: &str, port: &PortSpec) -> bool {
        let PortInterval { first, last } = self.ports.unwrap_or_default();
        let numbers = port.published_ports();
        self.owner_id == owner_id
            && self.protocol == port.protocol
            && (first <= *numbers.start() && *numbers.end() <= last)
            && addresses_overlap(self.host_ip.parse().ok(), port.address())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::PortProtocol;

    #[test]
    fn only_the_closed_part_of_a_port_is_blocked() {
        let block = |first, last, denied| FirewallBlock {
            host_ips: vec!["0.0.0.0".to_owned(), "192.0.2.1".to_owned()],
            ports: vec![PortInterval { first, last }],
            denied,
            fix: format!("{PORT_PLACEHOLDER} {IPTABLES_PORT_PLACEHOLDER}"),
            ..FirewallBlock::default()
        };
        let port = |published_port, extra_ports, host_ip: &str| PortSpec {
            published_port,
            extra_ports,
            host_ip: host_ip.to_owned(),
            ..PortSpec::default()
        };
        let kept = [0, 22, 8080].map(|number| OwnedPorts::of("old", &port(number, 0, "")));
        let firewall = HostFirewall {
            blocks: vec![block(22, 22, true), block(8000, 65535, false)],
            kept_ports: kept.into(),
            ..HostFirewall::default()
        };

        let udp = PortSpec { protocol: PortProtocol::Udp.into(), ..port(8080, 0, "") };
        for (owner, port, expected) in [
            ("new", port(8080, 0, ""), "8080 8080"),
            ("new", port(7990, 20, "192.0.2.1"), "8000-8010 8000:8010"),
            ("new", port(80, 0, ""), ""),
            ("new", port(0, 0, ""), ""),
            ("new", port(8080, 0, "127.0.0.1"), ""),
            ("new", udp, ""),
            ("old", port(8080, 0, ""), ""),
            ("old", port(*NODE_PORT_RANGE.start(), 0, ""), ""),
            ("old", port(8081, 0, ""), "8081 8081"),
            ("old", port(22, 0, ""), "22 22"),
        ] {
            let fixes: String =
                firewall.blocked(owner, &port).into_iter().map(|blocked| blocked.fix).collect();
            assert_eq!(fixes, expected, "{owner}: {port:?}");
        }
    }
}
