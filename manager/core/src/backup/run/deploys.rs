//! Keeps a run from silently saving data that a deploy has only partly migrated.

use shoal_proto::api::time::system_time;
use shoal_proto::v1::BackupRun;
use shoal_proto::v1::StackRolloutState::{RolledBack, Succeeded};

use crate::conflict;
use crate::orchestrator::canary;
use crate::store::{Stack, Store};

/// Returns whether a deploy of `stack` may now migrate data that a backup is still reading.
pub(super) fn may_migrate(store: &Store, stack: &Stack) -> bool {
    let is_deploying = stack.rollout.as_ref().is_some_and(|rollout| rollout.is_active());
    let mut services = store.stack_services(stack.id);
    is_deploying
        && canary::resting_since(store, stack).is_none()
        && services.any(|service| conflict::is_migration(stack, service))
}

fn partly_migrated(name: &str) -> String {
    format!("a deploy of {name} had not completed, so the saved data may be partly migrated")
}

/// Records that the run's data of the stack `name` may be partly migrated, with one warning.
pub(super) fn record(run: &mut BackupRun, name: &str) {
    if !is_recorded(run, name) {
        run.partly_migrated_stacks.push(name.to_owned());
        run.warnings.push(partly_migrated(name));
    }
}

fn is_recorded(run: &BackupRun, name: &str) -> bool {
    run.partly_migrated_stacks.iter().any(|stack| stack == name)
}

/// Returns a warning if `run` saved a volume of `stack` during a deploy, or after a failed deploy.
pub(crate) fn warning(store: &Store, run: &BackupRun, stack: &Stack) -> Option<String> {
    let name = &stack.spec.name;
    let warning = partly_migrated(name);
    if is_recorded(run, name) {
        return Some(warning);
    }

    let rollout = stack.rollout.as_ref()?;
    let began = system_time(&rollout.started_at?);
    let completed = rollout.ended_at.filter(|_| matches!(rollout.state(), Succeeded | RolledBack));
    // The migrations have completed before a canary starts.
    let resting = canary::resting_since(store, stack).filter(|_| rollout.is_active());
    let completed = completed.as_ref().map(system_time).or(resting);

    let own = run.volumes.iter().filter(|entry| entry.revisions.contains_key(name));
    let mut times = own.filter_map(|entry| entry.started_at.as_ref().map(system_time));
    let is_affected = times.any(|at| at >= began && completed.is_none_or(|end| at < end));
    is_affected.then_some(warning)
}
