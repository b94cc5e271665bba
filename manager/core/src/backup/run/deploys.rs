//! Keeps a run from silently saving data that a deploy has only partly migrated.

use shoal_proto::api::time::system_time;
use shoal_proto::v1::BackupRun;
use shoal_proto::v1::StackRolloutState::{RolledBack, Succeeded};

use crate::conflict;
use crate::store::{Stack, Store};

/// Returns a warning if a deploy of `stack` may now migrate data that a backup is still reading.
pub(super) fn warning_while_reading(store: &Store, stack: &Stack) -> Option<String> {
    let is_deploying = stack.rollout.as_ref().is_some_and(|rollout| rollout.is_active());
    let mut services = store.stack_services(stack.id);
    let may_migrate =
        is_deploying && services.any(|service| conflict::is_migration(stack, service));
    may_migrate.then(|| partly_migrated(stack))
}

fn partly_migrated(stack: &Stack) -> String {
    let name = &stack.spec.name;
    format!("a deploy of {name} had not completed, so the saved data may be partly migrated")
}

/// Adds `warning` to the run, unless it is already there.
pub(super) fn add_warning(warnings: &mut Vec<String>, warning: Option<String>) {
    if let Some(warning) = warning.filter(|warning| !warnings.contains(warning)) {
        warnings.push(warning);
    }
}

/// Returns a warning if `run` saved a volume of `stack` during a deploy, or after a failed deploy.
pub(crate) fn warning(run: &BackupRun, stack: &Stack) -> Option<String> {
    let warning = partly_migrated(stack);
    if run.warnings.contains(&warning) {
        return Some(warning);
    }

    let rollout = stack.rollout.as_ref()?;
    let name = &stack.spec.name;
    let began = system_time(&rollout.started_at?);
    let completed = rollout.ended_at.filter(|_| matches!(rollout.state(), Succeeded | RolledBack));

    let own = run.volumes.iter().filter(|entry| entry.revisions.contains_key(name));
    let mut times = own.filter_map(|entry| entry.started_at.as_ref().map(system_time));
    let is_affected =
        times.any(|at| at >= began && completed.is_none_or(|end| at < system_time(&end)));
    is_affected.then_some(warning)
}
