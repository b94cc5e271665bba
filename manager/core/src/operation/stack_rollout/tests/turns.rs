//! Canceled rollouts, and automatic rollbacks that meet a migration.

use super::*;
use crate::alert::Evaluator;
use crate::conflict::{self, Record, Stage};

const REASON: &str = "canceled by ann";

/// Returns version 2 of `app`, in which the image of `db` is unchanged.
fn next_version(app: fn(u32) -> StackSpec) -> StackSpec {
    let mut spec = app(2);
    container(declared(&mut spec, "db")).image = "db:1".to_owned();
    spec
}

impl Site {
    /// Deploys `spec` up to the start of its migration. Returns the migration's task.
    fn start_migration(&mut self, spec: &StackSpec) -> shoal_proto::TaskId {
        self.options.rollback_on_failure = true;
        self.submit(spec).unwrap();
        for _ in 0..50 {
            self.cluster.now += Duration::from_secs(1);
            let control = self
                .cluster
                .with(|store, context| Control::new(store).run(store, Duration::ZERO, context));
            self.cluster.apply(control.changes);
            let tasks: Vec<_> = self.cluster.store.tasks().cloned().collect();
            let reports = tasks.iter().filter_map(|task| self.advance(task)).collect();
            self.cluster.apply(reports);

            for found in conflict::all(&self.cluster.store, self.cluster.now) {
                if let (Stage::Migration, Record::Task(task)) = (found.stage, found.record) {
                    return task;
                }
            }
        }
        panic!("the migration does not start: {:?}", self.started);
    }
}

#[test]
fn canceled_migration_raises_no_alert_and_runs_again_only_after_a_deploy() {
    for app in [app, app_with_job] {
        let mut site = Site::running(&[app(1)]);
        let task = site.start_migration(&next_version(app));
        let notes = site.cluster.commit(|store, context, changes| {
            cancel_migration(store, task, REASON, context, changes)
        });
        assert!(notes.concat().contains("partly migrated"), "{notes:?}");

        assert_eq!(site.settle(), Failed);
        assert_eq!(site.rollout().cancellation, REASON);
        assert_eq!(site.started, ["migrate:2"]);
        assert_eq!(site.serving(), ["web:1"; 2]);
        let _ = site.cluster.commit(|store, context, changes| {
            Evaluator::default().run(store, &Default::default(), context, changes)
        });
        assert_eq!(site.cluster.store.alerts().count(), 0);

        assert_eq!(site.deploy(&next_version(app)), Succeeded);
        assert_eq!(site.started, ["migrate:2", "web:2", "web:2"]);
    }
}

#[test]
fn replaced_rollout_is_not_rolled_back() {
    let mut site = Site { broken: "migrate:2", ..Site::running(&[app(1)]) };
    site.start_migration(&next_version(app));
    let id = site.stack().id;
    site.cluster
        .commit(|store, context, changes| end_replaced(store, id, REASON, context, changes));
    assert_eq!((site.settle(), site.stack().revision), (Failed, 2));
}

#[test]
fn automatic_rollback_interrupts_a_migration_only_after_the_time_limit() {
    let mut site = Site::running(&[app(1)]);
    site.options.timeout = Some(proto_duration(Duration::from_secs(60)));
    site.start_migration(&next_version(app));
    site.edit_service("app_web", |web| web.update.set_state(shoal_proto::v1::UpdateState::Paused));

    let mut supervisor = Supervisor::default();
    assert_eq!(site.supervise(&mut supervisor, Duration::ZERO), 0);
    assert_eq!(supervisor.wake_at(), Some(conflict::RECHECK_INTERVAL));
    site.supervise(&mut supervisor, Duration::from_secs(60));
    assert_eq!(site.rollout().state(), StackRolloutState::RollingBack);
}
