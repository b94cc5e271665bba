//! Syntax, ranges and conflict detection for published ports.

mod range;
pub mod syntax;

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::v1::{PortConflict, PortSpec, PublishMode, TaskStatus};

pub use range::{coalesce, format_range};

/// Default range from which the managers allocate published ports.
const DYNAMIC_PORT_RANGE: RangeInclusive<u32> = 30_000..=32_767;

/// Default range from which a node picks host-mode ports, as in Docker.
pub const NODE_PORT_RANGE: RangeInclusive<u32> = 32_768..=60_999;

/// Returns whether two host addresses compete for a port: they are equal, or one is a wildcard.
/// `None` means all addresses. A wildcard also covers the other address family, because clients
/// that connect by name may use either.
#[must_use]
pub fn addresses_overlap(left: Option<IpAddr>, right: Option<IpAddr>) -> bool {
    let specific = |address: Option<IpAddr>| address.filter(|ip| !ip.is_unspecified());
    specific(left).zip(specific(right)).is_none_or(|(left, right)| left == right)
}

/// Rewrites the valid host addresses of `ports` in their canonical form.
pub fn canonicalize(ports: &mut [PortSpec]) {
    for port in ports {
        if let Some(address) = port.address() {
            port.host_ip = address.to_string();
        }
    }
}

impl PortSpec {
    /// Returns the host address, or `None` for all addresses. An IPv4-mapped address is returned as
    /// IPv4. Compare this instead of `host_ip`, which earlier releases stored in any spelling.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.host_ip.parse().ok().map(|ip: IpAddr| ip.to_canonical())
    }

    /// Returns whether this is a host-mode port with an explicit number.
    #[must_use]
    pub fn is_fixed_host_port(&self) -> bool {
        self.mode() == PublishMode::Host && self.published_port != 0
    }

    /// Returns the port numbers that the managers may allocate for this spec.
    #[must_use]
    pub fn candidates(&self) -> RangeInclusive<u32> {
        match (self.published_port, self.published_from) {
            (0, 0) => DYNAMIC_PORT_RANGE,
            (0, from) => from..=self.published_to,
            (number, _) => number..=number,
        }
    }

    /// Expands an ingress port range into one spec per published port, all with the same target
    /// port, as in Swarm. A host-mode range is not expanded, because each task picks one port from
    /// it.
    pub fn expand_range(&self) -> impl Iterator<Item = Self> {
        let is_spread = self.mode() == PublishMode::Ingress && self.published_from != 0;
        let (numbers, (from, to)) = match is_spread {
            true => (self.published_from..=self.published_to, (0, 0)),
            false => {
                let range = (self.published_from, self.published_to);
                (self.published_port..=self.published_port, range)
            }
        };
        numbers.map(move |published_port| Self {
            published_port,
            published_from: from,
            published_to: to,
            ..self.clone()
        })
    }

    /// Returns whether two services cannot both publish these ports. Host-mode ports may share a
    /// number, because the scheduler places their tasks on different nodes.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let both_host = self.mode() == PublishMode::Host && other.mode() == PublishMode::Host;
        !both_host && self.overlaps(other)
    }

    /// Returns whether this is a host-mode port whose number is picked by each task's node.
    #[must_use]
    pub fn is_node_assigned(&self) -> bool {
        self.mode() == PublishMode::Host && self.published_port == 0
    }

    /// Returns whether the two specs conflict on one host: they share a number and the protocol,
    /// and their addresses are equal or one is a wildcard.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.shares_number(other) && addresses_overlap(self.address(), other.address())
    }
}

impl PortConflict {
    /// Returns whether the conflict keeps a port from the service with the ID `service_id`. `ports`
    /// identify the service in reports that have no ID.
    #[must_use]
    pub fn affects(&self, service_id: &str, ports: &[PortSpec]) -> bool {
        match self.service_id.as_str() {
            "" => ports.iter().any(|port| port.mode() == PublishMode::Ingress && self.is_for(port)),
            id => id == service_id,
        }
    }

    /// Returns whether `port` includes the conflicting port.
    #[must_use]
    pub fn is_for(&self, port: &PortSpec) -> bool {
        port.protocol == self.protocol && port.published_ports().contains(&self.port)
    }

    /// Describes the holder of the port on `node`, the affected clients and the remedy.
    #[must_use]
    pub fn describe(&self, service: &str, node: &str) -> String {
        let holder = match self.holder.as_str() {
            "" => "another process",
            holder => holder,
        };
        let (port, protocol) = (self.port, self.protocol());
        let summary =
            format!("port {port}/{protocol} is in use by {holder} and does not reach {service}");
        match self.loopback {
            true => format!(
                "for local clients on node {node}, {summary}; remote clients are not affected"
            ),
            false => {
                format!("on node {node}, {summary}; free the port there, or publish another port")
            }
        }
    }
}

impl TaskStatus {
    /// Returns the task's host-mode ports, including those that its node assigned dynamically.
    pub fn host_ports<'a>(&'a self, ports: &'a [PortSpec]) -> impl Iterator<Item = &'a PortSpec> {
        ports.iter().filter(|port| port.is_fixed_host_port()).chain(&self.ports)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::PortProtocol;

    fn port(published_port: u32, host_ip: &str) -> PortSpec {
        let host_ip = host_ip.to_owned();
        PortSpec { target_port: 80, published_port, host_ip, ..PortSpec::default() }
    }

    #[test]
    fn ports_overlap_by_number_protocol_and_address() {
        let udp = PortSpec { protocol: PortProtocol::Udp.into(), ..port(80, "") };
        for (left, right, overlap) in [
            (port(80, ""), port(80, "127.0.0.1"), true),
            (port(80, "::"), port(80, "127.0.0.1"), true),
            (port(80, "10.0.0.1"), port(80, "10.0.0.1"), true),
            (port(80, "10.0.0.1"), port(80, "10.0.0.2"), false),
            (port(80, "0::0"), port(80, "10.0.0.1"), true),
            (port(80, "::ffff:0.0.0.0"), port(80, "10.0.0.1"), true),
            (port(80, "::ffff:10.0.0.1"), port(80, "10.0.0.1"), true),
            (port(80, "::FFFF:a00:1"), port(80, "10.0.0.1"), true),
            (port(80, "2001:DB8:0::1"), port(80, "2001:db8::1"), true),
            (port(80, "0.0.0.0"), port(80, "::1"), true),
            (port(80, ""), port(81, ""), false),
            (port(80, ""), udp, false),
        ] {
            assert_eq!(
                (left.overlaps(&right), right.overlaps(&left)),
                (overlap, overlap),
                "{left:?}, {right:?}"
            );
        }
    }

    #[test]
    fn canonical_form_keeps_wildcards_distinct() {
        let mut ports = ["", "0.0.0.0", "0::0", "::ffff:10.0.0.1", "x"].map(|ip| port(80, ip));
        canonicalize(&mut ports);
        assert_eq!(ports.map(|port| port.host_ip), ["", "0.0.0.0", "::", "10.0.0.1", "x"]);
    }

    #[test]
    fn expands_only_ingress_ranges() {
        let range = PortSpec { published_from: 8300, published_to: 8302, ..port(0, "::1") };
        let expanded: Vec<PortSpec> = range.expand_range().collect();
        assert_eq!(expanded, [port(8300, "::1"), port(8301, "::1"), port(8302, "::1")]);
        let host = PortSpec { mode: PublishMode::Host.into(), ..range };
        for unchanged in [host, port(0, ""), port(80, "")] {
            assert_eq!(unchanged.expand_range().collect::<Vec<_>>(), [unchanged]);
        }
    }

    #[test]
    fn services_share_port_only_in_host_mode() {
        let host = PortSpec { mode: PublishMode::Host.into(), ..port(80, "") };
        assert!(port(80, "").conflicts_with(&host) && port(80, "").conflicts_with(&port(80, "")));
        assert!(!host.conflicts_with(&host));
    }

    #[test]
    fn node_assigned_port_comes_from_status() {
        let host = |published| PortSpec { mode: PublishMode::Host.into(), ..port(published, "") };
        let left = host(0);
        assert!(left.is_node_assigned() && !host(80).is_node_assigned());
        assert!(!port(0, "").is_node_assigned(), "the managers allocate ingress ports");
        let ports = [port(8080, ""), host(9090), left];
        let mut status = TaskStatus::default();
        let numbers = |status: &TaskStatus| -> Vec<u32> {
            status.host_ports(&ports).map(|port| port.published_port).collect()
        };
        assert_eq!(numbers(&status), [9090]);
        status.ports = vec![host(32_768)];
        assert_eq!(numbers(&status), [9090, 32_768]);
    }
}
