//! Schedules the verification of protected mirrors, and draws the conclusions.
//!
//! The primary scans the volume with DRBD's online verification. Both nodes then recheck the blocks
//! that differed. A confirmed difference ends the protection until an operator has chosen a copy,
//! and a full resync from that copy has repaired the other.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::MirrorVerificationResult::{Different, Equal, Repaired};
use shoal_proto::v1::{MirrorState, MirrorVerification, MirrorVerificationReport, VolumeMirror};
use shoal_proto::volume::mirror::BLOCK_BYTES;
use shoal_proto::{NodeId, Timestamp};

use super::pair::{Pair, Side};
use super::timers::Timers;
use crate::clock_random::Context;
use crate::store::{Store, Volume};
use crate::volume::difference::compared_at;

/// Time from one comparison of all blocks to the next scheduled verification.
const VERIFICATION_INTERVAL: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Time until the verification after a repair. A disk that has lost data may well do it again.
const REPAIRED_VERIFICATION_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// For how long a comparison is taken to cover the errors that a filesystem shows.
const MAX_RECENT_AGE: Duration = Duration::from_secs(60 * 60);
/// Number of differing blocks that the record names.
const MAX_NAMED_BLOCKS: usize = 8;

/// Asks for a verification that begins now, and allows another resync from an unreadable primary.
pub fn request_verification(volume: &mut Volume) {
    let Some(mirror) = &mut volume.mirror else { return };
    mirror.primary_unreadable = false;

    let verification = mirror.verification.get_or_insert_default();
    verification.requested = true;
    // A scan that is under way has not seen what has happened to the blocks behind it.
    verification.running = false;
    verification.suspect_blocks.clear();
}

pub(super) fn is_recent(mirror: &VolumeMirror, now: SystemTime) -> bool {
    let age = |time: Timestamp| now.duration_since(system_time(&time)).unwrap_or_default();
    compared_at(mirror).is_some_and(|time| age(time) < MAX_RECENT_AGE)
}

/// Records that the standby has the primary's blocks, or will have them before its admission.
pub(super) fn note_equal_copies(mirror: &mut VolumeMirror, context: &Context<'_>) {
    mirror.verification.get_or_insert_default().compared_at = Some(context.stamp());
}

/// Records that the excluded standby has `kib` of writes that the primary lacks. Like any difference,
/// that keeps both copies until an operator has chosen one.
pub(super) fn note_standby_ahead(mirror: &mut VolumeMirror, kib: u64, context: &Context<'_>) {
    let verification = mirror.verification.get_or_insert_default();
    finish(verification, kib.saturating_mul(1024), context);
    verification.differing_blocks.clear();
    verification.standby_ahead = true;

    mirror.trusted_node_id.clear();
    if let Some(standby) = &mut mirror.standby {
        standby.primary_kib = None;
    }
}

/// Records that a resync has compared every block.
pub(super) fn note_repair(mirror: &mut VolumeMirror) {
    let unrepaired = mirror.verification.as_mut().filter(|last| last.result() == Different);
    if let Some(verification) = unrepaired {
        verification.set_result(Repaired);
        mirror.trusted_node_id.clear();
    }
}

/// The verifications of one pass of the control loop.
pub(super) struct Verifications {
    /// The nodes that take part in a verification. The schedule gives a node one at a time.
    busy: BTreeSet<NodeId>,
}

impl Verifications {
    pub(super) fn new(store: &Store) -> Self {
        let mut busy = BTreeSet::new();
        for volume in store.mirrored_volumes() {
            let is_running = volume
                .mirror
                .iter()
                .flat_map(|mirror| &mirror.verification)
                .any(|verification| verification.running);
            if is_running && Pair::new(store, volume).is_some_and(|pair| pair.is_connected()) {
                busy.extend(nodes(volume));
            }
        }
        Self { busy }
    }

    /// Begins, advances or ends the verification in `new`, unless that record makes a transition.
    pub(super) fn advance(
        &mut self,
        pair: &Pair<'_>,
        new: &mut Volume,
        timers: &mut dyn Timers,
        context: &Context<'_>,
    ) {
        let Some(mirror) = &mut new.mirror else { return };
        let is_steady = mirror.epoch == pair.mirror.epoch
            && mirror.state() == MirrorState::Protected
            && !mirror.excluding;
        if !is_steady || !mirror.checks_copies || !pair.is_connected() {
            return;
        }

        let verification = mirror.verification.get_or_insert_default();
        if !verification.running {
            let is_idle = nodes(pair.volume).all(|node| !self.busy.contains(&node));
            if verification.requested || (is_idle && is_due(verification, timers, context)) {
                verification.run = verification.run.wrapping_add(1);
                verification.running = true;
                self.busy.extend(nodes(pair.volume));
            }
        } else if let Some(differing_bytes) = process_reports(pair, verification) {
            finish(verification, differing_bytes, context);
            if differing_bytes == 0 {
                note_equal_copies(mirror, context);
            }
            // Two copies cannot show which is damaged: the services may never read the block.
            mirror.trusted_node_id.clear();
        }
    }
}

fn nodes(volume: &Volume) -> impl Iterator<Item = NodeId> + use<> {
    volume.node.into_iter().chain(volume.standby())
}

/// Returns whether the schedule calls for a verification. Copies from before protocol version 11
/// have never been compared.
fn is_due(
    verification: &MirrorVerification,
    timers: &mut dyn Timers,
    context: &Context<'_>,
) -> bool {
    let interval = match verification.result() {
        Different => return false,
        Repaired => REPAIRED_VERIFICATION_INTERVAL,
        _ => VERIFICATION_INTERVAL,
    };
    verification.compared_at.is_none_or(|since| timers.is_older(&since, interval, context.now))
}

/// Returns the size of the confirmed differences, once it is known. Starts the recheck if the scan
/// has found suspect blocks.
fn process_reports(pair: &Pair<'_>, verification: &mut MirrorVerification) -> Option<u64> {
    let primary = finished_report(pair.primary, verification)?;
    if !primary.rechecking {
        verification.suspect_blocks.clone_from(&primary.suspect_blocks);
        if !primary.suspect_blocks.is_empty() {
            return None;
        }
        verification.differing_blocks.clear();
        return Some(primary.differing_bytes);
    }

    // A block that a node has left out was written meanwhile, and so is equal again.
    let standby = finished_report(pair.standby, verification)?;
    let confirmed = verification.suspect_blocks.iter().filter(|block| {
        let checksums = primary.checksums.get(block).zip(standby.checksums.get(block));
        checksums.is_some_and(|(primary, standby)| primary != standby)
    });
    let mut confirmed: Vec<u64> = confirmed.copied().collect();
    let differing_bytes = confirmed.len() as u64 * BLOCK_BYTES;
    confirmed.truncate(MAX_NAMED_BLOCKS);
    verification.differing_blocks = confirmed;
    Some(differing_bytes)
}

/// Returns a node's report once it has finished the present phase of the verification.
fn finished_report<'a>(
    side: Side<'a>,
    verification: &MirrorVerification,
) -> Option<&'a MirrorVerificationReport> {
    let report = side.current?.verification.as_ref()?;
    let is_recheck_phase = !verification.suspect_blocks.is_empty();
    let is_same_phase = report.rechecking == is_recheck_phase;
    (report.run == verification.run && is_same_phase && report.finished).then_some(report)
}

fn finish(verification: &mut MirrorVerification, differing_bytes: u64, context: &Context<'_>) {
    verification.set_result(if differing_bytes == 0 { Equal } else { Different });
    verification.differing_bytes = differing_bytes;
    verification.standby_ahead = false;
    verification.finished_at = Some(context.stamp());

    verification.running = false;
    verification.requested = false;
    verification.suspect_blocks.clear();
}
