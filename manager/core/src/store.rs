//! The in-memory cluster state: typed tables and their indexes.
//!
//! The store is the Raft state machine. [`Store::apply`] is deterministic, so every manager derives
//! the same state from the log. The store is a persistent data structure: clones are cheap
//! snapshots, so readers and control loops each work on their own view.
//!
//! All invariants are enforced here: object versions, monotonic task states and cross-object rules
//! ([`invariants`]). Callers validate beforehand only to give better error messages.

mod alert;
mod archive;
mod auth_services;
mod backup_run;
mod certificate;
mod change;
mod convert;
mod events;
mod git_source;
mod index;
mod invariants;
mod kind;
mod object;
mod recovery;
mod reference;
mod reservations;
mod restore;
mod routes;
mod snapshot_record;
mod stack_revision;
pub(crate) mod text;
mod token;
mod unique_keys;
mod volume;
mod volume_index;

use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdSet;
use shoal_proto::v1::{
    NodeAvailability, NodeState, ObjectKind, PayloadKind, PortSpec, StoreSnapshot, TaskStatus,
};
use shoal_proto::{ContainerId, NetworkId, NodeId, PayloadId, ServiceId, StackId, TaskId};

pub use alert::{Alert, Notifier};
pub use archive::{JobRun, PastAlert};
pub use backup_run::BackupRun;
pub use certificate::Certificate;
pub use change::{Change, Changes, Conflict, Event, Observation, Stamped};
pub use convert::ConvertError;
pub use events::{DENIED_ACTION, Origin, api_event, removed_image};
pub use git_source::GitSource;
pub use kind::{Key, Object, SingletonId};
pub use object::{
    Attachment, Cluster, ColocatedTask, Container, Meta, Network, Node, Payload, Predecessor,
    Revision, RevisionId, Service, ServiceMode, Slot, Stack, Task, Vip,
};
pub use recovery::PausedError;
pub use reservations::Reserved;
pub use restore::Restore;
pub use snapshot_record::SnapshotRecord;
pub use stack_revision::{StackRevision, StackRevisionId};
pub use token::{Token, USER_PREFIX};
pub use unique_keys::Claim;
pub use volume::Volume;

pub(crate) use object::{container_name, is_implicit};
pub(crate) use reference::for_object as references;
pub(crate) use reservations::subtract_ranges;
pub(crate) use routes::hosts_overlap;

use events::History;
use index::Indexes;
use kind::Tables;
use reference::UsedBy;
use unique_keys::Claims;
use volume_index::VolumeIndex;

/// The objects of the cluster as of one raft index.
#[derive(Debug, Clone, Default)]
pub struct Store {
    version: u64,
    tables: Tables,
    indexes: Indexes,
    claims: Claims,
    used_by: UsedBy,
    volume_index: VolumeIndex,
    history: History,
}

impl Store {
    /// Raft index of the last entry applied.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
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

    fn resolve<'a>(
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
        self.claims.versions(kind, name).filter_map(|key| match key {
            Key::Payload(id) => self.tables.payloads.get(&id),
            _ => None,
        })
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
        keys.filter_map(|key| match key {
            Key::Payload(id) => self.tables.payloads.get(id),
            _ => None,
        })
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

    /// Applies `changes` atomically. `index` is the entry's Raft index and becomes the version of
    /// the changed objects.
    ///
    /// # Errors
    ///
    /// Returns the first conflict. The store is then unchanged except for its version.
    pub fn apply(&mut self, index: u64, changes: Vec<Change>) -> Result<Vec<Event>, Conflict> {
        self.version = index;
        let mut next = self.clone();
        let mut events = Vec::with_capacity(changes.len());
        for change in changes {
            next.apply_one(index, change, &mut events)?;
        }
        next.check_invariants(self, &events)?;
        next.update_reservations(self, &mut events)?;
        *self = next;
        Ok(events)
    }

    fn apply_one(
        &mut self,
        index: u64,
        change: Change,
        events: &mut Vec<Event>,
    ) -> Result<(), Conflict> {
        match change {
            Change::Put { expected, object } => events.push(self.put(index, expected, object)?),
            Change::Delete { expected, key } => {
                let Some(old) = self.object(key) else {
                    return Err(Conflict::Stale { key, expected, found: 0 });
                };
                check_version(&old, expected)?;
                // Revisions are deleted together with their service or stack.
                let owned: Vec<_> = match key {
                    Key::Service(id) => self.revisions(id).cloned().map(Object::Revision).collect(),
                    Key::Stack(id) => {
                        self.stack_revisions(id).cloned().map(Object::StackRevision).collect()
                    }
                    _ => Vec::new(),
                };
                owned.iter().for_each(|revision| self.remove(revision));
                events.extend(owned.into_iter().map(Event::Deleted));
                self.remove(&old);
                events.push(Event::Deleted(old));
            }
            Change::Expect { version, key } => {
                let found = self.object(key).map_or(0, |object| object.meta().version);
                if found != version {
                    return Err(Conflict::Stale { key, expected: version, found });
                }
            }
            Change::Report { task, status } => events.extend(self.apply_report(task, status)),
            Change::Observe { node, seen } => events.extend(self.apply_observation(node, seen)),
            Change::RecordEvent(entry) => self.history.add(*entry),
        }
        Ok(())
    }

    fn put(&mut self, index: u64, expected: u64, object: Object) -> Result<Event, Conflict> {
        let key = object.key();
        let old = self.object(key);
        match &old {
            Some(old) => check_version(old, expected)?,
            None if expected != 0 => return Err(Conflict::Stale { key, expected, found: 0 }),
            None => {}
        }
        let new = Self::set_managed_fields(index, old.as_ref(), object);
        if let Some(old) = &old {
            self.indexes.remove(old);
        }
        self.insert(new.clone());
        Ok(Event::Put { old, new })
    }

    /// Sets the fields that writers do not control: versions, the creation time, a node's observed
    /// state, and any task status that the agent has reported since the writer's read.
    fn set_managed_fields(index: u64, old: Option<&Object>, mut object: Object) -> Object {
        let meta = object.meta_mut();
        meta.version = index;
        meta.created_version = index;
        if let Some(old) = old {
            meta.created_version = old.meta().created_version;
            meta.created_at = old.meta().created_at;
        }

        // An update keeps the index of the entry that started it. Its start time identifies it.
        if let Object::Service(new) = &mut object {
            let old = match old {
                Some(Object::Service(old)) => Some(&old.update),
                _ => None,
            };
            let same_update = old.filter(|old| old.started_at == new.update.started_at);
            let if_new_update = if new.update.started_at.is_some() { index } else { 0 };
            let started_version = same_update.map_or(if_new_update, |old| old.started_version);
            if new.update.started_version != started_version {
                Arc::make_mut(new).update.started_version = started_version;
            }
        }

        // Once a task is scheduled, a writer can only advance its state.
        if let (Some(Object::Task(old)), Object::Task(new)) = (old, &mut object)
            && old.node.is_some()
            && old.state() >= new.state()
        {
            Arc::make_mut(new).status = old.status.clone();
        }

        // Only `Change::Observe` changes the observed state of an existing node.
        if let (Some(Object::Node(old)), Object::Node(new)) = (old, &mut object) {
            let new = Arc::make_mut(new);
            (new.description, new.status) = (old.description.clone(), old.status.clone());
        }
        object
    }

    /// Updates a node's observed state. Returns `None` if the node is gone or nothing changes.
    fn apply_observation(&mut self, id: NodeId, seen: Observation) -> Option<Event> {
        let old = self.tables.nodes.get(&id)?.clone();
        let mut new = (*old).clone();
        match seen {
            Observation::Description(description) => new.description = *description,
            Observation::Volumes(volumes) => new.description.volumes = volumes,
            Observation::Status(status) => new.status = *status,
        }
        if new == *old {
            return None;
        }
        let (old, new) = (Object::Node(old), Object::Node(Arc::new(new)));
        self.indexes.remove(&old);
        self.insert(new.clone());
        Some(Event::Put { old: Some(old), new })
    }

    /// Updates a task's status. Returns `None` if the task is gone or the report is outdated.
    fn apply_report(&mut self, id: TaskId, status: TaskStatus) -> Option<Event> {
        let old = self.tables.tasks.get(&id)?.clone();
        if !is_update(&old.status, &status) {
            return None;
        }
        let new = Arc::new(Task { status, ..(*old).clone() });
        // Fast path: most reports change no indexed field.
        let keeps_indexes = old.node.is_some()
            && !new.state().is_terminal()
            && old.status.ports == new.status.ports;
        if keeps_indexes {
            self.tables.tasks.insert(id, new.clone());
        } else {
            self.indexes.remove(&Object::Task(old.clone()));
            self.insert(Object::Task(new.clone()));
        }
        Some(Event::Put { old: Some(Object::Task(old)), new: Object::Task(new) })
    }

    /// Shares the spec and service name between tasks of a service. Copies would dominate the
    /// memory of a large store.
    fn share_allocations(&self, task: &mut Arc<Task>) {
        let others = self.indexes.tasks_by_service.get(&task.service);
        let other = others.and_then(|ids| ids.get_max()).and_then(|id| self.tables.tasks.get(id));
        let Some(other) = other else { return };
        if !Arc::ptr_eq(&other.spec, &task.spec) && other.spec == task.spec {
            Arc::make_mut(task).spec = Arc::clone(&other.spec);
        }
        if !Arc::ptr_eq(&other.service_name, &task.service_name)
            && other.service_name == task.service_name
        {
            Arc::make_mut(task).service_name = Arc::clone(&other.service_name);
        }
    }

    fn insert(&mut self, mut object: Object) {
        if let Object::Task(task) = &mut object {
            self.share_allocations(task);
        }
        self.indexes.insert(&object);
        self.tables.insert(object);
    }

    fn remove(&mut self, object: &Object) {
        self.indexes.remove(object);
        self.tables.remove(object.key());
    }

    /// Serializes the store for a Raft snapshot.
    #[must_use]
    pub fn snapshot(&self) -> StoreSnapshot {
        StoreSnapshot {
            applied_index: self.version,
            objects: self.objects().map(|object| (&object).into()).collect(),
            history: self.history(0).iter().map(|entry| (**entry).clone()).collect(),
            ..StoreSnapshot::default()
        }
    }

    /// Restores a store from the output of [`Self::snapshot`].
    ///
    /// # Errors
    ///
    /// Returns an error if this version of Shoal cannot decode an object.
    pub fn restore(snapshot: StoreSnapshot) -> Result<Self, ConvertError> {
        let mut store = Self { version: snapshot.applied_index, ..Self::default() };
        for object in snapshot.objects {
            let object = object.try_into()?;
            store.index_object(&object);
            store.insert(object);
        }
        snapshot.history.into_iter().for_each(|entry| store.history.push(entry));
        Ok(store)
    }
}

fn check_version(old: &Object, expected: u64) -> Result<(), Conflict> {
    let found = old.meta().version;
    if found == expected {
        return Ok(());
    }
    Err(Conflict::Stale { key: old.key(), expected, found })
}

/// Returns whether a report should replace the stored status. States only increase, and terminal
/// states are final.
pub(crate) fn is_update(known: &TaskStatus, reported: &TaskStatus) -> bool {
    reported.state() >= known.state() && !known.state().is_terminal() && reported != known
}

/// Returns the cluster's protocol version, or 0 before the cluster is bootstrapped.
#[must_use]
pub fn cluster_protocol(store: &Store) -> u32 {
    store.cluster().map_or(0, |cluster| cluster.state.protocol)
}

#[cfg(test)]
mod tests;
