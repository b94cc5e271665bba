//! Deploys the revision of a restore and starts the stack.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;
use shoal_proto::v1::{
    Consequence, ConsequenceKind, RegistryAuth, RunState, StackRestore, StackRestorePlan,
    StackRestoreState, StackSpec,
};

use super::{RestoreError, records, services, unsaved};
use crate::access::Policy;
use crate::clock_random::Context;
use crate::consequence::{self, ConsentRequired};
use crate::deploy::{DeployError, DeploySummary, WriterOptions, check_writers, deploy_stack};
use crate::git_source;
use crate::image::registry_auth;
use crate::orchestrator::finished_work;
use crate::orchestrator::run_state::with_state;
use crate::rules::lookup;
use crate::stack::history::imposed;
use crate::stack::{self, Action, Commit, history, rollout};
use crate::store::{Changes, Object, Restore, Stack, Store};
use crate::volume_operation::Batch;

/// Marks the services in a plan that had completed when the backup was taken. Its value is the time
/// of the completion. It is never deployed.
pub(super) const COMPLETE_LABEL: &str = "shoal.restore.complete";
/// Carries the imposed constraints of the backup's stack in a plan's services, one per line. It is
/// never deployed.
pub(super) const IMPOSED_LABEL: &str = "shoal.restore.imposed-constraints";

/// Returns the changes that end a restore, and make its data and its revision current.
pub(super) fn finish(
    store: &Store,
    restore: &Restore,
    plan: &StackRestorePlan,
    batch: &Batch<'_>,
    context: &mut Context<'_>,
) -> Result<Changes, RestoreError> {
    let mut status = restore.status.clone();
    let (mut changes, warnings) = deploy_unattended(store, &status, plan, context)?;
    add_warnings(&mut status, warnings);
    status.warnings.extend(suspend_source(store, &restore.status, plan, context, &mut changes));
    status.set_state(StackRestoreState::Committed);
    let rollout = changes.stack_mut().and_then(|stack| stack.rollout.as_ref());
    status.rollout = rollout.map_or(0, |rollout| rollout.number);
    for (name, result) in batch.operations().flat_map(|operation| &operation.results) {
        status.warnings.extend(result.warnings.iter().map(|warning| format!("{name}: {warning}")));
    }

    batch.advance(store, context, &mut changes)?;
    records::bind_anonymous_mounts(store, plan, context, &mut changes);
    status.missing_data = unsaved::hold(store, plan, context, &mut changes);
    changes.update(context, Restore { status, plan: None, ..restore.clone() });
    Ok(changes)
}

/// Suspends the stack's Git source, whose next sync would undo the restore. Returns a warning,
/// unless the source was already suspended.
fn suspend_source(
    store: &Store,
    status: &StackRestore,
    plan: &StackRestorePlan,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<String> {
    let was_suspended = store.git_source(&status.stack)?.is_suspended();
    let user = plan.author.as_ref().map_or("an admin", |author| author.user.as_str());
    let reason = format!("restored from a backup by {user}");
    let warning =
        git_source::suspend_after_rollback(store, &status.stack, reason, context, changes);
    warning.filter(|_| !was_suspended).map(|warning| warning.text)
}

/// Adds the warnings that `status` does not have yet.
pub(super) fn add_warnings(status: &mut StackRestore, warnings: Vec<String>) {
    for warning in warnings {
        if !status.warnings.contains(&warning) {
            status.warnings.push(warning);
        }
    }
}

/// Works like [`deploy`] for the leader, which cannot ask. Keeps the access rules that were added
/// during the download, and fails if that is impossible.
pub(super) fn deploy_unattended(
    store: &Store,
    status: &StackRestore,
    plan: &StackRestorePlan,
    context: &mut Context<'_>,
) -> Result<(Changes, Vec<String>), RestoreError> {
    let (changes, warnings) = deploy(store, status, plan, context)?;
    if exposed_routes(store, plan, &changes)?.is_empty() {
        return Ok((changes, warnings));
    }

    let mut plan = plan.clone();
    let kept = plan.spec.as_mut().map(|spec| history::keep_access_rules(store, spec));
    let (changes, mut warnings) = deploy(store, status, &plan, context)?;
    warnings.extend(kept.unwrap_or_default());

    let exposed = exposed_routes(store, &plan, &changes)?;
    match exposed.is_empty() {
        true => Ok((changes, warnings)),
        false => Err(ConsentRequired(exposed).into()),
    }
}

/// Returns the routes that lose an access rule through `changes` without the user's consent.
fn exposed_routes(
    store: &Store,
    plan: &StackRestorePlan,
    changes: &Changes,
) -> Result<Vec<Consequence>, RestoreError> {
    let accepted = plan.accepted_routes.as_ref().map_or(&[][..], |routes| &routes.entries);
    let lost = consequence::rules_lost_by_restore(store, changes)?;
    let exposed = lost.iter().filter(|lost| !accepted.contains(&lost.opened_route()));
    let exposed: BTreeSet<_> = exposed.map(|lost| (&lost.address, lost.to_string())).collect();

    let consequences = exposed.into_iter().map(|(address, description)| Consequence {
        kind: ConsequenceKind::PublicRoute.into(),
        object: address.clone(),
        description,
    });
    Ok(consequences.collect())
}

/// Returns the changes that start the stack in the restored revision, with the permissions of the
/// user who requested the restore, and warnings. The changes write no volume record.
pub(super) fn deploy(
    store: &Store,
    status: &StackRestore,
    plan: &StackRestorePlan,
    context: &mut Context<'_>,
) -> Result<(Changes, Vec<String>), RestoreError> {
    let mut changes = Changes::default();
    let mut warnings = Vec::new();
    let author = plan.author.as_ref();
    if let Some(spec) = &plan.spec {
        let summary = deploy_revision(store, spec, plan, context, &mut changes)?;
        warnings.extend(check_restored_writers(store, context, &mut changes)?);

        let action = Action::Restore { backup: &status.backup, time: status.exact_time };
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
    Ok((changes, warnings))
}

/// Checks the services in `changes` as a rollback does, and returns the warnings. The volume records
/// are left to the restore's own operations, which also bring project paths to their new nodes.
fn check_restored_writers(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, DeployError> {
    let options =
        WriterOptions { is_rollback: true, relocate_paths: true, ..WriterOptions::default() };
    let checked = check_writers(store, options, context, changes);
    changes.withdraw(|object| matches!(object, Object::Volume(_)));

    match checked {
        // The choice was deleted with the volume's record, and returns with it from the backup.
        Err(DeployError::ReplicasUndecided { .. }) => Ok(Vec::new()),
        checked => checked,
    }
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
    let complete: Vec<(String, String)> = specs
        .filter_map(|service| Some((service.name.clone(), service.labels.remove(COMPLETE_LABEL)?)))
        .collect();

    let mut constraints = imposed::of_stack(store, store, &spec.name);
    for service in unmarked.services.iter_mut().flat_map(|service| &mut service.spec) {
        let lines = service.labels.remove(IMPOSED_LABEL).unwrap_or_default();
        constraints.extend(lines.lines().map(str::to_owned));
    }

    let summary = deploy_stack(store, unmarked, true, context, changes)?;
    imposed::apply(&constraints, &summary.created, changes);
    for (name, completed_at) in complete {
        let Some(new) = changes.service_mut(&name) else { continue };
        let unchanged = store.service(new.id).filter(|old| old.spec_version == new.spec_version);
        if !unchanged.is_some_and(|old| finished_work::is_complete(store, old)) {
            new.job.ended_at = completed_at.parse().ok();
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
