//! The principles of the table of conflicts, as properties of [`decision`].

use std::collections::BTreeSet;

use super::Decision::{Proceed, Refuse, Replace, Supersede, Wait};
use super::{Action, Decision, Stage, decision};

/// The actions that the cluster starts without a user.
const AUTOMATIC: [Action; 5] = [
    Action::Sync,
    Action::ImageUpdate,
    Action::AutomaticRollback,
    Action::TimeoutRollback,
    Action::Backup,
];

#[track_caller]
fn assert_decisions(actions: &[Action], stages: &[Stage], allowed: &[Decision]) {
    for &action in actions {
        for &stage in stages {
            let decided = decision(action, stage);
            assert!(allowed.contains(&decided), "{action:?} during {stage:?}: {decided:?}");
        }
    }
}

#[test]
fn lists_have_each_action_and_stage_once_and_in_order() {
    assert!(Action::ALL.iter().enumerate().all(|(index, action)| *action as usize == index));
    assert!(Stage::ALL.iter().enumerate().all(|(index, stage)| *stage as usize == index));
}

#[test]
fn only_an_explicit_request_or_a_time_limit_interrupts_a_migration_or_dump() {
    let interrupting = [
        Action::Stop,
        Action::Rollback,
        Action::Remove,
        Action::Restore,
        Action::VolumeRestore,
        Action::TimeoutRollback,
    ];
    assert_decisions(&interrupting, &[Stage::Migration], &[Supersede]);
    assert_decisions(&interrupting, &[Stage::Dump], &[Replace]);

    let mut others = Action::ALL.to_vec();
    others.retain(|action| !interrupting.contains(action) && *action != Action::Start);
    assert_decisions(&others, &[Stage::Migration, Stage::Dump], &[Wait, Refuse]);
}

#[test]
fn dump_does_not_start_while_its_database_is_replaced() {
    let stages = [Stage::Rollout, Stage::SlowRollout, Stage::ServiceUpdate, Stage::Start];
    assert_decisions(&[Action::Backup, Action::VolumeBackup], &stages, &[Wait]);
}

#[test]
fn repair_replaces_an_automatic_operation_and_never_the_reverse() {
    let stages = [Stage::Dump, Stage::Capture, Stage::Upload, Stage::Rollout, Stage::Build];
    assert_decisions(&[Action::Restore], &stages, &[Replace, Supersede]);
    assert_decisions(&[Action::Rollback], &stages, &[Replace, Supersede, Proceed]);
    assert_decisions(&AUTOMATIC, &[Stage::Restore], &[Wait, Refuse]);
}

#[test]
fn fix_waits_for_no_failing_rollout_upload_or_transfer() {
    let fixes = [Action::Deploy, Action::Sync, Action::Rollback, Action::Update, Action::Start];
    let stages = [Stage::FailingRollout, Stage::Upload, Stage::Transfer, Stage::StuckTransfer];
    assert_decisions(&fixes, &stages, &[Proceed, Supersede]);
    assert_decisions(&fixes, &[Stage::SlowRollout, Stage::FailingUpdate], &[Proceed, Supersede]);
    assert_decisions(&[Action::Deploy], &[Stage::Rollout], &[Supersede]);
}

#[test]
fn stop_and_removal_are_never_delayed_or_refused() {
    assert_decisions(&[Action::Stop, Action::Remove], &Stage::ALL, &[Proceed, Supersede, Replace]);
}

#[test]
fn due_backup_goes_before_deploys_but_not_before_repairs() {
    let deploys = [Action::Deploy, Action::Sync, Action::ImageUpdate];
    let repairs = [Action::Rollback, Action::AutomaticRollback, Action::Restore];
    assert_decisions(&deploys, &[Stage::DueBackup], &[Wait]);
    assert_decisions(&repairs, &[Stage::DueBackup], &[Proceed]);
    assert_decisions(&[Action::Backup], &[Stage::FailingRollout, Stage::FailingUpdate], &[Proceed]);
}

#[test]
fn canary_delays_no_backup_and_no_fix() {
    assert_decisions(&[Action::Backup, Action::VolumeBackup], &[Stage::Canary], &[Proceed]);
    let fixes = [Action::Deploy, Action::Sync, Action::Rollback];
    assert_decisions(&fixes, &[Stage::Canary], &[Supersede]);
}

/// Returns the actions with which an operation in `stage` asks before its next step.
fn next_steps(stage: Stage) -> &'static [Action] {
    match stage {
        Stage::Rollout | Stage::SlowRollout | Stage::FailingRollout | Stage::Canary => {
            &[Action::AutomaticRollback, Action::TimeoutRollback]
        }
        Stage::Build => &[Action::Sync],
        Stage::Transfer => &[Action::Move, Action::Update],
        Stage::DueBackup | Stage::QueuedBackup => &[Action::Backup],
        Stage::Removal
        | Stage::Restore
        | Stage::Migration
        | Stage::Dump
        | Stage::Capture
        | Stage::Outage
        | Stage::StuckTransfer
        | Stage::Upload
        | Stage::ServiceUpdate
        | Stage::FailingUpdate
        | Stage::Start => &[],
    }
}

fn waits_for(waiter: Stage, other: Stage) -> bool {
    next_steps(waiter).iter().any(|action| decision(*action, other) == Wait)
}

#[test]
fn running_operations_cannot_wait_for_each_other_in_a_cycle() {
    let mut remaining = BTreeSet::from(Stage::ALL);
    loop {
        let is_free = |stage: &Stage| !remaining.iter().any(|other| waits_for(*stage, *other));
        let Some(free) = remaining.iter().copied().find(is_free) else { break };
        remaining.remove(&free);
    }
    assert!(remaining.is_empty(), "these stages wait in or for a cycle: {remaining:?}");
}
