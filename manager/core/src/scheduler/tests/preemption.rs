//! Tests for priority preemption.

use std::sync::Arc;

use shoal_proto::TaskId;
use shoal_proto::v1::{GenericReservation, GenericResource, TaskState};

use super::{reserve, schedule};
use crate::store::{Node, Task};
use crate::testing::{Cluster, GIB, Lcg, host_port, node, pending, placed, service, task};

fn with_priority(mut task: Task, priority: i32, memory: i64) -> Task {
    reserve(&mut task, 0, memory * GIB);
    Arc::make_mut(&mut task.spec).priority = priority;
    task
}

/// Creates two 4 GiB nodes with running tasks given as (ID, node, priority, GiB).
fn full(running: &[(u128, u128, i32, i64)]) -> Cluster {
    let mut cluster = Cluster::default();
    (1..=2).for_each(|number| drop(cluster.put(node(number))));
    let low = service(2, "low", 9);
    for &(number, host, priority, memory) in running {
        let running = with_priority(task(number, &low, number as u64), priority, memory);
        cluster.put(placed(running, host, TaskState::Running));
    }
    cluster
}

fn stopped(cluster: &Cluster) -> Vec<u128> {
    let stopped = cluster.store.tasks().filter(|task| task.desired == TaskState::Shutdown);
    stopped.map(|task| task.id.bits()).collect()
}

#[test]
fn preempts_fewest_lowest_priority_tasks() {
    let mut cluster = full(&[(11, 1, 0, 2), (12, 1, 0, 2), (13, 2, 1, 4)]);
    let web = service(1, "web", 1);
    cluster.put(with_priority(pending(task(1, &web, 1)), 5, 2));
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster).len(), 1);
    let victim = cluster.store.tasks().find(|task| task.desired == TaskState::Shutdown).unwrap();
    assert_eq!(victim.stop_reason, "preempted by web.1 of priority 5");
    assert!(victim.preempted);
    let expected = "waiting for lower-priority tasks to stop on node-1";
    assert_eq!(cluster.task(1).status.error, expected);
    // No further task is preempted while the victim is stopping.
    let before = stopped(&cluster);
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), before);
    cluster.report(TaskId::from_bits(before[0]), TaskState::Shutdown);
    schedule(&mut cluster);
    assert_eq!(cluster.task(1).node, Some(node(1).id));
}

#[test]
fn replacement_counts_resources_of_predecessor() {
    // Web's first version and two others fill the node.
    let mut cluster = full(&[(11, 1, 0, 1), (12, 1, 0, 1), (13, 2, 9, 4)]);
    let web = service(1, "web", 1);
    cluster.put(placed(with_priority(task(1, &web, 1), 5, 2), 1, TaskState::Running));
    let mut new = with_priority(pending(task(2, &web, 1)), 5, 3);
    new.desired = TaskState::Ready;
    cluster.put(new);
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), [12], "the newest task is preempted to cover the difference");
    cluster.report(TaskId::from_bits(12), TaskState::Shutdown);
    schedule(&mut cluster);
    assert_eq!(cluster.task(2).node, Some(node(1).id));
}

#[test]
fn concurrent_replacements_count_their_predecessors() {
    // On a 4 GiB node, two tasks grow from 1 GiB to 1.5 GiB each, so preempting one 1 GiB task is
    // enough.
    let mut cluster = full(&[(11, 1, 0, 1), (12, 1, 0, 1), (13, 2, 9, 4)]);
    for number in [1, 2] {
        let web = service(3 + number, &format!("web{number}"), 1);
        let mut old = with_priority(task(number, &web, 1), 5, 1);
        old = placed(old, 1, TaskState::Running);
        let mut new = pending(task(20 + number, &web, 1));
        reserve(&mut new, 0, 3 * GIB / 2);
        Arc::make_mut(&mut new.spec).priority = 5;
        new.desired = TaskState::Ready;
        cluster.put(old);
        cluster.put(new);
    }
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster).len(), 1);
}

#[test]
fn no_preemption_without_higher_priority_or_benefit() {
    for (priority, memory) in [(0, 2), (-1, 2), (9, 5)] {
        let mut cluster = full(&[(11, 1, 0, 4), (12, 2, 0, 4)]);
        let web = service(1, "web", 1);
        cluster.put(with_priority(pending(task(1, &web, 1)), priority, memory));
        schedule(&mut cluster);
        assert!(stopped(&cluster).is_empty(), "{priority}, {memory} GiB");
        assert_eq!(cluster.task(1).status.error, "no suitable node (2 lack memory)");
    }
}

#[test]
fn freed_capacity_is_claimed_once() {
    let mut cluster = full(&[(11, 1, 0, 4), (12, 2, 0, 4)]);
    let web = service(1, "web", 2);
    for number in 1..=2 {
        cluster.put(with_priority(pending(task(number, &web, number as u64)), 5, 4));
    }
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), [11, 12]);
    cluster.run_agents();
    schedule(&mut cluster);
    let mut hosts: Vec<_> = (1..=2).map(|number| cluster.task(number).node).collect();
    hosts.sort_unstable();
    assert_eq!(hosts, [Some(node(1).id), Some(node(2).id)]);
}

/// High-priority tasks eventually run if they fit once lower-priority tasks are preempted.
#[test]
fn high_priority_tasks_eventually_run() {
    for seed in 0..60 {
        let mut random = Lcg(seed);
        let mut cluster = full(&[]);
        let (low, high) = (service(2, "low", 9), service(1, "web", 2));
        for number in 11..=18 {
            let memory = 1 + random.below(3) as i64;
            let low = with_priority(pending(task(number, &low, number as u64)), 0, memory);
            cluster.put(low);
            schedule(&mut cluster);
        }
        for number in 1..=2 {
            let memory = 2 + random.below(3) as i64;
            cluster.put(with_priority(pending(task(number, &high, number as u64)), 1, memory));
        }
        for _ in 0..6 {
            schedule(&mut cluster);
            cluster.run_agents();
        }
        for number in 1..=2 {
            assert!(cluster.task(number).node.is_some(), "seed {seed}: {:?}", cluster.task(number));
        }
    }
}

#[test]
fn victim_replacement_cannot_reclaim_capacity() {
    let mut cluster = full(&[(11, 1, 0, 4), (12, 2, 5, 4)]);
    let web = service(1, "web", 1);
    cluster.put(with_priority(pending(task(1, &web, 1)), 5, 4));
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), [11]);
    let low = service(2, "low", 9);
    let mut next = with_priority(pending(task(21, &low, 11)), 0, 4);
    next.desired = TaskState::Ready;
    cluster.put(next);
    schedule(&mut cluster);
    assert_eq!(cluster.task(21).node, None);
}

#[test]
fn gradually_freed_capacity_stays_reserved() {
    let mut cluster = full(&[(11, 1, 0, 2), (12, 1, 0, 2), (13, 2, 9, 4)]);
    let (web, low) = (service(1, "web", 1), service(2, "low", 9));
    cluster.put(with_priority(pending(task(1, &web, 1)), 5, 4));
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), [11, 12]);
    for (ended, next) in [(11, 21), (12, 22)] {
        cluster.report(TaskId::from_bits(ended), TaskState::Shutdown);
        cluster.put(with_priority(pending(task(next, &low, ended as u64)), 0, 2));
        schedule(&mut cluster);
        assert_eq!(cluster.task(next).node, None);
    }
    assert_eq!(cluster.task(1).node, Some(node(1).id));
}

fn with_gpus(mut task: Task, priority: i32, count: u64) -> Task {
    let spec = Arc::make_mut(&mut task.spec);
    spec.priority = priority;
    spec.generic_reservations = vec![GenericReservation { kind: "gpu".to_owned(), count }];
    task
}

/// Creates a node with counted or named GPUs.
fn gpu_host(number: u128, count: u64, names: &[&str]) -> Node {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    let mut host = node(number);
    host.description.generic_resources =
        vec![GenericResource { kind: "gpu".to_owned(), count, names }];
    host
}

#[test]
fn victim_does_not_hand_over_generic_resources() {
    for host in [gpu_host(1, 2, &[]), gpu_host(1, 0, &["a", "b"])] {
        let mut cluster = Cluster::default();
        cluster.put(host);
        let (web, low) = (service(1, "web", 1), service(2, "low", 1));
        cluster.put(with_gpus(pending(task(11, &low, 1)), 0, 2));
        schedule(&mut cluster);
        cluster.run_agents();
        cluster.put(with_gpus(pending(task(1, &web, 1)), 5, 2));
        schedule(&mut cluster);
        assert_eq!(stopped(&cluster), [11]);
        let next = with_gpus(pending(task(21, &low, 1)), 0, 2);
        cluster.put(Task { desired: TaskState::Ready, ..next });
        for _ in 0..3 {
            schedule(&mut cluster);
        }
        assert_eq!((cluster.task(21).node, stopped(&cluster)), (None, vec![11]));
        cluster.report(TaskId::from_bits(11), TaskState::Shutdown);
        schedule(&mut cluster);
        assert_eq!(cluster.task(1).node, Some(node(1).id));
        assert_eq!(cluster.task(21).node, None);
    }
}

#[test]
fn only_live_task_hands_over_host_port() {
    for (desired, expected) in [(TaskState::Running, Some(node(1).id)), (TaskState::Shutdown, None)]
    {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        let web = service(1, "web", 1);
        let ports = || vec![host_port(8080)];
        let old = placed(task(1, &web, 1), 1, TaskState::Running);
        cluster.put(Task { desired, ports: ports(), ..old });
        let next = pending(task(2, &web, 1));
        cluster.put(Task { desired: TaskState::Ready, ports: ports(), ..next });
        schedule(&mut cluster);
        assert_eq!(cluster.task(2).node, expected, "old task has desired state {desired}");
    }
}

/// High-priority tasks eventually get their generic resources, even if every victim is replaced
/// immediately.
#[test]
fn high_priority_tasks_eventually_get_generic_resources() {
    for seed in 0..60 {
        let mut random = Lcg(seed);
        let mut cluster = Cluster::default();
        cluster.put(gpu_host(1, 4, &[]));
        cluster.put(gpu_host(2, 0, &["a", "b", "c", "d"]));
        let (low, high) = (service(2, "low", 9), service(1, "web", 2));
        for number in 11..=18 {
            let count = 1 + random.below(3);
            cluster.put(with_gpus(pending(task(number, &low, number as u64)), 0, count));
            schedule(&mut cluster);
        }
        for number in 1..=2 {
            let count = 2 + random.below(3);
            cluster.put(with_gpus(pending(task(number, &high, number as u64)), 1, count));
        }
        let mut last = 100;
        for _ in 0..6 {
            schedule(&mut cluster);
            let ending = |task: &&Arc<Task>| {
                task.desired == TaskState::Shutdown && !task.state().is_terminal()
            };
            let ending: Vec<Arc<Task>> = cluster.store.tasks().filter(ending).cloned().collect();
            for old in ending {
                last += 1;
                let count = old.spec.generic_reservations[0].count;
                let next = with_gpus(pending(task(last, &low, old.slot.0)), 0, count);
                cluster.put(Task { desired: TaskState::Ready, ..next });
            }
            schedule(&mut cluster);
            cluster.run_agents();
        }
        for number in 1..=2 {
            assert!(cluster.task(number).node.is_some(), "seed {seed}: {:?}", cluster.task(number));
        }
        assert!(last <= 108, "seed {seed}: {last}: too many preemptions");
    }
}
