//! Linearizable reads, and the errors returned when there is no leader.

use std::time::Duration;

use shoal_core::store::{Conflict, Node, Store};
use shoal_proto::StatusExt;
use shoal_proto::v1::{ErrorReason, NodeRole};
use tokio::time::Instant;
use tonic::Status;

use crate::raft::{ProposeError, Raft};

/// How long a request waits for a leader. An election takes one to two seconds and may need several
/// rounds.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(8);
/// Retry interval for the read barrier, because the request to the leader or its response may be
/// lost.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which streams confirm that this manager is in contact with the quorum.
pub(crate) const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Metadata key on an error meaning that the request had no effect because this manager is not the
/// leader.
pub(crate) const NOT_LEADER: &str = "shoal-not-leader";

/// Returns a store snapshot that includes every change committed before this call.
pub(crate) async fn barrier(raft: &Raft) -> Result<Store, Status> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        match tokio::time::timeout(RETRY_INTERVAL, raft.read_barrier()).await {
            Ok(Ok(store)) => return Ok(store),
            Ok(Err(error @ (ProposeError::Stopped | ProposeError::Storage(_)))) => {
                return Err(error.into());
            }
            // The attempt failed or timed out. Retry until the deadline.
            Ok(Err(_)) | Err(_) if Instant::now() < deadline => {}
            Ok(Err(_)) | Err(_) => return Err(no_leader(raft)),
        }
    }
}

/// Waits until this manager can no longer confirm that its state is current.
pub(crate) async fn quorum_lost(raft: &Raft) -> Status {
    loop {
        tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        if let Err(status) = barrier(raft).await {
            return status;
        }
    }
}

/// Builds the error for a request that needs a leader while there is none.
pub(crate) fn no_leader(raft: &Raft) -> Status {
    let store = raft.store();
    let local_id = raft.status().id;
    let is_being_demoted = |node: &Node| {
        node.spec.role() == NodeRole::Worker && node.raft_id.is_some_and(|id| id.get() == local_id)
    };
    if store.nodes().any(|node| is_being_demoted(node)) {
        return Status::unavailable(
            "this node is being demoted to a worker and no longer receives cluster state; run \
             the command on a manager",
        );
    }

    // A learner has incomplete state and cannot vote, so do not suggest `--force-new-cluster`.
    if !raft.members().voters.contains(&local_id) {
        return Status::unavailable(
            "this manager is still joining and has not caught up with the leader; try again in a \
             moment, or use another manager",
        );
    }

    let describe = |&id: &u64| {
        let node =
            store.nodes().find(|node| node.raft_id.is_some_and(|raft_id| raft_id.get() == id));
        let name = node.map_or_else(|| format!("manager {id}"), |node| node.spec.name.clone());
        (name, id == local_id || raft.is_connected(id))
    };
    let mut voters: Vec<_> = raft.members().voters.iter().map(describe).collect();
    voters.sort();
    Status::unavailable(no_leader_message(&voters)).with_reason(ErrorReason::NoLeader)
}

/// Lists the voters, given as (name, is reachable), followed by the remedy.
///
/// Suggests `--force-new-cluster` only if quorum is lost, because it discards the other managers.
fn no_leader_message(voters: &[(String, bool)]) -> String {
    let states: Vec<_> = voters
        .iter()
        .map(|(name, is_reachable)| {
            format!("{name}: {}", if *is_reachable { "reachable" } else { "unreachable" })
        })
        .collect();

    let total = voters.len();
    let quorum = total / 2 + 1;
    let remedy = if voters.iter().filter(|(_, is_reachable)| *is_reachable).count() >= quorum {
        "Enough managers are reachable: try again, and check them for slow or full disks"
    } else {
        "Restore the unreachable managers. If their addresses changed, restart the agents with \
         --join and the new addresses; if they are permanently lost, restart this agent with \
         --force-new-cluster"
    };
    format!(
        "the cluster has no leader ({}); an election needs {quorum} of {total} managers. {remedy}. \
         \"ctl --stale\" shows the last known state",
        states.join(", ")
    )
}

/// Maps a proposal that failed, or whose outcome is unknown, to a gRPC status.
impl From<ProposeError> for Status {
    fn from(error: ProposeError) -> Self {
        let message = error.to_string();
        match error {
            ProposeError::Conflict(Conflict::Taken { .. }) => Self::already_exists(message),
            ProposeError::Conflict(Conflict::Stale { .. }) => {
                Self::aborted("too many concurrent updates to the same objects; try again")
            }
            ProposeError::Conflict(Conflict::Missing { .. } | Conflict::InUse { .. }) => {
                Self::failed_precondition(message)
            }
            ProposeError::TooLarge { .. } => Self::invalid_argument(message),
            ProposeError::NotLeader { .. } => not_leader(message),
            ProposeError::LeaderChanged | ProposeError::Stopped => Self::unavailable(message),
            ProposeError::Members(_) => Self::failed_precondition(message),
            ProposeError::Storage(_) => Self::resource_exhausted(message),
        }
    }
}

/// Builds the error for a request that had no effect because this manager is not the leader.
pub(crate) fn not_leader(message: String) -> Status {
    let mut status = Status::unavailable(message);
    status.metadata_mut().insert(NOT_LEADER, tonic::metadata::MetadataValue::from_static("1"));
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{BootstrapMode, DataKey, RaftConfig, start};

    #[tokio::test]
    async fn joining_manager_does_not_suggest_force_new_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let config = RaftConfig::new(dir.path().to_owned(), DataKey::generate());
        let config = RaftConfig { raft_id: 2, bootstrap_mode: BootstrapMode::Join, ..config };
        let raft = start(config, Box::new(drop)).await.unwrap();
        let status = no_leader(&raft);
        let message = status.message();
        assert!(message.contains("joining") && !message.contains("new-cluster"), "{message}");
        raft.shutdown().await;
    }

    #[test]
    fn force_new_cluster_is_suggested_only_without_quorum() {
        for has_quorum in [false, true] {
            let voters = [("a", true), ("b", false), ("c", has_quorum)];
            let message = no_leader_message(&voters.map(|(name, up)| (name.to_owned(), up)));
            assert!(message.contains("(a: reachable, b: unreachable, c: "), "{message}");
            assert_eq!(message.contains("--force-new-cluster"), !has_quorum, "{message}");
        }
    }

    #[test]
    fn full_disk_error_names_the_manager_and_omits_library_details() {
        let source = raft_engine::Error::TryAgain("logbatch".to_owned());
        let full = crate::raft::RaftError::Full { path: "/data/raft".into(), source };
        let status = Status::from(ProposeError::storage("n1", &full));
        assert_eq!(
            status.message(),
            "the disk of manager n1 is full; free space for /data/raft on n1, then try again"
        );
    }
}
