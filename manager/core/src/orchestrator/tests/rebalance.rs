//! Tests for rebalancing tasks onto new nodes.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::v1::{ClusterSpec, ClusterState, TaskState};

use super::{LeaderState, reconcile_with, render_tasks};
use crate::orchestrator::rebalance;
use crate::store::{Change, Meta, Task};
use crate::testing::{Cluster, node, placed, service, task};

/// Creates service web with the given number of tasks on each node.
fn uneven(on: bool, counts: &[u128]) -> Cluster {
    let mut cluster = Cluster::default();
    let spec = Some(ClusterSpec { rebalance: on, ..ClusterSpec::default() });
    let state = ClusterState { spec, ..ClusterState::default() };
    cluster.put(crate::store::Cluster { meta: Meta::default(), state });
    let total: u128 = counts.iter().sum();
    let web = service(1, "web", total as u64);
    let mut number = 0;
    for (index, count) in counts.iter().enumerate() {
        cluster.put(node(index as u128 + 1));
        for _ in 0..*count {
            number += 1;
            let task = task(number, &web, number as u64);
            cluster.put(placed(task, index as u128 + 1, TaskState::Running));
        }
    }
    cluster.put(web);
    cluster
}

fn moved(cluster: &mut Cluster, memory: &mut LeaderState) -> usize {
    reconcile_with(cluster, memory);
    cluster.commit(|store, context, changes| rebalance(store, memory, context, changes));
    reconcile_with(cluster, memory);
    cluster.store.tasks().filter(|task| task.moving && task.is_live()).count()
}

fn task_count(cluster: &Cluster, host: u128) -> usize {
    cluster.store.tasks().filter(|task| task.is_live() && task.node == Some(node(host).id)).count()
}

#[test]
fn moves_only_if_enabled_and_unbalanced() {
    assert_eq!(moved(&mut uneven(false, &[4, 0]), &mut LeaderState::default()), 0);
    assert_eq!(moved(&mut uneven(true, &[2, 1]), &mut LeaderState::default()), 0);
    assert_eq!(moved(&mut uneven(true, &[4, 0]), &mut LeaderState::default()), 1);
}

#[test]
fn moves_one_task_at_a_time_after_replacement_is_ready() {
    let mut cluster = uneven(true, &[4, 0]);
    let mut memory = LeaderState::default();
    let mut moves = 0;
    for _ in 0..10 {
        if moved(&mut cluster, &mut memory) == 0 {
            break;
        }
        moves += 1;
        let new: Arc<Task> = cluster
            .store
            .tasks()
            .find(|task| task.node.is_none())
            .expect("a replacement task exists")
            .clone();
        assert_eq!(new.desired, TaskState::Ready);
        assert_eq!(task_count(&cluster, 1), 5 - moves, "{}", render_tasks(&cluster));
        cluster.put(placed((*new).clone(), 2, TaskState::Ready));
        for _ in 0..3 {
            reconcile_with(&mut cluster, &mut memory);
            cluster.run_agents();
        }
        // No task moves before the interval has elapsed.
        assert_eq!(moved(&mut cluster, &mut memory), 0);
        cluster.now += Duration::from_secs(10);
    }
    assert_eq!((moves, task_count(&cluster, 1), task_count(&cluster, 2)), (2, 2, 2));
}

#[test]
fn move_is_canceled_without_capacity() {
    let mut cluster = uneven(true, &[2, 0]);
    let mut memory = LeaderState::default();
    assert_eq!(moved(&mut cluster, &mut memory), 1);
    let new = cluster
        .store
        .tasks()
        .find(|task| task.node.is_none())
        .expect("a replacement task exists")
        .clone();
    let mut held = (*new).clone();
    held.status.error = "no suitable node".to_owned();
    cluster.put(held);
    reconcile_with(&mut cluster, &mut memory);
    assert_eq!(render_tasks(&cluster), "1:running 2:running");
    // The failed move is not retried.
    cluster.now += Duration::from_secs(60);
    assert_eq!(moved(&mut cluster, &mut memory), 0);
}

#[test]
fn rebalances_again_after_new_imbalance() {
    let mut cluster = uneven(true, &[2, 0]);
    let mut memory = LeaderState::default();
    for (from, to) in [(1, 2), (2, 1)] {
        assert_eq!(moved(&mut cluster, &mut memory), 1, "from {from}");
        let new = cluster.store.tasks().find(|task| task.node.is_none()).expect("one").clone();
        cluster.put(placed((*new).clone(), to, TaskState::Ready));
        for _ in 0..3 {
            reconcile_with(&mut cluster, &mut memory);
            cluster.run_agents();
        }
        assert_eq!((task_count(&cluster, 1), task_count(&cluster, 2)), (1, 1));
        cluster.now += Duration::from_secs(20);
        assert_eq!(moved(&mut cluster, &mut memory), 0);
        // Put all tasks on the other node.
        let last =
            cluster.store.tasks().find(|task| task.is_live() && task.node == Some(node(from).id));
        let last = (**last.expect("one")).clone();
        cluster.put(placed(last, to, TaskState::Running));
        cluster.now += Duration::from_secs(20);
    }
}

#[test]
fn tasks_with_anonymous_volumes_are_not_moved() {
    for has_volumes in [false, true] {
        let mut cluster = uneven(true, &[4, 0]);
        let reports = cluster.store.tasks().map(|task| {
            let mut status = task.status.clone();
            status.anonymous_volumes.extend(has_volumes.then(|| "anonymous".to_owned()));
            Change::Report { task: task.id, status }
        });
        cluster.apply(reports.collect());
        assert_eq!(moved(&mut cluster, &mut LeaderState::default()), usize::from(!has_volumes));
    }
}
