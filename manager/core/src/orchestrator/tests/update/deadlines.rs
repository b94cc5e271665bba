//! Which time counts against a deadline, and when an update is completed.

use std::time::Duration;

use shoal_proto::v1::{
    Dependency, DependencyCondition, HttpRoute, TaskState, UpdateConfig, UpdateState,
    VolumeOperation, VolumeOperationKind, VolumePhase, VolumeState, VolumeUser,
};
use shoal_proto::{TaskId, VolumeId};

use super::super::{newest, place};
use super::{Script, config, seconds};
use crate::orchestrator::rollout::{RolloutTarget, Tracker};
use crate::rules::revision;
use crate::store::{Change, Volume};
use crate::testing::{node, placed, service, task, task_spec_of};

/// ID of the task of the second service.
const OTHER: u128 = 0xdb_0000;

/// A case's name, and the steps that begin it.
type Case = (&'static str, fn(&mut Script));

impl Script {
    /// Creates one replica with a progress deadline of 30 s and a grace period of one hour.
    fn worker() -> Self {
        let mut script = Self::new(1, UpdateConfig { progress_deadline: seconds(30), ..config() });
        let mut web = script.service();
        task_spec_of(&mut web).container.get_or_insert_default().stop_grace_period = seconds(3600);
        script.change((*web.spec).clone());
        script.run_agents();
        script.wait(60);
        script
    }

    /// Deploys a new image, whose task gets as far as `Ready`.
    fn prepare(&mut self) -> TaskId {
        self.deploy("app:2");
        place(&mut self.cluster);
        let id = newest(&self.cluster, "web.1");
        self.cluster.report(id, TaskState::Ready);
        self.reconcile();
        id
    }

    /// Adds a service that is never restarted, with a task in `state`.
    fn add_other(&mut self, state: TaskState) {
        let mut other = service(2, "other", 1);
        let spec = task_spec_of(&mut other);
        spec.container.get_or_insert_default().stop_grace_period = seconds(3600);
        spec.restart.get_or_insert_default().set_condition(shoal_proto::v1::RestartCondition::None);
        let own = placed(task(OTHER, &other, 1), 1, state);
        self.cluster.put(other);
        self.cluster.put(own);
    }

    fn await_migration(&mut self, state: TaskState) {
        self.add_other(state);
        let mut spec = (*self.service().spec).clone();
        let condition = DependencyCondition::Completed.into();
        let service = "other".to_owned();
        spec.depends_on = vec![Dependency { service, condition, required: true, restart: false }];
        self.change(spec);
        self.prepare();
    }

    fn await_writer(&mut self) {
        self.add_other(TaskState::Running);
        let other = self.cluster.store.service_by_name("other").unwrap().marked_for_removal();
        self.cluster.put(other);

        let old = newest(&self.cluster, "web.1");
        let id = self.prepare();
        self.cluster.report(old, TaskState::Shutdown);
        let mut status = self.cluster.store.task(id).unwrap().status.clone();
        status.awaited_writer = TaskId::from_bits(OTHER).to_string();
        self.cluster.apply(vec![Change::Report { task: id, status }]);
        self.reconcile();
    }

    fn await_backup(&mut self) {
        let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
        volume.node = Some(node(1).id);
        volume.state = VolumeState::Ready;
        volume.users.push(VolumeUser { service: "web".into(), ..VolumeUser::default() });
        volume.operation = Some(VolumeOperation {
            kind: VolumeOperationKind::OfflineBackup.into(),
            phase: VolumePhase::Offline.into(),
            ..VolumeOperation::default()
        });
        self.cluster.put(volume);
        self.deploy("app:2");
    }

    /// Returns whether the timeout of a rollout of `web` stands still.
    fn is_rollout_held(&self) -> bool {
        let web = self.service();
        let target = RolloutTarget {
            service: web.id,
            name: web.spec.name.clone(),
            spec_version: web.spec_version,
            job_iteration: 0,
            since: self.cluster.now,
            is_paused: false,
            is_stopped: false,
        };
        let mut tracker = Tracker::new(vec![target], Duration::ZERO);
        tracker.poll(&self.cluster.store, self.cluster.now, Duration::ZERO).held
    }
}

#[test]
fn deadline_does_not_count_a_wait_that_will_end() {
    use UpdateState::{Paused, Updating};
    let stopping: Case = ("old task stops", |script| {
        script.prepare();
    });
    let cases: [(Case, u64, UpdateState, bool); 7] = [
        (stopping, 3000, Updating, true),
        (stopping, 4000, Paused, false),
        (("another writer stops", Script::await_writer), 3000, Updating, true),
        (("backup", Script::await_backup), 3000, Updating, true),
        (("migration", |script| script.await_migration(TaskState::Running)), 3000, Updating, false),
        (
            ("failed migration", |script| script.await_migration(TaskState::Failed)),
            0,
            Paused,
            false,
        ),
        (("no node", |script| script.deploy("app:2")), 0, Paused, false),
    ];
    for ((case, begin), waited, state, is_held) in cases {
        let mut script = Script::worker();
        begin(&mut script);
        script.wait(waited);
        script.wait(30);

        let found = (script.service().update.state(), script.is_rollout_held());
        assert_eq!(found, (state, is_held), "{case} for {waited} s: {}", script.line());
    }
}

#[test]
fn task_has_its_full_deadline_after_the_old_task_has_stopped() {
    let mut script = Script::worker();
    let old = newest(&script.cluster, "web.1");
    let new = script.prepare();
    script.wait(630);
    script.cluster.report(old, TaskState::Shutdown);
    script.cluster.report(new, TaskState::Starting);
    script.reconcile();

    script.wait(29);
    script.assert_state("1:3 starting, updating");
    assert!(!script.is_rollout_held());
    script.wait(1);
    assert_eq!(script.service().update.state(), UpdateState::Paused);
}

#[test]
fn corrected_route_restarts_the_deadline() {
    let mut script = Script::worker();
    script.deploy("app:2");
    script.wait(29);
    let mut spec = (*script.service().spec).clone();
    let (host, path) = ("a.test".to_owned(), "/".to_owned());
    spec.routes = vec![HttpRoute { host, path, port: 8000, ..HttpRoute::default() }];
    script.change(spec);

    script.wait(29);
    assert_eq!(script.service().update.state(), UpdateState::Updating);
    script.wait(1);
    assert_eq!(script.service().update.state(), UpdateState::Paused);
}

#[test]
fn update_completes_only_once_a_retry_has_passed_its_monitor_period() {
    for is_resumed in [false, true] {
        let mut script = Script::new(1, config());
        script.deploy("app:2");
        script.run_agents();
        for _ in 0..3 {
            script.fail("web.1", TaskState::Failed);
            script.run_agents();
            script.wait(4);
            script.assert_state("1:2, paused (web.1: exit code 1)");
        }

        if is_resumed {
            let old = script.service();
            let resumed = script.cluster.with(|_, context| revision::resumed(&old, context));
            script.cluster.put(resumed);
            script.reconcile();
            script.assert_state("1:2, updating");
        }
        script.wait(1);
        script.assert_state("1:2, completed");
    }
}
