//! Chooses the copy that continues when the primary was interrupted and no failover is possible, as
//! after both nodes have lost their power.
//!
//! DRBD's handshake would prefer the former primary, even if its disk was restored from a snapshot.
//! The copies therefore stay apart and report their positions. The newer copy runs alone, and the
//! other is compared in full. If neither is known to be complete, both wait for an operator.
//!
//! Volumes that are used together stay on one node. If the standby has the newer copy of only some of
//! them, those copies send their later writes back to the primary.

use std::time::Duration;

use shoal_proto::v1::MirrorState::{Standalone, Syncing};
use shoal_proto::v1::{MirrorDisk, MirrorPosition, MirrorReport};

use super::control::Group;
use super::pair::Pair;
use super::placement::failover_refusal;
use super::timers::{Timer, Timers};
use super::transition::{edited, enter, exchange_roles};
use super::verification;
use crate::clock_random::Context;
use crate::store::{Node, Volume};
use crate::volume::device::incapability;
use crate::volume::offline::is_offline;

/// By how many seconds the positions of two current copies may differ, given the clocks of the nodes.
const MAX_POSITION_LAG_SECONDS: u64 = 10;
/// How long both nodes must be ready before the primary's copy is preferred. A standby can connect
/// and take writes after it has reported a position, and that report stays until its next arrives.
const REPORT_SETTLING_TIME: Duration = Duration::from_secs(7);

/// The evidence in the reports about the copies of one interrupted mirror.
struct Evidence {
    /// Whether the primary's copy has every acknowledged write, unless the positions say otherwise.
    is_primary_complete: bool,
    /// Whether the standby's copy has every acknowledged write, with the same reservation.
    is_standby_complete: bool,
    /// Whether the standby has only continued the primary's copy, and knows the blocks that it wrote.
    can_primary_catch_up: bool,
    /// By how many epochs, and then by how many KiB, the standby's position is ahead.
    standby_lead: (i128, i128),
}

/// Returns the group's new records if its primary was interrupted, and a copy can be chosen.
pub(super) fn advance(
    group: &Group<'_>,
    timers: &mut Timers,
    context: &mut Context<'_>,
) -> Option<Vec<Volume>> {
    let mut interrupted = group.pairs.iter().filter(|pair| is_interrupted(pair)).peekable();
    let first = interrupted.peek()?.mirror;
    let evidence: Vec<Evidence> = interrupted.map(gather_evidence).collect::<Option<_>>()?;

    let is_primary_complete = evidence.iter().all(|mirror| mirror.is_primary_complete);
    let is_standby_complete = evidence.len() == group.volumes.len()
        && evidence.iter().all(|mirror| mirror.is_standby_complete);
    let epoch_lead: i128 = evidence.iter().map(|mirror| mirror.standby_lead.0).sum();
    let data_lead: i128 = evidence.iter().map(|mirror| mirror.standby_lead.1).sum();
    let is_standby_ahead = (epoch_lead, data_lead) > (0, 0);

    if is_standby_complete
        && let Some(standby) = common_standby(group)
        && (!is_primary_complete || (is_standby_ahead && is_as_good_as_primary(group, standby)))
    {
        return Some(group.pairs.iter().map(|pair| promote(pair, standby, context)).collect());
    }

    let discards_standby = evidence.iter().any(|mirror| mirror.is_primary_complete);
    if discards_standby && !timers.exceeds(first, Timer::Reunion, REPORT_SETTLING_TIME) {
        return None;
    }
    group.pairs.iter().map(|pair| keep_primary(pair, context)).collect()
}

/// Returns the record with which the primary's copy continues, or `None` if that copy permanently
/// lacks writes.
fn keep_primary(pair: &Pair<'_>, context: &Context<'_>) -> Option<Volume> {
    if !is_interrupted(pair) {
        return Some(pair.volume.clone());
    }

    let evidence = gather_evidence(pair)?;
    if evidence.is_primary_complete {
        Some(restart(pair, context))
    } else if evidence.can_primary_catch_up {
        Some(catch_up(pair))
    } else {
        None
    }
}

/// Returns whether the primary's disk was attached again, so that it waits for this decision.
fn is_interrupted(pair: &Pair<'_>) -> bool {
    // Without DRBD, there is no handshake that could decide instead.
    if pair.primary.confirms(is_offline) {
        return pair.mirror.state() != Standalone;
    }

    let is_paired = pair.mirror.checks_copies && pair.mirror.state() != Standalone;
    is_paired
        && !pair.primary.confirms(|report| {
            report.primary
                || report.is_connected()
                || report.attachment_id == pair.mirror.primary_attachment_id
        })
}

/// Compares the reports of an interrupted mirror. Returns `None` until both have a position.
fn gather_evidence(pair: &Pair<'_>) -> Option<Evidence> {
    let (primary_report, standby_report) = pair.primary.current.zip(pair.standby.current)?;
    let (primary, standby) = primary_report.position.zip(standby_report.position)?;

    // DRBD starts a generation on the copy that continues after the other copy's disk has failed.
    let has_standby_continued = descends_from(&standby, &primary);
    let is_same_generation =
        primary.generation == standby.generation && primary.base_generation == 0;
    let has_standby_caught_up =
        pair.mirror.state() != Syncing || standby.epoch == pair.mirror.epoch;
    let has_standby_kept_up =
        has_standby_caught_up && (is_same_generation || primary_report.reverted);

    let standby_lead = (
        i128::from(standby.epoch) - i128::from(primary.epoch),
        transfer_lead(standby.transferred_kib, primary.transferred_kib),
    );
    // Both nodes save their positions whenever they are in sync, so this primary was restored.
    let lag_seconds = standby.saved_at_seconds.saturating_sub(primary.saved_at_seconds);
    let has_primary_gone_back = primary.base_generation == 0
        && standby_lead > (0, 0)
        && lag_seconds > MAX_POSITION_LAG_SECONDS;
    let is_primary_old = has_standby_continued || has_primary_gone_back;

    let is_standby_complete = is_sound(standby_report)
        && pair.is_standby_intact()
        && (has_standby_caught_up || !has_standby_restarted(pair, standby_report))
        && (is_primary_old || has_standby_kept_up);
    let can_resync = !pair.differs() && !is_offline(primary_report) && !is_offline(standby_report);

    Some(Evidence {
        is_primary_complete: is_sound(primary_report) && !is_primary_old,
        is_standby_complete,
        can_primary_catch_up: has_standby_continued
            && is_standby_complete
            && is_sound(primary_report)
            && can_resync,
        standby_lead,
    })
}

/// Returns whether the standby was attached again, and so has lost what a resync had not flushed.
/// The record of a restored cluster names no attachment.
fn has_standby_restarted(pair: &Pair<'_>, report: &MirrorReport) -> bool {
    let standby = pair.mirror.standby.as_ref();
    standby.is_some_and(|standby| !standby.attachment_id.is_empty()) && !pair.is_recorded(report)
}

/// Returns by how many KiB one count of a connection's traffic is ahead of another.
pub(super) fn transfer_lead(own_kib: u64, other_kib: u64) -> i128 {
    /// DRBD counts sectors in 32 bits.
    const WRAP_KIB: i128 = 1 << 31;
    let difference = i128::from(own_kib) - i128::from(other_kib);
    // Either count may have wrapped, so choose the equivalent difference that is closest to 0.
    (difference + WRAP_KIB / 2).rem_euclid(WRAP_KIB) - WRAP_KIB / 2
}

fn descends_from(position: &MirrorPosition, ancestor: &MirrorPosition) -> bool {
    position.base_generation != 0 && position.base_generation == ancestor.generation
}

fn is_sound(report: &MirrorReport) -> bool {
    matches!(report.disk(), MirrorDisk::Consistent | MirrorDisk::UpToDate) && !report.reverted
}

/// Returns the standby of all of the group's volumes, if their users can follow them there.
fn common_standby<'a>(group: &Group<'a>) -> Option<&'a Node> {
    let standby = group.pairs.first()?.standby.node?;
    let can_follow = group.all(|pair| pair.volume.standby() == Some(standby.id))
        && super::image_volumes::refusal(group.store, group.volumes).is_none();
    can_follow.then_some(standby)
}

/// Returns whether nothing is lost by preferring `standby` to a primary that seems complete too.
fn is_as_good_as_primary(group: &Group<'_>, standby: &Node) -> bool {
    !group.any(Pair::is_unverified)
        && incapability(standby).is_none()
        && failover_refusal(group.store, group.volumes, standby).is_none()
}

/// Lets the standby's copy run alone. The primary has confirmed that it does not serve, so nothing
/// needs to be fenced.
fn promote(pair: &Pair<'_>, standby: &Node, context: &mut Context<'_>) -> Volume {
    let mut volume = edited(pair, |mirror| {
        let reason = format!("both copies were interrupted, and {} is newer", standby.spec.name);
        enter(mirror, Standalone, reason);
        mirror.degraded_at = mirror.degraded_at.or(Some(context.stamp()));
        mirror.planned = false;
    });
    exchange_roles(&mut volume, standby, context);
    volume
}

/// Lets DRBD's handshake resync the primary from the standby. That compares no other block, so
/// neither copy is trusted until a verification has followed.
fn catch_up(pair: &Pair<'_>) -> Volume {
    edited(pair, |mirror| {
        let (primary, standby) = (&pair.volume.node_name, pair.standby_name());
        enter(mirror, Syncing, format!("{primary} receives the later writes from {standby}"));

        mirror.checks_copies = false;
        mirror.trusted_node_id.clear();
        verification::forget_comparison(mirror);
    })
}

/// Lets the primary's copy run alone.
fn restart(pair: &Pair<'_>, context: &Context<'_>) -> Volume {
    let name = &pair.volume.node_name;
    let was_resyncing = pair.mirror.state() == Syncing;
    let has_disk_failed = pair.primary.confirms(|report| report.disk_failure_epoch == report.epoch);
    edited(pair, |mirror| {
        mirror.primary_unreadable = was_resyncing && has_disk_failed;
        let reason = match mirror.primary_unreadable {
            true => format!("the disk of {name} failed during a resync"),
            false => format!("the copy on {name} was interrupted"),
        };
        enter(mirror, Standalone, reason);

        if !was_resyncing {
            mirror.degraded_at = Some(context.stamp());
        }
        mirror.planned = false;
    })
}
