//! Desired network state of a node.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use shoal_proto::net::dual_stack::AddressPairs;
use shoal_proto::net::lan::Lan;
use shoal_proto::v1::{HostPorts as ServicePorts, OwnedPorts, PortProtocol};

use crate::model::collections::{OrdMap, OrdSet};
use crate::model::port_holders::PortHolder;
use crate::model::port_range::{PortRange, PortSpan};

/// Cluster-wide ID of a network.
pub type NetworkId = String;

/// The complete desired network state of a node. List order is not significant.
///
/// Derive each state from the previous one by editing it. Applying it then costs time in proportion
/// to the edits.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Desired {
    /// Networks that have a container or a published port on this node.
    pub networks: Vec<Network>,
    /// Services reachable from this node, by [`Service::id`].
    pub services: OrdMap<String, Arc<Service>>,
    /// Containers on this node.
    pub containers: Vec<Container>,
    /// Containers on other nodes that have their own DNS names, by [`Container::id`].
    pub remote_containers: OrdMap<String, Arc<Container>>,
    /// Addresses allocated to containers on any node.
    pub allocated: OrdSet<Ipv4Addr>,
    /// Overlay configuration, or `None` if there are no other nodes.
    pub overlay: Option<Overlay>,
    /// Encryption of the overlay, or `None` if the node has no assignments.
    pub encryption: Option<super::encryption::Encryption>,
    /// The only destinations to which the HTTP ingress proxy may connect. `None` if it does not run.
    pub http_backends: Option<OrdSet<SocketAddrV4>>,
    /// Whether containers are denied access to cloud metadata services, except for DNS.
    pub block_cloud_metadata: bool,
    /// The exceptions for containers on this node, by [`Container::id`].
    pub outbound: BTreeMap<String, Outbound>,
    /// The ports of the node's standalone containers, including those that do not run. An upgrade
    /// keeps them open.
    pub container_ports: Vec<OwnedPorts>,
    /// The host-mode ports of all services, for an upgrade. `None` unless the node has asked for them.
    pub host_ports: Option<ServicePorts>,
}

/// An exception to the destinations that containers can connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outbound {
    /// Only the container's own networks and the node's DNS server.
    Offline,
    /// Also cloud metadata services, even if they are blocked.
    CloudMetadata,
}

/// Overlay peers and the routes to their containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlay {
    /// Address at which peers reach this node.
    pub local_addr: Ipv4Addr,
    /// Peers, keyed by node address.
    pub peers: BTreeMap<Ipv4Addr, Peer>,
    /// Node address for each remote container address that local containers may reach.
    pub routes: OrdMap<Ipv4Addr, Ipv4Addr>,
    /// Overlay addresses of this node and its peers, by node address. A node that has just joined
    /// may not have an overlay address yet.
    pub addresses: BTreeMap<Ipv4Addr, Ipv4Addr>,
    /// The ports on which this node replicates volumes.
    pub mirrors: MirrorPorts,
}

/// TCP ports of mirrored volumes, each with the overlay address of the only node that may use it.
/// A port without an address is closed in both directions.
pub type MirrorPorts = BTreeMap<u16, Option<Ipv4Addr>>;

impl Overlay {
    /// Returns this node's overlay address. It is configured only while there are peers.
    pub(crate) fn own_address(&self) -> Option<Ipv4Addr> {
        self.addresses.get(&self.local_addr).copied().filter(|_| !self.peers.is_empty())
    }
}

/// Another node in the overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// Port of the peer's agent.
    pub port: u16,
    /// Whether the peer has missed its heartbeats to the managers. Its containers may still be
    /// running.
    pub is_unresponsive: bool,
}

/// A network as seen on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// Cluster-wide network ID.
    pub id: NetworkId,
    /// Full human-readable name.
    pub name: String,
    /// IPv4 subnet.
    pub subnet: Ipv4Net,
    /// Gateway address, identical on every node. The DNS server listens on it.
    pub gateway: Ipv4Addr,
    /// IPv6 subnet, if any.
    pub subnet6: Option<Ipv6Net>,
    /// Explicit pairs of IPv4 and IPv6 addresses whose offsets in their subnets differ.
    pub pairs: AddressPairs,
    /// Whether external connectivity is disabled.
    pub internal: bool,
    /// Settings of a macvlan or ipvlan network, whose gateway is a router on the LAN.
    pub lan: Option<Lan>,
    /// Deviations from the default filtering and NAT.
    #[serde(default, skip_serializing_if = "TrafficPolicy::is_default")]
    pub policy: TrafficPolicy,
}

/// Optional changes to the treatment of a network's traffic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficPolicy {
    /// Whether inter-container communication (ICC) is limited to published ports. Must not change
    /// while containers are attached.
    pub disable_icc: bool,
    /// Whether outbound traffic keeps its source address.
    pub disable_masquerade: bool,
}

impl TrafficPolicy {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Network {
    /// ID of the node-local network. Every node uses the same addresses on its local network.
    pub const LOCAL_ID: &str = "local";

    /// Returns the IPv6 address paired with an IPv4 address. Both always have the same owner.
    #[must_use]
    pub fn ipv6_for(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        self.pairs.to_ipv6(self.subnet, self.subnet6?, address)
    }

    /// Returns `address` followed by its paired IPv6 address, if any.
    pub fn dual_stack(&self, address: Ipv4Addr) -> impl Iterator<Item = IpAddr> + use<> {
        [Some(IpAddr::V4(address)), self.ipv6_for(address).map(IpAddr::V6)].into_iter().flatten()
    }

    /// Returns the address at which containers on this network reach the node's DNS server.
    #[must_use]
    pub fn nameserver(&self) -> Ipv4Addr {
        if self.lan.is_some() { super::lan::DNS_GATEWAY } else { self.gateway }
    }

    /// Returns the node's addresses on this network with their prefix lengths. It has none on a LAN.
    pub fn gateways(&self) -> impl Iterator<Item = IpNet> + use<> {
        let v4 = IpNet::new(self.gateway.into(), self.subnet.prefix_len()).ok();
        let both = [v4, self.ipv6_net_for(self.gateway).map(IpNet::V6)];
        self.lan.is_none().then_some(both).into_iter().flatten().flatten()
    }

    /// Returns the node's address on this network in the family of `address`.
    pub(crate) fn gateway_for(&self, address: IpAddr) -> Option<IpAddr> {
        let mut gateways = self.gateways().map(|gateway| gateway.addr());
        gateways.find(|gateway| gateway.is_ipv4() == address.is_ipv4())
    }

    /// Returns the IPv4 address paired with an IPv6 address.
    pub(crate) fn ipv4_for(&self, ipv6: Ipv6Addr) -> Option<Ipv4Addr> {
        self.pairs.to_ipv4(self.subnet, self.subnet6?, ipv6)
    }

    /// Returns the IPv6 address paired with `address`, with the subnet's prefix length.
    pub(crate) fn ipv6_net_for(&self, address: Ipv4Addr) -> Option<Ipv6Net> {
        Ipv6Net::new(self.ipv6_for(address)?, self.subnet6?.prefix_len()).ok()
    }
}

/// A service and its tasks that accept connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// Cluster-wide service ID.
    pub id: String,
    /// Full name, in the form `STACK_SERVICE`.
    pub name: String,
    /// Service name without the stack prefix.
    pub short_name: String,
    /// The hostname that all tasks have. Empty if there is none.
    pub hostname: String,
    /// Virtual IP on each network. Empty in DNS round-robin mode.
    pub vips: BTreeMap<NetworkId, Ipv4Addr>,
    /// Address of the service's only container on each network. The service's names resolve to it
    /// instead of the virtual IP.
    pub container_addresses: BTreeMap<NetworkId, Ipv4Addr>,
    /// Addresses that clients may have cached while the service had a single container. They are
    /// load balanced like virtual IPs.
    pub former_addresses: BTreeMap<NetworkId, Ipv4Addr>,
    /// DNS aliases on each network.
    pub aliases: BTreeMap<NetworkId, Vec<String>>,
    /// Published ports.
    pub ports: Vec<PublishedPort>,
    /// Ingress ports that only other nodes open. They forward them to this node's tasks.
    pub edge_ports: Vec<PublishedPort>,
    /// Holder of `ports` if this entry stands for one task or a standalone container.
    pub port_holder: Option<PortHolder>,
    /// Healthy, running tasks.
    pub endpoints: Vec<Endpoint>,
    /// Tasks that are starting, unhealthy or stopping. Their own names resolve, and they stand in
    /// while there are no `endpoints`, as far as their [`Exposure`] allows.
    pub unready: Vec<Endpoint>,
    /// Whether all connections from a client go to the same endpoint for as long as it exists.
    pub sticky: bool,
    /// Whether a task runs on a node that does not open the ingress ports.
    pub has_private_tasks: bool,
}

/// The connections to a service that a task may receive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exposure {
    /// Connections to the service's names and published ports.
    #[default]
    Published,
    /// Connections to the service's names.
    Internal,
    /// No connections.
    None,
}

/// A task of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Task ID.
    pub task: String,
    /// Slot number of the task.
    pub slot: u64,
    /// Whether the task runs on this node.
    pub local: bool,
    /// Address of the task on each network.
    pub addresses: BTreeMap<NetworkId, Ipv4Addr>,
    /// Network that carries the container's default route. `None` selects its only network.
    pub default_network: Option<NetworkId>,
    /// Configured hostname. May be empty.
    pub hostname: String,
    /// Name that Compose would give the container. May be empty.
    pub container_name: String,
    /// The connections that the task may receive.
    pub exposure: Exposure,
}

impl Endpoint {
    /// Returns whether the task runs on this node and published ports forward to it.
    pub(crate) fn is_published_locally(&self) -> bool {
        self.local && self.exposure == Exposure::Published
    }

    /// Returns the network and address that published ports forward to. Replies from any other
    /// address would leave through the wrong interface.
    fn publish_target(&self) -> Option<(&str, Ipv4Addr)> {
        let default_network =
            self.default_network.as_ref().and_then(|network| self.addresses.get_key_value(network));
        let entry = default_network.or_else(|| self.addresses.first_key_value());
        entry.map(|(network, address)| (network.as_str(), *address))
    }
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    /// TCP (RFC 9293).
    Tcp,
    /// UDP (RFC 768).
    Udp,
    /// SCTP (RFC 9260).
    Sctp,
}

impl From<Protocol> for PortProtocol {
    fn from(protocol: Protocol) -> Self {
        match protocol {
            Protocol::Tcp => Self::Tcp,
            Protocol::Udp => Self::Udp,
            Protocol::Sctp => Self::Sctp,
        }
    }
}

impl From<PortProtocol> for Protocol {
    fn from(protocol: PortProtocol) -> Self {
        match protocol {
            PortProtocol::Tcp => Self::Tcp,
            PortProtocol::Udp => Self::Udp,
            PortProtocol::Sctp => Self::Sctp,
        }
    }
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

/// Publishing mode of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortMode {
    /// Published on every node and load balanced across tasks.
    Ingress,
    /// Published only on nodes that run a task, and forwarded to the local tasks.
    Host,
}

/// A port or a range of ports published on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedPort {
    /// Transport protocol.
    pub protocol: Protocol,
    /// The container's port.
    pub target: u16,
    /// The node's port.
    pub published: u16,
    /// The ports that follow `published` and `target` in a range.
    pub span: PortSpan,
    /// Host address to publish on, or `None` for all addresses.
    pub host_ip: Option<IpAddr>,
    /// Publishing mode.
    pub mode: PortMode,
    /// Whether connections start with a PROXY protocol header. TCP only, and always served by the
    /// userspace proxy.
    pub proxy_protocol: bool,
}

/// Protocol, port and host address of a published port. `None` means all addresses.
pub(crate) type HostPort = (Protocol, u16, Option<IpAddr>);

/// Protocol, ports and host address of a published range. `None` means all addresses.
pub(crate) type HostPorts = (Protocol, PortRange, Option<IpAddr>);

impl PublishedPort {
    /// Returns the protocol, ports and host address that this mapping occupies.
    pub(crate) fn host_ports(&self) -> HostPorts {
        (self.protocol, self.host_range(), self.host_ip)
    }

    pub(crate) fn bind_ip(&self) -> Option<IpAddr> {
        self.host_ip.filter(|ip| !ip.is_unspecified())
    }

    /// Returns whether only the userspace proxy can serve the port, because it is on a loopback
    /// address or uses the PROXY protocol.
    pub(crate) fn requires_proxy(&self) -> bool {
        self.proxy_protocol || self.is_on_loopback()
    }

    pub(crate) fn is_on_loopback(&self) -> bool {
        self.host_ip.is_some_and(|ip| ip.is_loopback())
    }
}

/// A container's attachment to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Network ID.
    pub network: NetworkId,
    /// Address of the container on the network.
    pub address: Ipv4Addr,
    /// DNS aliases on the network.
    pub aliases: Vec<String>,
}

/// A container and its network attachments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// Container ID.
    pub id: String,
    /// DNS names of the container on all of its networks.
    pub names: Vec<String>,
    /// Full name of the container's service. Empty for a standalone container.
    pub service: String,
    /// The stack whose names a standalone container resolves. A task has the stack of its service.
    #[serde(default)]
    pub stack: Option<String>,
    /// Upstream DNS servers for external names. If empty, the host's resolvers are used.
    pub dns: Vec<IpAddr>,
    /// Link aliases visible only to this container, mapped to their target names.
    pub links: BTreeMap<String, String>,
    /// Network attachments.
    pub attachments: Vec<Attachment>,
}

impl Desired {
    /// Adds a service, or replaces the one with the same ID.
    pub fn insert_service(&mut self, service: Service) {
        self.services.insert(service.id.clone(), Arc::new(service));
    }

    /// Returns a service for editing.
    pub fn service_mut(&mut self, id: &str) -> Option<&mut Service> {
        self.services.get_mut(id).map(Arc::make_mut)
    }

    /// Returns every IPv4 and IPv6 address of the local containers, as (container, paired IPv4
    /// address, address).
    pub(crate) fn local_addresses(&self) -> Vec<(&Container, Ipv4Addr, IpAddr)> {
        let networks: BTreeMap<&str, &Network> =
            self.networks.iter().map(|network| (network.id.as_str(), network)).collect();
        let mut all = Vec::new();
        for container in &self.containers {
            for Attachment { network, address, .. } in &container.attachments {
                let both =
                    networks.get(network.as_str()).map(|network| network.dual_stack(*address));
                all.extend(both.into_iter().flatten().map(|ip| (container, *address, ip)));
            }
        }
        all
    }

    /// Returns a copy without IPv6 subnets, for IPv4-only hosts.
    pub(crate) fn without_ipv6(&self) -> Self {
        let mut without = self.clone();
        without.networks.iter_mut().for_each(|network| network.subnet6 = None);
        without
    }
}

impl Container {
    /// Collects containers for [`Desired::remote_containers`].
    pub fn by_id(all: impl IntoIterator<Item = Self>) -> OrdMap<String, Arc<Self>> {
        all.into_iter().map(|container| (container.id.clone(), Arc::new(container))).collect()
    }
}

impl Service {
    /// Collects services for [`Desired::services`].
    pub fn by_id(all: impl IntoIterator<Item = Self>) -> OrdMap<String, Arc<Self>> {
        all.into_iter().map(|service| (service.id.clone(), Arc::new(service))).collect()
    }

    /// Returns the ports that any node may forward to the service's tasks.
    pub(crate) fn ingress_ports(&self) -> impl Iterator<Item = &PublishedPort> {
        self.ports.iter().chain(&self.edge_ports).filter(|port| port.mode == PortMode::Ingress)
    }

    /// Returns the holder of the service's ports.
    pub(crate) fn holder(&self) -> PortHolder {
        let own = || PortHolder::Service { id: self.id.clone(), name: self.name.clone() };
        self.port_holder.clone().unwrap_or_else(own)
    }

    /// Returns the name of the service's stack, if any. Services in that stack can resolve it by
    /// its short name.
    pub(crate) fn stack(&self) -> Option<&str> {
        self.name.strip_suffix(&self.short_name)?.strip_suffix('_')
    }

    /// Returns the network and address of each backend for `port` on this node. Local endpoints are
    /// preferred to save a hop, unless the service is sticky and every node must choose the same
    /// backend, or tasks on private nodes would get no connections.
    pub(crate) fn targets(&self, port: &PublishedPort) -> Vec<(&str, Ipv4Addr)> {
        let has_local = !self.sticky
            && !self.has_private_tasks
            && self.endpoints.iter().any(|endpoint| endpoint.local);
        let reachable = self
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.local || (port.mode == PortMode::Ingress && !has_local));
        reachable
            .filter(|endpoint| endpoint.exposure == Exposure::Published)
            .filter_map(Endpoint::publish_target)
            .collect()
    }
}
