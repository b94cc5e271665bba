//! The API representations of store objects, shared by listings and watches.
//!
//! A field that is computed from other objects needs a rule in [`crate::watch::Journal`].

mod audit;
mod health;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{
    self, ManagerState, NodeRole, PayloadKind, PayloadSummary, ServiceCounts, ServiceSummary,
    StackSummary,
};
use shoal_proto::{NodeId, ServiceId, StackId};

pub use audit::audit_event;
pub use health::ServiceHealth;

use crate::rules::deployed_revisions;
use crate::rules::lookup::{self, LookupError};
use crate::stack::history::{drift, markers};
use crate::store::{Node, Object, Payload, Service, Stack, Store, Task, Volume};
use crate::{mirror, scheduler, secrets_configs};

/// Raft state that is not in the store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftGroup {
    /// Raft ID of the leader, or 0 if there is none.
    pub leader: u64,
    /// Raft IDs of the voters.
    pub voters: BTreeSet<u64>,
}

/// Converts a node to its API form, adding its manager status, capacity and health.
#[must_use]
pub fn node(store: &Store, group: &RaftGroup, node: &Node) -> v1::Node {
    let mut view = v1::Node::from(node);
    view.leader = node.raft_id.is_some_and(|id| id.get() == group.leader);
    let is_voter = node.raft_id.is_some_and(|id| group.voters.contains(&id.get()));
    let state = match node.spec.role() {
        NodeRole::Worker => ManagerState::None,
        NodeRole::Manager if view.leader => ManagerState::Leader,
        NodeRole::Manager if !is_voter => ManagerState::Joining,
        NodeRole::Manager if node.is_connected() => ManagerState::Reachable,
        NodeRole::Manager => ManagerState::Unreachable,
    };
    view.set_manager(state);
    view.edge =
        crate::rules::edge::is_limited(store).then(|| crate::rules::edge::includes(store, node));

    let capacity = scheduler::node_capacity(store, node);
    view.reserved = Some(capacity.reserved);
    view.free = Some(capacity.free);
    view.free_generic_resources = capacity.free_generic;
    view.health = Some(health::node::judge(store, node));
    view
}

/// Converts a service, adding its revisions and IPv6 VIPs.
#[must_use]
pub fn service(store: &Store, service: &Service) -> v1::Service {
    let stack = service.stack.and_then(|id| store.stack(id));
    let revisions = store.revisions(service.id).map(|revision| {
        let number = deployed_revisions::stack_revision(store, service, revision);
        let commit =
            stack.zip(number).and_then(|(stack, number)| markers::commit(store, stack, number));
        v1::ServiceRevision {
            stack_revision: number.unwrap_or(0),
            commit: commit.cloned(),
            ..v1::ServiceRevision::from(&**revision)
        }
    });
    v1::Service { revisions: revisions.collect(), ..with_vip_details(store, service.into()) }
}

/// Converts a task, adding its IPv6 addresses, its revision and its health.
#[must_use]
pub fn task(store: &Store, task: &Task, omit_spec: bool) -> v1::Task {
    let networks = task.networks.iter().map(|held| {
        let network = store.network(held.network);
        let ipv6 = network.and_then(|network| {
            let ipv6 = network.ipv6_for(held.address.addr())?;
            Some(format!("{ipv6}/{}", network.subnet6?.prefix_len()))
        });
        v1::NetworkAttachment { address6: ipv6.unwrap_or_default(), ..held.into() }
    });
    let spec = (!omit_spec).then(|| (*task.spec).clone());
    let revision = store
        .revisions(task.service)
        .rfind(|revision| revision.spec_version == task.spec_version)
        .map_or(0, |revision| revision.id.number);
    let health = Some(health::task::judge(store, task));
    v1::Task {
        spec,
        revision,
        health,
        networks: networks.collect(),
        ..Task::wire_without_spec(task)
    }
}

fn with_vip_details(store: &Store, mut service: v1::Service) -> v1::Service {
    for vip in &mut service.vips {
        let network = vip.network_id.parse().ok().and_then(|id| store.network(id));
        let subnet = network.and_then(|network| network.subnet);
        vip.prefix_length = subnet.map_or(0, |subnet| subnet.prefix_len().into());
        let address = vip.address.parse().ok();
        let ipv6 = network.zip(address).and_then(|(network, address)| network.ipv6_for(address));
        vip.address6 = ipv6.map(|ipv6| ipv6.to_string()).unwrap_or_default();
    }
    service
}

/// Converts a service, adding its task counts, its health and its IPv6 VIPs.
#[must_use]
pub fn service_summary(store: &Store, service: &Service) -> ServiceSummary {
    let shown = with_vip_details(store, service.into());
    let health = ServiceHealth::of(store, service);
    ServiceSummary {
        service: Some(shown),
        counts: Some(health.counts),
        health: Some(health.verdict),
    }
}

/// Converts a stack, adding its service and task counts, its health and its drift.
#[must_use]
pub fn stack_summary(store: &Store, stack: &Stack) -> StackSummary {
    let services: Vec<_> =
        store.stack_services(stack.id).map(|service| ServiceHealth::of(store, service)).collect();
    let mut tasks = ServiceCounts::default();
    let mut stopped_services = 0;
    let mut unhealthy_services = 0;

    for service in &services {
        tasks.running += service.counts.running;
        tasks.desired += service.counts.desired;
        stopped_services += u64::from(service.is_stopped());
        unhealthy_services += u64::from(!service.is_healthy());
    }

    StackSummary {
        stack: Some(stack.wire_without_markers()),
        services: services.len() as u64,
        stopped_services,
        tasks: Some(tasks),
        drift: drift::of(store, stack),
        unhealthy_services,
        health: Some(health::of_stack(stack, &services)),
    }
}

/// Converts a volume record, adding its health and the status of its mirror.
#[must_use]
pub fn volume(store: &Store, volume: &Volume) -> v1::ClusterVolume {
    let mirror_status = mirror::status(store, volume);
    let health = Some(health::volume::judge(store, volume, mirror_status.as_ref()));
    v1::ClusterVolume { mirror_status, health, ..volume.without_secret() }
}

/// Returns the status of each volume that has or asks for a mirror, by name.
#[must_use]
pub fn mirrors(store: &Store) -> BTreeMap<String, v1::MirrorStatus> {
    let volumes = store.mirror_candidates();
    volumes
        .filter_map(|volume| Some((volume.name.clone(), mirror::status(store, volume)?)))
        .collect()
}

/// Converts the latest version of a payload, adding its users and leaving out its data.
#[must_use]
pub fn payload_summary(store: &Store, newest: &Payload) -> PayloadSummary {
    let (kind, name) = (newest.kind(), &newest.spec.name);
    let shown = match kind {
        // A tag's data is just a digest, which is short and not secret.
        PayloadKind::Tag => newest.into(),
        _ => (&Payload { data: [].into(), ..newest.clone() }).into(),
    };
    PayloadSummary {
        payload: Some(shown),
        size: newest.data.len() as u64,
        services: secrets_configs::users(store, kind, name),
        versions: store.payload_versions(kind, name).count() as u64,
    }
}

/// Restricts a listing or watch to a stack, service and node.
#[derive(Debug, Default)]
pub struct Scope {
    stack: Option<StackId>,
    service: Option<ServiceId>,
    node: Option<NodeId>,
}

impl Scope {
    /// Resolves the given names. An empty name restricts nothing.
    ///
    /// # Errors
    ///
    /// Returns an error if a name does not identify exactly one object.
    pub fn parse(
        store: &Store,
        stack: &str,
        service: &str,
        node: &str,
    ) -> Result<Self, LookupError> {
        Ok(Self {
            stack: if stack.is_empty() { None } else { Some(lookup::stack(store, stack)?.id) },
            service: if service.is_empty() {
                None
            } else {
                Some(lookup::service(store, service)?.id)
            },
            node: if node.is_empty() { None } else { Some(lookup::node(store, node)?.id) },
        })
    }

    /// Switches to the stack and service that now have these names. Returns whether they differ.
    pub fn follow_names(&mut self, store: &Store, stack: &str, service: &str) -> bool {
        let before = (self.stack, self.service);
        self.stack = store.stack_by_name(stack).map(|found| found.id).or(self.stack);
        self.service = store.service_by_name(service).map(|found| found.id).or(self.service);
        before != (self.stack, self.service)
    }

    /// Returns whether `object` satisfies all restrictions.
    #[must_use]
    pub fn contains(&self, store: &Store, object: &Object) -> bool {
        let (stack, service, node) = match object {
            Object::Node(node) => (None, None, Some(node.id)),
            Object::Stack(stack) => (Some(stack.id), None, None),
            Object::GitSource(source) => {
                (store.stack_by_name(&source.status.stack).map(|stack| stack.id), None, None)
            }
            Object::Network(network) => (network.stack, None, None),
            Object::Payload(payload) => (payload.stack, None, None),
            Object::Service(service) => (service.stack, Some(service.id), None),
            Object::Task(task) => {
                let stack = self.stack.and_then(|_| store.service(task.service)?.stack);
                (stack, Some(task.service), task.node)
            }
            _ => (None, None, None),
        };

        (self.stack.is_none() || self.stack == stack)
            && (self.service.is_none() || self.service == service)
            && (self.node.is_none() || self.node == node)
    }
}
