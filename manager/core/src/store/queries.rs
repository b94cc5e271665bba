//! Looks up objects by ID, name, owner or address in the store's tables and indexes.

use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdSet;
use shoal_proto::v1::{NodeAvailability, NodeState, ObjectKind, PayloadKind, PortSpec};
use shoal_proto::{ContainerId, NetworkId, NodeId, PayloadId, ServiceId, StackId, TaskId};

use super::{
    Cluster, Container, Key, Network, Node, Object, Payload, Revision, RevisionId, Service,
    SingletonId, Stack, Store, Task,
};

impl Store {
    /// Raft index of the last entry applied.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the kinds of the objects that may differ from `earlier`. Compares no objects.
    #[must_use]
    pub fn changed_kinds(&self, earlier: &Self) -> Vec<ObjectKind> {
        self.tables.changed_since(&earlier.tables)
    }

    /// Returns the node with the given ID.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.tables.nodes.get(&id)
    }

    /// Returns the node with the given name.
    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<&Arc<Node>> {
        match self.claims.name(ObjectKind::Node, name)? {
            Key::Node(id) => self.tables.nodes.get(&id),
            _ => None,
        }
    }

    /// Returns all nodes in ID order.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.tables.nodes.values()
    }

    /// Returns the service with the given ID.
    #[must_use]
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.tables.services.get(&id)
    }

    /// Returns the service with the given full name.
    #[must_use]
    pub fn service_by_name(&self, name: &str) -> Option<&Arc<Service>> {
        match self.claims.name(ObjectKind::Service, name)? {
            Key::Service(id) => self.tables.services.get(&id),
            _ => None,
        }
    }

    /// Returns the service with the given compose `container_name`.
    #[must_use]
    pub fn service_by_container(&self, name: &str) -> Option<&Arc<Service>> {
        match self.claims.name(ObjectKind::Container, name)? {
            Key::Service(id) => self.tables.services.get(&id),
            _ => None,
        }
    }

    /// Returns all services in ID order.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.tables.services.values()
    }

    /// Returns a service's revisions, oldest first. The last is the current revision.
    pub fn revisions(&self, service: ServiceId) -> impl DoubleEndedIterator<Item = &Arc<Revision>> {
        let first = RevisionId { service, number: 0 };
        let last = RevisionId { service, number: u64::MAX };
        self.tables.revisions.range(first..=last).map(|(_, revision)| revision)
    }

    /// Returns the services of a stack.
    pub fn stack_services(&self, stack: StackId) -> impl Iterator<Item = &Arc<Service>> {
        self.used_by.get(Key::Stack(stack)).filter_map(|key| match key {
            Key::Service(id) => self.tables.services.get(&id),
            _ => None,
        })
    }

    /// Returns the networks of a stack.
    pub fn stack_networks(&self, stack: StackId) -> impl Iterator<Item = &Arc<Network>> {
        self.used_by.get(Key::Stack(stack)).filter_map(|key| match key {
            Key::Network(id) => self.tables.networks.get(&id),
            _ => None,
        })
    }

    /// Returns the task with the given ID.
    #[must_use]
    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tables.tasks.get(&id)
    }

    /// Returns all tasks in ID order.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tables.tasks.values()
    }

    /// Returns a service's tasks in ID order, including terminated tasks.
    pub fn service_tasks(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.resolve(self.indexes.tasks_by_service.get(&service))
    }

    /// Returns the tasks assigned to a node in ID order, including terminated tasks.
    pub fn node_tasks(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        self.resolve(self.indexes.tasks_by_node.get(&node))
    }

    /// Returns the tasks that are waiting for address allocation.
    pub fn new_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.resolve(Some(&self.indexes.new_tasks))
    }

    /// Returns the live tasks that have addresses and are waiting for a node.
    pub fn pending_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.resolve(Some(&self.indexes.pending_tasks))
    }

    pub(super) fn resolve<'a>(
        &'a self,
        ids: Option<&'a OrdSet<TaskId>>,
    ) -> impl Iterator<Item = &'a Arc<Task>> {
        ids.into_iter().flatten().filter_map(|id| self.tables.tasks.get(id))
    }

    /// Returns the network with the given ID.
    #[must_use]
    pub fn network(&self, id: NetworkId) -> Option<&Arc<Network>> {
        self.tables.networks.get(&id)
    }

    /// Returns the cluster network with the given full name.
    #[must_use]
    pub fn network_by_name(&self, name: &str) -> Option<&Arc<Network>> {
        match self.claims.name(ObjectKind::Network, name)? {
            Key::Network(id) => self.tables.networks.get(&id),
            _ => None,
        }
    }

    /// Returns the networks that are not local to a node, in ID order.
    pub fn cluster_networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks().filter(|network| network.spec.node_id.is_empty())
    }

    /// Returns the local networks of a node.
    pub fn local_networks(&self, node: NodeId) -> impl Iterator<Item = &Arc<Network>> {
        self.used_by.get(Key::Node(node)).filter_map(|key| match key {
            Key::Network(id) => self.tables.networks.get(&id),
            _ => None,
        })
    }

    /// Returns all networks in ID order.
    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.tables.networks.values()
    }

    /// Returns whether the task is non-terminal and on a down node, so that its real state is
    /// unknown.
    #[must_use]
    pub fn is_lost(&self, task: &Task) -> bool {
        let node = task.node.and_then(|node| self.tables.nodes.get(&node));
        !task.state().is_terminal()
            && node.is_some_and(|node| node.status.state() == NodeState::Down)
    }

    /// Returns whether a mirror of the task has been promoted on the other node. The task has then
    /// stopped serving, whatever its node last reported. An operator's choice proves no such thing.
    #[must_use]
    pub fn has_failed_over(&self, task: &Task) -> bool {
        task.volumes().filter_map(|id| self.volume(id)).any(|volume| {
            volume.mirror.as_ref().is_some_and(|mirror| !mirror.forced)
                && volume.standby().is_some_and(|node| task.node == Some(node))
        })
    }

    /// Returns the predecessor whose storage `task` cannot reuse because it runs on `target`.
    pub(crate) fn previous_task_elsewhere(
        &self,
        task: &Task,
        target: NodeId,
    ) -> Option<&Arc<Task>> {
        let earlier = task.predecessors.iter().filter_map(|earlier| self.task(earlier.task));
        let mut earlier = earlier.filter(|earlier| earlier.had_container());
        let first = earlier.clone().next()?;
        earlier.all(|earlier| earlier.node != Some(target)).then_some(first)
    }

    /// Describes a standalone container as `container NAME on node NODE`.
    #[must_use]
    pub fn describe_container(&self, container: &Container) -> String {
        let node = self.node(container.node);
        let node = node.map_or_else(|| container.node.to_string(), |node| node.spec.name.clone());
        format!("container {} on node {node}", container.name())
    }

    /// Returns whether the task must leave its node, because the node is being drained.
    #[must_use]
    pub fn is_on_drained_node(&self, task: &Task) -> bool {
        let node = task.node.and_then(|node| self.tables.nodes.get(&node));
        node.is_some_and(|node| {
            node.spec.availability() == NodeAvailability::Drain
                && !self.is_last_resort(node.id, &task.service_name)
        })
    }

    /// Returns whether `node` is set and [shutting down](Node::is_shutting_down).
    #[must_use]
    pub fn is_shutting_down(&self, node: Option<NodeId>) -> bool {
        node.and_then(|node| self.node(node)).is_some_and(|node| node.is_shutting_down())
    }

    /// Returns the cluster object, or `None` before the first manager has created it.
    #[must_use]
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.tables.cluster.get(&SingletonId)
    }

    /// Returns the stack with the given ID.
    #[must_use]
    pub fn stack(&self, id: StackId) -> Option<&Arc<Stack>> {
        self.tables.stacks.get(&id)
    }

    /// Returns the stack with the given name.
    #[must_use]
    pub fn stack_by_name(&self, name: &str) -> Option<&Arc<Stack>> {
        match self.claims.name(ObjectKind::Stack, name)? {
            Key::Stack(id) => self.tables.stacks.get(&id),
            _ => None,
        }
    }

    /// Returns all stacks in ID order.
    pub fn stacks(&self) -> impl Iterator<Item = &Arc<Stack>> {
        self.tables.stacks.values()
    }

    /// Returns the payload version with the given ID.
    #[must_use]
    pub fn payload(&self, id: PayloadId) -> Option<&Arc<Payload>> {
        self.tables.payloads.get(&id)
    }

    /// Returns all versions of a payload, oldest first.
    pub fn payload_versions(
        &self,
        kind: PayloadKind,
        name: &str,
    ) -> impl DoubleEndedIterator<Item = &Arc<Payload>> {
        self.claims.versions(kind, name).filter_map(|key| self.payload_at(key))
    }

    /// Returns the latest version of each payload whose name starts with `prefix`, in name order.
    pub fn newest_payloads(
        &self,
        kind: PayloadKind,
        prefix: &str,
    ) -> impl Iterator<Item = &Arc<Payload>> {
        self.claims.newest_versions(kind, prefix).filter_map(|key| self.payload_at(key))
    }

    fn payload_at(&self, key: Key) -> Option<&Arc<Payload>> {
        match key {
            Key::Payload(id) => self.tables.payloads.get(&id),
            _ => None,
        }
    }

    /// Returns the latest version of a payload.
    #[must_use]
    pub fn newest_payload(&self, kind: PayloadKind, name: &str) -> Option<&Arc<Payload>> {
        self.payload_versions(kind, name).next_back()
    }

    /// Returns all superseded payload versions, plus the latest versions of the kinds selected by
    /// `with_newest`. Other single-version payloads are skipped cheaply.
    pub fn older_payloads(
        &self,
        with_newest: fn(PayloadKind) -> bool,
    ) -> impl Iterator<Item = &Arc<Payload>> {
        let keys = self.claims.all_versions().flat_map(move |(kind, versions)| {
            let skipped = if with_newest(kind) { 0 } else { 1 };
            versions.values().take(versions.len().saturating_sub(skipped))
        });
        keys.filter_map(|key| self.payload_at(*key))
    }

    /// Returns all payload versions in ID order.
    pub fn payloads(&self) -> impl Iterator<Item = &Arc<Payload>> {
        self.tables.payloads.values()
    }

    /// Returns the standalone container with the given ID.
    #[must_use]
    pub fn container(&self, id: ContainerId) -> Option<&Arc<Container>> {
        self.tables.containers.get(&id)
    }

    /// Returns the standalone containers attached to cluster networks, in ID order.
    pub fn containers(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.tables.containers.values()
    }

    /// Returns the holder of an address: a non-terminal task, a standalone container or a service
    /// (VIP).
    #[must_use]
    pub fn address_holder(&self, network: NetworkId, address: IpAddr) -> Option<Key> {
        self.claims.address(network, address)
    }

    /// Returns the services that publish a port that conflicts with `port`.
    pub fn port_holders<'a>(&'a self, port: &PortSpec) -> impl Iterator<Item = &'a Arc<Service>> {
        self.claims.port(port).filter_map(|holder| match holder {
            Key::Service(id) => self.tables.services.get(&id),
            _ => None,
        })
    }

    /// Returns the object with the given key.
    #[must_use]
    pub fn object(&self, key: Key) -> Option<Object> {
        self.tables.get(key)
    }

    /// Returns all objects, each after the objects that it references.
    pub fn objects(&self) -> impl Iterator<Item = Object> + '_ {
        self.tables.all()
    }
}

/// Returns the cluster's protocol version, or 0 before the cluster is bootstrapped.
#[must_use]
pub fn cluster_protocol(store: &Store) -> u32 {
    store.cluster().map_or(0, |cluster| cluster.state.protocol)
}
