//! The traffic that other firewalls on the host must let through.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_proto::net::port::addresses_overlap;

use crate::model::collections::{CountedSet, OrdSet};
use crate::model::desired::{PortMode, Protocol};
use crate::model::firewall::{Family, ServiceSnapshot};
use crate::model::port_range::PortRange;

/// The traffic that the node currently needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    /// Address families in which the node forwards packets.
    pub(crate) families: Vec<Family>,
    /// Address families in which it forwards published ports.
    pub(crate) published: Vec<Family>,
    pub(crate) peers: Vec<Ipv4Addr>,
    /// TCP ports on the overlay address on which peers replicate volumes.
    pub(crate) mirror_ports: Vec<u16>,
    pub(crate) listeners: OrdSet<Listener>,
    /// Published ports that stay open after an upgrade, although the host's policy is to drop.
    pub(crate) kept_ports: Vec<Listener>,
    /// The host's IPv4 addresses on which ports can be published.
    pub(crate) addresses: Vec<Ipv4Addr>,
}

/// Ports on which the node receives connections. Displayed as `443/tcp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listener {
    pub(crate) purpose: Purpose,
    pub(crate) protocol: Protocol,
    pub(crate) ports: PortRange,
    /// The bound address, or `None` for all addresses. `0.0.0.0` and `::` each cover one family.
    pub(crate) address: Option<IpAddr>,
}

/// The reason why a port is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Connections from other nodes.
    Cluster,
    /// The overlay network without encryption, whose packets bypass conntrack.
    Vxlan,
    /// The HTTP ingress.
    Http,
    /// A published port.
    Published,
    /// The part of a published port whose remote clients the proxy serves: all clients with the
    /// PROXY protocol, and otherwise those that use IPv6.
    Proxied,
    /// A port in the agent's configuration that the cluster can work without.
    Agent,
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ports, self.protocol)
    }
}

impl Listener {
    /// Creates a listener for one port on all addresses.
    pub(crate) fn new(purpose: Purpose, protocol: Protocol, port: u16) -> Self {
        Self { purpose, protocol, ports: port.into(), address: None }
    }

    /// Returns whether other hosts can connect to the listener's address.
    pub(crate) fn is_external(&self, has_ipv6: bool) -> bool {
        self.address.is_none_or(|at| !at.is_loopback() && (has_ipv6 || at.is_ipv4()))
    }

    /// Returns whether the listener shares a port and an address with any of `others`.
    pub(crate) fn is_among(&self, others: &[Self]) -> bool {
        others.iter().any(|other| {
            other.protocol == self.protocol
                && other.ports.overlaps(self.ports)
                && addresses_overlap(other.address, self.address)
        })
    }

    /// Returns whether only other nodes connect to the port.
    pub(crate) fn is_for_peers(&self) -> bool {
        matches!(self.purpose, Purpose::Cluster | Purpose::Vxlan)
    }
}

/// The published ports that other hosts can reach. A port that another process holds is left out.
#[derive(Default)]
pub(crate) struct PublishedListeners {
    snapshot: ServiceSnapshot,
    with_ipv6: CountedSet<Listener>,
    without_ipv6: CountedSet<Listener>,
}

impl PublishedListeners {
    pub(crate) fn update(&mut self, now: ServiceSnapshot) {
        for id in now.changed_since(&self.snapshot) {
            self.with_ipv6
                .replace(listeners_of(&self.snapshot, id, true), listeners_of(&now, id, true));
            self.without_ipv6
                .replace(listeners_of(&self.snapshot, id, false), listeners_of(&now, id, false));
        }
        self.snapshot = now;
    }

    /// Returns the listeners of a host with or without an IPv6 address.
    pub(crate) fn listeners(&self, has_ipv6: bool) -> OrdSet<Listener> {
        if has_ipv6 { self.with_ipv6.snapshot() } else { self.without_ipv6.snapshot() }
    }
}

fn listeners_of(snapshot: &ServiceSnapshot, id: &str, has_ipv6: bool) -> Vec<Listener> {
    let mut listeners = Vec::new();
    let Some(service) = snapshot.services.get(id) else { return listeners };
    let is_local = service.endpoints.iter().any(|endpoint| endpoint.is_published_locally());

    for port in service.ports.iter().filter(|port| port.published != 0) {
        if port.mode == PortMode::Host && !is_local {
            continue;
        }
        let parts = snapshot.held_parts(service, port);
        let mut add = |purpose, address| {
            let protocol = port.protocol;
            listeners.extend(parts.iter().map(|&ports| Listener {
                purpose,
                protocol,
                ports,
                address,
            }));
        };

        add(Purpose::Published, port.host_ip);
        match port.host_ip {
            _ if !port.is_bound() => {}
            address if port.proxy_protocol => add(Purpose::Proxied, address),
            Some(IpAddr::V4(_)) => {}
            address => add(Purpose::Proxied, address.or(Some(Ipv6Addr::UNSPECIFIED.into()))),
        }
    }

    listeners.retain(|listener| listener.is_external(has_ipv6));
    listeners
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::testing::random_steps;

    #[test]
    fn updates_equal_full_recomputation() {
        let mut ports = PublishedListeners::default();
        for (number, step) in random_steps().enumerate() {
            ports.update(ServiceSnapshot::new(&step.desired, &step.host));
            for has_ipv6 in [false, true] {
                let ids = step.desired.services.keys();
                let all: OrdSet<Listener> =
                    ids.flat_map(|id| listeners_of(&ports.snapshot, id, has_ipv6)).collect();
                assert_eq!(ports.listeners(has_ipv6), all, "step {number}");
            }
        }
    }
}
