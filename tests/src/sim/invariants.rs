//! Invariant and convergence checks for the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use prost::Message as _;
use shoal_core::dispatch::catalog::Catalog;
use shoal_core::dispatch::session::Session;
use shoal_core::orchestrator::counts;
use shoal_core::rules::placement::PlacementRules;
use shoal_core::rules::raft_membership;
use shoal_core::store::{Event, Key, Network, Node, Object, Slot, Store, Task};
use shoal_manager::raft::{Commit, Leadership, Members};
use shoal_proto::ServiceId;
use shoal_proto::v1::{
    self, NodeAvailability, NodeState, PublishMode, TaskSpec, TaskState, UpdateState,
};

use super::agent::Agent;
use super::agent_catalog::ClusterView;
use super::client::{ServiceKind, max_per_node};
use super::manager::Manager;
use super::{HostId, node_id};

type SlotKey = (ServiceId, Slot);

#[derive(Default)]
pub(super) struct Checks {
    /// Leader of each term.
    leaders: BTreeMap<u64, HostId>,
    /// Hash of each log entry's events, from the first manager that applied it.
    pub(super) entries: BTreeMap<u64, u64>,
    /// Index of the latest checked entry.
    newest: u64,
    /// Whether commit checks are disabled.
    pub(super) disabled: bool,
}

impl Checks {
    /// Asserts that each term has at most one leader.
    pub(super) fn leaders(&mut self, managers: &BTreeMap<HostId, Manager>) {
        for manager in managers.values() {
            let Some(published) = manager.published() else { continue };
            if let Leadership::Leader { term } = published.leadership() {
                let leader = *self.leaders.entry(term).or_insert(manager.host);
                assert_eq!(leader, manager.host, "two leaders in term {term}");
            }
        }
    }

    /// Asserts that all managers apply identical entries and that the store invariants hold after
    /// each entry.
    pub(super) fn commit(&mut self, host: HostId, commit: &Commit) {
        if commit.from_snapshot || self.disabled {
            return;
        }
        let mut hasher = DefaultHasher::new();
        for event in commit.events.iter() {
            match event {
                Event::Put { new, .. } => {
                    hasher.write(&v1::Object::from(new).encode_to_vec());
                }
                Event::Deleted(old) => hasher.write(format!("-{}", old.key()).as_bytes()),
            }
        }
        let hash = hasher.finish();
        let first = *self.entries.entry(commit.index).or_insert(hash);
        assert_eq!(first, hash, "host {host} diverges at entry {}", commit.index);
        if commit.index > self.newest {
            self.newest = commit.index;
            for event in commit.events.iter() {
                check_state_monotonic(event);
                check_placement(&commit.store, event);
            }
            check_slots(&commit.store);
            check_capacity(&commit.store);
            check_addresses(&commit.store);
            check_ports(&commit.store);
            check_subnets(&commit.store);
            check_references(&commit.store);
        }
    }

    /// Asserts that no slot of a fenced service has two running containers, regardless of the state
    /// in the store.
    pub(super) fn containers(&self, agents: &BTreeMap<HostId, Agent>) {
        let mut seen: BTreeMap<(String, u64), HostId> = BTreeMap::new();
        for agent in agents.values() {
            for running in agent.tasks.values().filter(|running| running.runs) {
                let task = &running.task;
                if !task.spec.as_ref().is_some_and(|spec| spec.fenced) {
                    continue;
                }
                let slot = (task.service_id.clone(), task.slot);
                let other = seen.insert(slot, agent.host);
                assert!(
                    other.is_none(),
                    "{}.{} is fenced and runs twice: on {other:?} and {}",
                    task.service_name,
                    task.slot,
                    agent.host
                );
            }
        }
    }
}

/// Asserts that a task's state never moves backwards.
fn check_state_monotonic(event: &Event) {
    if let Event::Put { old: Some(Object::Task(old)), new: Object::Task(new) } = event {
        assert!(
            new.state() >= old.state(),
            "task {} regressed from {} to {}",
            new.id,
            old.state(),
            new.state()
        );
    }
}

/// Asserts that a task's node satisfies its constraints at the time of assignment.
fn check_placement(store: &Store, event: &Event) {
    let Event::Put { old, new: Object::Task(new) } = event else { return };
    let was_assigned = matches!(old, Some(Object::Task(old)) if old.node.is_some());
    let Some(node) = new.node.filter(|_| !was_assigned) else { return };
    let node = store.node(node).expect("assigned node should exist");
    let broken = PlacementRules::from_spec(&new.spec).violation(node);
    assert!(
        broken.is_none(),
        "{} violates constraint {broken:?} of {}",
        node.spec.name,
        new.service_name
    );
}

/// Asserts that each slot has at most one assigned task with desired state running. Tasks on down
/// nodes and start-first services are exempt.
fn check_slots(store: &Store) {
    let mut seen = BTreeMap::new();
    for task in store.tasks() {
        let wanted = task.desired == TaskState::Running && !task.state().is_terminal();
        let overlaps = ServiceKind::from_name(&task.service_name) == ServiceKind::StartFirst;
        if wanted && !overlaps && task.node.is_some() && !store.is_lost(task) {
            let other = seen.insert((task.service, task.slot), task.id);
            assert!(
                other.is_none(),
                "{}.{}: two tasks have desired state running",
                task.service_name,
                task.slot
            );
        }
    }
}

/// Asserts that no node is overcommitted and no host port is allocated twice. A slot's old and new
/// tasks share one reservation.
fn check_capacity(store: &Store) {
    for node in store.nodes().filter(|node| node.status.state() == NodeState::Ready) {
        let Some(total) = node.description.resources else { continue };
        let holding: Vec<&Arc<Task>> =
            store.node_tasks(node.id).filter(|task| task.holds_resources()).collect();
        check_generic_resources(node, &holding);
        check_max_replicas(node, &holding);
        let mut by_slot: BTreeMap<_, (i64, i64)> = BTreeMap::new();
        let mut ports: BTreeMap<u32, BTreeSet<_>> = BTreeMap::new();
        for task in holding {
            let slot = (task.service, task.slot);
            let reserved = task.spec.reservations.unwrap_or_default();
            let max = by_slot.entry(slot).or_default();
            max.0 = max.0.max(reserved.nano_cpus);
            max.1 = max.1.max(reserved.memory_bytes);
            for port in task.ports.iter().filter(|port| port.mode() == PublishMode::Host) {
                ports.entry(port.published_port).or_default().insert(slot);
            }
        }
        let cpus: i64 = by_slot.values().map(|(cpus, _)| cpus).sum();
        let memory: i64 = by_slot.values().map(|(_, memory)| memory).sum();
        assert!(
            cpus <= total.nano_cpus,
            "{} is overcommitted: {cpus} nano-CPUs reserved",
            node.spec.name
        );
        assert!(
            memory <= total.memory_bytes,
            "{} is overcommitted: {memory} bytes reserved",
            node.spec.name
        );
        for (port, slots) in ports.iter().filter(|(port, _)| **port != 0) {
            assert!(
                slots.len() == 1,
                "{}: port {port} is allocated to multiple slots: {slots:?}",
                node.spec.name
            );
        }
    }
}

/// Asserts that each generic resource of a node is allocated to at most one slot.
fn check_generic_resources(node: &Node, holding: &[&Arc<Task>]) {
    let mut counts: BTreeMap<(&str, SlotKey), u64> = BTreeMap::new();
    let mut names: BTreeMap<(&str, &str), SlotKey> = BTreeMap::new();
    for task in holding {
        let slot = (task.service, task.slot);
        for held in &task.generic_resources {
            let max = counts.entry((held.kind.as_str(), slot)).or_default();
            *max = held.count.max(*max);
            for name in &held.names {
                let other = *names.entry((held.kind.as_str(), name.as_str())).or_insert(slot);
                assert!(other == slot, "{name} on {} is allocated twice", node.spec.name);
            }
        }
    }
    let all = &node.description.generic_resources;
    for total in all {
        let allocated = counts.iter().filter(|((kind, _), _)| *kind == total.kind);
        let allocated: u64 = allocated.map(|(_, count)| count).sum();
        let (kind, name) = (&total.kind, &node.spec.name);
        assert!(
            allocated <= total.count,
            "{name} has allocated {allocated} of {} {kind}",
            total.count
        );
    }
    for (kind, name) in names.keys() {
        let has = |total: &v1::GenericResource| {
            total.kind == *kind && total.names.iter().any(|own| own == name)
        };
        assert!(all.iter().any(has), "{} has no {kind} {name}", node.spec.name);
    }
}

/// Asserts that no service exceeds its maximum replicas per node.
fn check_max_replicas(node: &Node, holding: &[&Arc<Task>]) {
    let mut slots: BTreeMap<&str, BTreeSet<Slot>> = BTreeMap::new();
    for task in holding {
        slots.entry(&task.service_name).or_default().insert(task.slot);
    }
    for (service, slots) in slots {
        let max = max_per_node(service).unwrap_or(u64::MAX);
        assert!(
            slots.len() as u64 <= max,
            "{} has too many replicas of {service}: {slots:?}",
            node.spec.name
        );
    }
}

/// Asserts that no IP address is allocated twice.
fn check_addresses(store: &Store) {
    let mut seen: BTreeMap<_, Key> = BTreeMap::new();
    let mut allocate = |network, address, holder: Key| {
        let other = seen.insert((network, address), holder);
        assert!(other.is_none(), "{address} is allocated to both {other:?} and {holder}");
    };
    for task in store.tasks().filter(|task| task.holds_resources()) {
        for attachment in task.networks.iter().filter(|held| !held.stable) {
            allocate(attachment.network, attachment.address.addr(), Key::Task(task.id));
        }
    }
    for service in store.services() {
        for vip in &service.vips {
            allocate(vip.network, vip.address, Key::Service(service.id));
        }
    }
}

/// Asserts that no two services publish the same ingress port.
fn check_ports(store: &Store) {
    let mut seen = BTreeMap::new();
    for service in store.services().filter(|service| !service.removing) {
        let own = service.ports.iter().filter(|port| port.mode() == PublishMode::Ingress);
        for port in own.filter(|port| port.published_port != 0) {
            let name = &service.spec.name;
            let other = seen.insert((port.published_port, port.protocol), name);
            assert!(
                other.is_none(),
                "{other:?} and {name} both publish port {}",
                port.published_port
            );
        }
    }
}

/// Asserts that no two subnets overlap.
fn check_subnets(store: &Store) {
    let ranges = |network: &Network| network.subnet.map(|subnet| (subnet.network(), subnet));
    let ranges: BTreeMap<_, _> = store.networks().filter_map(|network| ranges(network)).collect();
    let count = store.networks().filter(|network| network.subnet.is_some()).count();
    assert_eq!(ranges.len(), count, "two subnets start at the same address");
    for ((_, subnet), (_, next)) in ranges.iter().zip(ranges.iter().skip(1)) {
        assert!(subnet.broadcast() < next.network(), "{subnet} overlaps {next}");
    }
}

/// Asserts that every object referenced by a service, revision or task exists.
fn check_references(store: &Store) {
    let check = |owner: &str, task: &TaskSpec| {
        for attached in &task.networks {
            let id = attached.network_id.parse().expect("reference should be resolved to an ID");
            assert!(store.network(id).is_some(), "{owner}: network {id} does not exist");
        }
        for used in task.container.iter().flat_map(|container| &container.payloads) {
            let id = used.payload_id.parse().expect("reference should be resolved to an ID");
            assert!(
                store.payload(id).is_some(),
                "{owner}: {} {} does not exist",
                used.kind(),
                used.name
            );
        }
    };
    for service in store.services() {
        let name = &service.spec.name;
        service.spec.task.iter().for_each(|task| check(name, task));
        for revision in store.revisions(service.id) {
            revision.spec.task.iter().for_each(|task| check(&revision.id.to_string(), task));
        }
    }
    for task in store.tasks() {
        assert!(
            store.service(task.service).is_some(),
            "the service of task {} does not exist",
            task.id
        );
        for held in task.networks.iter().filter(|_| task.holds_resources()) {
            assert!(
                store.network(held.network).is_some(),
                "a network of task {} does not exist",
                task.id
            );
        }
    }
}

/// Returns the store if all managers have applied the same version, a leader exists, and Raft
/// membership matches the node roles.
pub(super) fn common_store(managers: &BTreeMap<HostId, Manager>) -> Option<Store> {
    let members = managers.values().filter(|manager| manager.raft_id.is_some());
    let published: Option<Vec<_>> = members.map(Manager::published).collect();
    let published = published?;
    let store = published.first()?.store();
    let applied = store.version();
    let same = published.iter().all(|state| state.store().version() == applied);
    let leads =
        published.iter().any(|state| matches!(state.leadership(), Leadership::Leader { .. }));
    let wanted = raft_membership::desired_members(&store);
    let group = Members { voters: wanted.clone(), learners: BTreeSet::new() };
    let membership_matches = published.iter().all(|state| state.members() == group);
    (same && leads && membership_matches && wanted.len() == published.len()).then_some(store)
}

/// Returns the reason why the cluster has not converged, if any. Convergence requires that every
/// node is ready, every service has all its schedulable tasks, and agents run exactly their
/// assigned tasks.
pub(super) fn unconverged_reason(
    store: &Store,
    agents: &BTreeMap<HostId, Agent>,
) -> Option<String> {
    for agent in agents.values() {
        let node = store.node(node_id(agent.host))?;
        if node.status.state() != NodeState::Ready {
            return Some(format!("{} is {}", node.spec.name, node.status.state()));
        }
        let runs: BTreeSet<String> = agent
            .tasks
            .values()
            .filter(|running| running.runs)
            .map(|running| running.task.id.clone())
            .collect();
        let wanted: BTreeSet<String> = store
            .node_tasks(node.id)
            .filter(|task| task.is_live() && task.state() == TaskState::Running)
            .map(|task| task.id.to_string())
            .collect();
        if runs != wanted {
            return Some(format!("{} runs {runs:?}, expected {wanted:?}", node.spec.name));
        }
    }
    if let Some(stack) = store.stacks().find(|stack| stack.removing) {
        return Some(format!("{} is still being removed", stack.spec.name));
    }
    let reason = store.services().find_map(|service| {
        let name = &service.spec.name;
        if service.removing {
            return Some(format!("{name} is still being removed"));
        }
        let tasks: Vec<_> = store.service_tasks(service.id).collect();
        let up = |task: &&&Arc<Task>| task.is_live() && task.state() == TaskState::Running;
        // A paused node keeps its existing task of a global service and receives no replacement.
        let is_kept = |task: &Task| {
            let node = task.pinned_node.and_then(|node| store.node(node));
            node.is_some_and(|node| node.spec.availability() == NodeAvailability::Pause)
        };
        let current = tasks
            .iter()
            .filter(up)
            .filter(|task| task.spec_version == service.spec_version || is_kept(task));
        let (up, current) = (tasks.iter().filter(up).count() as u64, current.count() as u64);
        // An unschedulable task reports an error, and the running tasks are kept.
        let held = tasks
            .iter()
            .any(|task| task.is_live() && task.node.is_none() && !task.status.error.is_empty());
        let counts = counts(store, service);
        match ServiceKind::from_name(name) {
            // A scheduled job may or may not have a run in progress.
            ServiceKind::Scheduled => return None,
            ServiceKind::Job | ServiceKind::GlobalJob => {
                let is_complete = counts.completed >= counts.completions;
                let describe = || {
                    format!("{name}: {} of {} completions", counts.completed, counts.completions)
                };
                return (!is_complete && !held).then(describe);
            }
            ServiceKind::Replicated | ServiceKind::StartFirst | ServiceKind::Global => {}
        }
        let update = service.update.state();
        let is_paused = matches!(update, UpdateState::Paused | UpdateState::RollbackPaused);
        let is_full = up == counts.desired && (current == up || is_paused);
        let in_progress = matches!(update, UpdateState::Updating | UpdateState::RollingBack);
        ((!is_full || in_progress) && !held).then(|| {
            format!(
                "{name} has {up} of {} replicas, {current} up to date, update state {update}",
                counts.desired
            )
        })
    });
    reason.or_else(|| find_stale_view(store, agents))
}

/// Describes the first agent whose view of the cluster differs from what a new session would
/// receive.
fn find_stale_view(store: &Store, agents: &BTreeMap<HostId, Agent>) -> Option<String> {
    let catalog = Catalog::from_store(store);
    agents.values().find_map(|agent| {
        let mut expected = ClusterView::default();
        expected.apply(&Session::begin(store, &catalog, node_id(agent.host)).1);
        let difference = agent.known.difference(&expected)?;
        Some(format!("agent {} has a stale view: {difference}", agent.host))
    })
}
