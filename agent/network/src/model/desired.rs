//! What a node's network should be.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use shoal_proto::net::dual_stack::Pairs;

/// The cluster's id of a network.
pub type NetworkId = String;

/// All of it. Order means nothing.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Desired {
    /// Networks that have a container here, or a published port.
    pub networks: Vec<Network>,
    /// Services that can be reached from here.
    pub services: Vec<Service>,
    /// Containers on this node.
    pub containers: Vec<Container>,
    /// Containers on other nodes that have names of their own.
    pub elsewhere: Vec<Container>,
    /// Addresses that containers have, on whatever node.
    pub held: BTreeSet<Ipv4Addr>,
    /// The other nodes; none where this one is alone.
    pub overlay: Option<Overlay>,
}

/// The other nodes and what is on them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlay {
    /// Where they find this one.
    pub own: Ipv4Addr,
    /// By where they are.
    pub peers: BTreeMap<Ipv4Addr, Peer>,
    /// The node of each container elsewhere that this node's containers may reach.
    pub routes: BTreeMap<Ipv4Addr, Ipv4Addr>,
}

/// Another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// Its agent's.
    pub port: u16,
    /// The managers have not heard of it. Its containers may run on.
    pub is_silent: bool,
}

/// A network as seen on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// The cluster's id.
    pub id: NetworkId,
    /// The full name, for people.
    pub name: String,
    /// Its addresses.
    pub subnet: Ipv4Net,
    /// The nodes' own address on it; DNS answers there.
    pub gateway: Ipv4Addr,
    /// Its IPv6 addresses, where it has some; at least as many as the others.
    pub subnet6: Option<Ipv6Net>,
    /// Addresses of both that go together though they are at different places.
    pub pairs: Pairs,
    /// No way out.
    pub internal: bool,
}

impl Network {
    /// The id of a node's own network. Other nodes have the same addresses on theirs.
    pub const OWN: &str = "local";

    /// The IPv6 address that goes with an IPv4 one. Who holds the one holds the other.
    #[must_use]
    pub fn second(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        self.pairs.second(self.subnet, self.subnet6?, address)
    }

    /// An address with the second one that it has.
    pub fn both(&self, address: Ipv4Addr) -> impl Iterator<Item = IpAddr> + use<> {
        [Some(IpAddr::V4(address)), self.second(address).map(IpAddr::V6)].into_iter().flatten()
    }

    /// The gateway's addresses, each with the length of its subnet.
    pub(crate) fn gateways(&self) -> impl Iterator<Item = IpNet> + use<> {
        let four = IpNet::new(self.gateway.into(), self.subnet.prefix_len()).ok();
        [four, self.second_net(self.gateway).map(IpNet::V6)].into_iter().flatten()
    }

    /// The IPv4 address that has that second one.
    pub(crate) fn first(&self, second: Ipv6Addr) -> Option<Ipv4Addr> {
        self.pairs.first(self.subnet, self.subnet6?, second)
    }

    /// The same with the length of its subnet.
    pub(crate) fn second_net(&self, address: Ipv4Addr) -> Option<Ipv6Net> {
        Ipv6Net::new(self.second(address)?, self.subnet6?.prefix_len()).ok()
    }
}

/// A service with those of its tasks that take connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// The cluster's id.
    pub id: String,
    /// STACK_SERVICE
    pub name: String,
    /// Its name inside the stack.
    pub short_name: String,
    /// Its virtual address on each network; none in DNS round-robin mode.
    pub vips: BTreeMap<NetworkId, Ipv4Addr>,
    /// Further names on each of its networks.
    pub aliases: BTreeMap<NetworkId, Vec<String>>,
    /// Ports open on nodes.
    pub ports: Vec<PublishedPort>,
    /// Healthy, running tasks.
    pub endpoints: Vec<Endpoint>,
    /// A client's connections all go to one endpoint while that is there.
    pub sticky: bool,
}

/// A task that takes connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// The task's id.
    pub task: String,
    /// Its slot.
    pub slot: u64,
    /// It runs on this node.
    pub local: bool,
    /// Its address on each network.
    pub addresses: BTreeMap<NetworkId, Ipv4Addr>,
    /// The network that its container answers strangers by; none: the only one.
    pub way_out: Option<NetworkId>,
}

impl Endpoint {
    /// Where published ports lead to: a reply with another address would go the wrong way.
    fn outward(&self) -> Option<(&str, Ipv4Addr)> {
        let way_out =
            self.way_out.as_ref().and_then(|network| self.addresses.get_key_value(network));
        let place = way_out.or_else(|| self.addresses.first_key_value());
        place.map(|(network, address)| (network.as_str(), *address))
    }
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// RFC 9293
    Tcp,
    /// RFC 768
    Udp,
    /// RFC 9260
    Sctp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        })
    }
}

/// Where a published port is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortMode {
    /// On every node, for all tasks.
    Ingress,
    /// On the nodes of its tasks, for those.
    Host,
}

/// A port open on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedPort {
    /// Its protocol.
    pub protocol: Protocol,
    /// The container's port.
    pub target: u16,
    /// The node's port.
    pub published: u16,
    /// The only address it is open on; none: all.
    pub host_ip: Option<IpAddr>,
    /// Where it is open.
    pub mode: PortMode,
    /// Connections begin with a PROXY protocol header: the proxy alone serves it, and only for TCP.
    pub proxy_protocol: bool,
}

/// With the address that it is open at; none: all.
pub(crate) type OwnPort = (Protocol, u16, Option<IpAddr>);

impl PublishedPort {
    /// Where on the node it is open.
    pub(crate) fn place(&self) -> OwnPort {
        (self.protocol, self.published, self.at())
    }

    pub(crate) fn at(&self) -> Option<IpAddr> {
        self.host_ip.filter(|ip| !ip.is_unspecified())
    }

    /// Whether no rule leads it on, on any node: it is the loopback's, or has to begin with a header.
    pub(crate) fn is_the_proxys(&self) -> bool {
        self.proxy_protocol || self.host_ip.is_some_and(|ip| ip.is_loopback())
    }

    /// Whether nobody else has it of those that go before services. One at another address, or at one while
    /// this is open at all, leaves it the rest.
    pub(crate) fn is_free(&self, own: &BTreeSet<OwnPort>) -> bool {
        let is_taken = |at| own.contains(&(self.protocol, self.published, at));
        self.mode == PortMode::Host || !(is_taken(None) || is_taken(self.at()))
    }
}

/// A container's place on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// The network.
    pub network: NetworkId,
    /// Its address there.
    pub address: Ipv4Addr,
    /// Further names there.
    pub aliases: Vec<String>,
}

/// A container with its places on networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// Its id.
    pub id: String,
    /// What it is called on all of its networks, for DNS.
    pub names: Vec<String>,
    /// The full name of the service that it is a task of; empty: a single container.
    pub service: String,
    /// Whom to ask for names of the rest of the world; empty: the host's resolvers.
    pub dns: Vec<IpAddr>,
    /// What it alone calls others by, with their names.
    pub links: BTreeMap<String, String>,
    /// Its addresses.
    pub attachments: Vec<Attachment>,
}

impl Desired {
    /// Ports that lead to containers here alone: no service gets them, which may not know of it.
    pub(crate) fn own_ports(&self) -> BTreeSet<OwnPort> {
        let here = self.services.iter().filter(|one| one.endpoints.iter().any(|one| one.local));
        let ports = here.flat_map(|service| &service.ports);
        let own = ports.filter(|port| port.mode == PortMode::Host && port.published != 0);
        own.map(PublishedPort::place).collect()
    }

    /// Those of the containers here, of both families; each with its container, and the one of IPv4 that it goes with.
    pub(crate) fn own_addresses(&self) -> Vec<(&Container, Ipv4Addr, IpAddr)> {
        let networks: BTreeMap<&str, &Network> =
            self.networks.iter().map(|network| (network.id.as_str(), network)).collect();
        let mut all = Vec::new();
        for container in &self.containers {
            for Attachment { network, address, .. } in &container.attachments {
                let both = networks.get(network.as_str()).map(|network| network.both(*address));
                all.extend(both.into_iter().flatten().map(|one| (container, *address, one)));
            }
        }
        all
    }

    /// The container that goes before a service that publishes the same port.
    pub(crate) fn publisher_here(&self, port: &PublishedPort) -> Option<String> {
        let wanted = [(port.protocol, port.published, None), port.place()];
        let has = |own: &PublishedPort| own.mode == PortMode::Host && wanted.contains(&own.place());
        let mut here = self.services.iter().filter(|one| one.ports.iter().any(has));
        here.find_map(|service| {
            let endpoint = service.endpoints.iter().find(|endpoint| endpoint.local)?;
            // A single container is a service of its own.
            Some(match endpoint.task == service.id {
                true => format!("container {}", service.name),
                false => format!("a task of service {}", service.name),
            })
        })
    }

    /// The same of a host that has IPv4 alone.
    pub(crate) fn without_ipv6(&self) -> Self {
        let mut without = self.clone();
        without.networks.iter_mut().for_each(|network| network.subnet6 = None);
        without
    }

    /// The same without what is on those nodes: no new connection goes there.
    pub(crate) fn without(&self, gone: &BTreeSet<Ipv4Addr>) -> Self {
        let mut without = self.clone();
        let Some(overlay) = without.overlay.as_mut().filter(|_| !gone.is_empty()) else {
            return without;
        };
        for (_, peer) in overlay.peers.iter_mut().filter(|(node, _)| gone.contains(node)) {
            peer.is_silent = true;
        }
        let is_gone = |address: &Ipv4Addr| {
            overlay.routes.get(address).is_some_and(|node| gone.contains(node))
        };
        for service in &mut without.services {
            service.endpoints.retain(|endpoint| !endpoint.addresses.values().any(is_gone));
        }
        without
    }

    /// The same as if those nodes were not there.
    pub(crate) fn forgetting(&self, nodes: &BTreeSet<Ipv4Addr>) -> Self {
        let mut without = self.without(nodes);
        if let Some(overlay) = &mut without.overlay {
            overlay.peers.retain(|node, _| !nodes.contains(node));
            overlay.routes.retain(|_, node| !nodes.contains(node));
        }
        without
    }

    /// In an order that equal states share.
    pub(crate) fn sorted(&self) -> Self {
        let mut sorted = self.clone();
        sorted.networks.sort_by(|a, b| a.id.cmp(&b.id));
        sorted.services.sort_by(|a, b| a.id.cmp(&b.id));
        sorted.containers.sort_by(|a, b| a.id.cmp(&b.id));
        for service in &mut sorted.services {
            let place = |port: &PublishedPort| {
                let target = (port.target, port.mode, port.proxy_protocol);
                (port.protocol, port.published, port.host_ip, target)
            };
            service.ports.sort_by_key(place);
            service.endpoints.sort_by(|a, b| (a.slot, &a.task).cmp(&(b.slot, &b.task)));
        }
        sorted.elsewhere.sort_by(|a, b| a.id.cmp(&b.id));
        for container in &mut sorted.containers {
            container.attachments.sort_by(|a, b| a.network.cmp(&b.network));
        }
        sorted
    }
}

impl Service {
    /// The stack that it is of, whose services call it by its short name; none for one made by itself.
    pub(crate) fn stack(&self) -> Option<&str> {
        self.name.strip_suffix(&self.short_name)?.strip_suffix('_')
    }

    /// Addresses that the port leads to from this node, each with its network, one for each endpoint:
    /// those of this node where it has some, which saves a way, unless a client is to come to the
    /// same one by any node.
    pub(crate) fn targets(&self, port: &PublishedPort) -> Vec<(&str, Ipv4Addr)> {
        let has_local = !self.sticky && self.endpoints.iter().any(|endpoint| endpoint.local);
        let reachable = self
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.local || (port.mode == PortMode::Ingress && !has_local));
        reachable.filter_map(Endpoint::outward).collect()
    }
}
