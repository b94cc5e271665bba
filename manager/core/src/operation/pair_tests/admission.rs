//! The derivation of activities and requests, and the sequences that must not wait.

use shoal_proto::v1::{OperationKind as Kind, RunState};

use super::scenario::{REQUESTED_VERSION, app, build, origin, with_version};
use super::site::{Answer, STACK, Site};
use crate::consequence::Origin;
use crate::deploy::scale_service;
use crate::operation::admission::{admit, requests};
use crate::orchestrator::activity::{Action, Stage, Turn};
use crate::store::Changes;
use crate::testing::stack_spec;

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
            Stage::Rollout | Stage::FailingRollout => (Kind::Deploy, "stack app", true),
            Stage::Build => (Kind::Sync, "stack app", true),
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
