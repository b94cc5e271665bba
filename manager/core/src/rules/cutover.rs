//! Keeps a stack that takes over from another engine closed until it is healthy
//! (docs/internals/stacks.md#the-cutover).
//!
//! A closed stack holds its ports and routes, but they forward nothing, and its tasks run on the node
//! that has the copied data. The state is in no spec, so opening creates no revision.

use shoal_proto::v1::{StackCutover, VolumeState};

use crate::clock_random::Context;
use crate::store::{Changes, Service, Stack, Store};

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
    let name = || stack.spec.name.clone();
    let requested = match (requested, &stack.cutover) {
        (None, None) => return Ok(()),
        (None, Some(_)) => return Err(CutoverError::Unfinished(name())),
        (Some(_), None) if store.stack(stack.id).is_some() => {
            return Err(CutoverError::Open(name()));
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

/// Opens the stack's ports and routes, unless they are open.
pub fn open(stack: &Stack, context: &Context<'_>, changes: &mut Changes) {
    if stack.cutover.is_some() {
        changes.update(context, Stack { cutover: None, ..stack.clone() });
    }
}

/// Returns the cutover of the service's stack, if that is closed.
pub(crate) fn of<'a>(store: &'a Store, service: &Service) -> Option<&'a StackCutover> {
    store.stack(service.stack?)?.cutover.as_ref()
}

#[cfg(test)]
mod tests;
