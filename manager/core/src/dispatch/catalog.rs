//! Cluster state that is distributed to many nodes: services and their endpoints, networks,
//! standalone containers, peers and cluster-wide registry credentials.
//!
//! When a commit changes an object, the object is encoded once and published under the relevant
//! topics. Each node subscribes to a set of topics. Like the store, the catalog is a persistent
//! data structure: a session keeps the version that it last sent and computes a delta without
//! visiting unchanged entries ([`entries`]). The cost of a commit is proportional to its size, not
//! to the size of the cluster.

mod dependents;
pub(crate) mod discovery;
mod entries;
mod peers;
mod update;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use shoal_proto::{NetworkId, NodeId, ServiceId, TaskId};

use self::dependents::add_dependents;
use self::update::{Update, is_placed};
use crate::store::{Event, Key, SingletonId, Store};

pub(crate) use entries::{Entries, Entry};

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

#[cfg(test)]
mod tests;
