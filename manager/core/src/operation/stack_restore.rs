//! Returns a stack to a backup (docs/internals/decisions/0094).
//!
//! The nodes download the volumes and load the dumps while the stack runs. The leader then stops the
//! stack, and one change set makes all new copies and the backup's revision current. Any failure
//! before that commit leaves the stack as it was. The start that follows is an ordinary rollout.
//!
//! A restore that keeps the present data takes the same steps without any volume.

mod commit;
mod constraints;
mod present_data;
mod start;
#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Reverse;
use std::sync::Arc;

use shoal_proto::v1::{RunState, StackRestorePlan, StackRestoreState, VolumePhase};

pub use start::{Requester, start};

use crate::access::Denied;
use crate::clock_random::Context;
use crate::consequence::ConsentRequired;
use crate::deploy::DeployError;
use crate::orchestrator::run_state::{remaining, with_state};
use crate::rules::lookup::LookupError;
use crate::rules::version::UpgradeRequired;
use crate::store::{Changes, Conflict, Object, Restore, Service, Store};
use crate::volume_operation::{Batch, OperationError, epoch};

/// Number of ended restores that are kept, so that clients can read their results.
const MAX_RESULTS: usize = 32;

/// The reason why a stack's restore is refused or abandoned.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum RestoreError {
    #[error("a restore of stack {0} is already in progress")]
    InProgress(String),
    #[error("the stack was deployed, started or removed by another request")]
    Superseded,
    #[error(
        "the backup of {0} is a dump, and no service of the restored revision has a command to load \
         it; add \"load\" beside \"dump\" in x-shoal-backup and deploy the stack, then restore it"
    )]
    NoLoad(String),
    #[error(
        "{volume} now belongs to service {service} of another stack; remove that service first, or \
         restore a copy with \"ctl stack clone --at\""
    )]
    Taken { volume: String, service: String },
    #[error(
        "{0}; name the node that replaces a lost node with --node, or change the service's constraints"
    )]
    Unplaced(OperationError),
    #[error(
        "there is no revision to restore, because the cluster has no backup policy; deploy the \
         stack from its files instead"
    )]
    NoRevision,
    #[error(
        "there is no present data to keep in {0}; restore the stack without --keep-data, or first \
         restore that data with \"ctl volume restore\""
    )]
    DataGone(String),
    #[error("cannot use --keep-data: {0}")]
    Upgrade(#[from] UpgradeRequired),
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Operation(#[from] OperationError),
    #[error("cannot deploy the backup's revision: {0}")]
    Deploy(#[from] DeployError),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Consent(#[from] ConsentRequired),
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

/// Returns the changes that advance at most one restore by one step.
pub fn reconcile(store: &Store, context: &mut Context<'_>) -> Changes {
    for restore in store.restores() {
        let Some(plan) = &restore.plan else { continue };
        let changes = advance(store, restore, plan, context)
            .unwrap_or_else(|error| abandon(store, restore, plan, &error, context));
        if !changes.is_empty() {
            return changes;
        }
    }

    let mut ended: Vec<_> = store.restores().filter(|restore| restore.plan.is_none()).collect();
    ended.sort_by_key(|restore| Reverse(restore.meta.version));
    let mut changes = Changes::default();
    for old in ended.into_iter().skip(MAX_RESULTS) {
        changes.delete(&Object::Restore(Arc::clone(old)));
    }
    changes
}

/// Returns the changes for a restore's next step: stopping the stack once the downloads are
/// complete, and committing once its tasks have stopped.
fn advance(
    store: &Store,
    restore: &Restore,
    plan: &StackRestorePlan,
    context: &mut Context<'_>,
) -> Result<Changes, RestoreError> {
    let batch = Batch::find(store, &restore.status.id);
    let mut changes = Changes::default();
    check_undisturbed(store, restore, plan, &batch)?;
    if !batch.poll(store, context, &mut changes)? {
        return Ok(changes);
    }

    let name = &restore.status.stack;
    if restore.status.state() == StackRestoreState::Downloading {
        // A dry run, so that nothing is stopped for a revision that can no longer be deployed.
        commit::deploy_unattended(store, &restore.status, plan, context)?;
        let mut next = restore.clone();
        next.status.set_state(StackRestoreState::Stopping);
        for service in
            services(store, name).filter(|service| service.run.state() != RunState::Stopped)
        {
            next.plan.get_or_insert_default().stopped.push(service.id.to_string());
            changes.update(context, with_state(store, service, RunState::Stopped, context));
        }
        changes.update(context, next);
    } else if services(store, name).all(|service| remaining(store, service).next().is_none()) {
        if batch.operations().all(|operation| operation.phase() == VolumePhase::Stopping) {
            changes = commit::finish(store, restore, plan, &batch, context)?;
        }
        batch.advance(store, context, &mut changes)?;
    }
    Ok(changes)
}

/// Checks that no later request contradicts the restore.
fn check_undisturbed(
    store: &Store,
    restore: &Restore,
    plan: &StackRestorePlan,
    batch: &Batch<'_>,
) -> Result<(), RestoreError> {
    let status = &restore.status;
    if plan.epoch != epoch(store) {
        return Err(OperationError::ClusterRestored.into());
    }
    let has_all_operations = status
        .volumes
        .iter()
        .all(|volume| batch.operations().any(|operation| operation.id == volume.operation_id));
    if !has_all_operations {
        return Err(OperationError::Canceled.into());
    }

    let is_started = status.state() == StackRestoreState::Stopping
        && services(store, &status.stack).any(|service| service.run.state() != RunState::Stopped);
    let has_changed = version(store, &status.stack) != (plan.stack_id.clone(), plan.stack_revision);
    if is_started || has_changed {
        return Err(RestoreError::Superseded);
    }
    Ok(())
}

/// Returns the changes that discard the downloaded data and start what the restore has stopped.
fn abandon(
    store: &Store,
    restore: &Restore,
    plan: &StackRestorePlan,
    error: &RestoreError,
    context: &Context<'_>,
) -> Changes {
    let mut status = restore.status.clone();
    let mut changes = Changes::default();
    status.set_state(StackRestoreState::Failed);
    status.error = error.to_string();
    let error = OperationError::Step(status.error.clone());
    Batch::find(store, &status.id).abandon(&error, context, &mut changes);

    for service in services(store, &status.stack).filter(|service| service.is_stopped()) {
        if plan.stopped.contains(&service.id.to_string()) {
            changes.update(context, with_state(store, service, RunState::Started, context));
        }
    }
    changes.update(context, Restore { status, plan: None, ..restore.clone() });
    changes
}

/// Returns the ID and the revision of a stack, which are empty if it was removed.
fn version(store: &Store, name: &str) -> (String, u64) {
    let stack = store.stack_by_name(name).filter(|stack| !stack.removing);
    stack.map(|stack| (stack.id.to_string(), stack.revision)).unwrap_or_default()
}

fn services<'a>(store: &'a Store, name: &str) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
    let stack = store.stack_by_name(name).filter(|stack| !stack.removing);
    let all = stack.into_iter().flat_map(move |stack| store.stack_services(stack.id));
    all.filter(|service| !service.removing)
}
