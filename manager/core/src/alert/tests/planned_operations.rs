//! A planned operation raises an alert only if it goes wrong.

use shoal_proto::v1::{self, VolumeOperationKind as Kind, VolumePhase};

use super::outages::{database, unplaced, web};
use super::*;
use crate::testing::{attached, network, spec_of, task_spec_of};

fn stopped(task: &mut Task) {
    task.desired = TaskState::Shutdown;
}

fn unhealthy(task: &mut Task) {
    task.status.set_health(Health::Unhealthy);
}

impl Fixture {
    fn set_operation(&mut self, kind: Kind, phase: VolumePhase) {
        let policy = v1::BackupPolicy { schedule: "* * * * *".into(), ..Default::default() };
        let job = v1::BackupJob { policy: Some(policy), ..Default::default() };
        let operation = v1::VolumeOperation {
            kind: kind.into(),
            phase: phase.into(),
            started_at: Some(timestamp(self.cluster.now)),
            jobs: (kind != Kind::Move).then(|| (database().1.name, job)).into_iter().collect(),
            ..Default::default()
        };
        self.cluster.put(Volume { operation: Some(operation), ..database().1 });
    }

    fn stop_database(&mut self, kind: Kind) {
        self.set_operation(kind, VolumePhase::Offline);
        self.set_task(1, &database().0, TaskState::Pending, unplaced);
    }

    fn resume_database(&mut self) {
        self.cluster.put(database().1);
        self.set_task(1, &database().0, TaskState::Running, |_| ());
    }
}

#[test]
fn backup_or_move_raises_no_alert_for_the_service_or_its_clients() {
    for kind in [Kind::OfflineBackup, Kind::Move] {
        let mut fixture = Fixture::upgraded();
        fixture.stop_database(kind);
        (2..5).for_each(|number| fixture.set_task(number, &web(), TaskState::Failed, |_| ()));
        fixture.set_task(5, &web(), TaskState::Running, unhealthy);
        assert_eq!(fixture.during(90), NONE);
        fixture.resume_database();
        assert_eq!(fixture.during(40), NONE);
        fixture.set_task(5, &web(), TaskState::Running, |_| ());
        assert_eq!(fixture.during(600), NONE);
    }
}

#[test]
fn frequent_backups_do_not_hide_an_outage() {
    let mut fixture = Fixture::upgraded();
    fixture.set_task(2, &web(), TaskState::Running, |_| ());
    fixture.fail_writes(true);
    for expected in [&[][..], &["route_failing"]] {
        fixture.stop_database(Kind::OfflineBackup);
        assert_eq!(fixture.during(15), NONE);
        fixture.resume_database();
        assert_eq!(fixture.during(45), expected);
    }
}

#[test]
fn stalled_backup_raises_an_alert_about_the_backup() {
    let mut fixture = Fixture::upgraded();
    fixture.set_operation(Kind::Backup, VolumePhase::Online);
    assert_eq!(fixture.during(80), NONE);
    assert!(fixture.evaluator.depends_on_time());
    assert_eq!(fixture.during(15), ["backup_overdue"]);

    let mut fixture = Fixture::upgraded();
    fixture.stop_database(Kind::OfflineBackup);
    assert_eq!(fixture.during(110), ["volume_operation_slow"]);
    fixture.assert_says("ctl volume cancel data");
}

#[test]
fn client_must_recover_soon_after_its_database_is_replaced() {
    let (mut fixture, (db, _)) = (Fixture::upgraded(), database());
    fixture.set_task(1, &db, TaskState::Shutdown, stopped);
    fixture.set_task(2, &db, TaskState::Starting, |_| ());
    fixture.set_task(3, &web(), TaskState::Running, unhealthy);
    assert_eq!(fixture.during(50), NONE);
    fixture.set_task(2, &db, TaskState::Running, |_| ());
    assert_eq!(fixture.during(50), NONE);
    assert_eq!(fixture.during(15), ["service_unhealthy"]);
}

#[test]
fn replacement_of_a_lost_task_delays_no_alert_of_its_stack() {
    let mut fixture = Fixture::upgraded();
    fixture.set_node(1, NodeState::Down);
    for (number, service) in [(1, database().0), (3, web())] {
        fixture.set_task(number, &service, TaskState::Running, stopped);
        fixture.set_task(number + 1, &service, TaskState::Pending, unplaced);
    }
    fixture.during(20);

    let conditions = fixture.after(0);
    let waiting = conditions.iter().filter(|condition| *condition == "service_unschedulable");
    assert_eq!(waiting.count(), 2, "{conditions:?}");
}

#[test]
fn slow_migration_raises_an_alert_only_if_it_fails() {
    let (mut fixture, (migration, _), mut web) = (Fixture::upgraded(), database(), web());
    let mut dependency = v1::Dependency::default();
    (dependency.service, dependency.required) = (migration.spec.name.clone(), true);
    dependency.set_condition(v1::DependencyCondition::Completed);
    spec_of(&mut web).depends_on.push(dependency);
    fixture.set_task(1, &migration, TaskState::Running, |_| ());
    fixture.set_task(2, &web, TaskState::Ready, |task| task.waiting_for = "waiting".to_owned());
    assert_eq!(fixture.during(900), NONE);
    fixture.set_task(1, &migration, TaskState::Complete, |task| task.status.run_seconds = 900);
    assert_eq!(fixture.after(1), NONE);
    fixture.set_task(1, &migration, TaskState::Failed, |_| ());
    assert_eq!(fixture.during(5), ["service_down", "service_unhealthy"]);
    fixture.assert_says("Fix its dependency first");
}

#[test]
fn drain_raises_an_alert_only_if_no_replica_is_left() {
    let (mut fixture, mut drained) = (Fixture::upgraded(), node(1));
    drained.spec.set_availability(NodeAvailability::Drain);
    fixture.cluster.put(drained);
    fixture.set_node(2, NodeState::Ready);
    fixture.set_task(1, &web(), TaskState::Shutdown, stopped);
    fixture.set_task(2, &web(), TaskState::Pending, unplaced);
    fixture.set_task(3, &web(), TaskState::Running, |task| {
        (task.slot.0, task.node) = (2, Some(node(2).id))
    });
    assert_eq!(fixture.during(600), NONE);
    fixture.cluster.delete(Key::Task(TaskId::from_bits(3)));
    assert_eq!(fixture.during(15), ["service_unschedulable"]);
    fixture.assert_says("--availability active node-1");
}

#[test]
fn long_restore_does_not_hide_an_outage_in_another_stack() {
    let (mut fixture, (mut db, _)) = (Fixture::upgraded(), database());
    let (mut other, proxy) = (service(3, "other", 1), network(1, "proxy", ""));
    for service in [&mut db, &mut other] {
        task_spec_of(service).networks.push(attached(&proxy));
    }
    fixture.cluster.put(proxy);
    fixture.set_operation(Kind::Restore, VolumePhase::Offline);
    fixture.set_task(1, &db, TaskState::Pending, unplaced);
    fixture.set_task(2, &other, TaskState::Running, unhealthy);
    assert_eq!(fixture.during(85), NONE);
    assert_eq!(fixture.during(15), ["service_unhealthy"]);
}

#[test]
fn slow_start_is_an_outage_only_if_the_site_was_serving() {
    let mut fixture = Fixture::upgraded();
    fixture.set_task(1, &web(), TaskState::Starting, |_| ());
    assert_eq!(fixture.during(600), NONE);
    fixture.set_task(1, &web(), TaskState::Running, |_| ());
    assert_eq!(fixture.after(60), NONE);
    fixture.set_task(1, &web(), TaskState::Shutdown, |task| {
        (task.desired, task.status.run_seconds) = (TaskState::Shutdown, 60);
    });
    fixture.set_task(2, &web(), TaskState::Starting, |_| ());
    assert_eq!(fixture.during(85), NONE);
    assert_eq!(fixture.during(15), ["service_down"]);
}

#[test]
fn slow_restart_is_an_outage_but_a_slow_start_after_a_stop_is_not() {
    for (stopped_for, is_outage) in [(0, true), (3600, false)] {
        let mut fixture = Fixture::upgraded();
        fixture.set_task(1, &web(), TaskState::Shutdown, |task| {
            (task.desired, task.status.run_seconds) = (TaskState::Shutdown, 60);
            task.status.since = Some(task.meta.created_at);
        });
        fixture.cluster.now += std::time::Duration::from_secs(stopped_for);
        let mut started = web();
        started.run.changed_at = Some(shoal_proto::api::time::timestamp(fixture.cluster.now));
        started.run.last_task_version = fixture.cluster.store.version();
        fixture.cluster.put(started.clone());
        fixture.set_task(2, &started, TaskState::Starting, |_| ());
        assert_eq!(fixture.during(100) == ["service_down"], is_outage);
    }
}
