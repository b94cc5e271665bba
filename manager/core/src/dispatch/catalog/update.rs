//! Rebuilds the catalog entries of the objects that a commit has touched, and finds the affected
//! nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdSet;
use prost::Message as _;
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{AssignmentChange, PayloadKind, TaskState};
use shoal_proto::{ContainerId, NetworkId, NodeId, PayloadId, ServiceId, TaskId};

use super::peers::peer;
use super::{
    AffectedNodes, Catalog, Entries, Entry, Holder, NodeVersions, ServingTasks, Topic, discovery,
};
use crate::dispatch::{standby, upcoming};
use crate::ingress::backends::{self, SharedNamespace};
use crate::rules::edge;
use crate::store::{Event, Key, Object, Service, Store, Task};

/// Number of subscriptions up to which a commit's affected nodes are always listed exactly.
const MIN_LISTED_SUBSCRIPTIONS: usize = 1024;
/// Stands for the network of tasks with `network_mode: host`. Through it, a node that is not an
/// edge node learns the routes of such tasks.
const HOST_NETWORK: NetworkId = NetworkId::from_bits(u128::MAX);

/// Working state for applying one commit to the catalog.
pub(super) struct Update<'a> {
    catalog: &'a mut Catalog,
    store: &'a Store,
    affected: AffectedNodes,
    /// Topics changed by this commit.
    changed: BTreeSet<Topic>,
}

impl<'a> Update<'a> {
    pub(super) fn new(catalog: &'a mut Catalog, store: &'a Store) -> Self {
        Self { catalog, store, affected: AffectedNodes::default(), changed: BTreeSet::new() }
    }

    /// Rebuilds the entries for the `touched` objects and for the objects that depend on them.
    pub(super) fn run(mut self, mut touched: BTreeSet<Key>) -> AffectedNodes {
        // Starting or ceasing to limit the edge nodes can change any node's subscriptions.
        let is_limited = edge::is_limited(self.store);
        let was_limited = self.catalog.edge_nodes.is_some();
        if is_limited != was_limited {
            self.catalog.edge_nodes = is_limited.then(OrdSet::new);
            self.catalog.node_versions =
                NodeVersions { initial: self.store.version(), ..NodeVersions::default() };
            self.affected.all = true;
            touched.extend(self.store.nodes().map(|node| Key::Node(node.id)));
        }

        while let Some(key) = touched.pop_first() {
            match key {
                Key::Node(id) => self.update_node(id),
                Key::Cluster(_) => self.update_http_ingress(key, Topic::Peers),
                Key::Certificate(_) => self.update_http_ingress(key, Topic::Published),
                Key::Network(id) => self.update_network(id, &mut touched),
                Key::Service(id) => self.update_service(id, &mut touched),
                Key::Task(id) => self.update_task(id, &mut touched),
                Key::Container(_) => self.update_container(key),
                Key::Payload(id) => self.update_payload(id),
                _ => {}
            }
        }
        self.add_subscribers();
        self.affected
    }

    /// Marks the subscribers of the changed topics as affected.
    fn add_subscribers(&mut self) {
        let mut groups: Vec<&OrdSet<NodeId>> = Vec::new();
        for topic in &self.changed {
            match (topic, &self.catalog.edge_nodes) {
                (Topic::Network(network), _) => groups.extend(self.catalog.nodes.get(network)),
                (Topic::Published, Some(nodes)) => groups.push(nodes),
                (Topic::Peers | Topic::Published | Topic::RegistryAuths, _) => {
                    self.affected.all = true;
                }
            }
        }
        // A large commit would list each node many times, which costs more than waking all nodes.
        let limit = self.catalog.node_networks.len().max(MIN_LISTED_SUBSCRIPTIONS);
        self.affected.all |= groups.iter().map(|nodes| nodes.len()).sum::<usize>() > limit;
        if !self.affected.all {
            self.affected.nodes.extend(groups.into_iter().flatten());
        }
    }

    /// Records that the node-specific assignments of `node` have changed.
    fn mark_node_changed(&mut self, node: NodeId) {
        self.affected.nodes.insert(node);
        self.catalog.node_versions.nodes.insert(node, self.store.version());
    }

    /// Marks the nodes whose tasks, payloads or volumes are changed by `event`. Plain status
    /// reports are not echoed back.
    pub(super) fn mark_changed_nodes(&mut self, event: &Event) {
        if let Event::Put { old: Some(Object::Service(old)), new: Object::Service(new) } = event
            && (old.registry_auth != new.registry_auth || upcoming::may_differ(old, new))
        {
            let tasks = self.store.service_tasks(new.id);
            tasks.filter_map(|task| task.node).for_each(|node| self.mark_node_changed(node));
        }

        // Tasks carry whether their service gives up its data.
        if let Event::Put { old: Some(Object::Service(old)), new: Object::Service(new) } = event
            && crate::volume::writers::is_retiring(old) != crate::volume::writers::is_retiring(new)
        {
            let tasks = self.store.service_tasks(new.id);
            tasks.filter_map(|task| task.node).for_each(|node| self.mark_node_changed(node));
        }

        // Tasks also carry their indirect dependencies.
        if let Event::Put { old: Some(Object::Service(old)), new: Object::Service(new) } = event
            && old.spec.depends_on != new.spec.depends_on
        {
            let store = self.store;
            let stack = new.stack.into_iter().flat_map(|stack| store.stack_services(stack));
            let tasks = stack.chain([new]).flat_map(|service| store.service_tasks(service.id));
            tasks.filter_map(|task| task.node).for_each(|node| self.mark_node_changed(node));
        }

        for object in event.objects() {
            if let Object::Service(service) = object {
                for node in standby::nodes(self.store, service) {
                    self.mark_node_changed(node);
                }
            }
            if let Object::Volume(volume) = object {
                volume.nodes().for_each(|node| self.mark_node_changed(node));
            }
            if let Object::Payload(payload) = object
                && let Some(service) = crate::rules::file_updates::service_of(payload)
            {
                let tasks = self.store.service_tasks(service);
                tasks.filter_map(|task| task.node).for_each(|node| self.mark_node_changed(node));
            }
        }

        let Some((old, new)) = event.task() else { return };
        let version = |task: Option<&Task>| task.map(|task| task.meta.version);
        if version(old) != version(new)
            || old.map(Task::holds_resources) != new.map(Task::holds_resources)
        {
            let nodes = [old, new].into_iter().flatten().filter_map(|task| task.node);
            nodes.for_each(|node| self.mark_node_changed(node));
        }
    }

    /// Publishes the node as a peer once it has an address, and records whether it is an edge node.
    fn update_node(&mut self, id: NodeId) {
        let is_edge = self.store.node(id).is_some_and(|node| edge::includes(self.store, node));
        if let Some(nodes) = &mut self.catalog.edge_nodes
            && nodes.contains(&id) != is_edge
        {
            set_membership(is_edge, nodes, id);
            self.mark_node_changed(id);
        }
        let node = self.store.node(id).filter(|node| !node.status.address.is_empty());
        let change = node.map(|node| Change::Peer(peer(self.store, node)));
        self.publish(Key::Node(id), change, BTreeSet::from([Topic::Peers]).into());
    }

    /// Publishes the network to its nodes, and to the edge nodes if it has a published service.
    fn update_network(&mut self, id: NetworkId, touched: &mut BTreeSet<Key>) {
        let key = Key::Network(id);
        let is_published = self.catalog.published.contains_key(&id);
        let was_published = self.catalog.is_in_topic(key, Topic::Published);
        if was_published != is_published {
            // The topics of standalone containers follow those of their networks. Keys sort by
            // kind, so the range starts at the network's first container.
            let network_entries = self.catalog.topics.get(&Topic::Network(id));
            let first = Key::Container(ContainerId::from_bits(0));
            touched
                .extend(network_entries.into_iter().flat_map(|entries| entries.keys_from(first)));
        }

        // A node knows its local networks even while they have no containers.
        let node = self.store.network(id).and_then(|network| network.node());
        self.set_holder(
            key,
            node.map(|node| Holder { node, networks: [id].into(), service: None }),
        );
        let change = self.store.network(id).map(|network| Change::Network((&**network).into()));
        self.publish(key, change, topics(is_published, [id]).into());
    }

    /// Publishes the service's frontend on its networks, and to the edge nodes if it has routing
    /// mesh ports or HTTP routes.
    fn update_service(&mut self, id: ServiceId, touched: &mut BTreeSet<Key>) {
        let key = Key::Service(id);
        let service = self.store.service(id);
        let is_published = service.is_some_and(|service| self.store.is_published(service));
        let mut attached = service.map(|service| networks_of(service)).unwrap_or_default();
        if is_published {
            // During an update, tasks on the service's former networks still receive connections.
            let tasks = self.store.service_tasks(id).filter(|task| is_placed(task));
            attached.extend(tasks.flat_map(|task| task_networks(self.store, task)));
        }

        let topics = topics(is_published, attached.iter().copied());
        let before = self.catalog.entry_topics.get(&key).cloned().unwrap_or_default();
        // The topics of the service's tasks and networks derive from those of the service.
        if topics != *before {
            touched.extend(self.store.service_tasks(id).map(|task| Key::Task(task.id)));
            let networks = before.union(&topics).filter_map(|topic| match topic {
                Topic::Network(network) => Some(*network),
                _ => None,
            });
            for network in networks {
                let services = self.catalog.published.entry(network).or_default();
                set_membership(is_published && attached.contains(&network), services, id);
                if services.is_empty() {
                    self.catalog.published.remove(&network);
                }
                touched.insert(Key::Network(network));
            }
        }

        let change =
            service.map(|service| Change::Frontend(discovery::frontend(self.store, service)));
        self.publish(key, change, topics.into());
    }

    /// Publishes the task's endpoint under the topics of its service.
    fn update_task(&mut self, id: TaskId, touched: &mut BTreeSet<Key>) {
        let key = Key::Task(id);
        let task = self.store.task(id).filter(|task| is_placed(task));
        let holder = task.and_then(|task| {
            let networks = task_networks(self.store, task).collect();
            Some(Holder { node: task.node?, networks, service: Some(task.service) })
        });
        let before = self.set_holder(key, holder.clone());
        if before != holder {
            let holders = before.iter().chain(&holder);
            touched.extend(holders.filter_map(|holder| moved_service(self.store, holder)));
            // Tasks in this task's network namespace lose its address with it.
            let neighbors = before.iter().flat_map(|old| self.store.node_tasks(old.node));
            let joined =
                neighbors.filter(|other| other.colocated_tasks.iter().any(|to| to.task == id));
            touched.extend(joined.map(|other| Key::Task(other.id)));
        }

        let service = task.map(|task| task.service).or(before.and_then(|before| before.service));
        let Some(service) = service else { return };
        let is_reachable = task.is_some_and(|task| is_endpoint(task) && !self.store.is_lost(task));
        let is_lost = task.is_some_and(|task| {
            may_be_serving(task) && self.store.is_lost(task) && !self.store.has_failed_over(task)
        });

        let serving = self.catalog.serving.entry(service).or_default();
        let had_reachable = !serving.reachable.is_empty();
        set_membership(is_reachable, &mut serving.reachable, id);
        set_membership(is_lost, &mut serving.lost, id);
        let has_reachable = !serving.reachable.is_empty();
        // Lost tasks receive connections only while the service has no reachable task.
        if had_reachable != has_reachable {
            touched.extend(serving.lost.iter().filter(|lost| **lost != id).copied().map(Key::Task));
        }
        if *serving == ServingTasks::default() {
            self.catalog.serving.remove(&service);
        }

        let is_last_resort = is_lost && !has_reachable;
        let accepts_connections = is_reachable || is_last_resort;

        let topics =
            self.catalog.entry_topics.get(&Key::Service(service)).cloned().unwrap_or_default();
        self.publish(
            key,
            task.map(|task| {
                Change::Endpoint(discovery::endpoint(self.store, task, accepts_connections))
            }),
            topics,
        );
    }

    /// Publishes a standalone container on its networks, and to the edge nodes if one of these
    /// networks has a published service.
    fn update_container(&mut self, key: Key) {
        let container = match self.store.object(key) {
            Some(Object::Container(container)) => Some(container),
            _ => None,
        };

        let networks: BTreeSet<NetworkId> = container
            .iter()
            .flat_map(|container| &container.networks)
            .map(|held| held.network)
            .collect();
        let holder = container.as_ref().map(|container| {
            let networks = networks.clone();
            Holder { node: container.node, networks, service: None }
        });
        self.set_holder(key, holder);

        let is_published = networks.iter().any(|id| self.catalog.published.contains_key(id));
        let change = container.map(|container| Change::Container((&*container).into()));
        self.publish(key, change, topics(is_published, networks).into());
    }

    /// Publishes cluster-wide registry credentials. Other payloads only go to nodes whose tasks use
    /// them.
    fn update_payload(&mut self, id: PayloadId) {
        let login = self.store.payload(id).filter(|payload| payload.kind() == PayloadKind::Login);
        let topics: BTreeSet<Topic> = login.map(|_| Topic::RegistryAuths).into_iter().collect();
        let change = login.map(|login| Change::Payload((&**login).into()));
        self.publish(Key::Payload(id), change, topics.into());
    }

    /// Publishes the settings or a certificate of the HTTP ingress.
    fn update_http_ingress(&mut self, key: Key, topic: Topic) {
        let change = self.store.object(key).as_ref().and_then(discovery::http_ingress);
        let topics: BTreeSet<Topic> = change.iter().map(|_| topic).collect();
        self.publish(key, change, topics.into());
    }

    /// Updates the address holder for `key` and returns the previous value.
    fn set_holder(&mut self, key: Key, holder: Option<Holder>) -> Option<Holder> {
        let before = self.catalog.holders.get(&key).cloned();
        if before == holder {
            return before;
        }
        if let Some(holder) = &before {
            holder.networks.iter().for_each(|network| self.remove_holder_on(holder.node, *network));
        }
        if let Some(holder) = &holder {
            holder.networks.iter().for_each(|network| self.add_holder_on(holder.node, *network));
        }
        match holder {
            Some(holder) => drop(self.catalog.holders.insert(key, holder)),
            None => drop(self.catalog.holders.remove(&key)),
        }
        before
    }

    /// Counts another holder of `node` on `network`. The first subscribes the node to the network.
    fn add_holder_on(&mut self, node: NodeId, network: NetworkId) {
        let count = self.catalog.node_networks.entry(node).or_default().entry(network).or_default();
        *count += 1;
        if *count == 1 {
            self.catalog.nodes.entry(network).or_default().insert(node);
            self.mark_node_changed(node);
        }
    }

    /// Counts one holder less. The last unsubscribes `node` from `network`.
    fn remove_holder_on(&mut self, node: NodeId, network: NetworkId) {
        let Some(node_networks) = self.catalog.node_networks.get_mut(&node) else { return };
        if let Some(count) = node_networks.get_mut(&network).filter(|count| **count > 1) {
            *count -= 1;
            return;
        }
        node_networks.remove(&network);
        if node_networks.is_empty() {
            self.catalog.node_networks.remove(&node);
        }
        let nodes = self.catalog.nodes.entry(network).or_default();
        nodes.remove(&node);
        if nodes.is_empty() {
            self.catalog.nodes.remove(&network);
        }
        self.mark_node_changed(node);
    }

    /// Publishes an entry under `topics` and removes it from all other topics.
    fn publish(&mut self, key: Key, change: Option<Change>, topics: Arc<BTreeSet<Topic>>) {
        let before = match &change {
            Some(_) => self.catalog.entry_topics.insert(key, Arc::clone(&topics)),
            None => self.catalog.entry_topics.remove(&key),
        };
        let before = before.unwrap_or_default();
        let change = change.filter(|_| !topics.is_empty());
        let encoded = |change| AssignmentChange { change: Some(change) }.encode_to_vec();
        let entry = change.map(|change| Entry::new(encoded(change).into()));

        let version = self.store.version();
        for topic in before.union(&topics) {
            let entries = self.catalog.topics.entry(*topic);
            let entries = entries.or_insert_with(|| Entries::new(version));
            let entry = entry.as_ref().filter(|_| topics.contains(topic));
            if entries.get(key) == entry {
                continue;
            }
            entries.set(version, key, entry.cloned());
            if entries.is_empty() {
                self.catalog.topics.remove(topic);
            }
            self.changed.insert(*topic);
        }
    }
}

/// Inserts `value` into `set` if `is_member`, and removes it otherwise.
fn set_membership<T: Ord + Clone>(is_member: bool, set: &mut OrdSet<T>, value: T) {
    match is_member {
        true => drop(set.insert(value)),
        false => drop(set.remove(&value)),
    }
}

fn topics(is_published: bool, networks: impl IntoIterator<Item = NetworkId>) -> BTreeSet<Topic> {
    let networks = networks.into_iter().map(Topic::Network);
    is_published.then_some(Topic::Published).into_iter().chain(networks).collect()
}

/// Returns the networks on which a task can be reached, also through a namespace that it has joined.
fn task_networks(store: &Store, task: &Task) -> impl Iterator<Item = NetworkId> {
    let shared = backends::shared_namespace(store, task).map(|namespace| match namespace {
        SharedNamespace::Host => HOST_NETWORK,
        SharedNamespace::Task(attachment) => attachment.network,
    });
    task.networks.iter().map(|held| held.network).chain(shared)
}

fn networks_of(service: &Service) -> BTreeSet<NetworkId> {
    let attached = service.spec.task.iter().flat_map(|spec| &spec.networks);
    attached.filter_map(|attached| attached.network_id.parse().ok()).collect()
}

/// Returns the holder's service if it is published and has left one of the holder's networks.
fn moved_service(store: &Store, holder: &Holder) -> Option<Key> {
    let service = store.service(holder.service?)?;
    let has_moved = !holder.networks.is_subset(&networks_of(service));
    (has_moved && store.is_published(service)).then_some(Key::Service(service.id))
}

/// Returns whether the task is assigned to a node and still holds its addresses.
pub(super) fn is_placed(task: &Task) -> bool {
    task.node.is_some() && task.holds_resources()
}

/// Returns whether the task is healthy and not being stopped.
fn is_endpoint(task: &Task) -> bool {
    task.is_healthy() && task.desired <= TaskState::Running
}

/// Returns whether the task was last reported as healthy and is not marked for removal.
fn may_be_serving(task: &Task) -> bool {
    task.is_healthy() && task.desired <= TaskState::Shutdown
}
