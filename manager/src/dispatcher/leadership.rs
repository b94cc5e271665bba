//! Tells nodes who the leader is, and keeps a leader that has stalled from renewing fencing leases.

use std::time::{Duration, Instant};

use shoal_lock::Mutex;
use shoal_proto::v1::FindLeaderResponse;
use tokio::sync::Semaphore;
use tonic::Status;

use super::Dispatcher;
use crate::raft::Raft;

/// How long FindLeader waits for a change of leadership.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Confirms leadership with a quorum after a stall, on behalf of all sessions.
pub(super) struct Confirmation {
    /// Start of the last successful confirmation.
    confirmed_at: Mutex<Option<Instant>>,
    in_progress: Semaphore,
}

impl Confirmation {
    pub(super) fn new() -> Self {
        Self { confirmed_at: Mutex::default(), in_progress: Semaphore::new(1) }
    }

    /// Returns whether a heartbeat that has already arrived may be acknowledged. Waits during a
    /// stall, in which another manager may have been elected and may have replaced fenced tasks.
    pub(super) async fn confirm(&self, raft: &Raft) -> bool {
        let stall = raft.last_stall();
        let is_confirmed = || *self.confirmed_at.lock() >= stall;
        // No manager can be elected without the only voter.
        if is_confirmed() || raft.members().voters.len() == 1 {
            return true;
        }
        let _permit = self.in_progress.acquire().await;
        let started = Instant::now();
        // A leader repeats the request with its heartbeats, and steps down without a quorum.
        if !is_confirmed() && raft.read_barrier().await.is_ok() && raft.is_leader() {
            *self.confirmed_at.lock() = Some(started);
        }
        is_confirmed()
    }
}

impl Dispatcher {
    /// Returns the known leader, after waiting briefly for it to differ from `previous`.
    pub(super) async fn next_leader(
        &self,
        previous: Option<FindLeaderResponse>,
    ) -> Result<FindLeaderResponse, Status> {
        let before = self.shared.raft.leadership();
        if previous == Some(self.known_leader()?) {
            let changed = self.shared.raft.leadership_until(|now| now != before);
            // After the timeout, the caller repeats its request.
            let _ = tokio::time::timeout(CHANGE_TIMEOUT, changed).await;
        }
        self.known_leader()
    }

    fn known_leader(&self) -> Result<FindLeaderResponse, Status> {
        self.check_responsive()?;
        let raft = &self.shared.raft;
        // Read the term first, so that it is never later than that of the leader.
        Ok(FindLeaderResponse {
            epoch: raft.store().cluster().map_or(0, |cluster| cluster.state.epoch),
            term: raft.status().term,
            is_leader: raft.is_leader(),
            address: self.shared.peers.leader_address().unwrap_or_default(),
        })
    }

    /// Fails while this manager is stalled, because its state may be older than the node's.
    pub(super) fn check_responsive(&self) -> Result<(), Status> {
        match self.shared.raft.is_responsive() {
            true => Ok(()),
            false => Err(Status::unavailable("this manager's disk is not responding")),
        }
    }
}
