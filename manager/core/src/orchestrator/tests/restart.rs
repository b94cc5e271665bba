//! Tests for restart policies, backoff and task history.

mod properties;

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{proto_duration, system_time, timestamp};
use shoal_proto::v1::{Health, RestartCondition, RestartPolicy, TaskState, TaskStatus};
use shoal_proto::{ProtoDuration, TaskId};

use super::super::{counts, retry_now};
use super::{WEB, act, newest, reconcile, render_tasks};
use crate::node;
use crate::store::Change;
use crate::testing::{Cluster, placed, service, task_spec_of};

/// Returns the start delay in seconds of each successive task in a slot, when every task reaches
/// state `end` after `life` seconds.
fn waits(policy: RestartPolicy, end: TaskState, life: u64, tasks: usize) -> Vec<u64> {
    let mut cluster = Cluster::default();
    let mut web = service(1, "web", 1);
    task_spec_of(&mut web).restart = Some(policy);
    cluster.put(web);
    reconcile(&mut cluster);
    let mut waits = Vec::new();
    while waits.len() < tasks {
        let task = cluster.store.tasks().find(|task| task.is_live()).cloned();
        let Some(task) = task else { break };
        let start: SystemTime = task.not_before.as_ref().map_or(cluster.now, system_time);
        waits.push(start.duration_since(cluster.now).unwrap().as_secs());
        cluster.now = start + Duration::from_secs(life);
        cluster.put(placed((*task).clone(), 1, TaskState::Assigned));
        cluster.report(task.id, end);
        reconcile(&mut cluster);
    }
    waits
}

fn seconds(seconds: u64) -> Option<ProtoDuration> {
    Some(proto_duration(Duration::from_secs(seconds)))
}

#[test]
fn back_off_starts_at_once_and_doubles_up_to_five_minutes() {
    let waits = waits(RestartPolicy::default(), TaskState::Failed, 1, 13);
    assert_eq!(waits, [0, 0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
}

#[test]
fn backoff_starts_at_policy_delay() {
    let policy =
        RestartPolicy { delay: seconds(5), window: seconds(3600), ..RestartPolicy::default() };
    let waits = waits(policy, TaskState::Failed, 1, 9);
    assert_eq!(waits, [0, 5, 10, 20, 40, 80, 160, 300, 300]);
}

#[test]
fn surviving_window_resets_failure_count() {
    for (life, end, expected) in [
        (9, TaskState::Failed, [0, 0, 1]),
        (10, TaskState::Failed, [0, 0, 0]),
        // A rejected task never ran, however long the rejection took.
        (60, TaskState::Rejected, [0, 0, 1]),
    ] {
        assert_eq!(waits(RestartPolicy::default(), end, life, 3), expected, "{life} s, {end}");
    }
}

#[test]
fn never_healthy_task_does_not_reset_failure_count() {
    for (state, health, failures) in [
        (TaskState::Failed, Health::Starting, 3),
        (TaskState::Failed, Health::Unhealthy, 1),
        (TaskState::Failed, Health::None, 1),
        // The task succeeded before its first health check.
        (TaskState::Complete, Health::Starting, 1),
    ] {
        let mut cluster = Cluster::default();
        cluster.put(service(1, "web", 1));
        for _ in 0..3 {
            reconcile(&mut cluster);
            let task = cluster.store.tasks().find(|task| task.is_live()).unwrap().clone();
            cluster.now += Duration::from_secs(90);
            cluster.put(placed((*task).clone(), 1, TaskState::Assigned));
            let since = Some(timestamp(cluster.now));
            let mut status = TaskStatus { since, ..TaskStatus::default() };
            status.set_state(state);
            status.set_health(health);
            cluster.apply(vec![Change::Report { task: task.id, status }]);
        }
        reconcile(&mut cluster);
        let next = cluster.store.tasks().find(|task| task.is_live()).unwrap();
        assert_eq!(next.failures, failures, "{state}, {health}");
    }
}

#[test]
fn restarts_stop_after_max_attempts() {
    let policy = RestartPolicy { max_attempts: 2, ..RestartPolicy::default() };
    assert_eq!(waits(policy, TaskState::Failed, 1, 9), [0, 0, 1]);
}

#[test]
fn backoff_does_not_count_as_lifetime() {
    let policy = RestartPolicy { delay: seconds(5), max_attempts: 3, ..RestartPolicy::default() };
    assert_eq!(waits(policy, TaskState::Failed, 1, 9), [0, 5, 10, 20]);
}

#[test]
fn manual_restart_is_immediate_regardless_of_policy() {
    let never = RestartPolicy { max_attempts: 1, ..RestartPolicy::default() };
    let never = RestartPolicy { condition: RestartCondition::None.into(), ..never };
    assert_eq!(waits(never, TaskState::Shutdown, 1, 5), [0; 5]);
}

#[test]
fn restart_condition_selects_restarted_states() {
    use RestartCondition::{Any, None as Never, OnFailure};
    use TaskState::{Complete, Failed};
    for (condition, end, tasks) in [
        (Any, Complete, 2),
        (Any, Failed, 2),
        (OnFailure, Complete, 1),
        (OnFailure, Failed, 2),
        (Never, Complete, 1),
        (Never, Failed, 1),
    ] {
        let policy = RestartPolicy { condition: condition.into(), ..RestartPolicy::default() };
        assert_eq!(waits(policy, end, 1, 2).len(), tasks, "{condition:?} after {end}");
    }
}

#[test]
fn slot_keeps_five_newest_terminated_tasks() {
    let mut cluster = Cluster::default();
    cluster.put(service(1, "web", 1));
    reconcile(&mut cluster);
    let mut failed = Vec::new();
    for _ in 0..8 {
        act(&mut cluster, "place");
        failed.push(newest(&cluster, "web.1"));
        act(&mut cluster, "failed web.1");
        let ended = cluster.store.tasks().filter(|task| task.state().is_terminal());
        let ended: Vec<TaskId> = ended.map(|task| task.id).collect();
        assert_eq!(ended, failed[failed.len().saturating_sub(5)..]);
    }
}

#[test]
fn backoff_message_has_time_and_cause() {
    for (end, expected) in [
        (TaskState::Failed, "restarting at 22:13:25 UTC after a failure"),
        (TaskState::Rejected, "restarting at 22:13:25 UTC after a failure"),
        (TaskState::Complete, "restarting at 22:13:25 UTC"),
    ] {
        let mut cluster = Cluster::default();
        let mut web = service(1, "web", 1);
        task_spec_of(&mut web).restart =
            Some(RestartPolicy { delay: seconds(5), ..RestartPolicy::default() });
        cluster.put(web);
        reconcile(&mut cluster);
        act(&mut cluster, "place");
        cluster.report(newest(&cluster, "web.1"), end);
        reconcile(&mut cluster);
        let held = cluster.store.task(newest(&cluster, "web.1")).unwrap();
        assert_eq!(held.status.message, expected, "{end}");
    }
}

#[test]
fn repeated_clean_exits_show_command_hint() {
    let mut cluster = Cluster::default();
    cluster.put(service(1, "web", 1));
    reconcile(&mut cluster);
    let mut has_hint = Vec::new();
    for _ in 0..3 {
        let task = cluster.store.tasks().find(|task| task.is_live()).cloned().unwrap();
        cluster.now = task.not_before.as_ref().map_or(cluster.now, system_time);
        cluster.put(placed((*task).clone(), 1, TaskState::Assigned));
        cluster.report(task.id, TaskState::Complete);
        reconcile(&mut cluster);
        let held = cluster.store.task(newest(&cluster, "web.1")).unwrap();
        let hint = ": exited 3 times in a row with exit code 0; does it have a long-running foreground \
             command";
        has_hint.push(held.status.message.contains(hint));
    }
    assert_eq!(has_hint, [false, false, true]);
}

#[test]
fn policy_delay_may_exceed_max_backoff() {
    let policy =
        RestartPolicy { delay: seconds(3600), window: seconds(7200), ..RestartPolicy::default() };
    assert_eq!(waits(policy, TaskState::Failed, 1, 3), [0, 3600, 3600]);
}

#[test]
fn repeated_preemption_backs_off() {
    let mut cluster = Cluster::default();
    cluster.put(service(1, "web", 1));
    reconcile(&mut cluster);
    let mut waits = Vec::new();
    for pause in [0, 0, 0, 0, 600] {
        cluster.now += Duration::from_secs(pause);
        act(&mut cluster, "place");
        let mut stopped = (**cluster.store.task(newest(&cluster, "web.1")).unwrap()).clone();
        stopped.desired = TaskState::Shutdown;
        stopped.preempted = true;
        cluster.put(stopped);
        reconcile(&mut cluster);
        let next = cluster.store.task(newest(&cluster, "web.1")).unwrap();
        let until = next.not_before.as_ref().map_or(cluster.now, system_time);
        waits.push(until.duration_since(cluster.now).unwrap().as_secs());
        cluster.run_agents();
    }
    assert_eq!(waits, [0, 1, 2, 4, 0]);
}

/// Creates service web with the on-failure restart policy.
fn on_failure_cluster(replicas: u64) -> Cluster {
    let mut cluster = Cluster::default();
    let mut web = service(1, "web", replicas);
    let condition = RestartCondition::OnFailure.into();
    task_spec_of(&mut web).restart = Some(RestartPolicy { condition, ..RestartPolicy::default() });
    cluster.put(web);
    reconcile(&mut cluster);
    cluster
}

#[test]
fn completion_survives_node_removal() {
    let mut cluster = on_failure_cluster(1);
    act(&mut cluster, "place");
    act(&mut cluster, "complete web.1");
    let counts = |cluster: &Cluster| counts(&cluster.store, cluster.store.service(WEB).unwrap());
    assert_eq!((counts(&cluster).desired, counts(&cluster).completed), (0, 1));
    let gone = (**cluster.store.nodes().next().unwrap()).clone();
    cluster
        .commit(|store, context, changes| node::remove(store, &gone, true, context, changes))
        .unwrap();
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:complete");
    // A completion does not carry over to a new spec.
    act(&mut cluster, "update");
    assert_eq!(render_tasks(&cluster), "1:complete/shutdown 1:new");
}

#[test]
fn replicas_complete_independently_and_scaling_adds_slots() {
    let mut cluster = on_failure_cluster(2);
    act(&mut cluster, "place");
    act(&mut cluster, "complete web.1");
    assert_eq!(render_tasks(&cluster), "1:complete 2:assigned");
    act(&mut cluster, "failed web.2");
    assert_eq!(render_tasks(&cluster), "1:complete 2:failed/shutdown 2:new");
    act(&mut cluster, "scale 3");
    assert_eq!(render_tasks(&cluster), "1:complete 2:failed/shutdown 2:new 3:new");
}

#[test]
fn retry_restarts_failed_but_not_completed_slots() {
    let mut cluster = on_failure_cluster(2);
    let mut web = (**cluster.store.service(WEB).unwrap()).clone();
    let never = RestartCondition::None.into();
    task_spec_of(&mut web).restart =
        Some(RestartPolicy { condition: never, ..RestartPolicy::default() });
    web.spec_version += 1;
    cluster.put(web.clone());
    for _ in 0..2 {
        act(&mut cluster, "agents");
    }
    act(&mut cluster, "complete web.1");
    act(&mut cluster, "agents");
    act(&mut cluster, "agents");
    act(&mut cluster, "failed web.2");
    let live = |cluster: &Cluster| cluster.store.tasks().filter(|task| task.is_live()).count();
    assert_eq!(live(&cluster), 0, "{}", render_tasks(&cluster));
    cluster.commit(|store, context, changes| retry_now(store, &web, context, changes));
    reconcile(&mut cluster);
    let again: Vec<u64> =
        cluster.store.tasks().filter(|task| task.is_live()).map(|task| task.slot.0).collect();
    assert_eq!(again, [2], "{}", render_tasks(&cluster));
}

#[test]
fn completion_survives_clock_moving_backward() {
    let mut cluster = on_failure_cluster(1);
    act(&mut cluster, "place");
    cluster.now -= Duration::from_secs(1800);
    act(&mut cluster, "failed web.1");
    act(&mut cluster, "place");
    act(&mut cluster, "complete web.1");
    assert_eq!(render_tasks(&cluster), "1:failed/shutdown 1:complete");
}

#[test]
fn fast_clock_does_not_extend_backoff() {
    let day = Duration::from_secs(86_400);
    let mut cluster = Cluster::default();
    let mut web = service(1, "web", 1);
    task_spec_of(&mut web).restart =
        Some(RestartPolicy { delay: seconds(5), ..RestartPolicy::default() });
    cluster.put(web);
    reconcile(&mut cluster);
    act(&mut cluster, "place");
    cluster.now += day;
    act(&mut cluster, "failed web.1");
    let held = newest(&cluster, "web.1");
    let held_until =
        |cluster: &Cluster, id| cluster.store.task(id).unwrap().held_until(cluster.now);
    assert_eq!(held_until(&cluster, held), Some(cluster.now + Duration::from_secs(5)));
    cluster.now -= day;
    assert_eq!(held_until(&cluster, held), None);

    // The task's exit is also timestamped by the fast clock.
    act(&mut cluster, "place");
    cluster.now += day;
    cluster.report(held, TaskState::Failed);
    cluster.now -= day;
    reconcile(&mut cluster);
    let next = newest(&cluster, "web.1");
    assert_eq!(held_until(&cluster, next), Some(cluster.now + Duration::from_secs(10)));
}

#[test]
fn node_removal_does_not_retry_with_restart_none() {
    let mut cluster = Cluster::default();
    let mut web = service(1, "web", 1);
    let condition = RestartCondition::None.into();
    task_spec_of(&mut web).restart = Some(RestartPolicy { condition, ..RestartPolicy::default() });
    cluster.put(web);
    reconcile(&mut cluster);
    act(&mut cluster, "place");
    act(&mut cluster, "failed web.1");
    let gone = (**cluster.store.nodes().next().unwrap()).clone();
    cluster
        .commit(|store, context, changes| node::remove(store, &gone, true, context, changes))
        .unwrap();
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:failed");
}
