//! Backend-independent firewall model: the desired state for one address family, in canonical
//! order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;

use crate::model::DNS_PORT;
use crate::model::collections::{OrdMap, OrdSet};
use crate::model::conntrack_marks::Marks;
use crate::model::desired::{
    Desired, Endpoint, HostPort, Network, PortMode, Protocol, PublishedPort, Service,
};
use crate::model::lan::DNS_NETWORK;
use crate::model::masquerade::SourcePorts;
use crate::model::port_range::PortRange;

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

impl HostState {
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
    /// Peers without an overlay address. Host processes reach their containers from `local_addr`.
    pub(crate) old_peers: BTreeSet<Ipv4Addr>,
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
        Some(Subnet { subnet, gateway, internal: network.internal, is_shared, dns })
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
    /// Returns a model for each address family, IPv4 first. IPv6 is included even if no network
    /// uses it, because containers could reach the host through link-local addresses.
    pub(crate) fn all(desired: &Desired, marks: &Marks, host: &HostState) -> Vec<Self> {
        let desired = &desired.sorted();
        let is_closed = host
            .restricted_devices
            .get(&Family::V6)
            .is_some_and(|restricted_devices| !restricted_devices.is_empty());
        let v6 = host.has_ipv6
            && (is_closed
                || marks.iter().next().is_some()
                || !desired.networks.is_empty()
                || desired.http_backends.is_some());
        let families = [Some(Family::V4), v6.then_some(Family::V6)];
        let view = |family| Self::for_family(family, desired, marks, host);
        families.into_iter().flatten().map(view).collect()
    }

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

    fn for_family(family: Family, desired: &Desired, marks: &Marks, host: &HostState) -> Self {
        let networks: BTreeMap<&str, &Network> =
            desired.networks.iter().map(|network| (network.id.as_str(), network)).collect();
        let address = |network: &str, address: Ipv4Addr| match networks.get(network) {
            Some(network) => family.address_for(network, address),
            // The network has no local containers, so its IPv6 addresses are not needed.
            None => (family == Family::V4).then_some(address.into()),
        };
        let attachments = desired.containers.iter().flat_map(|container| &container.attachments);
        let local_addresses =
            attachments.filter_map(|one| address(&one.network, one.address)).collect();
        let peers = desired.overlay.as_ref().map(|overlay| {
            let home = |(of, node): (&Ipv4Addr, &Ipv4Addr)| {
                let network =
                    || desired.networks.iter().find(|network| network.subnet.contains(of));
                let of = match family {
                    Family::V4 => Some((*of).into()),
                    Family::V6 => family.address_for(network()?, *of),
                };
                Some((of?, *node))
            };
            let is_old = |peer: &Ipv4Addr| !overlay.addresses.contains_key(peer);
            OverlayPeers {
                overlay_address: overlay.own_address().filter(|_| family == Family::V4),
                old_peers: overlay.peers.keys().copied().filter(is_old).collect(),
                local_addr: overlay.local_addr,
                private_addr: host.private_addr,
                marks: marks.iter().collect(),
                container_nodes: overlay.routes.iter().filter_map(home).collect(),
                stale_endpoints: host
                    .stale_endpoints
                    .iter()
                    .filter(|(_, one)| family.has(*one))
                    .copied()
                    .collect(),
                accept_vxlan: true,
            }
        });
        let mut balancers = Vec::new();
        let mut fronts = BTreeSet::new();
        for service in &desired.services {
            let vips = service.vips.iter().chain(&service.former_addresses).enumerate();
            let vips = vips.filter_map(|(index, (network, vip))| {
                let to = |endpoint: &Endpoint| {
                    endpoint
                        .addresses
                        .get(network)
                        .and_then(|local_addresses| address(network, *local_addresses))
                };
                Some(LoadBalancer {
                    name: format!("vip_{}_{index}", service.id),
                    frontend: Frontend::Vip(address(network, *vip)?),
                    targets: service.endpoints.iter().filter_map(to).collect(),
                    sticky: service.sticky,
                })
            });
            let ports = service.ports.iter().enumerate();
            let ports = ports.flat_map(|(index, port)| {
                host.held_parts(service, port).into_iter().filter_map(move |part| {
                    let name = match part.first == port.published {
                        true => format!("port_{}_{index}", service.id),
                        false => format!("port_{}_{index}_{}", service.id, part.first),
                    };
                    published(family, address, name, service, port, part)
                })
            });
            // The kernel rejects the whole table if a frontend is duplicated, so keep only the
            // first.
            balancers.extend(
                vips.chain(ports)
                    .filter(|one| !one.targets.is_empty() && fronts.insert(key_of(one.frontend))),
            );
        }
        let endpoints = desired.services.iter().flat_map(|service| &service.endpoints);
        let endpoints = endpoints.flat_map(|endpoint| &endpoint.addresses);
        let endpoints = endpoints
            .filter_map(|(network, local_addresses)| address(network, *local_addresses))
            .collect();
        let ranges = desired.networks.iter().filter_map(|network| family.range(network, host));
        let restricted_devices = host.restricted_devices.get(&family).cloned().unwrap_or_default();
        let throttled = host.throttled.iter().filter(|one| family.has(**one)).copied().collect();
        let idle = host.idle_ports.iter().filter(|(_, _, at)| at.is_none_or(|at| family.has(at)));
        let refused = idle.map(|(protocol, port, at)| {
            (*protocol, *port, at.filter(|address| !address.is_unspecified()))
        });
        let (networks, refused) = (ranges.collect(), refused.collect());
        let targets = peers.as_ref().map(|_| targets(desired, address)).unwrap_or_default();
        let source_ports =
            SourcePorts::new(desired, &balancers, &host.reserved, host.first_local_port);
        Self {
            family,
            networks,
            local_addresses,
            balancers,
            endpoints,
            peers,
            restricted_devices,
            throttled,
            refused,
            source_ports,
            targets,
            http_backends: desired.http_backends.as_ref().map(|backends| match family {
                Family::V4 => backends.clone(),
                Family::V6 => BTreeSet::new(),
            }),
            block_cloud_metadata: desired.block_cloud_metadata,
        }
    }

    /// Returns the cloud metadata addresses of this family that containers must not reach.
    pub(crate) fn blocked_metadata(&self) -> impl Iterator<Item = IpAddr> {
        let all = shoal_proto::net::cloud_metadata::ADDRESSES.into_iter();
        all.filter(|address| self.block_cloud_metadata && self.family.has(*address))
    }

    /// Returns the host ports that the proxy has bound and the rules forward, on any address.
    pub(crate) fn forwarded_ports(&self) -> BTreeSet<(Protocol, u16)> {
        let port = |one: &LoadBalancer| match one.frontend {
            Frontend::Port { protocol, published, is_bound, .. } => {
                is_bound.then(|| published.ports().map(move |port| (protocol, port)))
            }
            Frontend::Vip(_) => None,
        };
        self.balancers.iter().filter_map(port).flatten().collect()
    }
}

/// Returns the ingress targets of all local containers. Includes containers that are not ready yet,
/// because peers may learn of their readiness first.
fn targets(
    desired: &Desired,
    address: impl Fn(&str, Ipv4Addr) -> Option<IpAddr>,
) -> BTreeSet<(IpAddr, Protocol, PortRange)> {
    let mut ports: BTreeMap<&str, Vec<&PublishedPort>> = BTreeMap::new();
    for service in &desired.services {
        let ingress = service
            .ports
            .iter()
            .filter(|port| port.mode == PortMode::Ingress && !port.requires_proxy());
        ports.entry(&service.name).or_default().extend(ingress);
    }
    let mut targets = BTreeSet::new();
    for container in &desired.containers {
        let Some(ports) = ports.get(container.service.as_str()) else { continue };
        let attachments = container.attachments.iter();
        for address in
            attachments.filter_map(|attachment| address(&attachment.network, attachment.address))
        {
            targets.extend(ports.iter().map(|port| (address, port.protocol, port.target_range())));
        }
    }
    targets
}

/// Returns the load balancer for a published port, or `None` if the port is unallocated, served
/// only by the proxy or bound to the other family.
fn published(
    family: Family,
    address: impl Fn(&str, Ipv4Addr) -> Option<IpAddr>,
    name: String,
    service: &Service,
    port: &PublishedPort,
    part: PortRange,
) -> Option<LoadBalancer> {
    let at = port.host_ip.filter(|ip| !ip.is_unspecified());
    // `0.0.0.0` covers only IPv4 and `::` only IPv6.
    let is_of_other = port.host_ip.is_some_and(|ip| !family.has(ip));
    if port.published == 0 || port.requires_proxy() || is_of_other {
        return None;
    }
    let targets = service.targets(port).into_iter();
    Some(LoadBalancer {
        name,
        frontend: Frontend::Port {
            address: at,
            protocol: port.protocol,
            published: part,
            target: port.slice(part).target_range(),
            is_bound: port.is_bound(),
        },
        targets: targets.filter_map(|(network, own)| address(network, own)).collect(),
        sticky: service.sticky,
    })
}

/// Returns the frontend without its target port, for duplicate detection.
fn key_of(frontend: Frontend) -> Frontend {
    match frontend {
        Frontend::Vip(_) => frontend,
        Frontend::Port { address, protocol, published, .. } => {
            Frontend::Port { address, protocol, published, target: published, is_bound: true }
        }
    }
}
