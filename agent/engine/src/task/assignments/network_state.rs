//! Keeps the desired network state up to date, one service or standalone container at a time.
//!
//! An update costs time for the changed services, the local tasks, the networks and the peers. A
//! change of a peer recomputes the services that run on it, and only a change in this node's role
//! recomputes every service. The result always equals that of a new [`NetworkState`].

mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use shoal_ingress::IngressConfig;
use shoal_network::{self as net, OrdMap, map_changes, set_entry};
use shoal_proto::v1::{Endpoint, Network, NetworkAttachment, PortSpec};

use self::totals::{Contribution, Route, Source, Totals};
use super::desired_network::{address, configured_mtu, network, remote_container, task_container};
use super::stable_address;
use crate::node::{Assigned, ClusterView};

/// Stands for the network of tasks with `network_mode: host`, whose addresses come from the peers.
const HOST_NETWORK: &str = "host";

/// The state that is derived from a node's assignments.
#[derive(Default)]
pub(crate) struct NetworkState {
    /// This node's ID.
    own: String,
    /// The assignments of the last update.
    assigned: Assigned,
    /// Addresses of the other nodes by ID.
    nodes: BTreeMap<String, Ipv4Addr>,
    /// Endpoints by service ID and task ID.
    endpoints: BTreeMap<String, BTreeMap<String, Arc<Endpoint>>>,
    totals: Totals,
    services: OrdMap<String, Arc<net::Service>>,
    /// IDs of the local tasks that have an entry in `services`.
    port_tasks: BTreeSet<String>,
    remote_containers: OrdMap<String, Arc<net::Container>>,
    ingress: IngressConfig,
    /// A local address of this node's node port. The advertised address may be behind NAT.
    node_port: Option<SocketAddrV4>,
    /// The node ports to which the proxy passes the dashboard's connections.
    managers: Vec<SocketAddrV4>,
    view: ClusterView,
}

impl NetworkState {
    /// Creates the state of the node `own` without assignments.
    pub(crate) fn new(own: String) -> Self {
        Self { own, ..Self::default() }
    }

    /// Sets the address that this node's node port is bound to.
    pub(crate) fn with_node_port(self, listen: SocketAddr) -> Self {
        let address = match listen.ip() {
            address if address.is_unspecified() => Some(Ipv4Addr::LOCALHOST),
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        };
        Self { node_port: address.map(|address| SocketAddrV4::new(address, listen.port())), ..self }
    }

    fn needs_proxy(&self) -> bool {
        self.ingress.has_routes() || !self.managers.is_empty()
    }

    /// Catches up with `assigned` and returns the desired network state. The callbacks supply
    /// node-allocated ports and peer addresses.
    pub(crate) fn update(
        &mut self,
        assigned: &Assigned,
        address: Option<Ipv4Addr>,
        node_ports: impl Fn(&str) -> Vec<PortSpec>,
        find: impl Fn(&str) -> Option<Ipv4Addr>,
    ) -> net::Desired {
        let mut nodes = assigned.node_addresses(&self.own, find);
        let managers = assigned.dashboard_managers(&self.own, self.node_port, &nodes);
        if managers != self.managers {
            let old = mem::replace(&mut self.managers, managers);
            self.totals.http_backends.replace(old, self.managers.iter().copied());
        }

        // Containers of another agent on this host are reached through local routes.
        nodes.retain(|_, outer| Some(*outer) != address);
        for source in self.replace_inputs(assigned, nodes) {
            let contribution = match &source {
                Source::Service(id) => self.update_service(id),
                Source::Container(id) => self.update_container(id),
            };
            self.totals.replace(source, contribution);
        }

        let containers = self.update_local_tasks(node_ports);
        let Self { own, nodes, totals, .. } = &*self;
        net::Desired {
            networks: self.view.networks.values().cloned().collect(),
            services: self.services.clone(),
            containers,
            remote_containers: self.remote_containers.clone(),
            allocated: totals.allocated.snapshot(),
            http_backends: self.needs_proxy().then(|| totals.http_backends.snapshot()),
            block_cloud_metadata: assigned.blocks_cloud_metadata(),
            outbound: assigned.outbound_exceptions(),
            container_ports: Vec::new(),
            host_ports: assigned.peers.get(own).and_then(|peer| peer.host_ports.clone()),
            overlay: address
                .map(|address| assigned.overlay(totals.routes.clone(), own, address, nodes)),
            encryption: assigned.encryption(own, nodes),
        }
    }

    /// Returns the cluster state for this node's standalone containers.
    pub(crate) fn view(&self) -> &ClusterView {
        &self.view
    }

    /// Returns the proxy's configuration, or `None` if there are no routes or no manager has sent
    /// the certificates since the agent started. `local` is the node-local network, and `find`
    /// resolves an advertised address.
    pub(crate) fn ingress_config(
        &self,
        local: &net::Network,
        find: impl Fn(&str) -> Option<Ipv4Addr>,
    ) -> Option<IngressConfig> {
        let mut config = self.needs_proxy().then(|| self.ingress.clone())?;
        config.settings = self.assigned.ingress.clone()?;
        config.settings.address_assignments.clear();
        config.certificates = self.assigned.certificates.clone();
        let networks = self.view.networks.values().chain([local]);
        config.cluster_addresses =
            self.assigned.cluster_addresses(self.own.clone(), networks, find);
        config.cluster_addresses.managers = self.managers.iter().map(ToString::to_string).collect();
        Some(config)
    }

    /// Stores the new inputs, and returns the services and containers that they affect.
    fn replace_inputs(
        &mut self,
        new: &Assigned,
        nodes: BTreeMap<String, Ipv4Addr>,
    ) -> BTreeSet<Source> {
        let old = mem::replace(&mut self.assigned, new.clone());
        let mut affected = BTreeSet::new();

        let old_nodes = mem::replace(&mut self.nodes, nodes);
        let changed_nodes = changed_nodes((&old, &old_nodes), (new, &self.nodes));
        if changed_nodes.contains(&self.own) {
            affected.extend(self.totals.sources().cloned());
        } else if !changed_nodes.is_empty() {
            affected.extend(sources_on(new, &changed_nodes));
        }
        if !Arc::ptr_eq(&old.peers, &new.peers) {
            affected.extend(self.totals.users_of(HOST_NETWORK).cloned());
        }

        for (id, ..) in map_changes(&old.frontends, &new.frontends) {
            affected.insert(Source::Service(id.clone()));
        }
        for (id, ..) in map_changes(&old.containers, &new.containers) {
            affected.insert(Source::Container(id.clone()));
        }

        for (task, old, new) in map_changes(&old.endpoints, &new.endpoints) {
            if let Some(old) = old {
                self.endpoints.entry(old.service_id.clone()).or_default().remove(task);
                affected.insert(Source::Service(old.service_id.clone()));
            }
            if let Some(new) = new {
                let of_service = self.endpoints.entry(new.service_id.clone()).or_default();
                of_service.insert(task.clone(), Arc::clone(new));
                affected.insert(Source::Service(new.service_id.clone()));
            }
        }

        for (id, _, new) in map_changes(&old.networks, &new.networks) {
            affected.extend(self.totals.users_of(id).cloned());
            set(&mut self.view.networks, id, new.and_then(|new| network(new)));
            set(&mut self.view.mtus, id, new.and_then(|new| configured_mtu(new)));
        }
        if old.networks != new.networks {
            self.view.network_objects =
                new.networks.values().map(|object| Network::clone(object)).collect();
        }
        affected
    }

    /// Recomputes a service. Returns `None` once both its frontend and its endpoints are gone.
    fn update_service(&mut self, id: &String) -> Option<Contribution> {
        if self.endpoints.get(id).is_some_and(BTreeMap::is_empty) {
            self.endpoints.remove(id);
        }
        let assigned = &self.assigned;
        let frontend = assigned.frontends.get(id);
        let all = self.endpoints.get(id).into_iter().flat_map(BTreeMap::values);
        let all: Vec<&Endpoint> = all.map(Arc::as_ref).collect();
        let superseded = stable_address::superseded(all.iter().copied());

        let mut contribution = Contribution::default();
        let mut current = Vec::new();
        for &endpoint in &all {
            let Endpoint { task_id, node_id, networks, .. } = endpoint;
            contribution.add_attachments(networks);
            if superseded.contains(task_id.as_str()) {
                contribution.superseded.push(task_id.clone());
            } else {
                contribution.routes.extend(self.routes(node_id, networks, endpoint.state));
                current.push(endpoint);
            }
        }

        if let Some(frontend) = frontend {
            contribution.networks.extend(frontend.vips.iter().map(|vip| vip.network_id.clone()));
            contribution
                .networks
                .extend(frontend.networks.iter().map(|attachment| attachment.network_id.clone()));
        }
        let service = frontend.map(|frontend| assigned.service(frontend, &current, &self.own));
        set_entry(&mut self.services, id, service.map(Arc::new));

        let routed = frontend
            .filter(|frontend| !frontend.routes.is_empty() && !assigned.is_private(&self.own));
        // This node may not know the service that holds the address of a shared namespace.
        for endpoint in all.iter().filter(|_| routed.is_some()) {
            let shared = endpoint.shared_network.as_slice();
            contribution.add_attachments(shared);
            contribution.routes.extend(self.routes(&endpoint.node_id, shared, endpoint.state));
            if endpoint.host_network {
                contribution.networks.insert(HOST_NETWORK.to_owned());
            }
        }

        contribution.http_backends = routed
            .map(|frontend| assigned.http_backends(frontend, &all, &self.own))
            .unwrap_or_default();
        self.ingress.set_service(
            id,
            routed.map(|frontend| assigned.routed_service(frontend, &all, &self.own)),
        );
        (frontend.is_some() || !all.is_empty()).then_some(contribution)
    }

    /// Recomputes a standalone container. Returns `None` if it is gone.
    fn update_container(&mut self, id: &String) -> Option<Contribution> {
        let container = self.assigned.containers.get(id).map(Arc::as_ref);
        set(
            &mut self.view.containers,
            id,
            container.filter(|container| container.node_id == self.own).cloned(),
        );
        let remote =
            container.filter(|container| container.node_id != self.own && container.running);
        set_entry(&mut self.remote_containers, id, remote.map(remote_container).map(Arc::new));

        let container = container?;
        // The priority of a task's route is its endpoint state. A container outranks them all.
        let priority = i32::MAX;
        let mut contribution = Contribution::default();
        contribution.add_attachments(&container.networks);
        contribution.routes.extend(self.routes(&container.node_id, &container.networks, priority));
        Some(contribution)
    }

    /// Returns the routes to a container on `node`. There are none unless that node is a peer.
    fn routes(&self, node: &str, attachments: &[NetworkAttachment], priority: i32) -> Vec<Route> {
        let Some(&node) = self.nodes.get(node) else { return Vec::new() };
        let known = attachments
            .iter()
            .filter(|attachment| self.assigned.networks.contains_key(&attachment.network_id));
        known
            .filter_map(|attachment| {
                Some(Route { address: address(&attachment.address)?, priority, node })
            })
            .collect()
    }

    /// Recomputes the host-mode ports of the local tasks, and returns their containers.
    fn update_local_tasks(
        &mut self,
        node_ports: impl Fn(&str) -> Vec<PortSpec>,
    ) -> Vec<net::Container> {
        let previous = mem::take(&mut self.port_tasks);
        let mut containers = Vec::new();

        for task in self.assigned.tasks().filter(|task| !self.totals.superseded.contains(&task.id))
        {
            if let Some(service) =
                self.assigned.task_port_service(task, &self.own, node_ports(&task.id))
            {
                set_entry(&mut self.services, &task.id, Some(Arc::new(service)));
                self.port_tasks.insert(task.id.clone());
            }
            if !task.status.as_ref().is_some_and(|status| status.state().is_terminal()) {
                containers.push(task_container(task));
            }
        }

        for task in previous.difference(&self.port_tasks) {
            self.services.remove(task);
        }
        containers
    }
}

/// Returns the IDs of the nodes whose address or role differs. Each state is a set of assignments
/// with the addresses of the other nodes.
fn changed_nodes<'a>(
    (old, old_addresses): (&'a Assigned, &'a BTreeMap<String, Ipv4Addr>),
    (new, new_addresses): (&'a Assigned, &'a BTreeMap<String, Ipv4Addr>),
) -> BTreeSet<&'a String> {
    let mut changed = BTreeSet::new();
    if old_addresses != new_addresses {
        let all = old_addresses.keys().chain(new_addresses.keys());
        changed.extend(all.filter(|id| old_addresses.get(*id) != new_addresses.get(*id)));
    }
    if old.private_nodes().ne(new.private_nodes()) {
        let private = old.private_nodes().chain(new.private_nodes());
        changed.extend(private.filter(|id| old.is_private(id) != new.is_private(id)));
    }
    changed
}

/// Returns the services that have a task on one of `nodes`, and the standalone containers there.
fn sources_on(assigned: &Assigned, nodes: &BTreeSet<&String>) -> Vec<Source> {
    let endpoints = assigned.endpoints.values();
    let services = endpoints
        .filter(|endpoint| nodes.contains(&endpoint.node_id))
        .map(|endpoint| Source::Service(endpoint.service_id.clone()));
    let containers = assigned.containers.iter();
    let containers = containers
        .filter(|(_, container)| nodes.contains(&container.node_id))
        .map(|(id, _)| Source::Container(id.clone()));
    services.chain(containers).collect()
}

/// Sets or removes an entry.
fn set<T>(map: &mut BTreeMap<String, T>, key: &str, value: Option<T>) {
    match value {
        Some(value) => map.insert(key.to_owned(), value),
        None => map.remove(key),
    };
}

#[cfg(test)]
mod tests;
