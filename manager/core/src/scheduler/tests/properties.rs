//! Property tests for replica limits, host ports, generic resources and priorities under task and
//! node churn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::any;
use shoal_proto::v1::{
    GenericReservation, GenericResource, NodeAvailability, Placement, TaskState,
};
use shoal_proto::{NodeId, TaskId};

use super::schedule;
use crate::store::{Node, Store, Task};
use crate::testing::{Cluster, Lcg, for_any, host_port, node, pending, service, task};

/// IDs of the test services, named after their requirement.
const BOUND: u128 = 1;
const PORT: u128 = 2;
const LOW: u128 = 3;
const HIGH: u128 = 4;

fn host(number: u128, gpus: u64) -> Node {
    let mut host = node(number);
    let kind = "gpu".to_owned();
    host.description.generic_resources = vec![match number % 2 {
        0 => GenericResource { kind, count: gpus, names: Vec::new() },
        _ => GenericResource {
            kind,
            count: 0,
            names: (0..gpus).map(|name| format!("gpu-{name}")).collect(),
        },
    }];
    host
}

/// Creates a pending task in its own slot.
fn waiting(number: u64, kind: u128, bound: u64, gpus: u64) -> Task {
    let web = service(kind, &format!("web-{kind}"), 1);
    let mut waiting = pending(task(u128::from(number), &web, number));
    let spec = Arc::make_mut(&mut waiting.spec);
    match kind {
        BOUND => {
            let max_replicas_per_node = bound;
            spec.placement = Some(Placement { max_replicas_per_node, ..Placement::default() });
        }
        PORT => waiting.ports = vec![host_port(8080)],
        _ => {
            spec.priority = if kind == HIGH { 9 } else { 0 };
            let kind = "gpu".to_owned();
            spec.generic_reservations = vec![GenericReservation { kind, count: gpus }];
        }
    }
    waiting
}

fn is_of(task: &Task, kind: u128) -> bool {
    task.service.bits() == kind
}

fn count(store: &Store, host: NodeId, kind: u128) -> u64 {
    let tasks = store.node_tasks(host).filter(|task| task.holds_resources());
    tasks.filter(|task| is_of(task, kind)).count() as u64
}

fn wanted(task: &Task) -> u64 {
    task.spec.generic_reservations.iter().map(|wanted| wanted.count).sum()
}

fn assert_invariants(store: &Store, bound: u64) {
    for host in store.nodes() {
        let name = &host.spec.name;
        assert!(count(store, host.id, BOUND) <= bound, "{name} has more than {bound}");
        assert!(count(store, host.id, PORT) <= 1, "{name} has the host port allocated twice");
        let mut names = BTreeSet::new();
        let mut allocated = 0;
        for task in store.node_tasks(host.id).filter(|task| task.holds_resources()) {
            let of_task: u64 = task
                .generic_resources
                .iter()
                .map(|resource| resource.count + resource.names.len() as u64)
                .sum();
            assert_eq!(of_task, wanted(task), "{} holds what it reserved", task.id);
            allocated += of_task;
            for held in task.generic_resources.iter().flat_map(|resource| &resource.names) {
                assert!(names.insert(held), "{held} of {name} is allocated twice");
            }
        }
        let total = &host.description.generic_resources[0];
        let all = total.count + total.names.len() as u64;
        assert!(allocated <= all, "{allocated} of {all} GPUs of {name} are allocated");
        assert!(names.iter().all(|held| total.names.contains(held)), "{names:?} of {name}");
        if host.spec.availability() == NodeAvailability::Active {
            let waits = |kind| store.pending_tasks().any(|task| is_of(task, kind));
            assert!(
                !waits(BOUND) || count(store, host.id, BOUND) == bound,
                "a task is pending although {name} has capacity"
            );
            assert!(!waits(PORT) || count(store, host.id, PORT) == 1, "{name}'s port is free");
        }
    }
    // Only low-priority tasks may be preempted.
    for ending in store.tasks().filter(|task| !task.stop_reason.is_empty()) {
        assert!(is_of(ending, LOW), "{} was stopped: {}", ending.id, ending.stop_reason);
    }
}

#[test]
fn resources_are_allocated_once_and_by_priority() {
    for_any(100, (1u64..4, 1u64..4, any::<u64>()), |(hosts, bound, seed)| {
        let mut random = Lcg(seed);
        let mut cluster = Cluster::default();
        let mut gpus: BTreeMap<u128, u64> = BTreeMap::new();
        for number in 1..=u128::from(hosts) {
            gpus.insert(number, random.below(4));
            cluster.put(host(number, gpus[&number]));
        }
        let mut number = 0;
        for _ in 0..25 {
            for _ in 0..random.below(4) {
                number += 1;
                let kind = 1 + u128::from(random.below(4));
                cluster.put(waiting(number, kind, bound, 1 + random.below(2)));
            }
            if random.below(4) == 0 {
                let number = 1 + u128::from(random.below(hosts));
                let mut host = host(number, gpus[&number]);
                host.spec.set_availability(match random.below(3) {
                    0 => NodeAvailability::Drain,
                    _ => NodeAvailability::Active,
                });
                cluster.put(host);
            }
            let tasks = cluster.store.tasks().filter(|task| task.node.is_some());
            let going: Vec<TaskId> = tasks
                .filter(|task| task.holds_resources())
                .filter(|task| {
                    random.below(if task.desired == TaskState::Shutdown { 2 } else { 6 }) == 0
                })
                .map(|task| task.id)
                .collect();
            for task in going {
                cluster.report(task, TaskState::Shutdown);
            }
            schedule(&mut cluster);
            assert_invariants(&cluster.store, bound);
        }
        // Without new tasks, the scheduler must converge.
        let mut rounds = 0;
        loop {
            let (_, changes) = cluster.propose(super::run);
            let is_done = changes.is_empty();
            cluster.apply(changes);
            assert_invariants(&cluster.store, bound);
            if cluster.run_agents().is_empty() && is_done {
                break;
            }
            rounds += 1;
            assert!(rounds < 30, "the scheduler did not converge");
        }
        let store = &cluster.store;
        for waiting in store.pending_tasks().filter(|task| is_of(task, HIGH)) {
            for host in store.nodes() {
                if host.spec.availability() != NodeAvailability::Active {
                    continue;
                }
                let held: u64 = store
                    .node_tasks(host.id)
                    .filter(|task| task.holds_resources() && is_of(task, HIGH))
                    .map(|task| wanted(task))
                    .sum();
                let left = gpus[&host.id.bits()] - held;
                assert!(wanted(waiting) > left, "{} would fit on {}", waiting.id, host.spec.name);
            }
        }
    });
}
