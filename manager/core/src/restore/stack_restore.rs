//! Returns a stack to a backup (docs/internals/backups.md#restoring-a-stack).
//!
//! The nodes download the volumes and load the dumps while the stack runs. The leader then stops the
//! stack, and one change set makes all new copies and the backup's revision current. Any failure
//! before that commit leaves the stack as it was. The start that follows is an ordinary rollout.
//!
//! A restore that keeps the present data takes the same steps without any volume.

mod commit;
mod constraints;
mod present_data;
mod records;
mod start;
#[cfg(test)]
pub(crate) mod tests;
mod unsaved;

use std::cmp::Reverse;
use std::sync::Arc;

use shoal_proto::v1::{
    Operation, RunState, StackRestorePlan, StackRestoreState, StackRolloutState, VolumePhase,
};

pub use start::{Requester, start};

use crate::access::Denied;
use crate::clock_random::Context;
use crate::consequence::ConsentRequired;
use crate::deploy::DeployError;
use crate::orchestrator::run_state::{remaining, with_state};
use crate::rules::lookup::LookupError;
use crate::store::{Changes, Conflict, Object, Restore, Service, Store};
use crate::volume_operation::{Batch, OperationError, epoch};

/// Number of ended restores that are kept, so that clients can read their results.
const MAX_RESULTS: usize = 32;

/// The reason why a stack's restore is refused or abandoned.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum RestoreError {
    #[error("cannot restore the stack during {}", .0.title_with_remedy())]
    InProgress(Box<Operation>),
    #[error("{0}")]
    Canceled(String),
    #[error("{0} in the meantime")]
    Superseded(String),
    #[error(
        "the backup of {0} is a dump, and no service of the restored revision has a command to load \
         it; add a \"load\" command to x-shoal-backup and deploy the stack, then restore it"
    )]
    NoLoad(String),
    #[error(
        "{volume} now belongs to service {service} of another stack; remove that service first, \
         or restore a copy as a clone (\"ctl stack clone --at\")"
    )]
    Taken { volume: String, service: String },
    #[error(
        "{0}; name the node that replaces a lost node (--node), or change the service's constraints"
    )]
    Unplaced(OperationError),
    #[error(
        "there is no revision to restore, because the cluster has no backup policy; deploy the \
         stack from its files instead"
    )]
    NoRevision,
    #[error(
        "there is no present data to keep in {0}; restore the stack with its data instead of \
         keeping it (--keep-data), or first restore that volume (\"ctl volume restore\")"
    )]
    DataGone(String),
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

/// Abandons the stack's restore for `reason`, unless it has committed. Returns notes for the user.
pub(crate) fn cancel(
    store: &Store,
    stack: &str,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let Some(restore) = store.latest_restore(stack) else { return Vec::new() };
    let Some(plan) = &restore.plan else { return Vec::new() };
    let error = RestoreError::Canceled(reason.to_owned());
    changes.append(abandon(store, restore, plan, &error, context));

    let mut notes = vec![format!("stack {stack} keeps its previous data and revision")];
    if !plan.stopped.is_empty() {
        notes.push("the services that the restore has stopped start again".to_owned());
    }

    // The restore may have replaced a deploy, and with it the automatic rollback.
    let rollout = store.stack_by_name(stack).and_then(|found| found.rollout.as_ref());
    let failed = rollout.filter(|rollout| rollout.state() == StackRolloutState::Failed);
    if failed.is_some_and(|failed| failed.previous_revision != 0 && failed.restored_revision == 0) {
        notes.push(format!(
            "the latest deploy has not succeeded and is not rolled back; to undo it, roll back \
             (\"ctl stack rollback {stack}\")"
        ));
    }
    notes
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
        } else {
            batch.advance(store, context, &mut changes)?;
        }
    }
    Ok(changes)
}

/// Checks that no later request contradicts the restore. The table of conflicts lets only a removal
/// through, but stored state may have others.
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
        return Err(RestoreError::Canceled(volume_cancellation(store, &status.id)));
    }

    let name = &status.stack;
    let (stack_id, revision) = version(store, name);
    if stack_id.is_empty() && !plan.stack_id.is_empty() {
        return Err(RestoreError::Canceled(format!("replaced by the removal of stack {name}")));
    }
    if (&stack_id, revision) != (&plan.stack_id, plan.stack_revision) {
        return Err(RestoreError::Superseded(describe_revision(store, name)));
    }

    let started = services(store, name).find(|service| service.run.state() != RunState::Stopped);
    if let Some(service) = started.filter(|_| status.state() == StackRestoreState::Stopping) {
        return Err(RestoreError::Superseded(format!("service {} was started", service.spec.name)));
    }
    Ok(())
}

/// Returns the reason with which a volume operation of the restore `id` was canceled.
fn volume_cancellation(store: &Store, id: &str) -> String {
    let mut operations = store.volumes().flat_map(|volume| volume.operations());
    let canceled =
        operations.find(|operation| operation.batch == id && !operation.cancellation.is_empty());
    canceled.map_or_else(|| "canceled".to_owned(), |operation| operation.cancellation.clone())
}

/// Names the request that has created the stack's latest revision.
fn describe_revision(store: &Store, name: &str) -> String {
    let Some(revision) = store.latest_revision(name) else {
        return format!("stack {name} was deployed");
    };
    let author = revision.author.as_ref().map(|author| format!(" by {}", author.user));
    let (number, author) = (revision.id.number, author.unwrap_or_default());
    format!("stack {name} got revision {number} ({}{author})", revision.origin)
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
    if matches!(error, RestoreError::Canceled(_)) {
        status.cancellation.clone_from(&status.error);
    }

    let error = match error {
        RestoreError::Canceled(reason) => OperationError::Cancellation(reason.clone()),
        _ => OperationError::Step(status.error.clone()),
    };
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
