//! Deploys the revision of a restore and starts the stack.

use std::sync::Arc;

use prost::Message;
use shoal_proto::v1::{
    RegistryAuth, RunState, StackRestore, StackRestorePlan, StackRestoreState, StackSpec,
};

use super::{RestoreError, services};
use crate::access::Policy;
use crate::clock_random::Context;
use crate::deploy::{DeploySummary, deploy_stack};
use crate::image::registry_auth;
use crate::orchestrator::finished_work;
use crate::orchestrator::run_state::with_state;
use crate::rules::lookup;
use crate::stack::{self, Action, Commit, rollout};
use crate::store::{Changes, Restore, Stack, Store};
use crate::volume_operation::Batch;

/// Marks the services in a plan that had completed when the backup was taken. It is never deployed.
pub(super) const COMPLETE_LABEL: &str = "shoal.restore.complete";

/// Returns the changes that end a restore, except those to its volumes.
pub(super) fn finish(
    store: &Store,
    restore: &Restore,
    plan: &StackRestorePlan,
    batch: &Batch<'_>,
    context: &mut Context<'_>,
) -> Result<Changes, RestoreError> {
    let mut status = restore.status.clone();
    let mut changes = deploy(store, &status, plan, context)?;
    status.set_state(StackRestoreState::Committed);
    let rollout = changes.stack_mut().and_then(|stack| stack.rollout.as_ref());
    status.rollout = rollout.map_or(0, |rollout| rollout.number);
    for (name, result) in batch.operations().flat_map(|operation| &operation.results) {
        status.warnings.extend(result.warnings.iter().map(|warning| format!("{name}: {warning}")));
    }
    changes.update(context, Restore { status, plan: None, ..restore.clone() });
    Ok(changes)
}

/// Returns the changes that start the stack in the restored revision, with the permissions of the
/// user who requested the restore. They write no volume record.
pub(super) fn deploy(
    store: &Store,
    status: &StackRestore,
    plan: &StackRestorePlan,
    context: &mut Context<'_>,
) -> Result<Changes, RestoreError> {
    let mut changes = Changes::default();
    let author = plan.author.as_ref();
    if let Some(spec) = &plan.spec {
        let summary = deploy_revision(store, spec, plan, context, &mut changes)?;
        let action = Action::Restore { backup: &status.backup };
        let commit = Commit { stack: &spec.name, action, source: plan.source.as_ref(), author };
        stack::commit(store, commit, &summary, context, &mut changes)?;
    } else {
        changes.update(context, Stack::clone(lookup::stack(store, &status.stack)?));
        for service in services(store, &status.stack) {
            changes.update(context, with_state(store, service, RunState::Started, context));
        }
        let summary = DeploySummary::default();
        rollout::begin_after_restore(store, &summary, author, context, &mut changes)?;
    }

    if let Some(access) = &plan.access {
        let user = plan.author.as_ref().map_or("", |author| &author.user);
        Policy::new(store, access).for_user(user).authorize_changes(&mut changes)?;
    }
    Ok(changes)
}

fn deploy_revision(
    store: &Store,
    spec: &StackSpec,
    plan: &StackRestorePlan,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<DeploySummary, RestoreError> {
    let mut unmarked = spec.clone();
    let specs = unmarked.services.iter_mut().flat_map(|service| &mut service.spec);
    let complete: Vec<String> = specs
        .filter_map(|service| service.labels.remove(COMPLETE_LABEL).map(|_| service.name.clone()))
        .collect();

    let summary = deploy_stack(store, unmarked, true, context, changes)?;
    for name in complete {
        let Some(new) = changes.service_mut(&name) else { continue };
        let unchanged = store.service(new.id).filter(|old| old.spec_version == new.spec_version);
        if !unchanged.is_some_and(|old| finished_work::is_complete(store, old)) {
            finished_work::skip(new, context);
        }
    }

    // The next deploy must not take services from other compose files for deleted services.
    if let Some(stack) = changes.stack_mut() {
        let declared = &mut Arc::make_mut(&mut stack.spec).services;
        declared.retain(|service| {
            service.spec.iter().all(|spec| !plan.undeclared.contains(&spec.name))
        });
    }

    // An existing service keeps its login, which is more likely to be valid.
    for name in &summary.created {
        if let Some(new) = changes.service_mut(name) {
            crate::rules::image_policy::reject_latest(new, context);
        }
        let login = plan.logins.get(name).and_then(|data| RegistryAuth::decode(&data[..]).ok());
        registry_auth::set_for_service(store, name, login.as_ref(), context, changes);
    }
    Ok(summary)
}
