//! Leader task that reconciles Raft membership with the nodes' desired roles, and the cluster's
//! protocol version with its members. It also allocates the overlay addresses of new nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_core::raft_membership::{self, Group, Step};
use shoal_core::store::Object;
use shoal_core::{node, upgrade};
use tokio::sync::broadcast::error::RecvError;

use crate::raft::{MemberChange, ProposeError, Raft};
use crate::transaction;

/// Retry delay while a learner catches up or after a failed step.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval of the periodic check, in case a change was missed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Reconciles membership until this manager loses leadership.
pub(crate) async fn run(raft: &Raft) {
    let mut commits = raft.commits().1;
    loop {
        let Ok(pause) = step(raft).await else { return };
        let due = tokio::time::sleep(pause);
        tokio::pin!(due);
        loop {
            tokio::select! {
                () = &mut due => break,
                commit = commits.recv() => match commit {
                    Ok(commit) if !commit.touches(|object| matches!(object, Object::Node(_))) => {}
                    Ok(_) | Err(RecvError::Lagged(_)) => break,
                    Err(RecvError::Closed) => return,
                },
            }
        }
    }
}

/// Performs the next membership change, if any. Returns the maximum delay before the next check.
async fn step(raft: &Raft) -> Result<Duration, ProposeError> {
    let desired = raft_membership::desired_members(&raft.store());
    let members = raft.members();
    let has_missing = desired.iter().any(|id| !members.voters.contains(id));
    let leaving = members.voters.iter().chain(&members.learners).any(|id| !desired.contains(id));
    let all = members.voters.union(&members.learners).copied().collect();
    if record_members(raft, &all).await? {
        return Ok(Duration::ZERO);
    }
    if !has_missing && !leaving {
        return Ok(CHECK_INTERVAL);
    }
    let caught_up: BTreeSet<u64> = match raft.caught_up().await {
        Err(ProposeError::Storage(_)) => return Ok(RETRY_INTERVAL),
        caught_up => caught_up?,
    };
    let group = Group {
        voters: members.voters,
        learners: members.learners,
        caught_up,
        leader: raft.status().id,
    };
    let change = match raft_membership::next_step(&group, &desired) {
        None => return Ok(RETRY_INTERVAL),
        Some(Step::AddLearner(id)) => MemberChange::Learner(id),
        Some(Step::Promote(id)) => MemberChange::Voter(id),
        Some(Step::Remove(id)) => MemberChange::Remove(id),
        Some(Step::TransferLeadership(id)) => {
            tracing::info!(raft.heir = id, "transferring leadership");
            raft.transfer_leadership(id);
            return Ok(RETRY_INTERVAL * 5);
        }
    };
    match tokio::time::timeout(STEP_TIMEOUT, raft.change_members(change)).await {
        Ok(Ok(_)) => Ok(Duration::ZERO),
        Ok(Err(ProposeError::Members(_) | ProposeError::Storage(_))) | Err(_) => Ok(RETRY_INTERVAL),
        Ok(Err(error)) => Err(error),
    }
}

/// Completes the demotion of nodes that have left the Raft group, activates the features that all
/// members support, and allocates overlay addresses. Returns whether anything changed.
async fn record_members(raft: &Raft, members: &BTreeSet<u64>) -> Result<bool, ProposeError> {
    let change = transaction::commit(raft, raft.store(), |store, context, changes| {
        node::finish_demotions(store, members, context, changes);
        upgrade::activate(store, context, changes);
        // A commit can update each node only once.
        if changes.is_empty() {
            node::allocate_overlay_addresses(store, context, changes);
        }
        Ok(!changes.is_empty())
    });
    match change.await {
        Ok((some, _)) => Ok(some),
        Err(ProposeError::Conflict(_) | ProposeError::Storage(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
