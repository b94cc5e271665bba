//! Decides when the cluster deploys a commit of a stack's Git source (decision 0127).
//!
//! Each pair of a commit and a generation of the source gets one sync. The deploy moves that sync
//! from `Building` to `Deploying` in its own change set, so no leader can deploy it again.

mod edit;
mod error;
pub mod machine;
mod obstacle;
mod requests;
pub mod submit;
#[cfg(test)]
mod tests;
mod validate;

use std::sync::Arc;

use shoal_proto::v1::{Access, GitSourceState, GitSync};

pub use edit::{DeployKey, needs_deploy_key, set};
pub use error::SourceError;
pub(crate) use requests::{bring_back, cancel_sync, new_webhook_secret};
pub use requests::{
    remove, request_sync, review, suspend, suspend_after_rollback, suspend_for_revoked_tokens,
};

use crate::clock_random::Context;
use crate::store::{GitSource, Store};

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

/// Returns a note for the cluster's status about each suspended source.
#[must_use]
pub fn status_notes(store: &Store) -> Vec<String> {
    let suspended =
        store.git_sources().filter(|source| source.is_suspended() && !store.is_paused());
    let notes = suspended.map(|source| {
        let stack = &source.status.stack;
        let reason = &source.status.suspension;
        format!(
            "stack {stack} does not sync from Git ({reason}) until \
             `ctl stack source resume {stack}`"
        )
    });
    notes.collect()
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
    sync.waiting_since = None;
    sync.updated_at = Some(context.stamp());
    sync
}

/// Replaces the latest sync with `sync`, which waits for the leader to start it.
fn queue(source: &mut GitSource, sync: GitSync, context: &Context<'_>) {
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
