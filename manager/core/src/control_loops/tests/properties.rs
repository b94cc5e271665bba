//! Property tests for all control loops, with random requests and random agent timing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proptest::collection::vec;
use proptest::prelude::any;
use shoal_proto::TaskId;
use shoal_proto::v1::{
    ClusterSpec, ClusterState, GenericReservation, GenericResource, NodeAvailability, Placement,
    Resources, StackSpec, TaskSpec, TaskState,
};

use super::{Leader, replicas, set_image};
use crate::control_loops::Control;
use crate::rules::settings::REBALANCE_INTERVAL;
use crate::store::{self, Meta, Node, Object, Store, Task};
use crate::testing::{
    Cluster, GIB, Lcg, declared, for_any, node, placed, service, stack_spec, task, task_spec_of,
};

impl Leader {
    pub(super) fn put(&mut self, object: impl Into<Object>) {
        let events = self.cluster.put(object);
        self.control.observe(&self.cluster.store, &events);
    }

    /// Advances a random subset of tasks to their desired state.
    pub(super) fn step_random_agents(&mut self, random: &mut Lcg) {
        let tasks: Vec<Arc<Task>> = self.cluster.store.tasks().cloned().collect();
        for task in tasks {
            let is_behind = !task.state().is_terminal() && task.state() < task.desired;
            if task.node.is_some() && is_behind && random.below(2) == 0 {
                let events = self.cluster.report(task.id, task.desired.min(TaskState::Shutdown));
                self.control.observe(&self.cluster.store, &events);
            }
        }
    }
}

/// Topology labels to spread over, in order.
pub(super) const LEVELS: [&str; 2] = ["zone", "rack"];

/// Creates a cluster with rebalancing enabled and `counts[i]` running `web` tasks on node `i`.
/// Nodes are assigned to zones and racks round-robin, and `web` spreads over `levels`.
fn uneven(counts: &[u64], levels: &[&str]) -> Leader {
    let mut cluster = Cluster::default();
    let spec = Some(ClusterSpec { rebalance: true, ..ClusterSpec::default() });
    let state = ClusterState { spec, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    let mut web = service(1, "web", counts.iter().sum());
    let spread = levels.iter().map(|level| format!("node.labels.{level}")).collect();
    task_spec_of(&mut web).placement = Some(Placement { spread, ..Placement::default() });
    let mut slot = 0;
    for (index, count) in counts.iter().enumerate() {
        let number = index as u128 + 1;
        let mut host = node(number);
        host.spec.labels.insert("zone".to_owned(), (index % 2).to_string());
        host.spec.labels.insert("rack".to_owned(), (index / 2 % 2).to_string());
        cluster.put(host);
        for _ in 0..*count {
            slot += 1;
            let task = task(u128::from(slot), &web, slot);
            cluster.put(placed(task, number, TaskState::Running));
        }
    }
    cluster.put(web);
    Leader { control: Control::new(&cluster.store), cluster }
}

/// Returns the largest difference in task count between sibling groups at each topology level,
/// ending with the node level.
pub(super) fn skew(store: &Store, levels: &[&str]) -> Vec<usize> {
    type Groups = BTreeMap<Vec<String>, BTreeMap<String, usize>>;
    let mut sums = vec![Groups::new(); levels.len() + 1];
    for host in store.nodes() {
        let tasks = store.node_tasks(host.id).filter(|task| task.is_live()).count();
        let values = levels.iter().map(|level| host.spec.labels[*level].clone());
        let path: Vec<String> = values.chain([host.id.to_string()]).collect();
        for (level, value) in path.iter().enumerate() {
            let group = sums[level].entry(path[..level].to_vec()).or_default();
            *group.entry(value.clone()).or_default() += tasks;
        }
    }
    let of_group = |group: &BTreeMap<String, usize>| {
        let (max, min) = (group.values().max(), group.values().min());
        max.zip(min).map_or(0, |(max, min)| max - min)
    };
    sums.iter().map(|groups| groups.values().map(of_group).max().unwrap_or(0)).collect()
}

/// Asserts that rebalancing moves one task at a time, respects the interval, never worsens the top
/// level, and terminates with all levels balanced.
fn assert_moves_until_even(counts: &[u64], levels: &[&str], seed: u64) {
    let mut random = Lcg(seed);
    let total: u64 = counts.iter().sum();
    let mut leader = uneven(counts, levels);
    let mut best = skew(&leader.cluster.store, levels);
    let (mut moved, mut moves) = (BTreeSet::new(), Vec::<SystemTime>::new());
    for _ in 0..500 {
        let (changed, _) = leader.pass();
        let store = &leader.cluster.store;
        let moving: Vec<TaskId> = store
            .tasks()
            .filter(|task| task.moving && task.is_live())
            .map(|task| task.id)
            .collect();
        assert!(moving.len() <= 1, "{moving:?} move at once");
        for task in moving.iter().filter(|task| moved.insert(**task)) {
            let now = leader.cluster.now;
            let passed = moves.last().map(|last| now.duration_since(*last).unwrap());
            let is_early = passed.is_some_and(|passed| passed < REBALANCE_INTERVAL);
            assert!(!is_early, "{task} moves {passed:?} after the one before it");
            moves.push(now);
        }
        let is_up = |task: &&Arc<Task>| {
            task.state() == TaskState::Running && task.desired == TaskState::Running
        };
        let up = store.tasks().filter(is_up).count() as u64;
        assert!(up + 1 >= total, "{up} of {total} run");
        let is_here = |task: &&Arc<Task>| !task.state().is_terminal();
        let all = store.tasks().filter(is_here).count() as u64;
        if !changed && moving.is_empty() && up == total && all == total {
            let now = skew(store, levels);
            assert!(now[0] <= best[0].max(1), "{now:?} after {best:?}: {:?}", moves.len());
            best = now;
        }
        leader.step_random_agents(&mut random);
        leader.cluster.now += Duration::from_secs(random.below(4));
    }
    assert!(moves.len() as u64 <= total, "{} moves of {total} tasks", moves.len());
    let last = moves.last().map(|last| leader.cluster.now.duration_since(*last).unwrap());
    assert!(last.is_none_or(|last| last > 3 * REBALANCE_INTERVAL), "rebalancing did not terminate");
    assert!(best.iter().all(|uneven| *uneven <= 1), "final skew per level: {best:?}");
}

#[test]
fn tasks_move_one_by_one_until_every_level_is_even() {
    // The first move improves the zone balance without changing the distribution of per-node
    // counts.
    assert_moves_until_even(&[3, 2, 3, 2, 3], &LEVELS[..1], 1);
    let inputs = (vec(0u64..5, 2..6), 0..=LEVELS.len(), any::<u64>());
    for_any(60, inputs, |(counts, levels, seed)| {
        assert_moves_until_even(&counts, &LEVELS[..levels], seed);
    });
}

fn resource(count: u64, has_names: bool) -> GenericResource {
    let names =
        if has_names { (0..count).map(|name| format!("gpu-{name}")).collect() } else { vec![] };
    let count = if has_names { 0 } else { count };
    GenericResource { kind: "gpu".to_owned(), count, names }
}

fn host_with_gpus(number: u128, gpus: u64) -> Node {
    let mut host = node(number);
    host.description.generic_resources = vec![resource(gpus, number.is_multiple_of(2))];
    host
}

/// Asserts that no node's generic resources are overcommitted. The old and new tasks of a slot
/// count once.
fn assert_no_overcommit(store: &Store) {
    for host in store.nodes() {
        let mut counts: BTreeMap<_, u64> = BTreeMap::new();
        let mut names: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
        for task in store.node_tasks(host.id).filter(|task| task.holds_resources()) {
            let slot = (task.service, task.slot);
            for held in &task.generic_resources {
                let max = counts.entry(slot).or_default();
                *max = held.count.max(*max);
                for name in &held.names {
                    names.entry(name).or_default().insert(slot);
                }
            }
        }
        let total = &host.description.generic_resources[0];
        let allocated: u64 = counts.values().sum();
        assert!(allocated <= total.count, "{allocated} of {} of {}", total.count, host.spec.name);
        for (name, slots) in names {
            assert!(total.names.iter().any(|own| own == name), "{} has no {name}", host.spec.name);
            assert_eq!(slots.len(), 1, "{name} of {} is held by {slots:?}", host.spec.name);
        }
    }
}

fn gpus(spec: &TaskSpec) -> u64 {
    spec.generic_reservations.iter().map(|wanted| wanted.count).sum()
}

fn memory(spec: &TaskSpec) -> i64 {
    spec.reservations.unwrap_or_default().memory_bytes
}

/// Asserts that no pending task would fit even if all lower-priority tasks were preempted.
fn assert_pending_cannot_fit(store: &Store) {
    for waiting in store.pending_tasks().filter(|task| task.desired == TaskState::Running) {
        for host in store.nodes() {
            if host.spec.availability() != NodeAvailability::Active {
                continue;
            }
            let as_important = store.node_tasks(host.id).filter(|task| {
                task.holds_resources() && task.spec.priority >= waiting.spec.priority
            });
            let (mut gpus_held, mut memory_held) = (0, 0);
            for task in as_important {
                gpus_held += gpus(&task.spec);
                memory_held += memory(&task.spec);
            }
            let resource = &host.description.generic_resources[0];
            let gpus_left =
                (resource.count + resource.names.len() as u64).saturating_sub(gpus_held);
            let fits =
                gpus(&waiting.spec) <= gpus_left && memory(&waiting.spec) <= 4 * GIB - memory_held;
            let name = &waiting.service_name;
            assert!(!fits, "{name}.{} is pending but fits on {}", waiting.slot, host.spec.name);
        }
    }
}

fn ids(store: &Store) -> BTreeSet<TaskId> {
    store.tasks().map(|task| task.id).collect()
}

/// Runs passes until the cluster converges. Returns the number of tasks created.
fn converge(leader: &mut Leader) -> usize {
    let before = ids(&leader.cluster.store);
    let mut created = BTreeSet::new();
    for _ in 0..300 {
        let (changed, wake_at) = leader.pass();
        assert_no_overcommit(&leader.cluster.store);
        created.extend(ids(&leader.cluster.store).difference(&before).copied());
        let events = leader.cluster.run_agents();
        leader.control.observe(&leader.cluster.store, &events);
        if changed || !events.is_empty() {
            continue;
        }
        match wake_at {
            Some(at) => leader.cluster.now = at,
            None => return created.len(),
        }
    }
    panic!(
        "the cluster did not converge; {} tasks created: {:#?}",
        created.len(),
        leader.cluster.store.tasks().collect::<Vec<_>>()
    );
}

/// Returns stack `app` with a low-priority and a high-priority service.
fn app(random: &mut Lcg) -> StackSpec {
    let mut spec = stack_spec("app", &["low", "high"]);
    for (name, priority) in [("low", 0), ("high", 5)] {
        let service = declared(&mut spec, name);
        service.mode = replicas(random.below(4));
        let task = service.task.get_or_insert_default();
        task.priority = priority;
        let count = random.below(3);
        if count > 0 {
            let kind = "gpu".to_owned();
            task.generic_reservations = vec![GenericReservation { kind, count }];
        }
        let memory_bytes = random.below(3) as i64 * GIB;
        task.reservations = Some(Resources { memory_bytes, ..Resources::default() });
    }
    spec
}

/// With priorities and generic resources combined, nothing is allocated twice, each change
/// converges after a bounded number of new tasks, and high-priority tasks run wherever possible.
#[test]
fn preemption_favors_priority_and_converges() {
    for_any(60, (vec(1u64..4, 1..4), any::<u64>()), |(hosts, seed)| {
        let mut random = Lcg(seed);
        let mut leader = Leader::new(0);
        for (index, count) in hosts.iter().enumerate() {
            leader.put(host_with_gpus(index as u128 + 1, *count));
        }
        let mut spec = app(&mut random);
        for step in 0..12 {
            let name = ["low", "high"][random.below(2) as usize];
            match random.below(5) {
                0 | 1 => declared(&mut spec, name).mode = replicas(random.below(5)),
                2 => set_image(&mut spec, name, &format!("app:{step}")),
                3 => {
                    let index = random.below(hosts.len() as u64) as usize;
                    let mut host = host_with_gpus(index as u128 + 1, hosts[index]);
                    host.spec.set_availability(match random.below(2) {
                        0 => NodeAvailability::Drain,
                        _ => NodeAvailability::Active,
                    });
                    leader.put(host);
                }
                _ => {
                    let running = leader.cluster.store.tasks().find(|task| {
                        task.state() == TaskState::Running && task.desired == TaskState::Running
                    });
                    if let Some(task) = running.map(|task| task.id) {
                        let events = leader.cluster.report(task, TaskState::Failed);
                        leader.control.observe(&leader.cluster.store, &events);
                    }
                }
            }
            leader.deploy(&spec);
            for _ in 0..random.below(4) {
                leader.pass();
                assert_no_overcommit(&leader.cluster.store);
                leader.step_random_agents(&mut random);
            }
            let created = converge(&mut leader);
            // At most eight slots, each replaced for its own change and for a few preemptions.
            assert!(created <= 40, "{created} tasks created in step {step}");
            assert_pending_cannot_fit(&leader.cluster.store);
        }
    });
}
