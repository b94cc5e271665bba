//! Optional rebalancing of tasks onto new or recovered nodes. Tasks move one at a time, and each is
//! replaced before it stops. Without rebalancing, healthy tasks move only in an update.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::v1::{NodeAvailability, NodeState, RemedyKind, TaskState};
use shoal_proto::{Advice, NodeId, advice};

use super::leader_state::LeaderState;
use crate::clock_random::Context;
use crate::rules::placement::{PlacementRules, Subject, flapping_until, is_movable, spread_levels};
use crate::rules::settings::Settings;
use crate::store::{Changes, Node, Service, ServiceMode, Store, Task};

/// Moves one task if the interval has elapsed and a service is unbalanced. Returns when to check
/// again.
pub fn rebalance(
    store: &Store,
    leader_state: &mut LeaderState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    let settings = Settings::from_store(store);
    let is_busy = store.pending_tasks().next().is_some() || store.new_tasks().next().is_some();
    if !settings.rebalance || is_busy {
        return None;
    }
    let passed = leader_state.moved_at.map(|at| leader_state.uptime().saturating_sub(at));
    if let Some(remaining) =
        passed.and_then(|passed| settings.rebalance_interval.checked_sub(passed))
        && !remaining.is_zero()
    {
        return Some(context.now + remaining);
    }
    for service in store.services().filter(|service| can_rebalance(store, service)) {
        let distribution = Distribution::for_service(store, service, context.now);
        let Some(node) =
            distribution.find_imbalance(0, &distribution.nodes.keys().copied().collect::<Vec<_>>())
        else {
            leader_state.mark_balanced(service.id);
            continue;
        };
        // Do not repeat an ineffective move until the distribution changes.
        let counts = distribution.counts();
        if leader_state.last_move_was_ineffective(service.id, &counts) {
            continue;
        }
        let Some(task) = distribution.newest(store, node) else { continue };
        leader_state.record_move(service.id, counts);
        changes.update(context, Task { moving: true, ..(*task).clone() });
        return Some(context.now + settings.rebalance_interval);
    }
    // Check again when the backoff of a flapping node expires.
    let ready = store.nodes().filter(|node| node.status.state() == NodeState::Ready);
    ready.filter_map(|node| flapping_until(node, context.now)).min()
}

/// Returns whether all of the service's tasks are running, up to date and movable.
fn can_rebalance(store: &Store, service: &Service) -> bool {
    let ServiceMode::Replicated(replicas) = service.mode() else { return false };
    let mut running = 0;
    for task in store.service_tasks(service.id).filter(|task| !task.state().is_terminal()) {
        let is_settled = task.is_healthy()
            && task.desired == TaskState::Running
            && task.spec_version == service.spec_version
            && !task.moving
            && !store.is_lost(task);
        if !is_settled || crate::volume::anonymous::task_has_data(store, task) {
            return false;
        }
        running += 1;
    }
    is_movable(service.spec.task())
        && !service.removing
        && !service.is_stopped()
        && running == replicas
}

/// Returns a note for each service that runs several replicas, all on one node. Returns none if the
/// cluster has no other node for them.
#[must_use]
pub fn single_node_notes(store: &Store) -> Vec<Advice> {
    let is_available = |node: &&Arc<Node>| {
        node.is_connected() && node.spec.availability() == NodeAvailability::Active
    };
    let note = |service: &Arc<Service>| {
        let ServiceMode::Replicated(replicas @ 2..) = service.mode() else { return None };
        let live = store.service_tasks(service.id).filter(|task| task.is_live());
        let nodes: Vec<NodeId> = live.filter_map(|task| task.node).collect();
        let node = store.node(*nodes.first()?)?;
        if nodes.len() as u64 != replicas || nodes.iter().any(|other| *other != node.id) {
            return None;
        }
        let others = || store.nodes().filter(is_available).filter(|other| other.id != node.id);
        // Without another available node, there is nothing to report.
        others().next()?;
        let (name, rules) = (&service.spec.name, PlacementRules::for_service(service));
        let can_spread =
            can_rebalance(store, service) && others().any(|other| rules.violation(other).is_none());
        let text = format!("all {replicas} replicas of {name} are on node {}", node.spec.name);
        Some(match can_spread {
            true => advice!(
                "{text}; spread them with \"{restart}\"",
                restart = RemedyKind::RestartService.of(name)
            ),
            false => text.into(),
        })
    };
    store.services().filter_map(note).collect()
}

/// The number of a service's tasks on each eligible node.
struct Distribution<'a> {
    /// Each node with its task count.
    nodes: BTreeMap<NodeId, (&'a Arc<Node>, usize)>,
    service: &'a Service,
    levels: Vec<Subject>,
}

impl<'a> Distribution<'a> {
    fn for_service(store: &'a Store, service: &'a Service, now: SystemTime) -> Self {
        let rules = PlacementRules::for_service(service);
        let needs_encryption = crate::rules::encryption::is_needed_by(store, &service.task_spec());
        let protocol = crate::rules::version::task_protocol(service.spec.task());
        let fits = |node: &&Arc<Node>| {
            node.status.state() == NodeState::Ready
                && node.spec.availability() == NodeAvailability::Active
                && flapping_until(node, now).is_none()
                && node.condition().is_none()
                && (!needs_encryption || crate::rules::encryption::is_available_on(node))
                && crate::rules::version::supports(node, protocol)
                && rules.violation(node).is_none()
        };
        let nodes = store.nodes().filter(fits);
        let mut nodes: BTreeMap<_, _> = nodes.map(|node| (node.id, (node, 0))).collect();
        for task in store.service_tasks(service.id).filter(|task| task.is_live()) {
            if let Some((_, count)) = task.node.and_then(|node| nodes.get_mut(&node)) {
                *count += 1;
            }
        }
        Self { nodes, service, levels: spread_levels(service.spec.task()) }
    }

    /// Returns the node's topology value at `level`, or its ID beyond the last level.
    fn value(&self, level: usize, node: &Node) -> String {
        match self.levels.get(level) {
            Some(subject) => subject.value(node).unwrap_or_default(),
            None => node.id.to_string(),
        }
    }

    /// Returns the task count of each group per topology level, ending with the node level. Counts
    /// are sorted, because only the balance matters.
    fn counts(&self) -> Vec<Vec<usize>> {
        let of_level = |last: usize| {
            let mut sums: BTreeMap<Vec<String>, usize> = BTreeMap::new();
            for (node, count) in self.nodes.values() {
                let path = (0..=last).map(|level| self.value(level, node)).collect();
                *sums.entry(path).or_default() += count;
            }
            let mut sums: Vec<usize> = sums.into_values().collect();
            sums.sort_unstable();
            sums
        };
        (0..=self.levels.len()).map(of_level).collect()
    }

    fn sum(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().filter_map(|node| self.nodes.get(node)).map(|(_, count)| count).sum()
    }

    fn groups(&self, level: usize, nodes: &[NodeId]) -> Vec<Vec<NodeId>> {
        let mut groups: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
        for id in nodes {
            if let Some((node, _)) = self.nodes.get(id) {
                groups.entry(self.value(level, node)).or_default().push(*id);
            }
        }
        groups.into_values().collect()
    }

    /// Returns the node to move a task from, at the first level where one group has at least two
    /// more tasks than another.
    fn find_imbalance(&self, level: usize, nodes: &[NodeId]) -> Option<NodeId> {
        let groups = self.groups(level, nodes);
        let sums = || groups.iter().map(|nodes| (self.sum(nodes), nodes));
        let (max, fullest) = sums().max_by_key(|(sum, _)| *sum)?;
        let (min, _) = sums().min_by_key(|(sum, _)| *sum)?;
        if max >= min + 2 {
            return self.fullest_node(level + 1, fullest);
        }
        if level >= self.levels.len() {
            return None;
        }
        groups.iter().find_map(|nodes| self.find_imbalance(level + 1, nodes))
    }

    /// Descends through the fullest group of each remaining level and returns the fullest node.
    fn fullest_node(&self, level: usize, nodes: &[NodeId]) -> Option<NodeId> {
        if level > self.levels.len() {
            return nodes.first().copied();
        }
        let groups = self.groups(level, nodes);
        let fullest = groups.into_iter().max_by_key(|nodes| self.sum(nodes))?;
        self.fullest_node(level + 1, &fullest)
    }

    fn newest(&self, store: &Store, node: NodeId) -> Option<Arc<Task>> {
        let tasks = store
            .service_tasks(self.service.id)
            .filter(|task| task.is_live() && task.node == Some(node));
        tasks.max_by_key(|task| task.order()).cloned()
    }
}
