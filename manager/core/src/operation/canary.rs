//! Ends the canaries of a stack at a user's request.

use shoal_proto::v1::{CanaryState, GitSourceState, UpdateStatus};

use crate::clock_random::Context;
use crate::store::{Changes, Service, Stack, Store};

/// The reason why a stack cannot be approved.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApproveError {
    /// The canary of the named service has yet to run, or has failed.
    #[error("the canary of service {0} is not running; check its tasks (\"ctl service ps {0}\")")]
    NotRunning(String),
    /// No canary holds an update of the named stack, but its Git source has a commit to approve.
    #[error(
        "stack {0} has no canary; approve its commit instead (\"ctl stack source approve {0}\")"
    )]
    AwaitedCommit(String),
    /// No canary holds an update of the named stack.
    #[error("stack {0} has no canary to approve")]
    NoCanary(String),
}

/// Lets the updates continue that a canary holds. Returns the full names of their services. A canary
/// that starts later needs its own approval.
///
/// # Errors
/// Fails if no canary holds an update of `stack`.
pub fn approve(
    store: &Store,
    stack: &Stack,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, ApproveError> {
    let mut approved = Vec::new();
    for service in store.stack_services(stack.id) {
        if service.hold().is_some_and(|hold| hold.is_planned()) {
            let update = UpdateStatus {
                canary: CanaryState::Over.into(),
                hold: None,
                hold_ended_at: Some(context.stamp()),
                ..service.update.clone()
            };
            changes.update(context, Service { update, ..(**service).clone() });
            approved.push(service.spec.name.clone());
        }
    }

    if approved.is_empty() {
        return Err(refusal(store, stack));
    }
    approved.sort();
    Ok(approved)
}

fn refusal(store: &Store, stack: &Stack) -> ApproveError {
    let mut services = store.stack_services(stack.id);
    let unready =
        services.find(|service| service.is_in_canary() && service.update.awaited_canary.is_empty());
    if let Some(service) = unready {
        return ApproveError::NotRunning(service.spec.name.clone());
    }

    let name = stack.spec.name.clone();
    let state = store.git_source(&name).map(|source| source.sync_state());
    if state == Some(GitSourceState::AwaitingApproval) {
        ApproveError::AwaitedCommit(name)
    } else {
        ApproveError::NoCanary(name)
    }
}
