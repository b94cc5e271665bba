//! What one family of addresses has of a desired state, in an order that equal states share: the rules
//! of a host's firewall are made of it, whichever firewall that is.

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

/// A family of addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Family {
    V4,
    V6,
}

/// Everything that rules are made of.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct View {
    pub(crate) family: Family,
    pub(crate) networks: Vec<Range>,
    /// The addresses of this node's containers.
    pub(crate) own: BTreeSet<IpAddr>,
    /// What leads to endpoints; no two for the same.
    pub(crate) balanced: Vec<Balanced>,
    /// Where services' addresses and published ports lead to, from whatever node.
    pub(crate) endpoints: BTreeSet<IpAddr>,
    pub(crate) others: Option<Others>,
    /// Between these nothing passes.
    pub(crate) closed: Vec<Device>,
    /// These get no new connections.
    pub(crate) crowding: BTreeSet<IpAddr>,
    /// Ports of the node that are open and lead nowhere; with no address: at all that the family has.
    pub(crate) refused: BTreeSet<OwnPort>,
    pub(crate) source_ports: SourcePorts,
    /// The ports of containers here that the rules lead published ones to. By other nodes nothing else is reached from other
    /// networks. Their rules can't see to that: a container can have its packet's checksum put on the address or the port after
    /// them, and they keep flows whose container here has ended.
    pub(crate) targets: BTreeSet<(IpAddr, Protocol, u16)>,
}

/// What an engine has found of its host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) has_ipv6: bool,
    /// Devices that forwarded nothing before the engine needed routing.
    pub(crate) closed: BTreeMap<Family, Vec<Device>>,
    /// Where names are answered at gateways where somebody else has the usual port. None: nowhere.
    pub(crate) dns: BTreeMap<IpAddr, Option<u16>>,
    /// Containers that have most of the connections that the host can keep in mind.
    pub(crate) crowding: BTreeSet<IpAddr>,
    /// Published ports that programs of the host have.
    pub(crate) taken: BTreeSet<OwnPort>,
    /// Those that the proxy has open and that lead nowhere: at `0.0.0.0` and `::` they are of one family.
    pub(crate) idle: BTreeSet<OwnPort>,
    /// Ports that the host keeps for services of its own.
    pub(crate) reserved: Vec<RangeInclusive<u16>>,
    /// The lowest port that its own connections get.
    pub(crate) first_local_port: Option<u16>,
    /// Other nodes that do not answer.
    pub(crate) gone: BTreeSet<Ipv4Addr>,
    /// As [`Others::unheard`].
    pub(crate) unheard: BTreeSet<(Ipv4Addr, IpAddr)>,
    /// The largest packets that get to other nodes, where that is less than usual.
    pub(crate) narrow: BTreeMap<Ipv4Addr, u32>,
}

/// A network device of the host's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) name: String,
    pub(crate) is_bridge: bool,
}

/// A network's addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) subnet: IpNet,
    pub(crate) gateway: IpAddr,
    pub(crate) internal: bool,
    /// Its addresses mean the same containers on all nodes.
    pub(crate) is_shared: bool,
    /// The gateway's port for names, if it has one.
    pub(crate) dns: Option<u16>,
}

/// A service's address or published port, and where new connections to it go. There is a target at
/// the least.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Balanced {
    /// Made of ids: what comes and goes leaves the others' names as they are.
    pub(crate) name: String,
    pub(crate) front: Front,
    pub(crate) targets: Vec<IpAddr>,
    pub(crate) sticky: bool,
}

/// What clients connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Front {
    Vip(IpAddr),
    Port {
        /// Of the node; none: any.
        address: Option<IpAddr>,
        protocol: Protocol,
        published: u16,
        /// The container's port.
        target: u16,
    },
}

/// The other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Others {
    /// This node's address as they know it.
    pub(crate) own: Ipv4Addr,
    /// Theirs, and the mark of the connections that come by each.
    pub(crate) marks: Vec<(Ipv4Addr, u32)>,
    /// Which container is on which of them.
    pub(crate) homes: BTreeMap<IpAddr, Ipv4Addr>,
    /// Silent ones, each with an address here that they may still lead another service's clients to.
    pub(crate) unheard: BTreeSet<(Ipv4Addr, IpAddr)>,
    /// What they send to containers here is let in. Not while any login may have the port that it comes to.
    pub(crate) are_heard: bool,
}

impl Family {
    /// As netlink has it: `AF_INET` and `AF_INET6`.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::V4 => 2,
            Self::V6 => 10,
        }
    }

    /// A network's address of this family that goes with one of it.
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
    /// Of each family that the host has; IPv4 always, and first. That of IPv6 is there without a network
    /// that has it too: each link has addresses of its own, by which containers would reach the host.
    pub(crate) fn all(desired: &Desired, marks: &Marks, host: &Host) -> Vec<Self> {
        let desired = &desired.sorted();
        let is_closed = host.closed.get(&Family::V6).is_some_and(|closed| !closed.is_empty());
        let six = host.has_ipv6 && (is_closed || !desired.networks.is_empty());
        let families = [Some(Family::V4), six.then_some(Family::V6)];
        let view = |family| Self::of(family, desired, marks, host);
        families.into_iter().flatten().map(view).collect()
    }

    /// There is nothing to let pass, to lead somewhere or to keep out.
    pub(crate) fn is_idle(&self) -> bool {
        self.networks.is_empty() && self.closed.is_empty() && !self.has_peers()
    }

    /// There are nodes that believe this one.
    pub(crate) fn has_peers(&self) -> bool {
        self.others.as_ref().is_some_and(|others| !others.marks.is_empty())
    }

    fn of(family: Family, desired: &Desired, marks: &Marks, host: &Host) -> Self {
        let networks: BTreeMap<&str, &Network> =
            desired.networks.iter().map(|network| (network.id.as_str(), network)).collect();
        let address = |network: &str, address: Ipv4Addr| match networks.get(network) {
            Some(network) => family.of(network, address),
            // One without a container here: nobody asks for its second addresses.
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
            // Two of one front would make the kernel refuse the whole table: the first wins.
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

    /// The node's ports from which the rules lead on, at whatever address.
    pub(crate) fn led_ports(&self) -> BTreeSet<(Protocol, u16)> {
        let port = |one: &Balanced| match one.front {
            Front::Port { protocol, published, .. } => Some((protocol, published)),
            Front::Vip(_) => None,
        };
        self.balanced.iter().filter_map(port).collect()
    }
}

/// Of all of a service's containers, also those that take no connections yet: other nodes may hear of that first.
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

/// None where the rules have no part in it: the proxy serves what is of this node alone.
fn published(
    family: Family,
    address: impl Fn(&str, Ipv4Addr) -> Option<IpAddr>,
    name: String,
    service: &Service,
    port: &PublishedPort,
) -> Option<Balanced> {
    let at = port.host_ip.filter(|ip| !ip.is_unspecified());
    // `0.0.0.0` is every address that IPv4 has, `::` every one of IPv6.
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

/// Without the container's port, which clients do not ask for.
fn key_of(front: Front) -> Front {
    match front {
        Front::Vip(_) => front,
        Front::Port { address, protocol, published, .. } => {
            Front::Port { address, protocol, published, target: 0 }
        }
    }
}
