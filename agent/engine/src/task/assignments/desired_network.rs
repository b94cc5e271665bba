//! Converts assigned objects to the network crate's model.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use shoal_network as net;
use shoal_proto::net::dual_stack::AddressPairs;
use shoal_proto::v1::{
    Container, Endpoint, EndpointState, Network, NetworkAttachment, NetworkAttachmentSpec,
    PortSpec, PublishMode, ServiceFrontend, Task,
};

use super::stable_address;
use crate::container::{self, etc_files};
use crate::node::{Assigned, port};

impl Assigned {
    /// Returns the overlay with the given routes. `nodes` holds the peers' addresses by node ID.
    pub(super) fn overlay(
        &self,
        routes: net::OrdMap<Ipv4Addr, Ipv4Addr>,
        local_node: &str,
        address: Ipv4Addr,
        nodes: &BTreeMap<String, Ipv4Addr>,
    ) -> net::Overlay {
        let peers = self.peers.values().filter_map(|peer| {
            let port = peer.address.rsplit(':').next()?.parse().ok()?;
            Some((
                *nodes.get(&peer.node_id)?,
                net::Peer { port, is_unresponsive: peer.heartbeat_expired },
            ))
        });

        // A live node comes last, so that it overrides a dead node with the same address.
        let mut known: Vec<_> = self.peers.values().collect();
        known.sort_by_key(|peer| !peer.heartbeat_expired);
        let addresses = known.into_iter().filter_map(|peer| {
            let node =
                if peer.node_id == local_node { address } else { *nodes.get(&peer.node_id)? };
            Some((node, peer.overlay_address.parse().ok()?))
        });
        let peers = peers.collect();
        let addresses = addresses.collect();

        net::Overlay {
            local_addr: address,
            peers,
            routes,
            addresses,
            mirrors: self.mirror_ports(local_node),
        }
    }

    /// Returns the ports of the mirrors of the node `local_node`. They are closed without
    /// encryption.
    fn mirror_ports(&self, local_node: &str) -> net::MirrorPorts {
        let ports = self.volumes.values().filter_map(|volume| {
            let standby = volume.mirror.as_ref()?.standby.as_ref()?;
            let peer = match (volume.node_id == local_node, standby.node_id == local_node) {
                (true, _) => &standby.node_id,
                (_, true) => &volume.node_id,
                _ => return None,
            };
            let peer = self.peers.get(peer).filter(|_| self.is_encrypted());
            let address = peer.and_then(|peer| peer.overlay_address.parse::<Ipv4Addr>().ok());
            Some((u16::try_from(standby.port).ok()?, address))
        });
        ports.collect()
    }

    /// Returns the network that published ports forward to: the first with the highest gateway
    /// priority that is neither internal nor a LAN.
    pub(super) fn default_network(
        &self,
        allocated: &[NetworkAttachment],
        attached: &[NetworkAttachmentSpec],
    ) -> Option<String> {
        let is_unpublished = |id: &String| {
            let spec = self.networks.get(id).and_then(|network| network.spec.as_ref());
            spec.is_some_and(|spec| spec.internal || spec.lan.is_some())
        };
        let priority = |id: &String| {
            let attached = attached.iter().find(|attached| attached.network_id == *id);
            let interface = attached.and_then(|attached| attached.interface.as_ref());
            interface.map_or(0, |interface| interface.gateway_priority)
        };
        let candidates = allocated
            .iter()
            .map(|allocated| &allocated.network_id)
            .filter(|id| !is_unpublished(id));
        // Reverse, because `max_by_key` returns the last of equal elements.
        candidates.rev().max_by_key(|id| priority(id)).cloned()
    }

    /// Returns a pseudo-service for a local task with host-mode ports, so that they forward only to
    /// that task. `allocated` are the ports that the node has chosen.
    pub(super) fn task_port_service(
        &self,
        task: &Task,
        local_node: &str,
        allocated: Vec<PortSpec>,
    ) -> Option<net::Service> {
        let endpoint =
            self.endpoints.get(&task.id).filter(|endpoint| endpoint.node_id == local_node)?;
        let service = self.frontends.get(&endpoint.service_id)?;
        let ports = [self.fixed_host_ports(task), allocated].concat();
        if ports.is_empty() || exposure(service, endpoint) == net::Exposure::None {
            return None;
        }

        // Use a name that the container already has, so that no new DNS name appears.
        let name = format!("{}.{}.{}", task.service_name, task.slot, task.id);
        Some(net::Service {
            id: task.id.clone(),
            name: name.clone(),
            short_name: name,
            ports: ports.iter().filter_map(port).collect(),
            port_holder: Some(port_holder(task)),
            endpoints: vec![self.endpoint(service, endpoint, local_node)],
            ..net::Service::default()
        })
    }

    /// Returns a task's host-mode ports that have an explicit number. The service's record has
    /// precedence for tasks of its spec version, whose ports release 0.1 changed in place.
    pub(crate) fn fixed_host_ports(&self, task: &Task) -> Vec<PortSpec> {
        let service = self.frontends.get(&task.service_id);
        let current =
            service.filter(|frontend| [0, task.spec_version].contains(&frontend.spec_version));
        let ports = current.map_or(&task.ports, |service| &service.ports);
        ports.iter().filter(|port| port.is_fixed_host_port()).cloned().collect()
    }

    fn endpoint(
        &self,
        service: &ServiceFrontend,
        endpoint: &Endpoint,
        local_node: &str,
    ) -> net::Endpoint {
        net::Endpoint {
            task: endpoint.task_id.clone(),
            slot: endpoint.slot,
            local: endpoint.node_id == local_node,
            addresses: endpoint
                .networks
                .iter()
                .filter_map(|allocated| {
                    Some((allocated.network_id.clone(), address(&allocated.address)?))
                })
                .collect(),
            default_network: self.default_network(&endpoint.networks, &service.networks),
            hostname: endpoint.hostname.clone(),
            container_name: endpoint.container_name.clone(),
            exposure: exposure(service, endpoint),
        }
    }

    /// Converts a service. `endpoints` must not include superseded tasks.
    pub(super) fn service(
        &self,
        service: &ServiceFrontend,
        endpoints: &[&Endpoint],
        local_node: &str,
    ) -> net::Service {
        let endpoints = &with_dns_names(endpoints);
        let known = |id: &String| self.networks.contains_key(id);
        let vips = service.vips.iter().filter(|vip| !vip.stable && known(&vip.network_id));
        let attached = service.networks.iter().filter(|attached| known(&attached.network_id));
        let ingress = service.ports.iter().filter(|port| port.mode() == PublishMode::Ingress);
        // On a private node all of them are edge ports, and on any other node none.
        let (edge_ports, ports) =
            ingress.filter_map(port).partition(|_| self.is_private(local_node));

        let with_readiness = |ready: bool| {
            let selected = endpoints.iter().filter(|endpoint| is_ready(endpoint) == ready);
            selected
                .map(|endpoint| self.endpoint(service, endpoint, local_node))
                .collect::<Vec<_>>()
        };

        net::Service {
            id: service.service_id.clone(),
            name: service.name.clone(),
            short_name: service.short_name.clone(),
            hostname: service.hostname.clone(),
            vips: vips
                .filter_map(|vip| Some((vip.network_id.clone(), vip.address.parse().ok()?)))
                .collect(),
            aliases: attached
                .map(|attached| (attached.network_id.clone(), attached.aliases.clone()))
                .collect(),
            ports,
            edge_ports,
            port_holder: None,
            endpoints: with_readiness(true),
            unready: with_readiness(false),
            container_addresses: stable_address::named(service, endpoints),
            former_addresses: stable_address::vacant(service, endpoints),
            sticky: service.sticky,
            has_private_tasks: endpoints.iter().any(|endpoint| self.is_private(&endpoint.node_id)),
        }
    }
}

/// Returns the task's service as the holder of its ports.
pub(crate) fn port_holder(task: &Task) -> net::PortHolder {
    net::PortHolder::Service { id: task.service_id.clone(), name: task.service_name.clone() }
}

/// Returns a service's tasks that have DNS names, ordered by slot. A stopping task keeps its names
/// until its replacement starts.
fn with_dns_names<'a>(endpoints: &[&'a Endpoint]) -> Vec<&'a Endpoint> {
    let is_stopping = |endpoint: &Endpoint| endpoint.state() == EndpointState::Stopping;
    let mut named = endpoints.to_vec();
    named.retain(|endpoint| endpoint.state() != EndpointState::Reserved);
    named.sort_by_key(|endpoint| (endpoint.slot, is_stopping(endpoint)));
    named.dedup_by(|next, kept| next.slot == kept.slot && is_stopping(next));
    named
}

pub(super) fn is_ready(endpoint: &Endpoint) -> bool {
    matches!(endpoint.state(), EndpointState::Ready | EndpointState::Lost)
}

fn exposure(service: &ServiceFrontend, endpoint: &Endpoint) -> net::Exposure {
    match endpoint.state() {
        EndpointState::Ready | EndpointState::Lost | EndpointState::Unready if service.closed => {
            net::Exposure::Internal
        }
        EndpointState::Ready | EndpointState::Lost => net::Exposure::Published,
        EndpointState::Unready if service.publishes_unready => net::Exposure::Published,
        EndpointState::Unready => net::Exposure::Internal,
        EndpointState::Reserved | EndpointState::Starting | EndpointState::Stopping => {
            net::Exposure::None
        }
    }
}

/// Parses the address from CIDR notation such as `10.1.2.3/24`.
pub(super) fn address(text: &str) -> Option<Ipv4Addr> {
    text.parse::<Ipv4Net>().ok().map(|net| net.addr())
}

/// Returns whether a name could be an external domain: it has several labels, and the last is not a
/// number as in task names.
fn is_external_name(name: &str) -> bool {
    let last = name.trim_end_matches('.').rsplit_once('.').map(|(_, last)| last);
    last.is_some_and(|last| !last.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Drops aliases that look like external domains, so that a compromised node cannot hijack them.
fn without_external_aliases(mut attachment: net::Attachment) -> net::Attachment {
    attachment.aliases.retain(|name| !is_external_name(name));
    attachment
}

fn attachment(allocated: &NetworkAttachment) -> Option<net::Attachment> {
    let network = allocated.network_id.clone();
    let aliases = allocated.aliases.clone();
    Some(net::Attachment { network, address: address(&allocated.address)?, aliases })
}

/// Converts an API network to the network crate's model. Returns `None` if it has no subnet yet.
pub(crate) fn network(network: &Network) -> Option<net::Network> {
    let spec = network.spec();
    Some(net::Network {
        id: network.id.clone(),
        name: spec.name.clone(),
        subnet: network.subnet.parse().ok()?,
        gateway: network.gateway.parse().ok()?,
        internal: spec.internal,
        lan: spec.lan.as_ref().map(|lan| lan.parse()).transpose().ok()?,
        subnet6: network.subnet6.parse().ok(),
        pairs: AddressPairs::from_network(network),
        policy: net::TrafficPolicy {
            disable_icc: spec.bridge().disable_icc,
            disable_masquerade: spec.bridge().disable_masquerade,
        },
    })
}

/// Returns a network's configured MTU, if any.
pub(crate) fn configured_mtu(network: &Network) -> Option<u32> {
    network.spec.as_ref().map(|spec| spec.mtu).filter(|mtu| *mtu != 0)
}

/// Returns an interface's MTU: the lower of the network's configured MTU and the overlay MTU.
pub(crate) fn mtu(configured: Option<u32>, overlay_mtu: Option<u32>) -> Option<u32> {
    configured.into_iter().chain(overlay_mtu).min()
}

/// Converts a standalone container on another node.
pub(super) fn remote_container(container: &Container) -> net::Container {
    let attachments = container.networks.iter().filter_map(attachment);
    net::Container {
        id: container.id.clone(),
        names: container.names.iter().filter(|name| !is_external_name(name)).cloned().collect(),
        service: String::new(),
        stack: None,
        dns: Vec::new(),
        links: BTreeMap::new(),
        attachments: attachments.map(without_external_aliases).collect(),
    }
}

/// Converts a local task.
pub(super) fn task_container(task: &Task) -> net::Container {
    // Aliases belong to the service, not to its tasks.
    let attachments = task.networks.iter().filter_map(attachment);
    let attachments =
        attachments.map(|attachment| net::Attachment { aliases: Vec::new(), ..attachment });
    let spec = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let dns = spec.map(|spec| etc_files::servers(&spec.dns));
    net::Container {
        id: task.id.clone(),
        names: vec![format!("{}.{}.{}", task.service_name, task.slot, task.id)],
        service: task.service_name.clone(),
        stack: None,
        dns: dns.unwrap_or_default(),
        links: spec.map(container::links).unwrap_or_default(),
        attachments: attachments.collect(),
    }
}
