//! Tracks the inputs that a stack was deployed from, so that an unrelated commit leaves it alone.
//!
//! The job of a sync hashes everything that it reads. If the stack has those inputs, the job ends
//! without a deploy. That is ruled out while a user's request is open, and whenever the stack's
//! inputs are uncertain. Inputs that were rolled back count too, because each repetition of their
//! rollout would interrupt the services.

use shoal_proto::v1::GitSourceState::{Canceled, Failed, Rejected, Synced};
use shoal_proto::v1::{GitInputs, RemedyKind};

use crate::store::GitSource;

/// Returns the hash of the inputs for which the latest sync need not deploy.
#[must_use]
pub fn deployed(source: &GitSource) -> Option<&str> {
    let inputs = &source.inputs;
    let is_requested = inputs.generation != source.status.generation;
    let is_known = !inputs.deployed.is_empty();
    (is_known && !is_requested).then_some(inputs.deployed.as_str())
}

/// Returns whether the job of the latest sync has found the deployed inputs.
pub(super) fn are_unchanged(source: &GitSource) -> bool {
    deployed(source) == Some(source.inputs.latest.as_str())
}

/// Records the hash that the job of the latest sync has computed.
pub(super) fn record(source: &mut GitSource, hash: &str) {
    if !source.is_suspended() {
        hash.clone_into(&mut source.inputs.latest);
    }
}

/// Applies the outcome of the latest sync, before another sync replaces it.
pub(super) fn carry_over(source: &mut GitSource) {
    let Some(sync) = &source.status.sync else { return };
    let inputs = &mut source.inputs;
    let latest = std::mem::take(&mut inputs.latest);

    if sync.state() == Synced {
        inputs.deployed = latest;
        inputs.failure.clear();
    } else if sync.state() == Failed && sync.rolled_back {
        let commit = sync.commit.as_ref().map_or("", |commit| commit.short_id());
        inputs.deployed = latest;
        inputs.failure = format!(
            "it has the inputs of commit {commit}, which was rolled back; to try them again, run \
             \"{}\"\n{}",
            RemedyKind::SyncSource.of(&source.status.stack),
            sync.error
        );
    } else if sync.rollout_number > 0 {
        // A rollout that was not undone may have left a part of its commit behind.
        inputs.deployed.clear();
    }

    let has_result = matches!(sync.state(), Synced | Failed | Rejected | Canceled);
    if inputs.deployed.is_empty() {
        *inputs = GitInputs::default();
    } else if has_result {
        inputs.generation = sync.generation;
    }
}

/// Forgets the inputs of a stack that can now be deployed by other means.
pub(super) fn forget(source: &mut GitSource) {
    source.inputs = GitInputs::default();
}
