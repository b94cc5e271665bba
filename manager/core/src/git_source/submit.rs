//! The leader's part in a deploy of a stack that has a source: it sets the options of a sync, asks
//! for approval, and records the deploy on the source.

use std::time::Duration;

use prost::Message;
use shoal_proto::api::time::{proto_duration, std_duration};
use shoal_proto::v1::{
    ConsequenceKind, DeployStackRequest, GitSourceState, RolloutOptions, SecretChoice, StackPlan,
    StackSpec,
};

use super::machine::describe_commit;
use super::obstacle::{check_request, hold};
use super::{SourceError, enter, findings, follow};
use crate::clock_random::Context;
use crate::conflict::{Action, Standing};
use crate::consequence::{self, ImageVolumes, Request};
use crate::deploy::{DeployError, DeploySummary, git_source_id, keep_rotated_secrets};
use crate::rules::origin::Origin;
use crate::stack::history::{self, PlanOptions};
use crate::store::{Changes, GitSource, Store};

const DEFAULT_ROLLOUT_TIMEOUT: Duration = Duration::from_secs(600);
/// Additional time for the first rollout of a preview, which waits for a copy of its data.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Size in bytes above which a stored plan loses its details.
const MAX_PLAN_BYTES: usize = 256 << 10;

pub(super) fn stack_name(request: &DeployStackRequest) -> &str {
    request.spec.as_ref().map_or("", |spec| &spec.name)
}

/// Returns the source whose sync has sent `request`, provided that it may still deploy.
pub(super) fn syncing(
    store: &Store,
    request: &DeployStackRequest,
) -> Result<GitSource, SourceError> {
    let name = stack_name(request);
    let commit = request.source.as_ref().and_then(|source| source.commit.as_ref());
    let found = store.git_source(name).filter(|source| {
        (source.sync_number(), source.sync_state()) == (request.git_sync, GitSourceState::Building)
            && commit.is_some_and(|commit| commit.id == source.status.head)
            && hold(store, name).is_none()
    });
    let mut source = GitSource::clone(found.ok_or_else(|| SourceError::Stale(name.to_owned()))?);
    describe_commit(&mut source, commit);
    Ok(source)
}

/// Gives the request of a sync the options of its source. They accept every consequence, which
/// [`await_approval`] then reviews.
///
/// # Errors
/// Fails unless `user` is the stack's source, and the sync may still deploy.
pub fn prepare(
    store: &Store,
    user: &str,
    request: &mut DeployStackRequest,
) -> Result<(), SourceError> {
    let source = syncing(store, request)?;
    if user != source.user() {
        let expected = "0, because only a Git source may set it";
        return Err(SourceError::Invalid { field: "git_sync".to_owned(), expected });
    }

    let settings = &source.spec;
    let spec = request.spec.get_or_insert_default();
    spec.source = git_source_id(settings);

    let secrets = match source.choices.secrets() {
        SecretChoice::Unspecified => replace_only_conflicts(store, spec),
        choice => choice,
    };
    request.set_secrets(secrets);
    request.prune = settings.prune.unwrap_or(true);
    request.remove_mirrors = true;
    request.rollout = Some(RolloutOptions {
        monitor: settings.monitor,
        rollback_on_failure: true,
        timeout: Some(proto_duration(rollout_timeout(store, &source))),
    });
    request.source.get_or_insert_default().commit = source.status.sync.and_then(|sync| sync.commit);
    Ok(())
}

fn rollout_timeout(store: &Store, source: &GitSource) -> Duration {
    let timeout = source.spec.timeout.as_ref().map_or(DEFAULT_ROLLOUT_TIMEOUT, std_duration);
    let has_data = source.status.preview.as_ref().is_some_and(|preview| !preview.data.is_empty());
    let is_first = store.stack_by_name(&source.status.stack).is_none();
    if has_data && is_first { timeout.saturating_add(COPY_TIMEOUT) } else { timeout }
}

/// Makes `spec` replace a secret that was rotated by hand only if the project has changed it too.
fn replace_only_conflicts(store: &Store, spec: &mut StackSpec) -> SecretChoice {
    let conflicts = secret_conflicts(store, spec);
    if conflicts.is_empty() || keep_rotated_secrets(store, spec, SecretChoice::Keep).is_err() {
        return SecretChoice::Unspecified;
    }
    for declared in &mut spec.payloads {
        if conflicts.iter().any(|name| declared.own_secret() == Some(name.as_str())) {
            declared.keep_data = false;
        }
    }
    SecretChoice::Replace
}

/// Reviews the changes in `deploy`, which commit a sync's revision. If they need approval, returns
/// the waiting source to commit in their place. Without `images`, their volumes are not reviewed.
///
/// # Errors
/// Fails if the sync may no longer deploy, or `deploy` cannot be applied to `store`.
pub fn await_approval(
    store: &Store,
    request: &DeployStackRequest,
    summary: &DeploySummary,
    images: Option<&ImageVolumes>,
    context: &mut Context<'_>,
    deploy: &Changes,
) -> Result<Option<GitSource>, SourceError> {
    let mut source = syncing(store, request)?;
    // A preview has only what its branch may destroy, and no user watches it.
    if source.is_preview() {
        return Ok(None);
    }

    let (found, warnings) = find_consequences(store, &source, request, images, deploy)?;
    let sync = source.status.sync.clone().unwrap_or_default();
    // An approval covers only the consequences that the reviewer has seen.
    let is_accepted = match sync.reviewed_by.is_empty() {
        true => found.is_empty() && !source.spec.require_approval,
        false => found.iter().all(|consequence| sync.consequences.contains(consequence)),
    };
    if is_accepted {
        return Ok(None);
    }

    let options = PlanOptions { source: request.source.as_ref(), reveal: false };
    let name = stack_name(request);
    let planned = history::plan(store, name, options, summary.clone(), context, deploy)?;
    let mut plan = planned.plan.unwrap_or_default();
    plan.warnings.extend(warnings);
    if found.is_empty() && plan.changes.is_empty() && summary.updated.is_empty() {
        return Ok(None);
    }
    follow::describe(store, &source, &mut plan);
    follow::describe_builds(&source, request, &mut plan);

    let sync = enter(&mut source, GitSourceState::AwaitingApproval, context);
    sync.consequences = found;
    sync.reviewed_by.clear();
    source.plan = Some(bounded(plan));
    findings::record(&mut source, request);
    Ok(Some(source))
}

/// Describes the consequences of a sync that need approval, and those that are only warnings.
pub(super) fn find_consequences(
    store: &Store,
    source: &GitSource,
    request: &DeployStackRequest,
    images: Option<&ImageVolumes>,
    deploy: &Changes,
) -> Result<(Vec<String>, Vec<String>), SourceError> {
    // An explicit `prune` setting decides about the services of other files.
    let consent = source.spec.prune.map(|_| ConsequenceKind::OtherProject).into_iter().collect();
    let circumstances = Request { consent, images, ..Request::new(Origin::GitSync) };
    let verdict = consequence::review(store, deploy, circumstances)?;
    let mut found: Vec<String> =
        verdict.unaccepted.into_iter().map(|consequence| consequence.description).collect();
    found.extend(findings::consequences(store, source, request));
    found.extend(follow::consequences(store, source));

    if source.choices.secrets() == SecretChoice::Unspecified {
        let name = stack_name(request);
        for secret in request.spec.iter().flat_map(|spec| secret_conflicts(store, spec)) {
            found.push(format!(
                "replaces secret {secret}, which was rotated by hand; to keep it, sync again and \
                 keep rotated secrets (\"ctl stack sync {name} --keep-secrets\")"
            ));
        }
    }
    Ok((found, verdict.warnings))
}

/// Returns the secrets that have changed both in the project and in the cluster.
fn secret_conflicts(store: &Store, spec: &StackSpec) -> Vec<String> {
    match keep_rotated_secrets(store, &mut spec.clone(), SecretChoice::Unspecified) {
        Err(DeployError::RotatedSecrets { names }) => names,
        _ => Vec::new(),
    }
}

pub(super) fn bounded(mut plan: StackPlan) -> StackPlan {
    if plan.encoded_len() > MAX_PLAN_BYTES {
        plan.changes.iter_mut().for_each(|change| change.fields.clear());
        plan.tasks.clear();
        plan.warnings.push("the plan is too large to list fields and tasks".to_owned());
    }
    plan
}

/// Checks that no source would undo a manual deploy of the named stack.
///
/// # Errors
/// Fails if the stack has a source that is not suspended.
pub fn check_unmanaged(store: &Store, name: &str) -> Result<(), SourceError> {
    // `cutover::apply` knows whether the deploy belongs to the cutover.
    check_request(store, Action::Deploy, name, Some(Standing::Cutover))
}

/// Records the deploy in `changes`, whose rollout has begun, on the stack's source.
///
/// # Errors
/// Fails for a sync that is outdated or lacks approval, and for a manual deploy unless the source is
/// suspended.
pub fn record(
    store: &Store,
    request: &DeployStackRequest,
    summary: &DeploySummary,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), SourceError> {
    let name = stack_name(request);
    if request.git_sync == 0 {
        check_unmanaged(store, name)?;
        if let Some(mut source) = store.git_source(name).map(|source| GitSource::clone(source)) {
            source.status.deployed = None;
            changes.update(context, source);
        }
        return Ok(());
    }

    // The state may have changed since the sync was reviewed, so review it again.
    if await_approval(store, request, summary, None, context, changes)?.is_some() {
        return Err(SourceError::Stale(name.to_owned()));
    }

    let mut source = syncing(store, request)?;
    findings::record(&mut source, request);
    let sync = enter(&mut source, GitSourceState::Deploying, context);
    if let Some(stack) = changes.stack_mut() {
        sync.stack_id = stack.id.to_string();
        sync.revision = stack.revision;
        sync.rollout_number = stack.rollout.as_ref().map_or(0, |rollout| rollout.number);
    }
    changes.update(context, source);
    Ok(())
}
