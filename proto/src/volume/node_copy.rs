//! Decides what a node does with its data before a task mounts a named volume. Shared by the agent
//! and the simulation.

use super::copy_id::{generation, supersedes};
use crate::v1::{ClusterVolume, VolumeCopy, VolumeState};

/// How a node provides the current copy of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Change nothing. The task starts only if the data has the record's identity and is not stale.
    Verify,
    /// Give the record's identity to the existing data.
    Adopt,
    /// Create an empty volume. Existing data is kept under another name.
    Create,
}

/// Decides how to provide the current copy of `record`. `own` describes the data that the node has
/// under the volume's name.
#[must_use]
pub fn decide(record: &ClusterVolume, own: Option<&VolumeCopy>) -> Action {
    let wanted = &record.copy_id;
    match (record.state(), own) {
        (_, Some(own)) if own.copy_id == *wanted => Action::Verify,
        // A record from an old cluster backup must not replace a newer identity.
        (_, Some(own)) if generation(&own.copy_id) > generation(wanted) => Action::Verify,
        (VolumeState::Adopting, Some(_)) => Action::Adopt,
        // The volume was created by hand so recently that the scheduler did not know about it.
        (VolumeState::New, Some(own)) if !own.stale && !supersedes(wanted, &own.copy_id) => {
            Action::Adopt
        }
        (VolumeState::New | VolumeState::Reset, _) => Action::Create,
        (VolumeState::Adopting | VolumeState::Ready | VolumeState::Removed, _) => Action::Verify,
    }
}
