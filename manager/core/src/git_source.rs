//! Decides when the cluster deploys a commit of a stack's Git source
//! (docs/internals/git-sources.md#syncs).
//!
//! Each pair of a commit and a generation of the source gets one sync. The deploy moves that sync
//! from `Building` to `Deploying` in its own change set, so no leader can deploy it again.

mod additions;
pub mod branches;
pub mod build_node;
pub mod commit_status;
mod edit;
mod error;
mod findings;
pub mod follow;
pub mod image_update;
pub mod inputs;
mod job_settings;
pub mod machine;
mod obstacle;
pub mod preview;
mod release;
mod requests;
pub mod submit;
#[cfg(test)]
mod tests;
mod validate;

use std::sync::Arc;

use shoal_proto::v1::{self, Access, GitSourceState, GitSync, RemedyKind, UserRole};
use shoal_proto::{Advice, GitSourceId, advice};

#[cfg(test)]
pub(crate) use edit::set;
pub use edit::{DeployKey, edited, needs_deploy_key};
pub use error::SourceError;
pub use obstacle::check_syncs_allowed;
pub(crate) use requests::{bring_back, cancel_sync, new_webhook_secret};
pub use requests::{
    remove, request_sync, review, suspend, suspend_after_rollback, suspend_for_revoked_tokens,
};

use crate::access::Denied;
use crate::clock_random::Context;
use crate::store::{GitSource, Meta, Store, Token};

/// The user who makes a request.
#[derive(Debug, Clone, Copy)]
pub struct Caller<'a> {
    /// The user's name.
    pub name: &'a str,
    /// The permissions of a deployer, or `None` for an admin.
    pub access: Option<&'a Access>,
}

/// Returns the source of the named stack.
///
/// # Errors
/// Fails if the stack has no source.
pub fn find<'a>(store: &'a Store, stack: &str) -> Result<&'a Arc<GitSource>, SourceError> {
    store.git_source(stack).ok_or_else(|| SourceError::Missing(stack.to_owned()))
}

/// Returns the stacks whose source was set up by the admin `old`, if that user is no longer an admin.
/// `new` is the user's record after the change. These sources keep syncing with their grants.
#[must_use]
pub fn left_by_admin(store: &Store, old: &Token, new: Option<&Token>) -> Vec<String> {
    let is_admin = |token: &Token| token.access.role() == UserRole::Admin;
    if !is_admin(old) || new.is_some_and(is_admin) {
        return Vec::new();
    }

    let user = old.author_name();
    let sources = store.git_sources().filter(|source| source.status.configured_by == user);
    let mut stacks: Vec<String> = sources.map(|source| source.status.stack.clone()).collect();
    stacks.sort();
    stacks
}

/// Returns a note for the cluster's status about each suspended source, and each source that cannot
/// post its commit statuses.
#[must_use]
pub fn status_notes(store: &Store) -> Vec<Advice> {
    let suspended = store
        .git_sources()
        .filter(|source| source.is_suspended() && !source.is_preview() && !store.is_paused());
    let notes = suspended.map(|source| {
        let stack = &source.status.stack;
        let reason = &source.status.suspension;
        advice!(
            "stack {stack} does not sync from Git ({reason}) until `{resume}`",
            resume = RemedyKind::ResumeSource.of(stack)
        )
    });
    let forge_notes = store
        .git_sources()
        .filter(|source| !source.is_preview())
        .filter_map(|source| forge_note(source));
    notes.chain(forge_notes.map(Advice::from)).collect()
}

fn forge_note(source: &GitSource) -> Option<String> {
    let forge = source.status.forge.as_ref().filter(|forge| !forge.error.is_empty())?;
    Some(format!("stack {} cannot post commit statuses: {}", source.status.stack, forge.error))
}

/// Returns a source that has no settings yet.
fn blank(stack: &str, context: &mut Context<'_>) -> GitSource {
    let status = v1::GitSource {
        stack: stack.to_owned(),
        has_current_rules: true,
        ..v1::GitSource::default()
    };
    GitSource {
        id: GitSourceId::from_random(context.bits()),
        meta: Meta::default(),
        spec: v1::GitSourceSpec::default(),
        status,
        secrets: v1::GitSecrets::default(),
        owner: None,
        choices: v1::GitSyncChoices::default(),
        plan: None,
        log: String::new(),
        inputs: v1::GitInputs::default(),
        environment: v1::GitEnvironment::default(),
    }
}

/// Gives `source` the means with which `original` reads its repository.
fn copy_credentials(original: &GitSource, source: &mut GitSource) {
    source.secrets.token.clone_from(&original.secrets.token);
    source.secrets.private_key.clone_from(&original.secrets.private_key);
    source.status.deploy_key.clone_from(&original.status.deploy_key);
}

/// Checks that the caller is an admin, whom `subject` needs.
fn require_admin(caller: Caller<'_>, subject: &str) -> Result<(), SourceError> {
    match caller.access {
        None => Ok(()),
        Some(_) => Err(Denied::Admin { subject: subject.to_owned() }.into()),
    }
}

/// Moves the latest sync to `state`, and returns it for further changes.
fn enter<'a>(
    source: &'a mut GitSource,
    state: GitSourceState,
    context: &Context<'_>,
) -> &'a mut GitSync {
    source.plan = None;
    source.status.hold.clear();
    let sync = source.status.sync.get_or_insert_default();
    sync.set_state(state);
    sync.missing = None;
    sync.verdicts.clear();
    sync.waiting_since = None;
    sync.updated_at = Some(context.stamp());
    sync
}

/// Replaces the latest sync with `sync`, which waits for the leader to start it.
fn queue(source: &mut GitSource, sync: GitSync, context: &Context<'_>) {
    inputs::carry_over(source);
    commit_status::conclude(source, sync.commit_id());

    source.status.sync = Some(GitSync {
        number: source.sync_number() + 1,
        generation: source.status.generation,
        attempts: 0,
        started_at: Some(context.stamp()),
        ..sync
    });
    source.log.clear();
    enter(source, GitSourceState::Pending, context);
}

/// Ends the latest sync, unless it has already been submitted or has a result.
fn cancel(source: &mut GitSource, context: &Context<'_>) {
    use GitSourceState::{AwaitingApproval, Building, Canceled, Pending, Retrying};
    if matches!(source.sync_state(), Pending | Building | Retrying | AwaitingApproval) {
        enter(source, Canceled, context);
    }
}
