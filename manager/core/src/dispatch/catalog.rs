//! Cluster state that is distributed to many nodes: services and their endpoints, networks,
//! standalone containers, peers and cluster-wide registry credentials.
//!
//! When a commit changes an object, the object is encoded once and published under the relevant
//! topics. Each node subscribes to a set of topics. Like the store, the catalog is a persistent
//! data structure: a session keeps the version that it last sent and computes a delta without
//! visiting unchanged entries ([`entries`]). The cost of a commit is proportional to its size, not
//! to the size of the cluster.

pub(crate) mod discovery;
mod entries;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use prost::Message as _;
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{AssignmentChange, ClusterState, NodeState, PayloadKind, Peer, TaskState};
use shoal_proto::{ContainerId, NetworkId, NodeId, PayloadId, ServiceId, TaskId};

use crate::dispatch::{standby, upcoming};
use crate::ingress::backends::{self, SharedNamespace};
use crate::ingress::{former_routes, forward_auth};
use crate::rules::edge;
use crate::rules::settings::Settings;
use crate::store::{Event, Key, Node, Object, Service, SingletonId, Store, Task};

pub(crate) use entries::{Entries, Entry};

/// Number of subscriptions up to which a commit's affected nodes are always listed exactly.
const MIN_LISTED_SUBSCRIPTIONS: usize = 1024;
/// Stands for the network of tasks with `network_mode: host`. Through it, a node that is not an
/// edge node learns the routes of such tasks.
const HOST_NETWORK: NetworkId = NetworkId::from_bits(u128::MAX);

/// A group of catalog entries that nodes subscribe to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// Node addresses and the settings of the HTTP ingress. Sent to all nodes, because firewall
    /// rules need the addresses even on a node without networks.
    Peers,
    /// Services with routing mesh ports or HTTP routes, and the certificates of the HTTP ingress.
    /// Sent to the edge nodes, which forward traffic to those services.
    Published,
    /// Cluster-wide registry credentials. Sent to all nodes.
    RegistryAuths,
    /// Objects on one network. Sent to the nodes attached to that network.
    Network(NetworkId),
}

/// The shared assignments as of one commit. Clones are cheap, immutable snapshots.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Catalog {
    topics: OrdMap<Topic, Entries>,
    /// The topics under which each entry is published.
    entry_topics: OrdMap<Key, Arc<BTreeSet<Topic>>>,
    /// The services with routing mesh ports or HTTP routes on each network.
    published: OrdMap<NetworkId, OrdSet<ServiceId>>,
    /// Tasks and containers that hold addresses on a node.
    holders: OrdMap<Key, Holder>,
    /// Number of address holders per node and network.
    node_networks: OrdMap<NodeId, OrdMap<NetworkId, usize>>,
    /// The nodes attached to each network.
    nodes: OrdMap<NetworkId, OrdSet<NodeId>>,
    /// The subscribers of [`Topic::Published`], or `None` for all nodes.
    edge_nodes: Option<OrdSet<NodeId>>,
    serving: OrdMap<ServiceId, ServingTasks>,
    node_versions: NodeVersions,
}

/// Store version at which each node's tasks, payloads or networks last changed. Used only for
/// change detection and ignored in comparisons.
#[derive(Debug, Clone, Default)]
struct NodeVersions {
    /// Store version at which all nodes last changed. The default for nodes without an entry.
    initial: u64,
    nodes: OrdMap<NodeId, u64>,
}

impl PartialEq for NodeVersions {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// A task, standalone container or local network that may hold network addresses.
#[derive(Debug, Clone, PartialEq)]
struct Holder {
    node: NodeId,
    networks: BTreeSet<NetworkId>,
    /// The owning service, for a task.
    service: Option<ServiceId>,
}

/// The tasks of a service that can accept connections.
#[derive(Debug, Clone, Default, PartialEq)]
struct ServingTasks {
    reachable: OrdSet<TaskId>,
    /// Tasks on nodes that are down. They may still be running if only the agent failed.
    lost: OrdSet<TaskId>,
}

/// The nodes whose assignments are affected by a commit.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AffectedNodes {
    /// Whether all nodes are affected.
    pub all: bool,
    /// The individually affected nodes.
    pub nodes: BTreeSet<NodeId>,
}

impl AffectedNodes {
    /// Returns whether `node` is affected.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.all || self.nodes.contains(&node)
    }
}

impl Catalog {
    fn is_in_topic(&self, key: Key, topic: Topic) -> bool {
        self.entry_topics.get(&key).is_some_and(|topics| topics.contains(&topic))
    }

    /// Builds the catalog from a store snapshot.
    #[must_use]
    pub fn from_store(store: &Store) -> Self {
        let node_versions = NodeVersions { initial: store.version(), ..NodeVersions::default() };
        let mut catalog = Self { node_versions, ..Self::default() };
        let nodes = store.nodes().map(|node| Key::Node(node.id));
        let networks = store.networks().map(|network| Key::Network(network.id));
        let services = store.services().map(|service| Key::Service(service.id));
        let tasks = store.tasks().filter(|task| is_placed(task)).map(|task| Key::Task(task.id));
        let containers = store.containers().map(|container| Key::Container(container.id));
        let payloads = store.payloads().map(|payload| Key::Payload(payload.id));
        let all = nodes.chain(networks).chain(services).chain(tasks).chain(containers);
        let certificates = store.certificates().map(|certificate| Key::Certificate(certificate.id));
        let all = all.chain(payloads).chain(certificates).chain([Key::Cluster(SingletonId)]);
        Update::new(&mut catalog, store).run(all.collect());
        catalog
    }

    /// Catches up with `store` after missed commits. Unlike a new catalog, the result shares its
    /// unchanged entries with earlier snapshots, so sessions need not compare all of them.
    pub fn resync(&mut self, store: &Store) {
        let old = std::mem::replace(self, Self::from_store(store));
        for (topic, before) in &old.topics {
            if let Some(entries) = self.topics.get_mut(topic) {
                entries.rebase(before, store.version());
            }
        }
    }

    /// Applies the events of a commit and returns the affected nodes. `store` must be the state
    /// after that commit.
    pub fn observe(&mut self, store: &Store, events: &[Event]) -> AffectedNodes {
        let mut touched = BTreeSet::new();
        let mut update = Update::new(self, store);
        for event in events {
            touched.insert(event.key());
            add_dependents(store, event, &mut touched);
            update.mark_changed_nodes(event);
        }
        update.run(touched)
    }

    /// Returns the topics that `node` subscribes to.
    pub(crate) fn subscriptions(&self, node: NodeId) -> impl Iterator<Item = Topic> + '_ {
        let networks =
            self.node_networks.get(&node).into_iter().flat_map(|networks| networks.keys());
        let is_edge = self.edge_nodes.as_ref().is_none_or(|nodes| nodes.contains(&node));
        let topics = [Topic::Peers, Topic::Published, Topic::RegistryAuths].into_iter();
        let topics = topics.filter(move |topic| is_edge || *topic != Topic::Published);
        topics.chain(networks.copied().map(Topic::Network))
    }

    /// Returns the entries published under `topic`.
    pub(crate) fn entries(&self, topic: Topic) -> Entries {
        self.topics.get(&topic).cloned().unwrap_or_default()
    }

    /// Returns a version that changes whenever the node's tasks, payloads or subscriptions may have
    /// changed.
    #[must_use]
    pub fn node_version(&self, node: NodeId) -> u64 {
        self.node_versions.nodes.get(&node).copied().unwrap_or(self.node_versions.initial)
    }
}

/// Adds the other objects whose entries `event` may change to `touched`.
fn add_dependents(store: &Store, event: &Event, touched: &mut BTreeSet<Key>) {
    for object in event.objects() {
        if let Object::Service(service) = object {
            touched.extend(forward_auth::linked_services(store, service).map(Key::Service));
        }
        // Revisions have the ports of the tasks of other spec versions.
        if let Object::Revision(revision) = object {
            touched.insert(Key::Service(revision.id.service));
        }
        // A promotion withdraws the endpoints on the old primary.
        if let Object::Volume(volume) = object
            && volume.mirror.is_some()
        {
            touched.extend(store.volume_tasks(volume.id).map(|task| Key::Task(task.id)));
        }
    }

    if let Some((old, new)) = event.task()
        && held_version(old) != held_version(new)
    {
        let tasks = old.into_iter().chain(new);
        let outdated = tasks.filter(|task| former_routes::depends_on(store, task));
        touched.extend(outdated.map(|task| Key::Service(task.service)));
    }

    // Tasks on a down node only receive connections if the service has no other endpoints.
    if let Key::Node(id) = event.key()
        && liveness_changed(event)
    {
        touched.extend(store.node_tasks(id).map(|task| Key::Task(task.id)));
    }

    let Event::Put { old: Some(old), new } = event else { return };
    match (old, new) {
        // Task names can contain the name of the service or node.
        (Object::Service(old), Object::Service(new))
            if old.spec.name != new.spec.name || old.short_name != new.short_name =>
        {
            touched.extend(store.service_tasks(new.id).map(|task| Key::Task(task.id)));
        }
        (Object::Node(old), Object::Node(new)) if old.spec.name != new.spec.name => {
            touched.extend(store.node_tasks(new.id).map(|task| Key::Task(task.id)));
        }
        (Object::Stack(old), Object::Stack(new))
            if old.cutover != new.cutover || old.maintenance != new.maintenance =>
        {
            touched.extend(store.stack_services(new.id).map(|service| Key::Service(service.id)));
        }
        (Object::Cluster(old), Object::Cluster(new)) if changes_peers(&old.state, &new.state) => {
            touched.extend(store.nodes().map(|node| Key::Node(node.id)));
        }
        _ => {}
    }
}

/// Returns the spec version of a task that holds its resources.
fn held_version(task: Option<&Task>) -> Option<u64> {
    task.filter(|task| task.holds_resources()).map(|task| task.spec_version)
}

/// Returns whether the settings that every peer carries have changed: those for encryption, cloud
/// metadata, isolation, edge nodes and the dashboard.
fn changes_peers(old: &ClusterState, new: &ClusterState) -> bool {
    old.encryption != new.encryption
        || old.spec != new.spec
        || has_dashboard(old) != has_dashboard(new)
        || old.edge_constraints != new.edge_constraints
        || old.recovery != new.recovery
}

/// Working state for applying one commit to the catalog.
struct Update<'a> {
    catalog: &'a mut Catalog,
    store: &'a Store,
    affected: AffectedNodes,
    /// Topics changed by this commit.
    changed: BTreeSet<Topic>,
}

impl<'a> Update<'a> {
    fn new(catalog: &'a mut Catalog, store: &'a Store) -> Self {
        Self { catalog, store, affected: AffectedNodes::default(), changed: BTreeSet::new() }
    }

    /// Rebuilds the entries for the `touched` objects and for the objects that depend on them.
    fn run(mut self, mut touched: BTreeSet<Key>) -> AffectedNodes {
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
    fn mark_changed_nodes(&mut self, event: &Event) {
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

/// Returns whether the event adds or deletes a node, marks it down or brings it back.
fn liveness_changed(event: &Event) -> bool {
    let down_state = |object: Option<&Object>| match object {
        Some(Object::Node(node)) => Some(is_down(node)),
        _ => None,
    };
    match event {
        Event::Put { old, new } => down_state(old.as_ref()) != down_state(Some(new)),
        Event::Deleted(_) => true,
    }
}

fn has_dashboard(state: &ClusterState) -> bool {
    state.ingress.as_ref().is_some_and(|ingress| ingress.dashboard.is_some())
}

fn is_down(node: &Node) -> bool {
    node.status.state() == NodeState::Down
}

fn peer(store: &Store, node: &Node) -> Peer {
    let encryption = crate::rules::encryption::peer(store, node);
    let address = node.status.address.clone();
    Peer {
        node_id: node.id.to_string(),
        address,
        overlay_address: node
            .overlay_address
            .map(|address| address.to_string())
            .unwrap_or_default(),
        host_addresses: node.status.host_addresses.clone(),
        heartbeat_expired: is_down(node),
        encryption,
        private: !edge::includes(store, node),
        isolated: store.is_isolated(),
        serves_dashboard: crate::ingress::dashboard::is_served_by(store, node),
        block_cloud_metadata: Settings::from_store(store).block_cloud_metadata,
        metadata_blocked_at: crate::rules::cloud_metadata::blocked_at(store),
        host_ports: crate::rules::host_firewall::host_ports_for(store, node),
    }
}

/// Returns whether the task is assigned to a node and still holds its addresses.
fn is_placed(task: &Task) -> bool {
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

#[cfg(test)]
mod tests;
