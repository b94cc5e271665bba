//! Operations on several nodes that pass their phases together, so that all or none of them commit.

use std::collections::BTreeMap;

use shoal_proto::v1::{VolumeOperation, VolumePhase};

use super::{Group, OperationError, by_operation, machine};
use crate::clock_random::Context;
use crate::store::{Changes, Store};

/// Running operations that have not committed. An operation without a batch ID is a batch by itself.
#[derive(Default)]
pub(crate) struct Batch<'a> {
    groups: Vec<Group<'a>>,
}

/// Returns the ID of an operation's batch.
pub(super) fn id(operation: &VolumeOperation) -> &str {
    if operation.batch.is_empty() { &operation.id } else { &operation.batch }
}

impl<'a> Batch<'a> {
    /// Returns all batches by ID.
    pub(super) fn all(store: &'a Store) -> BTreeMap<&'a str, Self> {
        let mut batches = BTreeMap::<_, Self>::new();
        for (operation, volumes) in by_operation(store.busy_volumes()) {
            if operation.phase() != VolumePhase::Committed {
                let batch = batches.entry(id(operation)).or_default();
                batch.groups.push((operation, volumes));
            }
        }
        batches
    }

    /// Returns a batch, which is empty if its operations have committed or failed.
    pub(crate) fn find(store: &'a Store, id: &str) -> Self {
        Self::all(store).remove(id).unwrap_or_default()
    }

    pub(crate) fn operations(&self) -> impl Iterator<Item = &'a VolumeOperation> {
        self.groups.iter().map(|(operation, _)| *operation)
    }

    /// Returns whether all operations have finished their phase, or why they must be abandoned.
    /// Stops the users of the volumes if the phase requires it.
    pub(crate) fn poll(
        &self,
        store: &Store,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Result<bool, OperationError> {
        let mut is_done = true;
        for (operation, volumes) in &self.groups {
            let written = changes.as_slice().len();
            is_done &= machine::poll(store, volumes, operation, context, changes)?;
            // One task may use the volumes of two operations, but can be written only once.
            if changes.as_slice().len() > written {
                return Ok(false);
            }
        }
        Ok(is_done)
    }

    /// Starts the next phase. Call this only after [`Self::poll`] has returned `true`.
    pub(crate) fn advance(
        &self,
        store: &Store,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<(), OperationError> {
        let mut all = self.groups.iter();
        all.try_for_each(|(operation, volumes)| {
            machine::advance(store, volumes, operation, context, changes)
        })
    }

    /// Fails all operations. Their volumes keep their data.
    pub(crate) fn abandon(
        &self,
        error: &OperationError,
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let cancellation = match error {
            OperationError::Cancellation(reason) => reason.as_str(),
            _ => "",
        };
        for (operation, volumes) in &self.groups {
            let failed = VolumeOperation {
                phase: VolumePhase::Failed.into(),
                error: error.to_string(),
                cancellation: cancellation.to_owned(),
                waiting_since: None,
                ..(*operation).clone()
            };
            machine::abandon(volumes, &failed, error, context, changes);
        }
    }
}
