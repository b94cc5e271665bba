//! The derivation of activities and requests, and the sequences that must not wait.

use shoal_proto::v1::{DependencyCondition, OperationKind as Kind, RunState, TaskState};

use super::scenario::{
    BACKUP_WAIT_TIMEOUT, REQUESTED_VERSION, app, build, container, depends_on,
    needs_stalled_rollout, origin, with_version,
};
use super::site::{Answer, STACK, Site};
use crate::conflict::admission::{admit, requests};
use crate::conflict::{Action, Decision, Record, Stage, Turn, decision};
use crate::deploy::scale_service;
use crate::operation::stack_rollout;
use crate::restore::stack_restore;
use crate::rules::origin::Origin;
use crate::store::{Changes, Task};
use crate::testing::{declared, stack_spec};

impl Site {
    fn in_stage(&self, stage: Stage) -> Self {
        let mut site = self.with_new_leader();
        site.enter(stage);
        site
    }

    /// Returns the changes of the request for `action`, without committing them.
    fn changes_of(&mut self, action: Action) -> Changes {
        let backup = self.backup.clone().unwrap();
        let mut changes = Changes::default();
        self.cluster
            .with(|store, context| build(store, action, &backup, context, &mut changes))
            .unwrap();
        changes
    }

    fn scale_web(&mut self, replicas: u64) -> Answer {
        let web = self.service("web").cloned().unwrap();
        self.change(Origin::Edit, |store, context, changes| {
            Ok(scale_service(store, &web, replicas, context, changes)?)
        })
    }

    fn settle(&mut self) {
        self.run_until("no operation is left", |site| site.unfinished_work().is_none());
    }
}

#[test]
fn each_stage_is_derived_from_its_records() {
    let idle = Site::new();
    assert!(idle.activities().is_empty());

    for stage in Stage::ALL {
        let expected = match stage {
            Stage::Removal => (Kind::Removal, "stack app", false),
            Stage::Restore => (Kind::Restore, "stack app", true),
            Stage::Migration => (Kind::Migration, "service app_migrate", true),
            Stage::Dump | Stage::Capture | Stage::Upload => (Kind::Backup, "volume app_data", true),
            Stage::Outage | Stage::Transfer => (Kind::Move, "volume app_data", true),
            Stage::StuckTransfer => (Kind::Move, "volume app_data", false),
            Stage::Rollout | Stage::SlowRollout | Stage::FailingRollout | Stage::Canary => {
                (Kind::Deploy, "stack app", true)
            }
            Stage::Build => (Kind::Sync, "stack app", true),
            Stage::FailingUpdate => (Kind::Update, "service app_web", true),
            Stage::ServiceUpdate => (Kind::Update, "service app_db", true),
            Stage::Start => (Kind::Start, "service app_db", false),
            Stage::DueBackup | Stage::QueuedBackup => (Kind::Backup, "the cluster", true),
        };
        let operation = idle.in_stage(stage).activity(stage).unwrap().operation;
        let derived = (operation.kind(), operation.subject.as_str(), operation.cancelable);
        assert_eq!(derived, expected, "{stage:?}");
        assert_eq!(operation.stacks, [STACK], "{stage:?}");
    }
}

#[test]
fn change_sets_request_their_action() {
    let idle = Site::new();
    for (action, is_whole) in [
        (Action::Deploy, true),
        (Action::ImageUpdate, true),
        (Action::Rollback, true),
        (Action::Update, false),
        (Action::Start, false),
        (Action::Stop, false),
        (Action::Remove, true),
        (Action::Restore, true),
        (Action::VolumeRestore, false),
        (Action::VolumeBackup, false),
        (Action::Move, false),
        (Action::Clone, false),
        (Action::Drain, false),
    ] {
        let mut site = idle.fork();
        if action == Action::Start {
            site.force_database(RunState::Stopped);
        }
        let changes = site.changes_of(action);

        let mut found = requests(site.store(), &changes, origin(action));
        found.retain(|request| request.scope.stacks.contains(STACK));
        let actions = Vec::from_iter(found.iter().map(|request| request.action));
        assert_eq!(actions, [action]);
        let scope = &found[0].scope;
        assert_eq!(scope.is_whole, is_whole, "{action:?}");
        assert!(is_whole || scope.services.contains("app_db"), "{action:?}: {scope:?}");
    }
}

#[test]
fn another_stack_never_waits() {
    let idle = Site::new();
    let blog = stack_spec("blog", &["db", "web"]);
    for stage in Stage::ALL {
        let mut site = idle.in_stage(stage);
        assert_eq!(site.deploy(&blog), Answer::Done, "{stage:?}");
        assert_eq!(site.deploy(&with_version(blog.clone(), "db", 2)), Answer::Done, "{stage:?}");
    }
}

#[test]
fn dump_delays_only_the_changes_to_its_service() {
    let mut site = Site::new().in_stage(Stage::Dump);
    assert_eq!(site.deploy(&app(2)), Answer::Done);
    assert_eq!(site.deploy(&with_version(app(2), "web", 3)), Answer::Done);
    assert_eq!(site.scale_web(1), Answer::Done);

    for name in ["db", "migrate"] {
        assert_eq!(site.deploy(&with_version(app(2), name, 3)), Answer::Waits(Stage::Dump));
    }
}

#[test]
fn repeated_migration_waits_for_a_dump() {
    let idle = Site::new();
    let spec = with_version(app(2), "migrate", 3);
    for is_canceled in [false, true] {
        let mut site = idle.with_new_leader();
        assert_eq!(site.deploy(&spec), Answer::Done);
        site.run_until("the migration runs", |site| site.activity(Stage::Migration).is_some());

        let migration = site.activity(Stage::Migration).unwrap();
        if is_canceled {
            site.cancel(&migration);
        } else {
            let Record::Task(id) = migration.record else { panic!("{migration:?}") };
            let mut task = Task::clone(site.store().task(id).unwrap());
            task.status.set_state(TaskState::Failed);
            site.commit(|_, context, changes| changes.update(context, task));
            let stack = site.store().stack_by_name(STACK).unwrap().id;
            site.commit(|store, context, changes| {
                stack_rollout::end_replaced(store, stack, "failed", context, changes);
            });
        }

        site.begin(Action::VolumeBackup);
        assert_eq!(site.deploy(&spec), Answer::Waits(Stage::Dump), "canceled: {is_canceled}");
    }
}

#[test]
fn dump_of_a_run_does_not_restart_under_the_request_that_replaces_it() {
    let idle = Site::new();
    let mut actions = Action::ALL.to_vec();
    actions.retain(|action| decision(*action, Stage::Dump) == Decision::Replace);
    for action in actions {
        let mut site = idle.with_new_leader();
        if needs_stalled_rollout(action, Stage::Dump) {
            site.stall_rollout();
        }
        site.begin(Action::Backup);
        site.run_until("the run dumps", |site| site.activity(Stage::Dump).is_some());
        site.is_frozen = true;

        assert_eq!(site.request(action), Answer::Done, "{action:?}");
        site.run_until("the action has started", |site| site.has_started(action));
        for _ in 0..3 {
            assert_eq!(site.activity(Stage::Dump), None, "{action:?}");
            assert_eq!(site.volume().backup.error, "", "{action:?}");
            site.lead();
        }
    }
}

#[test]
fn canceled_restore_names_the_rollback_of_the_deploy_that_it_replaced() {
    let idle = Site::new();
    for (mut site, has_replaced) in [(idle.fork(), false), (idle.in_stage(Stage::Rollout), true)] {
        site.begin(Action::Restore);
        let notes = site.commit(|store, context, changes| {
            stack_restore::cancel(store, STACK, "canceled by ann", context, changes)
        });
        assert_eq!(notes.concat().contains("ctl stack rollback app"), has_replaced, "{notes:?}");
    }
}

#[test]
fn fix_does_not_wait_for_a_rollout_or_an_upload() {
    let idle = Site::new();
    for stage in [Stage::Rollout, Stage::FailingRollout, Stage::Upload, Stage::Transfer] {
        for action in [Action::Deploy, Action::Rollback, Action::Update] {
            let answer = idle.in_stage(stage).submit(action);
            assert_eq!(answer, Answer::Done, "{action:?} during {stage:?}");
        }
    }
}

#[test]
fn scale_and_repeated_deploy_do_not_wait_for_a_migration() {
    let mut site = Site::new().in_stage(Stage::Migration);
    assert_eq!(site.deploy(&app(3)), Answer::Done);
    assert_eq!(site.scale_web(3), Answer::Done);
    assert_eq!(site.scale_web(1), Answer::Done);
    assert_eq!(site.deploy(&app(4)), Answer::Waits(Stage::Migration));
}

#[test]
fn ended_operation_delays_nothing() {
    let idle = Site::new();
    for (first, second) in [
        (Action::Deploy, Action::Rollback),
        (Action::Deploy, Action::VolumeBackup),
        (Action::Backup, Action::Restore),
        (Action::VolumeBackup, Action::Move),
        (Action::Move, Action::Deploy),
        (Action::Restore, Action::Deploy),
    ] {
        let mut site = idle.fork();
        site.begin(first);
        site.settle();
        assert_eq!(site.submit(second), Answer::Done, "{second:?} after {first:?}");
    }

    let mut site = idle.in_stage(Stage::FailingRollout);
    site.request(Action::AutomaticRollback);
    site.settle();
    assert_eq!(site.submit(Action::Deploy), Answer::Done, "a deploy after a failed deploy");
}

#[test]
fn deploy_that_is_always_ready_does_not_starve_a_backup() {
    let mut site = Site::new().in_stage(Stage::DueBackup);
    site.release();
    for _ in 0..super::site::MAX_PASSES {
        if site.submit(Action::Deploy) == Answer::Done {
            break;
        }
        site.lead();
        site.run_agents();
    }

    assert!(site.has_image("web", REQUESTED_VERSION), "{}", site.describe());
    assert!(site.volume().backup.succeeded_at.is_some(), "the deploy went first");
}

#[test]
fn fix_passes_a_due_backup_behind_a_stuck_rollout() {
    let idle = Site::new();
    let mut old = idle.in_stage(Stage::DueBackup);
    assert_eq!(old.submit(Action::Deploy), Answer::Waits(Stage::DueBackup));
    old.cluster.now += BACKUP_WAIT_TIMEOUT;
    assert_eq!(old.submit(Action::Deploy), Answer::Done);

    let mut slow = idle.in_stage(Stage::DueBackup);
    slow.report_task("web", TaskState::Starting);
    slow.cluster.now += BACKUP_WAIT_TIMEOUT / 2;
    assert_eq!(slow.submit(Action::Deploy), Answer::Done);
}

#[test]
fn failed_migration_delays_no_backup_and_lets_no_move_stop_its_dependent() {
    let mut site = Site::new();
    let mut spec = app(2);
    let mounts = container(declared(&mut spec, "db")).mounts.clone();
    container(declared(&mut spec, "web")).mounts = mounts;
    assert_eq!(site.deploy(&spec), Answer::Done);
    site.settle();

    for name in ["migrate", "web"] {
        site.update_service(name, |spec| container(spec).image = format!("{name}:3"));
    }
    site.run_until("the migration runs", |site| site.activity(Stage::Migration).is_some());
    let activities = site.activities();
    let listed = activities.iter().filter(|found| found.operation.subject == "service app_migrate");
    assert_eq!(listed.count(), 1);

    site.report_task("migrate", TaskState::Failed);
    site.lead();
    assert!(site.activity(Stage::FailingUpdate).is_some(), "{}", site.describe());
    assert_eq!(site.fork().submit(Action::VolumeBackup), Answer::Done);

    site.begin(Action::Move);
    site.run_until("the move ends", |site| site.volume().running_operation().is_none());
    let error = &site.volume().operation.as_ref().unwrap().error;
    assert!(error.contains("until app_migrate has completed"), "{error}");
    assert!(site.is_running("web"), "{}", site.describe());
}

#[test]
fn waiter_does_not_slip_in_between_two_migrations() {
    let mut spec = app(3);
    let mut second = stack_spec(STACK, &["second"]);
    let task = declared(&mut spec, "migrate").task.clone();
    declared(&mut second, "second").task = task;
    declared(&mut second, "second").depends_on =
        depends_on("migrate", DependencyCondition::Completed);
    declared(&mut spec, "web").depends_on = depends_on("second", DependencyCondition::Completed);
    spec.services.extend(second.services);

    let mut site = Site::new();
    assert_eq!(site.deploy(&spec), Answer::Done);
    site.run_until("the migration runs", |site| site.activity(Stage::Migration).is_some());
    site.report_task("migrate", TaskState::Complete);
    assert_eq!(site.submit(Action::Update), Answer::Waits(Stage::Migration));
    site.lead();
    assert_eq!(site.submit(Action::Update), Answer::Waits(Stage::Migration));

    site.cluster.now += BACKUP_WAIT_TIMEOUT;
    assert_eq!(site.submit(Action::Update), Answer::Done, "the second one never starts");
}

#[test]
fn only_one_of_two_concurrent_conflicting_commits_succeeds() {
    let idle = Site::new();
    for [first, second] in [
        [Action::Deploy, Action::VolumeBackup],
        [Action::VolumeBackup, Action::Deploy],
        [Action::Deploy, Action::Move],
        [Action::Restore, Action::Deploy],
        [Action::VolumeBackup, Action::Update],
        [Action::VolumeBackup, Action::Drain],
    ] {
        let mut site = idle.fork();
        let mut late = site.changes_of(second);
        assert_eq!(admit(site.store(), origin(second), site.cluster.now, &mut late), Turn::Proceed);
        site.begin(first);

        let index = site.store().version() + 1;
        let result = site.cluster.store.apply(index, late.into_vec());
        assert!(result.is_err(), "{second:?} has committed after {first:?}");
    }
}
