//! Refuses a proposal for which the leader's disk has no room.
//!
//! An entry cannot be withdrawn once Raft has it, and one that cannot be written holds up all later
//! entries. So the leader decides first, and keeps the end of its [`Reserve`] for the requests that
//! free space. If the quorum depends on another manager with a full disk, that manager's reserve is
//! spared as well.

use std::collections::BTreeSet;

use shoal_core::rules::space_claim::{self, SpaceClaim};

use super::ProposeError;
use super::member::Member;
use super::reserve::{LARGE_FACTOR, Reserve, SMALL_SPARES};

/// Small spares that a user's ordinary change leaves for the cluster's own changes.
const KEPT_FROM_ADDITIONS: usize = SMALL_SPARES / 2;
/// Small spares that the cluster's own changes leave for the requests that free space.
const KEPT_FROM_UPKEEP: usize = SMALL_SPARES / 4;
/// Small spares that a restart leaves for a stop or a removal.
const KEPT_FROM_RESTARTS: usize = 1;
/// Small spares that users' ordinary changes may fill on another manager, until it has room again.
const LENT_BY_FOLLOWERS: u64 = 2;
/// Bytes that the log adds to an entry, at most.
const ENTRY_OVERHEAD: u64 = 128;
/// Bytes of a log file that hold no entries, at most.
const FILE_OVERHEAD: u64 = 1024;
/// Election timeouts between two attempts to leave the leadership to a manager with free space.
const HANDOVER_TIMEOUTS: usize = 30;

/// The managers whose disk has no room for an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FullDisk {
    Leader,
    Followers,
}

/// The state of the leader's admission decisions.
#[derive(Clone)]
pub(super) struct Admission {
    /// Bytes of the admitted entries that are not written yet. They go into one record.
    queued_bytes: u64,
    /// Bytes that the cluster's own changes may take from the end of the reserve, to carry out a
    /// request that frees space.
    allowance_bytes: u64,
    /// The tick of the last attempt to hand the leadership over.
    handed_over_at: Option<usize>,
    /// The other voters whose nodes report no full disk.
    peers_with_room: BTreeSet<u64>,
    /// Bytes of ordinary changes since the quorum has depended on a follower with a full disk. `None`
    /// while it does not.
    lent_bytes: Option<u64>,
}

impl Admission {
    pub(super) fn new(reserve: &Reserve) -> Self {
        Self {
            queued_bytes: 0,
            // After a start, the nodes must be able to connect.
            allowance_bytes: reserve.spare_bytes() / 8,
            handed_over_at: None,
            peers_with_room: BTreeSet::new(),
            lent_bytes: None,
        }
    }

    /// Records which of the other voters have room. `voters` counts this member too.
    pub(super) fn note_peers(&mut self, voters: usize, peers_with_room: BTreeSet<u64>) {
        let needs_full_peer = peers_with_room.len() < voters / 2;
        self.lent_bytes = needs_full_peer.then(|| self.lent_bytes.unwrap_or(0));
        self.peers_with_room = peers_with_room;
    }

    /// Records that all admitted entries are on the disk.
    pub(super) fn note_written(&mut self) {
        self.queued_bytes = 0;
    }

    /// Checks that an entry of `bytes` may be proposed, and then counts it.
    pub(super) fn admit(
        &mut self,
        reserve: &Reserve,
        claim: SpaceClaim,
        bytes: u64,
    ) -> Result<(), FullDisk> {
        if reserve.spare_bytes() == 0 {
            return Ok(());
        }

        let bytes = bytes + ENTRY_OVERHEAD;
        let record_bytes = self.queued_bytes + bytes + FILE_OVERHEAD;
        if !self.fits_on_followers(reserve, claim, bytes, record_bytes) {
            return Err(FullDisk::Followers);
        }
        let fits = fits_in_reserve(reserve, claim, bytes, record_bytes)
            || fits_in_free_space(reserve, record_bytes)
            || self.may_use_rest(reserve, claim, bytes, record_bytes);
        if !fits {
            return Err(FullDisk::Leader);
        }

        self.queued_bytes += bytes;
        if let (Some(lent_bytes), SpaceClaim::Addition) = (&mut self.lent_bytes, claim) {
            *lent_bytes += bytes;
        }
        if matches!(claim, SpaceClaim::Restart | SpaceClaim::Relief) {
            // The tasks of the affected services change several times until they are gone.
            self.allowance_bytes = self.allowance_bytes.max(reserve.spare_bytes() / 2 + 8 * bytes);
        }
        Ok(())
    }

    /// Returns whether the reserves of full followers would hold the entry, if they are as large as
    /// this member's.
    fn fits_on_followers(
        &self,
        reserve: &Reserve,
        claim: SpaceClaim,
        bytes: u64,
        record_bytes: u64,
    ) -> bool {
        let Some(lent_bytes) = self.lent_bytes else { return true };
        let spare_bytes = reserve.spare_bytes();
        let is_modest =
            bytes <= spare_bytes / 4 && lent_bytes + bytes <= LENT_BY_FOLLOWERS * spare_bytes;
        record_bytes <= LARGE_FACTOR * spare_bytes && (claim != SpaceClaim::Addition || is_modest)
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
            SpaceClaim::Restart => may_fit && reserve.small_spares() > KEPT_FROM_RESTARTS,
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
        SpaceClaim::Upkeep | SpaceClaim::Restart | SpaceClaim::Relief => {
            (KEPT_FROM_UPKEEP, u64::MAX)
        }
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
        let disk = match self.admission.admit(&self.reserve, claim, bytes as u64) {
            Ok(()) => return Ok(()),
            Err(FullDisk::Followers) => "the disk of a manager that the quorum needs".to_owned(),
            Err(FullDisk::Leader) => {
                self.hand_over_for_space();
                format!("the disk of manager {}", self.name())
            }
        };
        Err(ProposeError::Storage(format!(
            "{disk} is full, and its reserve is kept for stopping, restarting, scaling down and \
             removing; free space as the cluster's status advises (\"ctl status\")"
        )))
    }

    /// Completes the reserve, and notes which of the other voters have a full disk.
    pub(super) fn check_disks(&mut self) {
        self.reserve.refill();

        let voters = self.node.store().voters();
        let mut peers: BTreeSet<u64> = voters.iter().copied().collect();
        peers.remove(&self.config.raft_id);
        if !peers.is_empty() {
            peers = &peers - &space_claim::managers_without_room(&self.store);
        }
        self.admission.note_peers(voters.len(), peers);
    }

    /// Asks a voter whose disk has room to take over.
    fn hand_over_for_space(&mut self) {
        let interval = HANDOVER_TIMEOUTS * self.config.election_ticks;
        let now = self.ticks_since_start;
        if self.admission.handed_over_at.is_some_and(|then| now < then + interval) {
            return;
        }

        // A manager that is down has the shorter log.
        let matched = |id: &u64| self.node.raft.prs().get(*id).map(|peer| peer.matched);
        if let Some(id) = self.admission.peers_with_room.iter().copied().max_by_key(matched) {
            self.admission.handed_over_at = Some(now);
            self.node.transfer_leader(id);
        }
    }
}
