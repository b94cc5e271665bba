//! Requests to sync, suspend, approve and remove a source.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::api::grant::CONSTRAINT_PREFIX;
use shoal_proto::v1::{
    GitSourceState, GitSync, GitSyncChoices, RemedyKind, ReviewGitSyncRequest, SyncGitSourceRequest,
};
use shoal_proto::{Advice, advice};

use super::machine::queue_head;
use super::{
    Caller, SourceError, branches, cancel, commit_status, enter, find, follow, inputs, obstacle,
    queue, validate,
};
use crate::access::source_access::{changed_access, weaker_deployers};
use crate::access::{Denied, Policy};
use crate::clock_random::Context;
use crate::conflict::{Action, Standing};
use crate::store::{Change, Changes, GitSource, Meta, Object, Store};

/// Maximum number of editors that a source names.
pub(super) const MAX_EDITORS: usize = 10;

/// Checks that a deployer gains nothing by deciding what `source` deploys.
pub(super) fn require_grants(
    store: &Store,
    source: &GitSource,
    caller: Caller<'_>,
    action: &str,
) -> Result<(), Denied> {
    let Some(access) = caller.access else { return Ok(()) };
    let subject = format!("{action} a Git source that has more permissions than you");
    Policy::new(store, access).require_all(&source.status.grants, &subject)
}

/// Makes the leader poll the source and sync its commit again.
pub(super) fn next_generation(
    source: &mut GitSource,
    choices: Option<&GitSyncChoices>,
    context: &Context<'_>,
) -> Result<(), SourceError> {
    source.choices = choices.cloned().unwrap_or_default();
    source.status.generation += 1;
    cancel(source, context);
    validate::choices(&source.choices)
}

/// Ends a suspension. The caller becomes responsible for a URL that a deployer has set.
pub(super) fn resume(
    store: &Store,
    source: &mut GitSource,
    caller: Caller<'_>,
) -> Result<(), Denied> {
    if source.is_suspended() {
        require_grants(store, source, caller, "resuming")?;
        source.status.suspension.clear();
        if source.owner.is_some() {
            set_owner_name(source, caller);
        }
    }
    Ok(())
}

/// Makes the caller responsible for the URL. An earlier deployer is listed as an editor, because
/// that deployer's settings remain.
pub(super) fn set_owner_name(source: &mut GitSource, caller: Caller<'_>) {
    let earlier = std::mem::replace(&mut source.status.configured_by, caller.name.to_owned());
    if source.owner.is_some() && earlier != caller.name {
        add_editor(source, &earlier);
    }
}

pub(super) fn add_editor(source: &mut GitSource, user: &str) {
    let editors = &mut source.status.edited_by;
    if editors.len() < MAX_EDITORS && editors.iter().all(|known| known != user) {
        editors.push(user.to_owned());
    }
}

/// Returns the deployers whose edits of the source or its stack could gain access by the new `grants`.
pub(super) fn untrusted_editors(
    store: &Store,
    source: &GitSource,
    grants: &[String],
) -> BTreeSet<String> {
    let mut users = weaker_deployers(store, &source.status.stack, grants);
    users.extend(source.status.edited_by.iter().cloned());
    users
}

pub(crate) fn new_webhook_secret(context: &mut Context<'_>) -> String {
    format!("{:032x}{:032x}", context.bits(), context.bits())
}

/// Requests a poll and a sync.
///
/// # Errors
/// Fails if the source is missing or may not be resumed, or the cluster is paused.
pub fn request_sync(
    store: &Store,
    request: &SyncGitSourceRequest,
    caller: Caller<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), SourceError> {
    let mut source = GitSource::clone(find(store, &request.stack)?);
    if source.is_retired() {
        return Err(SourceError::Retired(request.stack.clone()));
    }
    let ended = request.resume.then_some(Standing::SuspendedSource);
    obstacle::check_request(store, Action::Sync, &request.stack, ended)?;

    resume(store, &mut source, caller)?;
    next_generation(&mut source, request.choices.as_ref(), context)?;
    changes.update(context, source);
    Ok(())
}

/// Approves or rejects the sync that waits for approval.
///
/// # Errors
/// Fails if the reviewed sync no longer waits, a deployer lacks one of the source's grants, or an
/// approval does not supply what the commit lacks.
pub fn review(
    store: &Store,
    request: &ReviewGitSyncRequest,
    caller: Caller<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), SourceError> {
    let mut source = GitSource::clone(find(store, &request.stack)?);
    if source.sync_number() != request.sync {
        return Err(SourceError::Stale(request.stack.clone()));
    }
    if source.sync_state() != GitSourceState::AwaitingApproval {
        return Err(SourceError::NothingToReview(request.stack.clone()));
    }

    let reviewed_by = caller.name.to_owned();
    if request.approve {
        obstacle::check_syncs_allowed(store)?;
        require_grants(store, &source, caller, "approving a commit of")?;
        let reviewed = source.status.sync.clone().unwrap_or_default();
        let keeps_plan = super::preview::answer(store, &mut source, request, caller)?;
        let reviewed_by = if keeps_plan { reviewed_by } else { String::new() };
        queue(&mut source, GitSync { reviewed_by, ..reviewed }, context);
    } else {
        enter(&mut source, GitSourceState::Rejected, context).reviewed_by = reviewed_by;
    }
    changes.update(context, source);
    Ok(())
}

/// Cancels the sync that is due, or is building its commit. Returns notes for the user.
pub(crate) fn cancel_sync(
    store: &Store,
    stack: &str,
    reason: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let Some(old) = store.git_source(stack) else { return Vec::new() };
    let mut source = GitSource::clone(old);

    // A sync that has no record yet gets one, so that the next poll does not start it.
    source.status.polled_generation = source.status.generation;
    if !source.has_current_sync() {
        queue_head(&mut source, context);
    }
    cancel(&mut source, context);
    let canceled = source.status.sync.as_mut();
    let Some(sync) = canceled.filter(|sync| sync.state() == GitSourceState::Canceled) else {
        return Vec::new();
    };
    reason.clone_into(&mut sync.error);

    changes.update(context, source);
    vec![format!(
        "the commit is not deployed; push another commit, or sync again (\"ctl stack sync \
         {stack}\")"
    )]
}

/// Suspends a source. `reason` must not be empty.
pub fn suspend(source: &GitSource, reason: String, context: &Context<'_>, changes: &mut Changes) {
    let mut source = source.clone();
    source.status.suspension = reason;
    inputs::forget(&mut source);
    cancel(&mut source, context);
    changes.update(context, source);
}

/// Suspends the source of a stack that a user returns to an earlier state, which the next sync would
/// undo. Returns a warning for the user if the stack has a source.
pub fn suspend_after_rollback(
    store: &Store,
    stack: &str,
    reason: String,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<Advice> {
    let mut source = GitSource::clone(store.git_source(stack)?);
    let followers = follow::rollback_note(store, &source).map(|note| format!("{note}; "));
    let followers = followers.unwrap_or_default();
    source.environment.tested = None;

    let revisions = changes.as_slice().iter().filter_map(|change| match change {
        Change::Put { object: Object::StackRevision(revision), .. } => Some(revision),
        _ => None,
    });
    let restored = revisions.max_by_key(|revision| revision.id.number);
    source.status.deployed = restored.and_then(|revision| revision.source.as_ref()?.commit.clone());
    if source.sync_state() == GitSourceState::Deploying {
        enter(&mut source, GitSourceState::Canceled, context).error.clone_from(&reason);
    }

    suspend(&source, reason, context, changes);
    Some(advice!(
        "{followers}syncing from Git is suspended; after you push a fix, run \"{resume}\"",
        resume = RemedyKind::ResumeSource.of(stack)
    ))
}

/// Creates a stack's source again from `saved`, its record in a backup, with its stored values. It is
/// suspended, because a sync would undo the restore. Returns a warning for the user.
///
/// A deployer who lacks one of the source's grants gets only the warning. Otherwise, the source gets
/// only the grants that the caller could add to it, and only an admin gets its credentials back.
pub(crate) fn bring_back(
    store: &Store,
    saved: &GitSource,
    caller: Caller<'_>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> String {
    if require_grants(store, saved, caller, "restoring").is_err() {
        return "the backup's Git source is not restored, because it has more permissions than you"
            .to_owned();
    }

    let mut source = GitSource { meta: Meta::default(), ..saved.clone() };
    source.status.suspension = format!("recreated for a restore by {}", caller.name);
    source.status.deployed = None;
    source.environment.tested = None;
    inputs::forget(&mut source);
    source.choices = GitSyncChoices::default();
    cancel(&mut source, context);
    if source.sync_state() == GitSourceState::Deploying {
        enter(&mut source, GitSourceState::Canceled, context);
    }

    // The backup's statuses are outdated.
    let latest = commit_status::current(&source);
    if let Some(forge) = &mut source.status.forge {
        forge.posted = latest;
        forge.backlog.clear();
    }

    let mut omissions = Vec::from_iter(withhold_grants(store, &mut source, caller));
    if caller.access.is_some() {
        omissions.extend(withhold_credentials(&mut source, context));
        if source.status.previews.take().is_some() {
            omissions.push("only an admin can turn its previews on again".to_owned());
        }
    }

    let grants = match &source.status.grants[..] {
        [] => String::new(),
        grants => format!(" and its grants ({})", grants.join(", ")),
    };
    changes.create(context, source);

    let restored = format!(
        "the Git source returns with its stored values{grants}, and is suspended; to sync again, \
         resume it (\"ctl stack source resume {}\")",
        saved.status.stack
    );
    [vec![restored], omissions].concat().join("; ")
}

/// Removes the grants that the caller could not add to the source without `trust_edits`. Returns a
/// warning with the command that adds them.
fn withhold_grants(store: &Store, source: &mut GitSource, caller: Caller<'_>) -> Option<String> {
    let is_admin = caller.access.is_none();
    let (kept, withheld): (Vec<String>, Vec<String>) =
        source.status.grants.iter().cloned().partition(|grant| {
            let is_trusted = is_admin
                && untrusted_editors(store, source, std::slice::from_ref(grant)).is_empty();
            is_trusted || grant.starts_with(CONSTRAINT_PREFIX)
        });
    source.status.grants = kept;
    if withheld.is_empty() {
        return None;
    }

    let reason = if is_admin {
        "they would apply to what deployers may have left in the source or its stack"
    } else {
        "only an admin can add grants"
    };
    let flags: Vec<String> = withheld.iter().map(|grant| format!("--grant '{grant}'")).collect();
    Some(format!(
        "some grants are not restored, because {reason}; an admin can add them with \
         \"ctl stack source update {} {}\"",
        source.status.stack,
        flags.join(" ")
    ))
}

/// Removes the tokens and the deploy key, and replaces the webhook secret. An admin may have deleted
/// the source to withdraw them. Returns warnings with the remedies.
fn withhold_credentials(source: &mut GitSource, context: &mut Context<'_>) -> Vec<String> {
    let stack = &source.status.stack;
    let secrets = &mut source.secrets;
    let mut warnings = Vec::new();
    for (name, credential, flag) in [
        ("token", &mut secrets.token, "--git-token-file FILE"),
        ("deploy key", &mut secrets.private_key, "--rotate-deploy-key"),
        ("status token", &mut secrets.status_token, "--status-token-file FILE"),
    ] {
        if !credential.is_empty() {
            credential.clear();
            warnings.push(format!(
                "only an admin can restore its {name}, so set one with \
                 \"ctl stack source update {stack} {flag}\""
            ));
        }
    }
    source.status.deploy_key.clear();

    secrets.webhook_secret = new_webhook_secret(context);
    warnings
        .push(format!("its webhook secret is new (\"ctl stack source webhook {stack}\" shows it)"));
    commit_status::turn_off(source);
    warnings
}

/// Suspends the sources whose URL was set by a deployer from whom `changes` takes the stack. That
/// deployer could otherwise keep deploying by pushing to the repository.
pub fn suspend_for_revoked_tokens(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    for (old, access) in changed_access(store, changes) {
        let user = old.author_name();
        let policy = Policy::new(store, &access);
        for source in store.git_sources().filter(|source| source.owner.is_some()) {
            if source.status.configured_by == user && !policy.manages(&source.status.stack) {
                suspend(
                    source,
                    format!("{user} set the URL and has lost access"),
                    context,
                    changes,
                );
            }
        }
    }
}

/// Deletes the source of the named stack, or starts the removal of a preview with its data. Returns
/// whether there is a source.
pub fn remove(store: &Store, stack: &str, context: &Context<'_>, changes: &mut Changes) -> bool {
    let Some(source) = store.git_source(stack) else { return false };
    if source.is_preview() {
        branches::retire(source, "a user has removed it", context, changes);
    } else {
        changes.delete(&Object::GitSource(Arc::clone(source)));
    }
    true
}
