//! Keeps a run from silently saving data that a deploy has only partly migrated.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::BackupRun;
use shoal_proto::v1::StackRolloutState::{InProgress, RolledBack, RollingBack, Succeeded};

use crate::store::Stack;

/// Age of a deploy after which it no longer delays a backup.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns whether the backups of a stack's volumes wait for its deploy.
pub(super) fn is_awaited(stack: &Stack, now: SystemTime) -> bool {
    stack.rollout.as_ref().is_some_and(|rollout| {
        matches!(rollout.state(), InProgress | RollingBack)
            && rollout.started_at.is_some_and(|at| abs_diff(now, system_time(&at)) < DEPLOY_TIMEOUT)
    })
}

/// Returns a warning if `run` saved a volume of `stack` during a deploy, or after a failed deploy.
pub(crate) fn warning(run: &BackupRun, stack: &Stack) -> Option<String> {
    let rollout = stack.rollout.as_ref()?;
    let name = &stack.spec.name;
    let began = system_time(&rollout.started_at?);
    let completed = rollout.ended_at.filter(|_| matches!(rollout.state(), Succeeded | RolledBack));

    let own = run.volumes.iter().filter(|entry| entry.revisions.contains_key(name));
    let mut times = own.filter_map(|entry| entry.started_at.as_ref().map(system_time));
    times.any(|at| at >= began && completed.is_none_or(|end| at < system_time(&end))).then(|| {
        format!("a deploy of {name} had not completed, so the saved data may be partly migrated")
    })
}
