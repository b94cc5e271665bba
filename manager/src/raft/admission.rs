//! Refuses a proposal for which the leader's disk has no room.
//!
//! An entry cannot be withdrawn once Raft has it, and one that cannot be written holds up all later
//! entries. So the leader decides first, and keeps the end of its [`Reserve`] for the requests that
//! free space.

use shoal_core::rules::space_claim::SpaceClaim;

use super::ProposeError;
use super::member::Member;
use super::reserve::{Reserve, SMALL_SPARES};

/// Small spares that a user's ordinary change leaves for the cluster's own changes.
const KEPT_FROM_ADDITIONS: usize = SMALL_SPARES / 2;
/// Small spares that the cluster's own changes leave for the requests that free space.
const KEPT_FROM_UPKEEP: usize = SMALL_SPARES / 4;
/// Bytes that the log adds to an entry, at most.
const ENTRY_OVERHEAD: u64 = 128;
/// Bytes of a log file that hold no entries, at most.
const FILE_OVERHEAD: u64 = 1024;
/// Election timeouts between two attempts to leave the leadership to a manager with free space.
const HANDOVER_TIMEOUTS: usize = 30;

/// What the leader has admitted so far.
pub(super) struct Admission {
    /// Bytes of the admitted entries that are not written yet. They go into one record.
    queued_bytes: u64,
    /// Bytes that the cluster's own changes may take from the end of the reserve, to carry out a
    /// request that frees space.
    allowance_bytes: u64,
    /// The tick of the last attempt to hand the leadership over.
    handed_over_at: Option<usize>,
}

impl Admission {
    pub(super) fn new(reserve: &Reserve) -> Self {
        // After a start, the nodes must be able to connect.
        Self { queued_bytes: 0, allowance_bytes: reserve.spare_bytes() / 8, handed_over_at: None }
    }

    /// Records that all admitted entries are on the disk.
    pub(super) fn note_written(&mut self) {
        self.queued_bytes = 0;
    }

    /// Returns whether an entry of `bytes` may be proposed, and then counts it.
    fn admit(&mut self, reserve: &Reserve, claim: SpaceClaim, bytes: u64) -> bool {
        let bytes = bytes + ENTRY_OVERHEAD;
        let record_bytes = self.queued_bytes + bytes + FILE_OVERHEAD;
        let is_admitted = reserve.spare_bytes() == 0
            || fits_in_reserve(reserve, claim, bytes, record_bytes)
            || fits_in_free_space(reserve, record_bytes)
            || self.may_use_rest(reserve, claim, bytes, record_bytes);
        if !is_admitted {
            return false;
        }

        self.queued_bytes += bytes;
        if claim == SpaceClaim::Relief {
            // The tasks of the affected services change several times until they are gone.
            self.allowance_bytes = self.allowance_bytes.max(reserve.spare_bytes() / 2 + 8 * bytes);
        }
        true
    }

    /// Returns whether an entry may use the end of the reserve, and charges the allowance for it.
    fn may_use_rest(
        &mut self,
        reserve: &Reserve,
        claim: SpaceClaim,
        bytes: u64,
        record_bytes: u64,
    ) -> bool {
        // Without a spare, the rest of the last log file may still hold a small record.
        let may_fit = record_bytes <= reserve.spare_bytes() || reserve.can_hold(record_bytes);
        match claim {
            SpaceClaim::Relief => may_fit,
            SpaceClaim::Upkeep if may_fit && bytes <= self.allowance_bytes => {
                self.allowance_bytes -= bytes;
                true
            }
            SpaceClaim::Upkeep | SpaceClaim::Addition => false,
        }
    }
}

/// Returns whether the claim's part of the reserve would hold the entry. This needs no system call.
fn fits_in_reserve(reserve: &Reserve, claim: SpaceClaim, bytes: u64, record_bytes: u64) -> bool {
    let (kept, max_bytes) = match claim {
        SpaceClaim::Addition => (KEPT_FROM_ADDITIONS, reserve.spare_bytes() / 4),
        SpaceClaim::Upkeep | SpaceClaim::Relief => (KEPT_FROM_UPKEEP, u64::MAX),
    };
    bytes <= max_bytes && reserve.small_spares() > kept && reserve.can_hold(record_bytes)
}

/// Returns whether the disk has room for a record beside the log's whole reserve.
fn fits_in_free_space(reserve: &Reserve, record_bytes: u64) -> bool {
    reserve.refill();
    !reserve.is_in_use() && reserve.has_free_space(record_bytes)
}

impl Member {
    /// Checks that the disk has room for an entry of `bytes`.
    ///
    /// # Errors
    ///
    /// Returns [`ProposeError::Storage`] if it has not.
    pub(super) fn admit(&mut self, claim: SpaceClaim, bytes: usize) -> Result<(), ProposeError> {
        if self.admission.admit(&self.reserve, claim, bytes as u64) {
            return Ok(());
        }

        self.hand_over_for_space();
        let manager = self.name();
        Err(ProposeError::Storage(format!(
            "the disk of manager {manager} is full, and its reserve is kept for stopping, \
             restarting, scaling down and removing; free space as \"ctl status\" advises"
        )))
    }

    /// Asks the voter with the longest log to take over, because its disk may have room.
    fn hand_over_for_space(&mut self) {
        let interval = HANDOVER_TIMEOUTS * self.config.election_ticks;
        let now = self.ticks_since_start;
        if self.admission.handed_over_at.is_some_and(|then| now < then + interval) {
            return;
        }

        let raft = &self.node.raft;
        let others = self.node.store().members().voters.into_iter().filter(|id| *id != raft.id);
        if let Some(id) = others.max_by_key(|id| raft.prs().get(*id).map(|peer| peer.matched)) {
            self.admission.handed_over_at = Some(now);
            self.node.transfer_leader(id);
        }
    }
}
