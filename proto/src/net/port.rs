//! Ranges and conflict detection for published ports.

mod range;

use std::ops::RangeInclusive;

use crate::v1::{PortSpec, PublishMode, TaskStatus};

pub use range::{coalesce, format_range};

/// Default range from which the managers allocate published ports.
const DYNAMIC_PORT_RANGE: RangeInclusive<u32> = 30_000..=32_767;

impl PortSpec {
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
        let is_open_on_all = |ip: &str| matches!(ip, "" | "0.0.0.0" | "::");
        self.shares_number(other)
            && (self.host_ip == other.host_ip
                || is_open_on_all(&self.host_ip)
                || is_open_on_all(&other.host_ip))
    }
}

impl TaskStatus {
    /// Returns the task's host-mode ports, including those that its node assigned dynamically.
    pub fn host_ports<'a>(&'a self, ports: &'a [PortSpec]) -> impl Iterator<Item = &'a PortSpec> {
        let has_number = |port: &&PortSpec| port.published_port != 0;
        let own = ports.iter().filter(|port| port.mode() == PublishMode::Host);
        own.filter(has_number).chain(&self.ports)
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
        for (one, other, overlap) in [
            (port(80, ""), port(80, "127.0.0.1"), true),
            (port(80, "::"), port(80, "127.0.0.1"), true),
            (port(80, "10.0.0.1"), port(80, "10.0.0.1"), true),
            (port(80, "10.0.0.1"), port(80, "10.0.0.2"), false),
            (port(80, ""), port(81, ""), false),
            (port(80, ""), udp, false),
        ] {
            assert_eq!(
                (one.overlaps(&other), other.overlaps(&one)),
                (overlap, overlap),
                "{one:?}, {other:?}"
            );
        }
    }

    #[test]
    fn expands_only_ingress_ranges() {
        let range = PortSpec { published_from: 8300, published_to: 8302, ..port(0, "::1") };
        let each: Vec<PortSpec> = range.expand_range().collect();
        assert_eq!(each, [port(8300, "::1"), port(8301, "::1"), port(8302, "::1")]);
        let host = PortSpec { mode: PublishMode::Host.into(), ..range };
        for one in [host, port(0, ""), port(80, "")] {
            assert_eq!(one.expand_range().collect::<Vec<_>>(), [one]);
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
