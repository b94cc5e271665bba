//! Tests for `depends_on`, with service web depending on db.

use shoal_proto::TaskId;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Dependency, DependencyCondition, Health, ReplicatedJobMode, Schedule, ServiceMode, TaskState,
};

use super::{WEB, reconcile};
use crate::store::Service;
use crate::testing::{Cluster, placed, service, spec_of, task};

/// Creates a cluster in which web depends on db with the given condition.
fn dependent(condition: DependencyCondition, required: bool) -> Cluster {
    let mut cluster = Cluster::default();
    let mut web = service(1, "web", 1);
    let service = "db".to_owned();
    spec_of(&mut web).depends_on =
        vec![Dependency { service, condition: condition.into(), required, restart: false }];
    cluster.put(web);
    cluster
}

#[track_caller]
fn assert_waits(cluster: &mut Cluster, expected: &str, case: &str) {
    reconcile(cluster);
    let task = cluster.store.service_tasks(WEB).next().expect("web has a task");
    let desired = if expected.is_empty() { TaskState::Running } else { TaskState::Ready };
    assert_eq!((task.desired, task.waiting_for.as_str()), (desired, expected), "{case}");
}

#[test]
fn depends_on_holds_a_task_ready_until_its_condition_is_met() {
    use DependencyCondition::{Completed, Healthy, Started};
    use TaskState::{Complete, Failed, Preparing, Running, Starting};
    for (condition, state, expected) in [
        (Started, Preparing, "waiting for db to start"),
        (Started, Starting, "waiting for db to start"),
        (Started, Running, ""),
        (Started, Complete, ""),
        (Healthy, Starting, "waiting for db to be healthy"),
        (Healthy, Running, ""),
        (Healthy, Complete, "waiting for db to be healthy"),
        (Completed, Running, "waiting for db to complete"),
        (Completed, Failed, "waiting for db to complete"),
        (Completed, Complete, ""),
    ] {
        let mut cluster = dependent(condition, true);
        let db = service(2, "db", 1);
        cluster.put(placed(task(1, &db, 1), 1, TaskState::Assigned));
        cluster.put(db);
        let case = format!("{condition:?}, db is {state}");
        // Check that the task is held first, so that the next assertion observes its release.
        assert_waits(&mut cluster, &unmet(condition), &case);
        cluster.report(TaskId::from_bits(1), state);
        assert_waits(&mut cluster, expected, &case);
    }
}

#[test]
fn waits_for_health_check_or_failure_of_optional_dependency() {
    for (required, state, health, expected) in [
        (true, TaskState::Running, Health::Healthy, ""),
        (
            true,
            TaskState::Running,
            Health::None,
            "waiting for db to be healthy, but it has no health check",
        ),
        (false, TaskState::Failed, Health::Unhealthy, ""),
    ] {
        let mut cluster = dependent(DependencyCondition::Healthy, required);
        let db = service(2, "db", 1);
        let mut own = placed(task(1, &db, 1), 1, TaskState::Starting);
        cluster.put(db);
        cluster.put(own.clone());
        assert_waits(&mut cluster, "waiting for db to be healthy", "it starts");
        own.status.set_state(state);
        own.status.set_health(health);
        cluster.put(own);
        assert_waits(&mut cluster, expected, &state.to_string());
    }
}

fn unmet(condition: DependencyCondition) -> String {
    let verb = match condition {
        DependencyCondition::Started => "start",
        DependencyCondition::Healthy => "be healthy",
        DependencyCondition::Completed => "complete",
    };
    format!("waiting for db to {verb}")
}

#[test]
fn waits_for_all_replicas_to_complete() {
    let mut cluster = dependent(DependencyCondition::Completed, true);
    let db = service(2, "db", 2);
    cluster.put(placed(task(1, &db, 1), 1, TaskState::Complete));
    cluster.put(placed(task(2, &db, 2), 1, TaskState::Running));
    cluster.put(db);
    assert_waits(&mut cluster, "waiting for db to complete", "one of two");
    cluster.report(TaskId::from_bits(2), TaskState::Complete);
    assert_waits(&mut cluster, "", "both");
}

#[test]
fn missing_service_blocks_only_if_required() {
    for (required, expected) in [(true, "waiting for db to start"), (false, "")] {
        let mut cluster = dependent(DependencyCondition::Started, required);
        assert_waits(&mut cluster, expected, "no such service");
    }
}

#[test]
fn dependency_with_zero_replicas_is_met() {
    use DependencyCondition::{Completed, Healthy, Started};
    for condition in [Started, Healthy, Completed] {
        let mut cluster = dependent(condition, true);
        cluster.put(service(2, "db", 1));
        assert_waits(&mut cluster, &unmet(condition), "one replica");
        cluster.put(Service { spec: service(2, "db", 0).spec, ..service(2, "db", 1) });
        assert_waits(&mut cluster, "", &format!("{condition:?}, no replicas"));
    }
}

#[test]
fn scheduled_job_counts_as_started_but_not_completed() {
    use DependencyCondition::{Completed, Started};
    for (condition, expected) in [(Started, ""), (Completed, "waiting for db to complete")] {
        let mut cluster = dependent(condition, true);
        let mut db = service(2, "db", 1);
        let mode = ReplicatedJobMode { max_concurrent: 1, total_completions: 1 };
        spec_of(&mut db).mode = Some(ServiceMode { mode: Some(Mode::ReplicatedJob(mode)) });
        let cron = "0 3 * * *".to_owned();
        spec_of(&mut db).schedule = Some(Schedule { cron, ..Schedule::default() });
        cluster.put(db);
        assert_waits(&mut cluster, expected, &format!("{condition:?}"));
    }
}

#[test]
fn outdated_task_does_not_satisfy_dependency() {
    let mut cluster = dependent(DependencyCondition::Started, true);
    let db = service(2, "db", 1);
    cluster.put(placed(task(1, &db, 1), 1, TaskState::Running));
    cluster.put(Service { spec_version: 2, ..db });
    assert_waits(&mut cluster, "waiting for db to start", "db is being updated");
}

#[test]
fn dependency_has_started_once_its_container_has_run() {
    for (state, pid) in [(TaskState::Starting, 7), (TaskState::Failed, 0)] {
        let mut cluster = dependent(DependencyCondition::Started, true);
        let db = service(2, "db", 1);
        let mut own = placed(task(1, &db, 1), 1, state);
        (own.status.pid, own.status.container_id) = (pid, "db".to_owned());
        cluster.put(own);
        cluster.put(db);
        assert_waits(&mut cluster, "", &state.to_string());
    }
}
