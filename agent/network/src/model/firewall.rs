//! Backend-independent firewall model: the desired state for one address family, in canonical
//! order.

mod addressing;
#[cfg(test)]
mod tests;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;

use crate::model::DNS_PORT;
use crate::model::collections::{OrdMap, OrdSet, map_changes};
use crate::model::desired::{
    Desired, HostPort, MirrorPorts, Network, Protocol, PublishedPort, Service, TrafficPolicy,
};
use crate::model::lan::DNS_NETWORK;
use crate::model::masquerade::SourcePorts;
use crate::model::port_range::PortRange;
pub(crate) use update::FirewallModels;

/// An IP address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Family {
    V4,
    V6,
}

/// All inputs to the firewall rules of one address family.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FirewallModel {
    pub(crate) family: Family,
    pub(crate) networks: Vec<Subnet>,
    /// The addresses of this node's containers.
    pub(crate) local_addresses: BTreeSet<IpAddr>,
    /// Load balancers, by [`Frontend::key`].
    pub(crate) balancers: OrdMap<Frontend, Arc<LoadBalancer>>,
    /// Host ports that the proxy has bound and the rules forward, on any address.
    pub(crate) forwarded_ports: OrdSet<(Protocol, u16)>,
    /// Endpoint addresses of all services, on any node.
    pub(crate) endpoints: OrdSet<IpAddr>,
    pub(crate) peers: Option<OverlayPeers>,
    /// Host interfaces from which new connections are not forwarded.
    pub(crate) restricted_devices: Vec<Device>,
    /// Containers whose new connections are blocked because of conntrack pressure.
    pub(crate) throttled: BTreeSet<IpAddr>,
    /// Open ports without endpoints, on which connections are rejected. No address means all
    /// addresses of the family.
    pub(crate) refused: OrdSet<HostPort>,
    pub(crate) source_ports: SourcePorts,
    /// Local container ports that ingress ports forward to. Peers can reach nothing else across
    /// networks.
    ///
    /// This is enforced on the receiving node, because a container can rewrite an address or port
    /// after the sending node's rules through checksum offload, and peers can keep flows to exited
    /// containers.
    pub(crate) targets: BTreeSet<(IpAddr, Protocol, PortRange)>,
    /// The only destinations to which the HTTP ingress proxy may connect. `None` if it does not run.
    /// Its seccomp profile allows only TCP, so the rules need to match only SYN segments.
    pub(crate) http_backends: Option<OrdSet<SocketAddrV4>>,
    /// Whether containers are denied access to cloud metadata services, except for DNS.
    pub(crate) block_cloud_metadata: bool,
    /// The containers that may reach cloud metadata services nevertheless.
    pub(crate) metadata_clients: BTreeSet<IpAddr>,
    /// The containers that may connect only within their networks. `None` if there are none, which
    /// saves the rules.
    pub(crate) offline: Option<BTreeSet<IpAddr>>,
}

/// Observed state of the host and its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HostState {
    pub(crate) has_ipv6: bool,
    /// Interfaces that had forwarding disabled before the engine enabled it.
    pub(crate) restricted_devices: BTreeMap<Family, Vec<Device>>,
    /// Fallback DNS port of each gateway whose default port is in use. `None` if no port could be
    /// opened.
    pub(crate) dns: BTreeMap<IpAddr, Option<u16>>,
    /// Containers that exceed their share of the conntrack table.
    pub(crate) throttled: BTreeSet<IpAddr>,
    /// The parts of its published ports that a service does not hold, by service ID.
    pub(crate) unheld_ports: BTreeMap<String, Vec<(PublishedPort, PortRange)>>,
    /// Ports that the proxy has open without backends. `0.0.0.0` and `::` each cover one address
    /// family.
    pub(crate) idle_ports: OrdSet<HostPort>,
    /// The host's own address, if its advertised address belongs to a NAT gateway.
    pub(crate) private_addr: Option<Ipv4Addr>,
    /// Ports reserved for the host's own services.
    pub(crate) reserved: Vec<RangeInclusive<u16>>,
    /// Start of the host's ephemeral port range.
    pub(crate) first_local_port: Option<u16>,
    /// Peers that do not respond to probes.
    pub(crate) unreachable: BTreeSet<Ipv4Addr>,
    /// (unresponsive peer, local address to which it may still forward another service's clients).
    pub(crate) stale_endpoints: BTreeSet<(Ipv4Addr, IpAddr)>,
    /// Reduced path MTUs, by node.
    pub(crate) path_mtus: BTreeMap<Ipv4Addr, u32>,
}

/// A snapshot of the services and of the ports that they hold.
#[derive(Default)]
pub(crate) struct ServiceSnapshot {
    pub(crate) services: OrdMap<String, Arc<Service>>,
    unheld_ports: BTreeMap<String, Vec<(PublishedPort, PortRange)>>,
}

impl ServiceSnapshot {
    pub(crate) fn new(desired: &Desired, host: &HostState) -> Self {
        Self { services: desired.services.clone(), unheld_ports: host.unheld_ports.clone() }
    }

    /// Returns the IDs of the services that have changed, or that have gained or lost a port.
    pub(crate) fn changed_since<'a>(&'a self, before: &'a Self) -> BTreeSet<&'a String> {
        let (old, new) = (&before.unheld_ports, &self.unheld_ports);
        let contested = old.keys().chain(new.keys()).filter(|id| old.get(*id) != new.get(*id));
        map_changes(&before.services, &self.services).map(|(id, ..)| id).chain(contested).collect()
    }

    /// Returns the parts of a published port range that the service holds.
    pub(crate) fn held_parts(&self, service: &Service, port: &PublishedPort) -> Vec<PortRange> {
        let unheld = self.unheld_ports.get(&service.id).into_iter().flatten();
        port.host_range().without(unheld.filter(|(of, _)| of == port).map(|(_, part)| *part))
    }
}

/// A host network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) name: String,
    pub(crate) is_bridge: bool,
}

/// A network's subnet and gateway in one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subnet {
    pub(crate) subnet: IpNet,
    pub(crate) gateway: IpAddr,
    pub(crate) internal: bool,
    pub(crate) policy: TrafficPolicy,
    /// Whether the network is cluster-wide rather than node-local.
    pub(crate) is_shared: bool,
    /// DNS listening port on the gateway, if any.
    pub(crate) dns: Option<u16>,
}

/// A service VIP or published port with its backends. There is always at least one backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LoadBalancer {
    /// Chain name. Derived from the service ID, so that it is unaffected by other services.
    pub(crate) name: String,
    pub(crate) frontend: Frontend,
    pub(crate) targets: Vec<IpAddr>,
    pub(crate) sticky: bool,
}

/// The address that clients of a load balancer connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Frontend {
    Vip(IpAddr),
    Port {
        /// Host address, or `None` for all addresses.
        address: Option<IpAddr>,
        protocol: Protocol,
        published: PortRange,
        /// The container's ports: one, or as many as are published.
        target: PortRange,
        /// Whether the proxy has bound the ports. If not, the rules also forward host processes.
        is_bound: bool,
    },
}

/// Firewall inputs that describe the overlay peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OverlayPeers {
    /// This node's advertised address.
    pub(crate) local_addr: Ipv4Addr,
    /// Behind NAT, the local address that answers overlay probes for the advertised address.
    pub(crate) private_addr: Option<Ipv4Addr>,
    /// This node's address inside the overlay. Always `None` for IPv6.
    pub(crate) overlay_address: Option<Ipv4Addr>,
    /// The ports of mirrored volumes. Always empty for IPv6.
    pub(crate) mirrors: MirrorPorts,
    /// Address and conntrack mark of each peer.
    pub(crate) marks: Vec<(Ipv4Addr, u32)>,
    /// Node address for each remote container address.
    pub(crate) container_nodes: OrdMap<IpAddr, Ipv4Addr>,
    /// Pairs of an unresponsive peer and a local address to which it may still forward another
    /// service's clients.
    pub(crate) stale_endpoints: BTreeSet<(Ipv4Addr, IpAddr)>,
    /// Whether overlay packets are accepted. False while the VXLAN interface is down or encrypted,
    /// because any local user could then bind its port on the host.
    pub(crate) accept_vxlan: bool,
}

impl Family {
    /// Returns `AF_INET` or `AF_INET6`, for netlink messages.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::V4 => 2,
            Self::V6 => 10,
        }
    }

    /// Returns the address in this family that corresponds to an IPv4 address of `network`. Addresses
    /// on a LAN network are external to the firewall.
    fn address_for(self, network: &Network, address: Ipv4Addr) -> Option<IpAddr> {
        match self {
            _ if network.lan.is_some() => None,
            Self::V4 => Some(address.into()),
            Self::V6 => network.ipv6_for(address).map(IpAddr::V6),
        }
    }

    fn range(self, network: &Network, host: &HostState) -> Option<Subnet> {
        let subnet = match self {
            Self::V4 => network.subnet.into(),
            Self::V6 => network.subnet6?.into(),
        };
        let gateway = self.address_for(network, network.gateway)?;
        let dns = host.dns.get(&gateway).copied().unwrap_or(Some(DNS_PORT));
        let is_shared = ![Network::LOCAL_ID, DNS_NETWORK].contains(&network.id.as_str());
        Some(Subnet {
            subnet,
            gateway,
            internal: network.internal,
            policy: network.policy,
            is_shared,
            dns,
        })
    }

    /// Returns the address that stands for all addresses of the family.
    pub(crate) fn unspecified(self) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::UNSPECIFIED.into(),
            Self::V6 => std::net::Ipv6Addr::UNSPECIFIED.into(),
        }
    }

    /// Returns the loopback addresses in CIDR notation.
    pub(crate) fn loopback(self) -> &'static str {
        match self {
            Self::V4 => "127.0.0.0/8",
            Self::V6 => "::1/128",
        }
    }

    pub(crate) fn has(self, address: IpAddr) -> bool {
        address.is_ipv4() == (self == Self::V4)
    }
}

impl FirewallModel {
    /// Returns whether no rules are needed.
    pub(crate) fn is_idle(&self) -> bool {
        self.networks.is_empty()
            && self.restricted_devices.is_empty()
            && !self.has_peers()
            && self.http_backends.is_none()
    }

    /// Returns whether the family needs the full rules. The overlay carries IPv4 even without
    /// networks.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.networks.is_empty() || (self.family == Family::V4 && self.has_peers())
    }

    /// Returns whether there are peers, which trust this node's overlay traffic.
    pub(crate) fn has_peers(&self) -> bool {
        self.peers.as_ref().is_some_and(|others| !others.marks.is_empty())
    }

    /// Returns the cloud metadata addresses of this family that containers must not reach.
    pub(crate) fn blocked_metadata(&self) -> impl Iterator<Item = IpAddr> {
        let all = shoal_proto::net::cloud_metadata::ADDRESSES.into_iter();
        all.filter(|address| self.block_cloud_metadata && self.family.has(*address))
    }

    /// Returns the [`MirrorPorts`].
    pub(crate) fn mirrors(&self) -> impl Iterator<Item = (&u16, &Option<Ipv4Addr>)> {
        self.peers.iter().flat_map(|peers| &peers.mirrors)
    }

    /// Returns whether any rule forwards a published port.
    pub(crate) fn has_ports(&self) -> bool {
        // Ports sort after VIPs.
        matches!(self.balancers.get_max(), Some((Frontend::Port { .. }, _)))
    }
}

impl Frontend {
    /// Returns the frontend without its target port. The kernel rejects rules with equal keys.
    pub(crate) fn key(self) -> Self {
        match self {
            Self::Vip(_) => self,
            Self::Port { address, protocol, published, .. } => {
                Self::Port { address, protocol, published, target: published, is_bound: true }
            }
        }
    }

    /// Returns the host ports that the proxy has bound.
    pub(crate) fn bound_ports(self) -> Vec<(Protocol, u16)> {
        match self {
            Self::Port { protocol, published, is_bound: true, .. } => {
                published.ports().map(|port| (protocol, port)).collect()
            }
            _ => Vec::new(),
        }
    }
}
