//! Scripted orchestrator tests. Each step performs an action and checks all tasks after
//! convergence. A task is rendered as `SLOT:STATE`, followed by `/DESIRED` unless that is running,
//! and by its waiting reason. Tasks in a slot are listed oldest first.

mod dependency;
mod global;
mod job;
mod manual_stop;
mod nodes;
mod rebalance;
mod removal;
mod restart;
mod static_address;
mod stop_order;
mod update;

use std::sync::Arc;

use shoal_proto::v1::TaskState;
use shoal_proto::{ServiceId, TaskId};

use std::time::SystemTime;

use super::{LeaderState, reconcile_service, reconcile_stack};
use crate::deploy::scale_service;
use crate::rules::lookup;
use crate::store::{Service, Stack, Task};
use crate::testing::{Cluster, placed, service};

const WEB: ServiceId = ServiceId::from_bits(1);

/// Runs the orchestrator until it makes no more changes.
fn reconcile(cluster: &mut Cluster) {
    reconcile_with(cluster, &mut LeaderState::default());
}

/// Runs the orchestrator to convergence with the given leader state. The monotonic clock follows
/// the wall clock.
fn reconcile_with(cluster: &mut Cluster, memory: &mut LeaderState) {
    for _ in 0..20 {
        let uptime = cluster.now.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        memory.observe(&cluster.store, uptime);
        let before = cluster.store.version();
        let services: Vec<Arc<Service>> = cluster.store.services().cloned().collect();
        for service in services {
            let (_, changes) = cluster.propose(|store, context, changes| {
                reconcile_service(store, &service, memory, context, changes)
            });
            if !changes.is_empty() {
                cluster.apply(changes);
            }
        }
        let stacks: Vec<Arc<Stack>> = cluster.store.stacks().cloned().collect();
        for stack in stacks {
            let ((), changes) = cluster.propose(|store, context, changes| {
                reconcile_stack(store, &stack, context, changes);
            });
            if !changes.is_empty() {
                cluster.apply(changes);
            }
        }
        if cluster.store.version() == before {
            return;
        }
    }
    panic!("the cluster did not converge: {}", render_tasks(cluster));
}

fn render_tasks(cluster: &Cluster) -> String {
    let mut tasks: Vec<&Arc<Task>> = cluster.store.tasks().collect();
    tasks.sort_by_key(|task| (task.slot, task.id));
    let line = |task: &Arc<Task>| {
        let mut line = format!("{}:{}", task.slot, task.state());
        if task.desired != TaskState::Running {
            line += &format!("/{}", task.desired);
        }
        if task.is_live() && !task.waiting_for.is_empty() {
            line += &format!(" ({})", task.waiting_for);
        }
        line
    };
    tasks.into_iter().map(line).collect::<Vec<_>>().join(" ")
}

/// Assigns every unscheduled task to node 1.
fn place(cluster: &mut Cluster) {
    let waiting: Vec<Arc<Task>> = cluster
        .store
        .tasks()
        .filter(|task| task.is_live() && task.node.is_none())
        .cloned()
        .collect();
    for task in waiting {
        cluster.put(placed((*task).clone(), 1, TaskState::Assigned));
    }
}

fn newest(cluster: &Cluster, slot: &str) -> TaskId {
    lookup::task(&cluster.store, slot).expect("a task in the slot").id
}

fn act(cluster: &mut Cluster, action: &str) {
    let web = cluster.store.service(WEB).cloned().expect("service web exists");
    let words: Vec<&str> = action.split(' ').collect();
    match words[..] {
        ["agents"] => {
            place(cluster);
            cluster.run_agents();
        }
        ["place"] => place(cluster),
        ["update"] => {
            cluster.put(Service { spec_version: web.spec_version + 1, ..(*web).clone() });
        }
        ["scale", replicas] => cluster
            .commit(|store, context, changes| {
                scale_service(store, &web, replicas.parse().unwrap(), context, changes)
            })
            .unwrap(),
        [state, slot] => {
            let name = format!("TASK_STATE_{}", state.to_ascii_uppercase());
            let state = TaskState::from_str_name(&name).expect("the name of a state");
            let task = newest(cluster, slot);
            cluster.report(task, state);
        }
        _ => panic!("unknown action {action:?}"),
    }
    reconcile(cluster);
}

#[track_caller]
fn play(steps: &[(&str, &str)]) {
    let mut cluster = Cluster::default();
    cluster.put(service(1, "web", 0));
    for (action, expected) in steps {
        act(&mut cluster, action);
        assert_eq!(render_tasks(&cluster), *expected, "after {action:?}");
    }
}

#[test]
fn scaling_down_removes_highest_slots_and_their_history() {
    play(&[
        ("scale 3", "1:new 2:new 3:new"),
        ("agents", "1:running 2:running 3:running"),
        ("scale 1", "1:running 2:running/remove 3:running/remove"),
        ("agents", "1:running"),
        ("scale 2", "1:running 2:new"),
        // The second task was never scheduled, so it is deleted immediately.
        ("scale 0", "1:running/remove"),
        ("agents", ""),
    ]);
}

#[test]
fn scaling_down_keeps_the_slot_that_runs() {
    play(&[
        ("scale 3", "1:new 2:new 3:new"),
        ("place", "1:assigned 2:assigned 3:assigned"),
        ("running web.3", "1:assigned 2:assigned 3:running"),
        ("scale 1", "1:assigned/remove 2:assigned/remove 3:running"),
        ("agents", "3:running"),
        ("scale 2", "1:new 3:running"),
    ]);
}

#[test]
fn slot_waits_for_previous_task_to_stop() {
    play(&[
        ("scale 2", "1:new 2:new"),
        ("agents", "1:running 2:running"),
        ("scale 1", "1:running 2:running/remove"),
        ("scale 2", "1:running 2:running/remove 2:new/ready (waiting for the old web.2 to stop)"),
        ("agents", "1:running 2:ready"),
        ("agents", "1:running 2:running"),
    ]);
}

#[test]
fn terminated_task_is_replaced_in_its_slot() {
    play(&[
        ("scale 2", "1:new 2:new"),
        ("agents", "1:running 2:running"),
        ("failed web.1", "1:failed/shutdown 1:new 2:running"),
        ("agents", "1:failed/shutdown 1:running 2:running"),
        ("complete web.2", "1:failed/shutdown 1:running 2:complete/shutdown 2:new"),
    ]);
}

#[test]
fn update_stops_each_task_once_replacement_is_ready() {
    play(&[
        ("scale 2", "1:new 2:new"),
        ("agents", "1:running 2:running"),
        ("update", "1:running 1:new/ready (waiting for the old web.1 to stop) 2:running"),
        (
            "agents",
            "1:running/shutdown 1:ready/ready (waiting for the old web.1 to stop) 2:running",
        ),
        ("agents", "1:shutdown/shutdown 1:ready 2:running"),
        (
            "agents",
            "1:shutdown/shutdown 1:running 2:running 2:new/ready (waiting for the old web.2 to stop)",
        ),
    ]);
}

#[test]
fn rejected_update_keeps_old_task_and_retries() {
    play(&[
        ("scale 2", "1:new 2:new"),
        ("agents", "1:running 2:running"),
        ("update", "1:running 1:new/ready (waiting for the old web.1 to stop) 2:running"),
        ("place", "1:running 1:assigned/ready (waiting for the old web.1 to stop) 2:running"),
        (
            "rejected web.1",
            "1:running 1:rejected/shutdown 1:new/ready (waiting for the old web.1 to stop) 2:running",
        ),
    ]);
}
