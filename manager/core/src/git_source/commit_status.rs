//! Decides which statuses a source posts on its commits.
//!
//! The status of the latest sync is derived from its state, and is due until it has been posted. A
//! sync that is replaced leaves its final status in a backlog, so that no commit stays pending.

mod settings;

use shoal_proto::v1::{CommitResult, CommitStatus, GitMissingInputs, GitSourceState};

pub(super) use settings::{configure, copy, turn_off};

use crate::store::GitSource;

/// Maximum number of earlier commits whose statuses wait. The oldest is dropped first.
const MAX_BACKLOG: usize = 20;

/// Returns the status of the latest sync.
#[must_use]
pub fn current(source: &GitSource) -> Option<CommitStatus> {
    use GitSourceState as State;
    let sync = source.status.sync.as_ref().filter(|sync| !sync.commit_id().is_empty())?;
    let is_deployed = source.status.deployed.as_ref().is_some_and(|old| old.id == sync.commit_id());
    let lacks_values = sync.missing.as_ref().is_some_and(GitMissingInputs::lacks_values);

    let result = match sync.state() {
        State::Synced if sync.unchanged => CommitResult::Unchanged,
        State::Synced => CommitResult::Deployed,
        State::Failed if sync.rolled_back => CommitResult::RolledBack,
        State::Failed => CommitResult::Failed,
        // Only a repetition of the commit's sync was stopped.
        State::Rejected | State::Canceled if is_deployed => CommitResult::Deployed,
        State::Rejected => CommitResult::Rejected,
        State::Canceled => CommitResult::Canceled,
        // No approval can deploy this commit, whose author may have mistyped a name.
        State::AwaitingApproval if lacks_values => CommitResult::Failed,
        State::AwaitingApproval => CommitResult::AwaitingApproval,
        State::Retrying => CommitResult::Retrying,
        State::Pending if sync.attempts > 0 => CommitResult::Retrying,
        State::Building if sync.attempts > 1 => CommitResult::Retrying,
        _ => CommitResult::InProgress,
    };
    let traffic = sync.verdicts.first().and_then(|first| first.verdict);
    Some(CommitStatus { commit: sync.commit_id().to_owned(), result: result.into(), traffic })
}

/// Returns the statuses to post, that of the latest sync first. Each is for another commit.
#[must_use]
pub fn due(source: &GitSource) -> Vec<CommitStatus> {
    let Some(forge) = &source.status.forge else { return Vec::new() };
    let latest = current(source).filter(|status| Some(status) != forge.posted.as_ref());
    latest.into_iter().chain(forge.backlog.iter().cloned()).collect()
}

/// Ends the status of the latest sync, before a sync of `next_commit` replaces it.
pub(super) fn conclude(source: &mut GitSource, next_commit: &str) {
    let Some(mut status) = current(source) else { return };
    let is_deployed = source.status.deployed.as_ref().is_some_and(|old| old.id == status.commit);
    let Some(forge) = &mut source.status.forge else { return };
    if status.commit == next_commit {
        return;
    }

    if status.result().is_pending() {
        status.set_result(if is_deployed {
            CommitResult::Deployed
        } else {
            CommitResult::Canceled
        });
    }
    forge.backlog.retain(|earlier| earlier.commit != next_commit);
    if forge.posted.take().as_ref() != Some(&status) {
        forge.backlog.push(status);
    }
    if forge.backlog.len() > MAX_BACKLOG {
        forge.backlog.remove(0);
    }
}

/// The result of one attempt to post the [`due`] statuses.
#[derive(Debug, Clone, Default)]
pub struct Attempt {
    /// The statuses that need no further attempt.
    pub settled: Vec<CommitStatus>,
    /// The statuses to post again. The server may or may not have them.
    pub failed: Vec<CommitStatus>,
    /// The first error. It must not quote the server's response.
    pub error: String,
}

/// Records the result of an attempt.
pub fn record(source: &mut GitSource, attempt: &Attempt) {
    let latest = current(source).unwrap_or_default();
    let Some(forge) = &mut source.status.forge else { return };
    let is_latest = |status: &&CommitStatus| status.commit == latest.commit;

    forge.backlog.retain(|status| !attempt.settled.contains(status));
    if let Some(status) = attempt.settled.iter().find(is_latest) {
        forge.posted = Some(status.clone());
    } else if attempt.failed.iter().any(|status| status.commit == latest.commit) {
        forge.posted = None;
    }
    forge.error.clone_from(&attempt.error);
}
