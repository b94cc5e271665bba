//! The table of conflicts: what a requested operation does about one that is running.
//!
//! Each column matches every [`Action`], so a new action or stage does not compile until all of its
//! pairs are decided. The columns for [standing states](Standing) list only what they restrict.

mod standing;

use shoal_proto::v1::OperationKind;

pub use standing::{Restriction, Standing, restriction};

/// An operation that is requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// A user's deploy.
    Deploy,
    /// The deploy of a commit from Git.
    Sync,
    /// An automatic or requested image update.
    ImageUpdate,
    /// A user's rollback of a stack or a service.
    Rollback,
    /// The leader's rollback of a rollout that has failed.
    AutomaticRollback,
    /// The leader's rollback of a rollout that has exceeded its time limit.
    TimeoutRollback,
    /// Any other change that replaces tasks or reduces their number, such as a restart. The
    /// conversion of a volume asks with this action before it stops the users.
    Update,
    /// The start of stopped services.
    Start,
    /// The stop or removal of services, also by scaling them to 0.
    Stop,
    /// The removal of a stack.
    Remove,
    /// The restore of a stack.
    Restore,
    /// The restore or import of a volume.
    VolumeRestore,
    /// The backup of a volume by a run or a schedule.
    Backup,
    /// A user's backup of one volume.
    VolumeBackup,
    /// The move of volumes. It asks again before it stops their users.
    Move,
    /// The copy of volumes for a clone.
    Clone,
    /// The drain of a node.
    Drain,
    /// The restart of an agent by `ctl cluster upgrade`.
    Upgrade,
}

impl Action {
    /// Every action.
    pub const ALL: [Self; 18] = [
        Self::Deploy,
        Self::Sync,
        Self::ImageUpdate,
        Self::Rollback,
        Self::AutomaticRollback,
        Self::TimeoutRollback,
        Self::Update,
        Self::Start,
        Self::Stop,
        Self::Remove,
        Self::Restore,
        Self::VolumeRestore,
        Self::Backup,
        Self::VolumeBackup,
        Self::Move,
        Self::Clone,
        Self::Drain,
        Self::Upgrade,
    ];

    /// Returns the kind that users see.
    #[must_use]
    pub fn kind(self) -> OperationKind {
        match self {
            Self::Deploy => OperationKind::Deploy,
            Self::Sync => OperationKind::Sync,
            Self::ImageUpdate => OperationKind::ImageUpdate,
            Self::Rollback | Self::AutomaticRollback | Self::TimeoutRollback => {
                OperationKind::Rollback
            }
            Self::Update => OperationKind::Update,
            Self::Start => OperationKind::Start,
            Self::Stop => OperationKind::Stop,
            Self::Remove => OperationKind::Removal,
            Self::Restore | Self::VolumeRestore => OperationKind::Restore,
            Self::Backup | Self::VolumeBackup => OperationKind::Backup,
            Self::Move => OperationKind::Move,
            Self::Clone => OperationKind::Clone,
            Self::Drain => OperationKind::Drain,
            Self::Upgrade => OperationKind::Upgrade,
        }
    }
}

/// The step that a running operation has reached. A waiter names the first stage that delays it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The stack is being removed.
    Removal,
    /// The stack is being restored, and its data is not yet current.
    Restore,
    /// A migration's task is running.
    Migration,
    /// A backup runs a dump command.
    Dump,
    /// A backup makes its local copy, for which it pauses or stops the volume's users.
    Capture,
    /// A move, conversion, import, restore or copy keeps the volume's users stopped.
    Outage,
    /// Such an operation copies data while the users run.
    Transfer,
    /// Such an operation has committed, but its node cannot put the copy in place.
    StuckTransfer,
    /// A backup no longer needs the volume's users.
    Upload,
    /// The services of a deploy, rollback or image update converge.
    Rollout,
    /// A rollout has a task that has awaited its ports, its health or a dependency for 20 seconds,
    /// a task that listens on the wrong port, or an update that is held on suspicion.
    SlowRollout,
    /// A rollout has a task that has failed or has no node, or has lasted for 10 minutes.
    FailingRollout,
    /// A rollout only waits for its canaries.
    Canary,
    /// A sync fetches its commit or builds its images.
    Build,
    /// A service is updated outside a rollout.
    ServiceUpdate,
    /// Such an update is failing as a rollout would, or awaits a failed migration or a canary.
    FailingUpdate,
    /// A service restarts, or a user has just started it.
    Start,
    /// A backup has waited for the stack's rollouts for so long that it goes next.
    DueBackup,
    /// A backup run, or a volume's scheduled backup that waits.
    QueuedBackup,
}

impl Stage {
    /// Every stage.
    pub const ALL: [Self; 19] = [
        Self::Removal,
        Self::Restore,
        Self::Migration,
        Self::Dump,
        Self::Capture,
        Self::Outage,
        Self::Transfer,
        Self::StuckTransfer,
        Self::Upload,
        Self::Rollout,
        Self::SlowRollout,
        Self::FailingRollout,
        Self::Canary,
        Self::Build,
        Self::ServiceUpdate,
        Self::FailingUpdate,
        Self::Start,
        Self::DueBackup,
        Self::QueuedBackup,
    ];
}

/// The response of a requested operation to a running operation with an overlapping scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Both run.
    Proceed,
    /// The request goes ahead, and its own changes end or take over the running operation.
    Supersede,
    /// The running operation is canceled first, and its result names the request.
    Replace,
    /// The request waits, and fails after [`super::WAIT_TIMEOUT`].
    Wait,
    /// The request fails with a message that names the running operation.
    Refuse,
}

/// Returns what `action` does about an operation in `stage`.
#[must_use]
pub fn decision(action: Action, stage: Stage) -> Decision {
    match stage {
        Stage::Removal => during_removal(action),
        Stage::Restore => during_restore(action),
        Stage::Migration => during_migration(action),
        Stage::Dump => during_dump(action),
        Stage::Capture => during_capture(action),
        Stage::Outage => during_outage(action),
        Stage::Transfer => during_transfer(action),
        Stage::StuckTransfer => during_stuck_transfer(action),
        Stage::Upload => during_upload(action),
        Stage::Rollout => during_rollout(action),
        Stage::SlowRollout => during_slow_rollout(action),
        Stage::FailingRollout => during_failing_rollout(action),
        Stage::Canary => during_canary(action),
        Stage::Build => during_build(action),
        Stage::ServiceUpdate => during_service_update(action),
        Stage::FailingUpdate => during_failing_update(action),
        Stage::Start => during_start(action),
        Stage::DueBackup => during_due_backup(action),
        Stage::QueuedBackup => Decision::Proceed,
    }
}

/// Nothing may be written to a stack that is going away.
fn during_removal(action: Action) -> Decision {
    match action {
        Action::Deploy
        | Action::Sync
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Restore => Decision::Refuse,
        Action::ImageUpdate => Decision::Wait,
        Action::Update
        | Action::Start
        | Action::Stop
        | Action::Remove
        | Action::VolumeRestore
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Proceed,
    }
}

/// The restore is an operator's repair, so nothing automatic ends it. A rollback would afterwards
/// return to another revision than the user meant.
fn during_restore(action: Action) -> Decision {
    match action {
        Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Restore
        | Action::VolumeRestore
        | Action::VolumeBackup => Decision::Refuse,
        Action::Deploy
        | Action::Sync
        | Action::ImageUpdate
        | Action::Update
        | Action::Start
        | Action::Backup
        | Action::Move
        | Action::Clone
        | Action::Upgrade => Decision::Wait,
        Action::Remove => Decision::Supersede,
        Action::Stop | Action::Drain => Decision::Proceed,
    }
}

/// Only an explicit request or a time limit interrupts a migration.
fn during_migration(action: Action) -> Decision {
    match action {
        Action::Deploy
        | Action::Sync
        | Action::ImageUpdate
        | Action::AutomaticRollback
        | Action::Update
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Wait,
        Action::Rollback
        | Action::TimeoutRollback
        | Action::Stop
        | Action::Remove
        | Action::Restore
        | Action::VolumeRestore => Decision::Supersede,
        Action::Start => Decision::Proceed,
    }
}

/// Decides as during a capture. A superseded dump is canceled, so that it does not count as failed.
fn during_dump(action: Action) -> Decision {
    match action {
        Action::VolumeBackup => Decision::Refuse,
        Action::Deploy
        | Action::Sync
        | Action::ImageUpdate
        | Action::AutomaticRollback
        | Action::Update
        | Action::Backup
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Wait,
        Action::Rollback
        | Action::TimeoutRollback
        | Action::Stop
        | Action::Remove
        | Action::Restore
        | Action::VolumeRestore => Decision::Replace,
        Action::Start => Decision::Proceed,
    }
}

/// A stop does not harm a capture, and a start takes effect after it.
fn during_capture(action: Action) -> Decision {
    match action {
        Action::VolumeBackup => Decision::Refuse,
        Action::Deploy
        | Action::Sync
        | Action::ImageUpdate
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Update
        | Action::Backup
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Wait,
        Action::Rollback | Action::Restore | Action::VolumeRestore => Decision::Replace,
        Action::Start | Action::Stop | Action::Remove => Decision::Proceed,
    }
}

/// A rollout could not converge without the volume's users.
fn during_outage(action: Action) -> Decision {
    match action {
        Action::Restore
        | Action::VolumeRestore
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone => Decision::Refuse,
        Action::Deploy
        | Action::Sync
        | Action::ImageUpdate
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Backup
        | Action::Upgrade => Decision::Wait,
        Action::Rollback
        | Action::Update
        | Action::Start
        | Action::Stop
        | Action::Remove
        | Action::Drain => Decision::Proceed,
    }
}

/// A transfer can take hours, so it delays no fix.
fn during_transfer(action: Action) -> Decision {
    match action {
        Action::Restore
        | Action::VolumeRestore
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone => Decision::Refuse,
        Action::ImageUpdate | Action::Backup | Action::Upgrade => Decision::Wait,
        Action::Deploy
        | Action::Sync
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Update
        | Action::Start
        | Action::Stop
        | Action::Remove
        | Action::Drain => Decision::Proceed,
    }
}

/// The operator may give up the copy, which cannot be read.
fn during_stuck_transfer(action: Action) -> Decision {
    match action {
        Action::VolumeBackup | Action::Move | Action::Clone => Decision::Refuse,
        Action::ImageUpdate | Action::Backup => Decision::Wait,
        Action::Restore | Action::VolumeRestore => Decision::Supersede,
        Action::Deploy
        | Action::Sync
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Update
        | Action::Start
        | Action::Stop
        | Action::Remove
        | Action::Drain
        | Action::Upgrade => Decision::Proceed,
    }
}

/// A volume has one operation at a time, but an upload delays no fix.
fn during_upload(action: Action) -> Decision {
    match action {
        Action::VolumeBackup => Decision::Refuse,
        Action::Backup | Action::Move | Action::Upgrade => Decision::Wait,
        Action::Restore | Action::VolumeRestore => Decision::Replace,
        Action::Deploy
        | Action::Sync
        | Action::ImageUpdate
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Update
        | Action::Start
        | Action::Stop
        | Action::Remove
        | Action::Clone
        | Action::Drain => Decision::Proceed,
    }
}

/// A rollout may still run a migration, and would fail if its services were stopped. A restore
/// cancels it, so that no automatic rollback follows.
fn during_rollout(action: Action) -> Decision {
    match action {
        Action::Sync
        | Action::ImageUpdate
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Upgrade => Decision::Wait,
        Action::Restore => Decision::Replace,
        Action::Deploy
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Stop
        | Action::Remove => Decision::Supersede,
        Action::Update | Action::Start | Action::VolumeRestore | Action::Drain => Decision::Proceed,
    }
}

/// A commit may be the fix. The rest still waits, because a migration may yet follow.
fn during_slow_rollout(action: Action) -> Decision {
    match action {
        Action::ImageUpdate
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Upgrade => Decision::Wait,
        Action::Restore => Decision::Replace,
        Action::Deploy
        | Action::Sync
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Stop
        | Action::Remove => Decision::Supersede,
        Action::Update | Action::Start | Action::VolumeRestore | Action::Drain => Decision::Proceed,
    }
}

/// Whatever may be the fix goes ahead. An image update would say nothing about its image.
fn during_failing_rollout(action: Action) -> Decision {
    match action {
        Action::ImageUpdate => Decision::Wait,
        Action::Restore => Decision::Replace,
        Action::Deploy
        | Action::Sync
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Stop
        | Action::Remove => Decision::Supersede,
        Action::Update
        | Action::Start
        | Action::VolumeRestore
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Proceed,
    }
}

/// A canary can last for days, so it delays no backup and no fix. An upgrade would restart the
/// proxies that count its answers.
fn during_canary(action: Action) -> Decision {
    match action {
        Action::ImageUpdate | Action::Upgrade => Decision::Wait,
        Action::Restore => Decision::Replace,
        Action::Deploy
        | Action::Sync
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Stop
        | Action::Remove => Decision::Supersede,
        Action::Update
        | Action::Start
        | Action::VolumeRestore
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Drain => Decision::Proceed,
    }
}

/// The commit may have settings that a new image needs. The sync asks again before it deploys.
fn during_build(action: Action) -> Decision {
    match action {
        Action::ImageUpdate => Decision::Wait,
        Action::Sync | Action::Rollback | Action::Remove | Action::Restore => Decision::Supersede,
        Action::Deploy
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Update
        | Action::Start
        | Action::Stop
        | Action::VolumeRestore
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Proceed,
    }
}

/// A newer spec takes over from the update. The update would stop the task that runs a dump.
fn during_service_update(action: Action) -> Decision {
    match action {
        Action::ImageUpdate | Action::Backup | Action::VolumeBackup | Action::Upgrade => {
            Decision::Wait
        }
        Action::Deploy
        | Action::Sync
        | Action::Rollback
        | Action::Update
        | Action::Stop
        | Action::Remove
        | Action::Restore => Decision::Supersede,
        Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Start
        | Action::VolumeRestore
        | Action::Move
        | Action::Clone
        | Action::Drain => Decision::Proceed,
    }
}

/// The update may never end, so it must not keep the data from being saved.
fn during_failing_update(action: Action) -> Decision {
    match action {
        Action::ImageUpdate => Decision::Wait,
        Action::Deploy
        | Action::Sync
        | Action::Rollback
        | Action::Update
        | Action::Stop
        | Action::Remove
        | Action::Restore => Decision::Supersede,
        Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Start
        | Action::VolumeRestore
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Proceed,
    }
}

/// A sync would make the user's command fail, and a dump would find no running database.
fn during_start(action: Action) -> Decision {
    match action {
        Action::Sync | Action::Backup | Action::VolumeBackup => Decision::Wait,
        Action::Deploy
        | Action::ImageUpdate
        | Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Update
        | Action::Start
        | Action::Stop
        | Action::Remove
        | Action::Restore
        | Action::VolumeRestore
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Proceed,
    }
}

/// Frequent deploys must not starve backups. Repairs still go first.
fn during_due_backup(action: Action) -> Decision {
    match action {
        Action::Deploy | Action::Sync | Action::ImageUpdate => Decision::Wait,
        Action::Rollback
        | Action::AutomaticRollback
        | Action::TimeoutRollback
        | Action::Update
        | Action::Start
        | Action::Stop
        | Action::Remove
        | Action::Restore
        | Action::VolumeRestore
        | Action::Backup
        | Action::VolumeBackup
        | Action::Move
        | Action::Clone
        | Action::Drain
        | Action::Upgrade => Decision::Proceed,
    }
}

#[cfg(test)]
mod tests;
