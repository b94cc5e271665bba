//! Who makes room for whom.

use std::sync::Arc;

use shoal_proto::TaskId;
use shoal_proto::v1::{GenericReservation, GenericResource, TaskState};

use super::{reserve, schedule};
use crate::store::{Node, Task};
use crate::testing::{Cluster, GIB, Lcg, host_port, node, pending, placed, service, task};

fn important(mut task: Task, priority: i32, memory: i64) -> Task {
    reserve(&mut task, 0, memory * GIB);
    Arc::make_mut(&mut task.spec).priority = priority;
    task
}

/// Two nodes of 4 GiB; running tasks by id: node, priority, GiB.
fn full(running: &[(u128, u128, i32, i64)]) -> Cluster {
    let mut cluster = Cluster::default();
    (1..=2).for_each(|number| drop(cluster.put(node(number))));
    let low = service(2, "low", 9);
    for &(number, host, priority, memory) in running {
        let running = important(task(number, &low, number as u64), priority, memory);
        cluster.put(placed(running, host, TaskState::Running));
    }
    cluster
}

fn stopped(cluster: &Cluster) -> Vec<u128> {
    let stopped = cluster.store.tasks().filter(|task| task.desired == TaskState::Shutdown);
    stopped.map(|task| task.id.bits()).collect()
}

#[test]
fn the_fewest_and_least_important_end_and_the_task_waits_for_them() {
    let mut cluster = full(&[(11, 1, 0, 2), (12, 1, 0, 2), (13, 2, 1, 4)]);
    let web = service(1, "web", 1);
    cluster.put(important(pending(task(1, &web, 1)), 5, 2));
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster).len(), 1);
    let victim = cluster.store.tasks().find(|task| task.desired == TaskState::Shutdown).unwrap();
    assert_eq!(victim.stop_reason, "preempted by web.1 of priority 5");
    assert!(victim.preempted);
    let words = "waits for room: tasks of a lower priority end on node-1";
    assert_eq!(cluster.task(1).status.error, words);
    // Nobody else has to go while that one ends.
    let before = stopped(&cluster);
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), before);
    cluster.report(TaskId::from_bits(before[0]), TaskState::Shutdown);
    schedule(&mut cluster);
    assert_eq!(cluster.task(1).node, Some(node(1).id));
}

#[test]
fn a_new_version_has_what_the_one_before_it_hands_over() {
    // Web's first version and two others fill the node.
    let mut cluster = full(&[(11, 1, 0, 1), (12, 1, 0, 1), (13, 2, 9, 4)]);
    let web = service(1, "web", 1);
    cluster.put(placed(important(task(1, &web, 1), 5, 2), 1, TaskState::Running));
    let mut new = important(pending(task(2, &web, 1)), 5, 3);
    new.desired = TaskState::Ready;
    cluster.put(new);
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), [12], "the newest makes room for the rest");
    cluster.report(TaskId::from_bits(12), TaskState::Shutdown);
    schedule(&mut cluster);
    assert_eq!(cluster.task(2).node, Some(node(1).id));
}

#[test]
fn new_versions_of_several_are_counted_with_what_each_takes_over() {
    // 4 GiB: two at 1 GiB go to 1.5 GiB each, which one of the others at 1 GiB makes room for.
    let mut cluster = full(&[(11, 1, 0, 1), (12, 1, 0, 1), (13, 2, 9, 4)]);
    for number in [1, 2] {
        let web = service(3 + number, &format!("web{number}"), 1);
        let mut old = important(task(number, &web, 1), 5, 1);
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
fn nobody_ends_for_an_equal_or_where_it_would_not_help() {
    for (priority, memory) in [(0, 2), (-1, 2), (9, 5)] {
        let mut cluster = full(&[(11, 1, 0, 4), (12, 2, 0, 4)]);
        let web = service(1, "web", 1);
        cluster.put(important(pending(task(1, &web, 1)), priority, memory));
        schedule(&mut cluster);
        assert!(stopped(&cluster).is_empty(), "{priority}, {memory} GiB");
        assert_eq!(cluster.task(1).status.error, "no suitable node (2 lack memory)");
    }
}

#[test]
fn room_that_is_made_is_promised_once() {
    let mut cluster = full(&[(11, 1, 0, 4), (12, 2, 0, 4)]);
    let web = service(1, "web", 2);
    for number in 1..=2 {
        cluster.put(important(pending(task(number, &web, number as u64)), 5, 4));
    }
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), [11, 12]);
    cluster.agents();
    schedule(&mut cluster);
    let mut hosts: Vec<_> = (1..=2).map(|number| cluster.task(number).node).collect();
    hosts.sort_unstable();
    assert_eq!(hosts, [Some(node(1).id), Some(node(2).id)]);
}

/// However it goes on, the important ones run in the end when there is room for them without the
/// others, and no one ends for one that is less important.
#[test]
fn in_the_end_the_important_run() {
    for seed in 0..60 {
        let mut random = Lcg(seed);
        let mut cluster = full(&[]);
        let (low, high) = (service(2, "low", 9), service(1, "web", 2));
        for number in 11..=18 {
            let memory = 1 + random.below(3) as i64;
            let low = important(pending(task(number, &low, number as u64)), 0, memory);
            cluster.put(low);
            schedule(&mut cluster);
        }
        for number in 1..=2 {
            let memory = 2 + random.below(3) as i64;
            cluster.put(important(pending(task(number, &high, number as u64)), 1, memory));
        }
        for _ in 0..6 {
            schedule(&mut cluster);
            cluster.agents();
        }
        for number in 1..=2 {
            assert!(cluster.task(number).node.is_some(), "seed {seed}: {:?}", cluster.task(number));
        }
    }
}

#[test]
fn who_made_room_does_not_get_it_back_for_its_successor() {
    let mut cluster = full(&[(11, 1, 0, 4), (12, 2, 5, 4)]);
    let web = service(1, "web", 1);
    cluster.put(important(pending(task(1, &web, 1)), 5, 4));
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), [11]);
    let low = service(2, "low", 9);
    let mut next = important(pending(task(21, &low, 11)), 0, 4);
    next.desired = TaskState::Ready;
    cluster.put(next);
    schedule(&mut cluster);
    assert_eq!(cluster.task(21).node, None);
}

#[test]
fn room_that_becomes_free_bit_by_bit_is_kept_together() {
    let mut cluster = full(&[(11, 1, 0, 2), (12, 1, 0, 2), (13, 2, 9, 4)]);
    let (web, low) = (service(1, "web", 1), service(2, "low", 9));
    cluster.put(important(pending(task(1, &web, 1)), 5, 4));
    schedule(&mut cluster);
    assert_eq!(stopped(&cluster), [11, 12]);
    for (ended, next) in [(11, 21), (12, 22)] {
        cluster.report(TaskId::from_bits(ended), TaskState::Shutdown);
        cluster.put(important(pending(task(next, &low, ended as u64)), 0, 2));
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

/// A node with so many gpus, with names of their own or without.
fn gpu_host(number: u128, count: u64, names: &[&str]) -> Node {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    let mut host = node(number);
    host.description.generic_resources =
        vec![GenericResource { kind: "gpu".to_owned(), count, names }];
    host
}

#[test]
fn who_makes_room_hands_no_generic_resources_over() {
    for host in [gpu_host(1, 2, &[]), gpu_host(1, 0, &["a", "b"])] {
        let mut cluster = Cluster::default();
        cluster.put(host);
        let (web, low) = (service(1, "web", 1), service(2, "low", 1));
        cluster.put(with_gpus(pending(task(11, &low, 1)), 0, 2));
        schedule(&mut cluster);
        cluster.agents();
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
fn a_host_port_is_handed_over_by_one_that_may_go_on_alone() {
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
        assert_eq!(cluster.task(2).node, expected, "the old one is to be {desired}");
    }
}

/// The same as with memory, where each that is told to stop has a successor at once.
#[test]
fn in_the_end_the_important_have_their_generic_resources() {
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
            cluster.agents();
        }
        for number in 1..=2 {
            assert!(cluster.task(number).node.is_some(), "seed {seed}: {:?}", cluster.task(number));
        }
        assert!(last <= 108, "seed {seed}: {last}: one after the other makes room");
    }
}
