//! Backend-independent firewall model: the desired state for one address family, in canonical
//! order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;

use crate::model::DNS_PORT;
use crate::model::desired::{
    Desired, Endpoint, Network, OwnPort, PortMode, Protocol, PublishedPort, Service,
};
use crate::model::marks::Marks;
use crate::model::masquerade::SourcePorts;

/// An IP address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Family {
    V4,
    V6,
}

/// All inputs to the firewall rules of one address family.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct View {
    pub(crate) family: Family,
    pub(crate) networks: Vec<Range>,
    /// The addresses of this node's containers.
    pub(crate) own: BTreeSet<IpAddr>,
    /// Load balancers, each with a distinct frontend.
    pub(crate) balanced: Vec<Balanced>,
    /// Endpoint addresses of all services, on any node.
    pub(crate) endpoints: BTreeSet<IpAddr>,
    pub(crate) others: Option<Others>,
    /// Host interfaces between which forwarding is blocked.
    pub(crate) closed: Vec<Device>,
    /// Containers whose new connections are blocked because of conntrack pressure.
    pub(crate) crowding: BTreeSet<IpAddr>,
    /// Open ports without endpoints, on which connections are rejected. No address means all
    /// addresses of the family.
    pub(crate) refused: BTreeSet<OwnPort>,
    pub(crate) source_ports: SourcePorts,
    /// Local container ports that ingress ports forward to. Peers can reach nothing else across
    /// networks.
    ///
    /// This is enforced on the receiving node, because a container can rewrite an address or port
    /// after the sending node's rules through checksum offload, and peers can keep flows to exited
    /// containers.
    pub(crate) targets: BTreeSet<(IpAddr, Protocol, u16)>,
}

/// Observed state of the host and its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) has_ipv6: bool,
    /// Interfaces that had forwarding disabled before the engine enabled it.
    pub(crate) closed: BTreeMap<Family, Vec<Device>>,
    /// Fallback DNS port of each gateway whose default port is in use. `None` if no port could be
    /// opened.
    pub(crate) dns: BTreeMap<IpAddr, Option<u16>>,
    /// Containers that exceed their share of the conntrack table.
    pub(crate) crowding: BTreeSet<IpAddr>,
    /// Published ports that host processes have bound.
    pub(crate) taken: BTreeSet<OwnPort>,
    /// Ports that the proxy has open without backends. `0.0.0.0` and `::` each cover one address
    /// family.
    pub(crate) idle: BTreeSet<OwnPort>,
    /// Ports reserved for the host's own services.
    pub(crate) reserved: Vec<RangeInclusive<u16>>,
    /// Start of the host's ephemeral port range.
    pub(crate) first_local_port: Option<u16>,
    /// Peers that do not respond to probes.
    pub(crate) gone: BTreeSet<Ipv4Addr>,
    /// See [`Others::unheard`].
    pub(crate) unheard: BTreeSet<(Ipv4Addr, IpAddr)>,
    /// Reduced path MTUs, by node.
    pub(crate) narrow: BTreeMap<Ipv4Addr, u32>,
}

/// A host network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) name: String,
    pub(crate) is_bridge: bool,
}

/// A network's subnet and gateway in one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Range {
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
pub(crate) struct Balanced {
    /// Chain name. Derived from the service ID, so that it is unaffected by other services.
    pub(crate) name: String,
    pub(crate) front: Front,
    pub(crate) targets: Vec<IpAddr>,
    pub(crate) sticky: bool,
}

/// The address that clients of a load balancer connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Front {
    Vip(IpAddr),
    Port {
        /// Host address, or `None` for all addresses.
        address: Option<IpAddr>,
        protocol: Protocol,
        published: u16,
        /// The container's port.
        target: u16,
    },
}

/// Firewall inputs that describe the overlay peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Others {
    /// This node's advertised address.
    pub(crate) own: Ipv4Addr,
    /// Address and conntrack mark of each peer.
    pub(crate) marks: Vec<(Ipv4Addr, u32)>,
    /// Node address for each remote container address.
    pub(crate) homes: BTreeMap<IpAddr, Ipv4Addr>,
    /// Pairs of an unresponsive peer and a local address to which it may still forward another
    /// service's clients.
    pub(crate) unheard: BTreeSet<(Ipv4Addr, IpAddr)>,
    /// Whether overlay packets are accepted. False while the VXLAN interface is down, because any
    /// local user could then bind its port.
    pub(crate) are_heard: bool,
}

impl Family {
    /// Returns `AF_INET` or `AF_INET6`, for netlink messages.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::V4 => 2,
            Self::V6 => 10,
        }
    }

    /// Returns the address in this family that corresponds to an IPv4 address of `network`.
    fn of(self, network: &Network, address: Ipv4Addr) -> Option<IpAddr> {
        match self {
            Self::V4 => Some(address.into()),
            Self::V6 => network.second(address).map(IpAddr::V6),
        }
    }

    fn range(self, network: &Network, host: &Host) -> Option<Range> {
        let subnet = match self {
            Self::V4 => network.subnet.into(),
            Self::V6 => network.subnet6?.into(),
        };
        let gateway = self.of(network, network.gateway)?;
        let dns = host.dns.get(&gateway).copied().unwrap_or(Some(DNS_PORT));
        let is_shared = network.id != Network::OWN;
        Some(Range { subnet, gateway, internal: network.internal, is_shared, dns })
    }

    pub(crate) fn has(self, address: IpAddr) -> bool {
        address.is_ipv4() == (self == Self::V4)
    }
}

impl View {
    /// Returns a model for each address family, IPv4 first. IPv6 is included even if no network
    /// uses it, because containers could reach the host through link-local addresses.
    pub(crate) fn all(desired: &Desired, marks: &Marks, host: &Host) -> Vec<Self> {
        let desired = &desired.sorted();
        let is_closed = host.closed.get(&Family::V6).is_some_and(|closed| !closed.is_empty());
        let six = host.has_ipv6 && (is_closed || !desired.networks.is_empty());
        let families = [Some(Family::V4), six.then_some(Family::V6)];
        let view = |family| Self::of(family, desired, marks, host);
        families.into_iter().flatten().map(view).collect()
    }

    /// Returns whether no rules are needed.
    pub(crate) fn is_idle(&self) -> bool {
        self.networks.is_empty() && self.closed.is_empty() && !self.has_peers()
    }

    /// Returns whether there are peers, which trust this node's overlay traffic.
    pub(crate) fn has_peers(&self) -> bool {
        self.others.as_ref().is_some_and(|others| !others.marks.is_empty())
    }

    fn of(family: Family, desired: &Desired, marks: &Marks, host: &Host) -> Self {
        let networks: BTreeMap<&str, &Network> =
            desired.networks.iter().map(|network| (network.id.as_str(), network)).collect();
        let address = |network: &str, address: Ipv4Addr| match networks.get(network) {
            Some(network) => family.of(network, address),
            // The network has no local containers, so its IPv6 addresses are not needed.
            None => (family == Family::V4).then_some(address.into()),
        };
        let attachments = desired.containers.iter().flat_map(|container| &container.attachments);
        let own = attachments.filter_map(|one| address(&one.network, one.address)).collect();
        let others = desired.overlay.as_ref().map(|overlay| {
            let home = |(of, node): (&Ipv4Addr, &Ipv4Addr)| {
                let network =
                    || desired.networks.iter().find(|network| network.subnet.contains(of));
                let of = match family {
                    Family::V4 => Some((*of).into()),
                    Family::V6 => family.of(network()?, *of),
                };
                Some((of?, *node))
            };
            Others {
                own: overlay.own,
                marks: marks.iter().collect(),
                homes: overlay.routes.iter().filter_map(home).collect(),
                unheard: host.unheard.iter().filter(|(_, one)| family.has(*one)).copied().collect(),
                are_heard: true,
            }
        });
        let mut balanced = Vec::new();
        let mut fronts = BTreeSet::new();
        let own_ports = desired.own_ports();
        for service in &desired.services {
            let vips = service.vips.iter().enumerate();
            let vips = vips.filter_map(|(index, (network, vip))| {
                let to = |endpoint: &Endpoint| {
                    endpoint.addresses.get(network).and_then(|own| address(network, *own))
                };
                Some(Balanced {
                    name: format!("vip_{}_{index}", service.id),
                    front: Front::Vip(address(network, *vip)?),
                    targets: service.endpoints.iter().filter_map(to).collect(),
                    sticky: service.sticky,
                })
            });
            let ports = service.ports.iter().enumerate();
            let ports = ports.filter(|(_, port)| {
                port.is_free(&own_ports) && !host.taken.contains(&port.place())
            });
            let ports = ports.filter_map(|(index, port)| {
                let name = format!("port_{}_{index}", service.id);
                published(family, address, name, service, port)
            });
            // The kernel rejects the whole table if a frontend is duplicated, so keep only the
            // first.
            balanced.extend(
                vips.chain(ports)
                    .filter(|one| !one.targets.is_empty() && fronts.insert(key_of(one.front))),
            );
        }
        let endpoints = desired.services.iter().flat_map(|service| &service.endpoints);
        let endpoints = endpoints.flat_map(|endpoint| &endpoint.addresses);
        let endpoints = endpoints.filter_map(|(network, own)| address(network, *own)).collect();
        let ranges = desired.networks.iter().filter_map(|network| family.range(network, host));
        let closed = host.closed.get(&family).cloned().unwrap_or_default();
        let crowding = host.crowding.iter().filter(|one| family.has(**one)).copied().collect();
        let idle = host.idle.iter().filter(|(_, _, at)| at.is_none_or(|at| family.has(at)));
        let refused = idle.map(|(protocol, port, at)| {
            (*protocol, *port, at.filter(|address| !address.is_unspecified()))
        });
        let (networks, refused) = (ranges.collect(), refused.collect());
        let targets = others.as_ref().map(|_| targets(desired, address)).unwrap_or_default();
        let source_ports =
            SourcePorts::of(desired, &balanced, &host.reserved, host.first_local_port);
        Self {
            family,
            networks,
            own,
            balanced,
            endpoints,
            others,
            closed,
            crowding,
            refused,
            source_ports,
            targets,
        }
    }

    /// Returns the host ports that the rules forward, on any address.
    pub(crate) fn led_ports(&self) -> BTreeSet<(Protocol, u16)> {
        let port = |one: &Balanced| match one.front {
            Front::Port { protocol, published, .. } => Some((protocol, published)),
            Front::Vip(_) => None,
        };
        self.balanced.iter().filter_map(port).collect()
    }
}

/// Returns the ingress targets of all local containers. Includes containers that are not ready yet,
/// because peers may learn of their readiness first.
fn targets(
    desired: &Desired,
    address: impl Fn(&str, Ipv4Addr) -> Option<IpAddr>,
) -> BTreeSet<(IpAddr, Protocol, u16)> {
    let mut ports: BTreeMap<&str, Vec<&PublishedPort>> = BTreeMap::new();
    for service in &desired.services {
        let ingress = service
            .ports
            .iter()
            .filter(|port| port.mode == PortMode::Ingress && !port.is_the_proxys());
        ports.entry(&service.name).or_default().extend(ingress);
    }
    let mut targets = BTreeSet::new();
    for container in &desired.containers {
        let Some(ports) = ports.get(container.service.as_str()) else { continue };
        let places = container.attachments.iter();
        for address in places.filter_map(|place| address(&place.network, place.address)) {
            targets.extend(ports.iter().map(|port| (address, port.protocol, port.target)));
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
) -> Option<Balanced> {
    let at = port.host_ip.filter(|ip| !ip.is_unspecified());
    // `0.0.0.0` covers only IPv4 and `::` only IPv6.
    let is_of_other = port.host_ip.is_some_and(|ip| !family.has(ip));
    if port.published == 0 || port.is_the_proxys() || is_of_other {
        return None;
    }
    let targets = service.targets(port).into_iter();
    Some(Balanced {
        name,
        front: Front::Port {
            address: at,
            protocol: port.protocol,
            published: port.published,
            target: port.target,
        },
        targets: targets.filter_map(|(network, own)| address(network, own)).collect(),
        sticky: service.sticky,
    })
}

/// Returns the frontend without its target port, for duplicate detection.
fn key_of(front: Front) -> Front {
    match front {
        Front::Vip(_) => front,
        Front::Port { address, protocol, published, .. } => {
            Front::Port { address, protocol, published, target: 0 }
        }
    }
}
