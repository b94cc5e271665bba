//! Closes a new stack for its [cutover](crate::rules::cutover), and opens it.

use shoal_proto::v1::{StackCutover, VolumeState};

use crate::clock_random::Context;
use crate::conflict::{self, Action, Scope, Standing};
use crate::store::{Changes, Stack, Store};

/// Why a deploy cannot close a stack, or leave it closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CutoverError {
    /// An ordinary deploy would succeed without serving anything.
    #[error(
        "the migration of stack {0} has not finished; run \"ctl migrate {0}\" again on its host"
    )]
    Unfinished(String),
    /// Closing the stack would interrupt its clients.
    #[error("stack {0} already exists, and only a new stack can be deployed with closed ports")]
    Open(String),
    /// The request names no node of the cluster.
    #[error("cutover.node_id is not the ID of a node")]
    UnknownNode,
    /// The tasks would start on an empty volume instead of the copy.
    #[error(
        "volume {0} was reset, so the stack would not use the copied data; remove it with \"ctl \
         volume rm {0}\""
    )]
    ResetVolume(String),
}

/// Applies the `cutover` field of a request to the stack that `changes` deploys.
///
/// # Errors
/// Fails if the request would open or close an existing stack, or the cluster cannot honor it.
pub fn apply(
    store: &Store,
    requested: Option<&StackCutover>,
    changes: &mut Changes,
) -> Result<(), CutoverError> {
    let Some(stack) = changes.stack_mut() else { return Ok(()) };
    let requested = match (requested, &stack.cutover) {
        (None, _) => return check_not_closed(store, &stack.spec.name),
        (Some(_), None) if store.stack(stack.id).is_some() => {
            return Err(CutoverError::Open(stack.spec.name.clone()));
        }
        (Some(requested), _) => requested,
    };

    if requested.node_id.parse().ok().and_then(|id| store.node(id)).is_none() {
        return Err(CutoverError::UnknownNode);
    }
    let records = stack.spec.volumes.iter().filter_map(|volume| store.volume_by_name(&volume.name));
    let reset = records
        .filter(|record| record.state == VolumeState::Reset)
        .map(|record| &record.name)
        .min();
    if let Some(name) = reset {
        return Err(CutoverError::ResetVolume(name.clone()));
    }
    stack.cutover = Some(requested.clone());
    Ok(())
}

/// Checks an ordinary deploy. The stack's Git source is asked later, when the deploy is recorded.
fn check_not_closed(store: &Store, name: &str) -> Result<(), CutoverError> {
    match conflict::check_standing(store, Action::Deploy, &Scope::of_stack(name), None) {
        Err(obstacle) if obstacle.state == Standing::Cutover => {
            Err(CutoverError::Unfinished(name.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Opens the stack's ports and routes, unless they are open.
pub fn open(stack: &Stack, context: &Context<'_>, changes: &mut Changes) {
    if stack.cutover.is_some() {
        changes.update(context, Stack { cutover: None, ..stack.clone() });
    }
}

#[cfg(test)]
mod tests;
