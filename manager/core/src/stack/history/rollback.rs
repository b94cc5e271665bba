//! Deploys an earlier revision of a stack, without undoing its backup policies, its mirrors or the
//! access rules of its routes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use shoal_proto::v1::{
    PayloadKind, ProjectFile, StackPayload, StackSource, StackSpec, UpdateState, UpdateStatus,
};

use super::{diff, imposed, keep_access_rules, revert, single_writers, snapshot};
use crate::clock_random::Context;
use crate::deploy::variables::{self, ChangedVariable};
use crate::deploy::{
    DeployError, DeploySummary, WriterOptions, check_writers_with_remedies, deploy_stack,
    keep_mirrors,
};
use crate::orchestrator;
use crate::store::{Changes, RevisionKind, Service, StackRevision, Store};

/// Options for [`roll_back`].
#[derive(Debug, Clone, Copy, Default)]
pub struct RollbackOptions {
    /// Whether the rollback undoes a failed deploy. It then reverts only what that deploy changed,
    /// skips jobs and raises an alert.
    pub after_failure: bool,
    /// Whether jobs and one-shot dependencies get their earlier spec without running.
    pub skip_jobs: bool,
    /// Whether secrets and the variables of a Git source keep their current values.
    pub keep_secrets: bool,
    /// Whether routes return exactly to the revision, without their current access rules.
    pub drop_access_rules: bool,
}

/// Records the changes that return a stack to `revision`.
///
/// # Errors
/// Fails like a deploy, for example if another service has taken one of the revision's ports.
pub fn roll_back(
    store: &Store,
    revision: &StackRevision,
    options: RollbackOptions,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<DeploySummary, DeployError> {
    let (spec, mut notes) = restored_spec(store, revision, options);
    notes.extend(secrets_changed_by(store, &spec).map(|name| format!("restoring secret {name}")));

    let mut summary = deploy_stack(store, spec.clone(), true, context, changes)?;
    mark_as_rolling_back(&summary.updated, revision, options, context, changes);
    imposed::apply(&imposed::of_stack(store, store, &spec.name), &summary.created, changes);

    if options.skip_jobs || options.after_failure {
        let status = rollback_status(UpdateState::RolledBack, revision, options, context);
        let skipped = skip_jobs(store, &spec, &status, context, changes);
        notes.extend(skipped.iter().map(|name| format!("not running {name} again")));
    }

    forget_undeclared_services(revision, changes);

    if !options.after_failure {
        crate::rules::image_policy::reject_rolled_back(store, context, changes);
    }
    let writers = WriterOptions { is_rollback: true, ..WriterOptions::default() };
    let warnings =
        check_writers_with_remedies(store, writers, &mut summary.remedies, context, changes)?;
    summary.warnings.extend(warnings);
    summary.warnings.extend(unrestored_paths(store, revision));
    summary.notes.extend(notes);
    Ok(summary)
}

fn rollback_status(
    state: UpdateState,
    revision: &StackRevision,
    options: RollbackOptions,
    context: &Context<'_>,
) -> UpdateStatus {
    UpdateStatus {
        state: state.into(),
        started_at: Some(context.stamp()),
        ended_at: (state == UpdateState::RolledBack).then(|| context.stamp()),
        message: format!("stack rolled back to revision {}", revision.id.number),
        after_failure: options.after_failure,
        ..UpdateStatus::default()
    }
}

/// Turns the updates that `changes` starts for the services `names` into rollbacks.
fn mark_as_rolling_back(
    names: &[String],
    revision: &StackRevision,
    options: RollbackOptions,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for name in names {
        let started = changes.service_mut(name).map(|service| &mut service.update);
        if let Some(update) = started.filter(|update| update.state() == UpdateState::Updating) {
            *update = rollback_status(UpdateState::RollingBack, revision, options, context);
        }
    }
}

/// Leaves only the services that `revision` declared in the stack's spec. The next deploy must not
/// take services from other compose files for deleted services.
fn forget_undeclared_services(revision: &StackRevision, changes: &mut Changes) {
    let Some(stack) = changes.stack_mut() else { return };
    let recorded = diff::services(&revision.snapshot);
    Arc::make_mut(&mut stack.spec).services.retain(|service| {
        service.spec.as_ref().is_some_and(|spec| {
            recorded.contains_key(&*spec.name) && !revision.undeclared.contains(&spec.name)
        })
    });
}

/// Returns the source to store after a rollback to `revision`. Paths that tasks mount directly from a
/// node are not restored, so they keep their latest stored files.
#[must_use]
pub fn restored_source(store: &Store, revision: &StackRevision) -> Option<StackSource> {
    let mut source = revision.source.clone()?;
    let latest = store.stack_revisions(revision.id.stack).next_back();
    let Some(latest) = latest.and_then(|revision| revision.source.as_ref()) else {
        return Some(source);
    };

    for old in source.mounts.iter_mut().filter(|old| !old.host_path.is_empty()) {
        let same = latest
            .mounts
            .iter()
            .find(|now| (&now.host_path, &now.path) == (&old.host_path, &old.path));
        let Some(now) = same.filter(|now| now.stored_digest != old.stored_digest) else { continue };
        old.stored_digest.clone_from(&now.stored_digest);

        let is_mounted =
            |file: &ProjectFile| now.path == "." || Path::new(&file.path).starts_with(&now.path);
        source.mounted_files.retain(|file| !is_mounted(file));
        source
            .mounted_files
            .extend(latest.mounted_files.iter().filter(|file| is_mounted(file)).cloned());
    }
    Some(source)
}

/// Warns of each project path that has changed since `revision`, and that tasks mount directly from
/// a node. Shoal never writes there.
pub(crate) fn unrestored_paths(store: &Store, revision: &StackRevision) -> BTreeSet<String> {
    let latest = store.stack_revisions(revision.id.stack).next_back();
    let current =
        latest.into_iter().flat_map(|revision| &revision.source).flat_map(|source| &source.mounts);
    let current: BTreeMap<_, _> =
        current.map(|mount| (&mount.host_path, &mount.stored_digest)).collect();
    let changed = revision.source.iter().flat_map(|source| &source.mounts).filter(|old| {
        !old.host_path.is_empty()
            && !old.stored_digest.is_empty()
            && current.get(&old.host_path).is_some_and(|digest| **digest != old.stored_digest)
    });

    let number = revision.id.number;
    let warnings = changed.map(|old| {
        format!(
            "{} has changed since revision {number} and is not restored, because it is mounted \
             from its node; restore it there and deploy again",
            old.host_path
        )
    });
    warnings.collect()
}

/// Returns the names of the secrets that a manual rollback to `revision` would give another value,
/// followed by `${NAME}` for each such variable that may be a password.
#[must_use]
pub fn changed_secrets(store: &Store, revision: &StackRevision) -> Vec<String> {
    let (spec, _) = restored_spec(store, revision, RollbackOptions::default());
    let secrets = secrets_changed_by(store, &spec).map(str::to_owned);
    let variables = variables::changed(store, &revision.snapshot.name, revision);
    secrets.chain(variables.iter().map(ChangedVariable::reference)).collect()
}

fn secrets_changed_by<'a>(store: &Store, spec: &'a StackSpec) -> impl Iterator<Item = &'a str> {
    let changed =
        spec.payloads.iter().filter(|declared| !declared.keep_data).filter_map(|declared| {
            let name = declared.own_secret()?;
            (*store.newest_payload(PayloadKind::Secret, name)?.data != *declared.data)
                .then_some(name)
        });
    changed.collect::<BTreeSet<_>>().into_iter()
}

/// Returns the spec that the rollback deploys, and notes on what it keeps.
pub(crate) fn restored_spec(
    store: &Store,
    revision: &StackRevision,
    options: RollbackOptions,
) -> (StackSpec, Vec<String>) {
    let current = snapshot::take(store, &revision.snapshot.name);
    let (mut spec, mut notes) = with_kept_data(store, revision, &current, options);
    if options.keep_secrets {
        let kept = variables::keep_in_stack(store, revision, &current, &mut spec);
        notes.extend(kept.iter().map(|variable| format!("keeping variable {}", variable.name)));
    }
    if !options.drop_access_rules {
        notes.extend(keep_access_rules(store, &mut spec));
    }
    notes.extend(single_writers::keep(store, revision, &mut spec));
    (spec, notes)
}

/// Gives `source`, which a rollback to `revision` stores, the variables that `keep_secrets` keeps.
/// The review reports the others as reverted.
pub fn keep_source_variables(store: &Store, revision: &StackRevision, source: &mut StackSource) {
    let current = snapshot::take(store, &revision.snapshot.name);
    let options = RollbackOptions { keep_secrets: true, ..RollbackOptions::default() };
    let (mut spec, _) = with_kept_data(store, revision, &current, options);
    for variable in variables::keep_in_stack(store, revision, &current, &mut spec) {
        variable.keep_in_source(source);
    }
}

/// Returns the revision's spec with the backup policies, mirrors and secrets that it keeps of
/// `current`, and notes on them.
fn with_kept_data(
    store: &Store,
    revision: &StackRevision,
    current: &StackSpec,
    options: RollbackOptions,
) -> (StackSpec, Vec<String>) {
    let mut spec = match options.after_failure {
        true => without_later_deploys(store, revision, current.clone()),
        false => revision.snapshot.clone(),
    };
    let mut notes = keep_backup_policies(&mut spec, current, options.after_failure);
    notes.extend(keep_mirrors(store, &mut spec, current));
    let mut spec = snapshot::with_data(store, &spec);

    // With an earlier password, the kept policies could not open their repositories.
    let policies = current.volumes.iter().flat_map(|volume| &volume.backup);
    let for_backups: BTreeSet<&str> = policies
        .flat_map(|policy| &policy.repository)
        .flat_map(|repository| [&*repository.password_secret, &*repository.credentials_secret])
        .collect();
    for declared in &current.payloads {
        if secret_name(declared).is_some_and(|name| for_backups.contains(name))
            && !spec.payloads.iter().any(|other| secret_name(other) == secret_name(declared))
        {
            spec.payloads.push(declared.clone());
        }
    }

    for declared in &mut spec.payloads {
        let is_kept = |name| options.keep_secrets || for_backups.contains(name);
        declared.keep_data = declared.own_secret().is_some_and(is_kept);
    }

    // The project returns to the revision too, so a kept secret counts as rotated by hand.
    let mut supplied = current.project_secrets.clone();
    for declared in revision.snapshot.payloads.iter().rev() {
        supplied.extend(declared.own_secret().map(|name| (name.to_owned(), declared.key.clone())));
    }
    supplied.append(&mut spec.project_secrets);
    spec.project_secrets = supplied;
    (spec, notes)
}

/// Returns notes on the access rules that an automatic rollback to `revision` keeps.
pub(crate) fn rules_kept_after_failure(store: &Store, revision: &StackRevision) -> Vec<String> {
    let current = snapshot::take(store, &revision.snapshot.name);
    keep_access_rules(store, &mut without_later_deploys(store, revision, current))
}

/// Reverts each deploy since `target` in `current`, newest first, and keeps the changes by hand.
fn without_later_deploys(store: &Store, target: &StackRevision, current: StackSpec) -> StackSpec {
    let all = store.stack_revisions(target.id.stack);
    let revisions: Vec<_> = all.filter(|revision| revision.id.number >= target.id.number).collect();
    let deploys = revisions.windows(2).rev().filter(|pair| {
        pair[1].kind != RevisionKind::EditedIncomplete || pair[0].id.number + 1 != pair[1].id.number
    });
    deploys.fold(current, |spec, pair| revert::stack(&pair[0].snapshot, &pair[1].snapshot, &spec))
}

fn secret_name(payload: &StackPayload) -> Option<&str> {
    payload.spec.as_ref().filter(|spec| spec.kind() == PayloadKind::Secret).map(|spec| &*spec.name)
}

/// Gives the volumes in `spec` their `current` policies. Returns a note for each difference.
fn keep_backup_policies(
    spec: &mut StackSpec,
    current: &StackSpec,
    after_failure: bool,
) -> Vec<String> {
    let mut notes = Vec::new();
    // A bind mount has an entry only while it has a policy.
    spec.volumes.retain(|old| {
        let tasks = current
            .services
            .iter()
            .flat_map(|declared| &declared.spec)
            .flat_map(|service| &service.task);
        after_failure
            || !old.is_path()
            || current.volumes.iter().any(|volume| volume.name == old.name)
            || tasks.flat_map(crate::volume::mounts::of_task).all(|mount| mount.source != old.name)
    });

    // A policy that a failed deploy has removed comes back.
    for volume in current.volumes.iter().filter(|volume| volume.backup.is_some() || !after_failure)
    {
        let name = &volume.name;
        match spec.volumes.iter_mut().find(|old| old.name == *name) {
            Some(old) if old.backup != volume.backup => old.backup.clone_from(&volume.backup),
            None if volume.backup.is_some() => spec.volumes.push(volume.clone()),
            _ => continue,
        }
        notes.push(match volume.backup {
            Some(_) => format!("keeping the current backup policy of volume {name}"),
            None => format!("volume {name} stays without a backup policy"),
        });
    }
    notes
}

/// Marks the jobs and one-shot dependencies that the deploy of `spec` would run as skipped. Returns
/// their names.
fn skip_jobs<'a>(
    store: &Store,
    spec: &'a StackSpec,
    status: &UpdateStatus,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<&'a str> {
    let one_shots: BTreeSet<&str> = orchestrator::one_shots(spec).collect();
    let mut skipped = Vec::new();
    for name in diff::services(spec).into_keys() {
        let old = store.service_by_name(name).map(|old| &**old);
        let pending = changes.service_mut(name);
        let Some(mut new) = pending.as_deref().or(old).cloned() else { continue };
        let is_job = new.spec.schedule.is_none() && (new.is_job() || one_shots.contains(name));

        // An unchanged job is left alone if it has succeeded, or runs without holding anything up.
        let is_left = |old: &Service| {
            let counts = orchestrator::counts(store, old);
            let has_succeeded = counts.desired == 0 && counts.completed >= counts.completions;
            let runs_unawaited = counts.desired > 0 && !one_shots.contains(name);
            old.spec_version == new.spec_version && (has_succeeded || runs_unawaited)
        };
        if !is_job || old.is_some_and(is_left) {
            continue;
        }

        new.update = status.clone();
        new.job = old.map(|old| old.job.clone()).unwrap_or_default();
        new.job.skipped = true;
        new.job.message.clear();
        if new.is_job() {
            new.job.ended_at.get_or_insert(context.stamp());
        }
        match pending {
            Some(pending) => *pending = new,
            None => changes.update(context, new),
        }
        skipped.push(name);
    }
    skipped
}
