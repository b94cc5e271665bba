//! The transitions that keep a mirror's primary: exclusion, growth, resync and admission.

use std::time::Duration;

use shoal_proto::v1::MirrorState::{FailingOver, Protected, Standalone, Syncing};
use shoal_proto::v1::{MirrorConnection, MirrorDisk, MirrorReport, VolumeMirror};

use super::pair::Pair;
use super::timers::{Timer, Timers};
use super::transition::{edited, enter, exclude_standby};
use super::verification;
use crate::clock_random::Context;
use crate::rules::node_shutdown::RETURN_TIMEOUT;
use crate::store::{Node, Volume};
use crate::volume::choice;

/// How long the copies may stay disconnected during a resync. Until the standby is excluded, the
/// primary cannot start again by itself after a reboot.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a planned exclusion waits until both nodes have confirmed their connection.
const SEAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of failed resyncs after which a standby with a failing disk creates its copy again.
const UNREADABLE_FAILURES: u32 = 2;
/// Longest delay before a failed resync is tried again.
const MAX_BACKOFF: Duration = Duration::from_secs(120);

/// Returns the volume's next record. `wanted` is the node that should be its standby.
pub(super) fn advance(
    pair: &Pair<'_>,
    wanted: Option<&Node>,
    timers: &mut dyn Timers,
    context: &Context<'_>,
) -> Volume {
    let is_replaced = wanted.map(|node| node.id) != pair.volume.standby();
    let planned_reason = planned_exclusion(pair, is_replaced);
    edited(pair, |mirror| match pair.mirror.state() {
        Standalone => advance_standalone(pair, is_replaced, mirror, timers, context),
        FailingOver => {}
        _ if pair.primary.confirms(|report| report.requests_exclusion) => {
            exclude(pair, planned_reason, mirror, context);
        }
        Syncing | Protected => {
            advance_paired(pair, is_replaced || planned_reason.is_some(), mirror, timers);
        }
        _ => {}
    })
}

/// Grows a mirror that runs without its standby, or begins a resync when both copies are prepared.
fn advance_standalone(
    pair: &Pair<'_>,
    is_replaced: bool,
    mirror: &mut VolumeMirror,
    timers: &mut dyn Timers,
    context: &Context<'_>,
) {
    if pair.primary.confirms(|report| report.mounted) {
        mirror.forced = false;
    }
    mirror.planned = mirror.planned && is_on_schedule(pair, timers, context);
    // An operator chose the standby's copy while it was current, which it no longer is.
    if pair.trusts(pair.standby) {
        mirror.trusted_node_id.clear();
    }

    if let Some(kib) = received_beyond_primary(pair) {
        verification::note_standby_ahead(mirror, kib, context);
    } else if pair.can_grow() {
        mirror.size_bytes = pair.volume.mirror_bytes;
    } else if is_standby_unreadable(pair) {
        // A new count makes the standby recreate its copy. That avoids the bad sectors, because the
        // blocks of a new file are not read from the disk before they are written.
        mirror.standby_count = mirror.standby_count.wrapping_add(1);
        enter(mirror, Standalone, format!("the disk of {} has failed", pair.standby_name()));
    } else if !is_replaced && let Some(report) = syncable_standby(pair, timers) {
        begin_sync(mirror, report);
        mirror.checks_copies = true;
        choose_extent(pair, report, mirror, context);
    }
}

/// Returns how much more an excluded standby has received than the primary had sent by then.
fn received_beyond_primary(pair: &Pair<'_>) -> Option<u64> {
    let primary_kib = pair.mirror.standby.as_ref()?.primary_kib?;
    choice::received_beyond(pair.mirror, pair.standby.current?, primary_kib)
}

/// Advances a syncing or protected mirror: restarts its resync, admits the standby, or prepares the
/// standby's exclusion.
fn advance_paired(
    pair: &Pair<'_>,
    is_exclusion_planned: bool,
    mirror: &mut VolumeMirror,
    timers: &mut dyn Timers,
) {
    let state = pair.mirror.state();
    // Once the standby is connected, the primary's next report is about this attachment.
    let connected =
        pair.standby.current.filter(|report| report.is_connected() && report.is_attached());

    // The record of a restored cluster names no attachment.
    if let Some(report) = connected.filter(|report| state == Syncing && !pair.is_recorded(report)) {
        return begin_sync(mirror, report);
    }

    // A standby that reports an error may have failed to flush its disk.
    let has_caught_up = connected
        .is_some_and(|report| report.is_up_to_date() && report.error.is_empty())
        && pair.primary.confirms(|report| report.primary && report.has_current_peer());
    if state == Syncing && has_caught_up {
        return admit(pair, mirror);
    }

    let is_stuck = state == Syncing && is_stuck(pair, timers);
    mirror.excluding = is_stuck || (is_exclusion_planned && !awaits_seal(pair, timers));
    if state == Protected && pair.is_connected() {
        offer_seal(mirror, is_exclusion_planned);
    }
}

/// Returns whether a planned exclusion waits for the reports that allow the offer of a seal. They
/// are missing just after a switch, and after an agent has restarted.
fn awaits_seal(pair: &Pair<'_>, timers: &mut dyn Timers) -> bool {
    pair.mirror.state() == Protected
        && !pair.mirror.excluding
        && !pair.is_connected()
        && !timers.exceeds(pair.mirror, Timer::Sealing, SEAL_TIMEOUT)
}

/// Lets a connected standby prove later that it left on purpose, or withdraws that offer.
fn offer_seal(mirror: &mut VolumeMirror, is_offered: bool) {
    if let Some(standby) = &mut mirror.standby {
        standby.seal = if is_offered { mirror.epoch } else { 0 };
        standby.sealing = is_offered;
    }
}

/// Returns whether resyncs keep failing on the standby's disk. A comparison reads every block, and
/// so never gets past a bad sector.
fn is_standby_unreadable(pair: &Pair<'_>) -> bool {
    let has_failed_in_last_resync = |report: &MirrorReport| {
        has_disk_just_failed(report) && report.disk() == MirrorDisk::Inconsistent
    };
    pair.failures() >= UNREADABLE_FAILURES
        && pair.primary.confirms(|report| report.mounted && report.is_up_to_date())
        && pair.standby.confirms(has_failed_in_last_resync)
}

/// Returns whether the disk failed in the report's epoch, or in the epoch before it.
pub(super) fn has_disk_just_failed(report: &MirrorReport) -> bool {
    report.disk_failure_epoch != 0 && report.disk_failure_epoch.saturating_add(1) >= report.epoch
}

/// Returns why a working standby must be excluded.
fn planned_exclusion(pair: &Pair<'_>, is_replaced: bool) -> Option<String> {
    let name = &pair.standby.node?.spec.name;
    let is_in_doubt = choice::doubt(pair.mirror).is_some() && pair.is_connected();
    let is_in_use = pair.mirror.state() == Syncing || pair.is_replicating() || is_in_doubt;

    if pair.standby.is_shutting_down() {
        Some(format!("the standby {name} shut down"))
    } else if pair.primary.is_shutting_down() && is_in_use {
        // No switch has begun, so the primary must be able to start alone when it returns.
        Some(format!("the primary {} shut down", pair.volume.node_name))
    } else if is_replaced {
        Some(format!("the standby {name} is being replaced"))
    } else if pair.can_grow() {
        // A connected device grows through a resync, during which a primary is not suspended.
        Some("the volume is growing".to_owned())
    } else if pair.mirror.state() != Protected {
        None
    } else if pair.trusts(pair.primary) {
        Some(format!("the copy on {name} differed, and is being repaired"))
    } else if !pair.mirror.checks_copies {
        Some("the copies reconnect for their verification".to_owned())
    } else {
        None
    }
}

/// Returns whether a planned loss of protection is still expected to end by itself.
fn is_on_schedule(pair: &Pair<'_>, timers: &mut dyn Timers, context: &Context<'_>) -> bool {
    let since = pair.mirror.degraded_at;
    (pair.standby.is_ready() || pair.standby.is_shutting_down())
        && !since.is_some_and(|since| timers.is_older(&since, RETURN_TIMEOUT, context.now))
}

/// Returns the standby's report if both copies are prepared for a resync.
fn syncable_standby<'a>(pair: &Pair<'a>, timers: &mut dyn Timers) -> Option<&'a MirrorReport> {
    let is_prepared = |report: &MirrorReport| {
        report.is_attached()
            && !report.stalled
            && report.error.is_empty()
            && report.connection() == MirrorConnection::Standalone
            && report.size_bytes >= pair.mirror.size_bytes
    };
    let is_serving =
        |report: &MirrorReport| is_prepared(report) && report.mounted && !report.suspended;

    let backoff = Duration::from_secs(2_u64.saturating_pow(pair.failures()) - 1).min(MAX_BACKOFF);
    let may_start = timers.exceeds(pair.mirror, Timer::Backoff, backoff)
        && !pair.needs_standby_for_repair()
        && !pair.mirror.primary_unreadable
        && !pair.primary.is_shutting_down()
        && !pair.standby.is_shutting_down()
        && pair.primary.confirms(is_serving);
    pair.standby.current.filter(|report| may_start && !report.primary && is_prepared(report))
}

fn begin_sync(mirror: &mut VolumeMirror, report: &MirrorReport) {
    let reason = std::mem::take(&mut mirror.reason);
    enter(mirror, Syncing, reason);
    if let Some(standby) = &mut mirror.standby {
        (standby.attachment_id, standby.first) = (report.attachment_id.clone(), false);
        standby.synced_epoch = mirror.epoch;
    }
}

/// Makes the resync compare every block, unless the standby's `report` proves that DRBD's record of
/// the changed blocks is complete.
fn choose_extent(
    pair: &Pair<'_>,
    report: &MirrorReport,
    mirror: &mut VolumeMirror,
    context: &Context<'_>,
) {
    let Some(excluded) = &pair.mirror.standby else { return };
    let has_seal = excluded.seal != 0 && report.seal == excluded.seal;
    if has_seal && !pair.differs() {
        return;
    }

    // Copies that have never been compared may both have holes, so a verification follows instead.
    // There is no other way for a standby that is incomplete, or whose disk fails.
    let awaits_verification = pair.is_unverified()
        && !excluded.first
        && !has_disk_just_failed(report)
        && report.disk() != MirrorDisk::Inconsistent;
    let Some(standby) = mirror.standby.as_mut().filter(|_| !awaits_verification) else { return };

    // A copy that has never been connected has nothing that it could have lost.
    standby.comparing = !excluded.first || pair.differs();
    verification::note_equal_copies(mirror, context);
}

fn is_refused(pair: &Pair<'_>) -> bool {
    [pair.primary, pair.standby].iter().any(|side| side.confirms(|report| report.refused))
}

/// Returns whether the primary is disconnected and there is no point in waiting for the standby.
fn is_stuck(pair: &Pair<'_>, timers: &mut dyn Timers) -> bool {
    let has_restarted = pair.standby.confirms(|report| !pair.is_recorded(report));
    pair.primary.confirms(|report| report.primary && !report.is_connected())
        && (!pair.standby.is_ready()
            || has_restarted
            || is_refused(pair)
            || timers.exceeds(pair.mirror, Timer::Connecting, CONNECT_TIMEOUT))
}

/// Marks the mirror as protected, after the standby has caught up.
fn admit(pair: &Pair<'_>, mirror: &mut VolumeMirror) {
    if pair.mirror.standby.as_ref().is_some_and(|standby| standby.comparing) {
        verification::note_repair(mirror);
    }
    enter(mirror, Protected, format!("the standby {} is up to date", pair.standby_name()));
    (mirror.degraded_at, mirror.planned) = (None, false);
    mirror.standby.iter_mut().for_each(|standby| standby.failures = 0);
}

/// Lets the primary continue without its standby. `planned_reason` is `None` after a failure.
fn exclude(
    pair: &Pair<'_>,
    planned_reason: Option<String>,
    mirror: &mut VolumeMirror,
    context: &Context<'_>,
) {
    let name = pair.standby_name();
    mirror.planned = planned_reason.is_some() && (mirror.planned || mirror.degraded_at.is_none());

    let failure = if mirror.state() == Syncing {
        if let Some(standby) = mirror.standby.as_mut().filter(|_| planned_reason.is_none()) {
            standby.failures = standby.failures.saturating_add(1);
        }
        // DRBD never reconciles diverged copies, so the standby starts again from nothing.
        if is_refused(pair) {
            mirror.standby_count = mirror.standby_count.wrapping_add(1);
        }
        format!("the resync to {name} failed")
    } else {
        mirror.degraded_at = Some(context.stamp());
        format!("the standby {name} lost its connection or its disk")
    };
    exclude_standby(pair, mirror, planned_reason.unwrap_or(failure));

    // Only this transition keeps the offer of a seal.
    if let Some((standby, offered)) = mirror.standby.as_mut().zip(pair.mirror.standby.as_ref()) {
        (standby.seal, standby.sealing) = (offered.seal, offered.sealing);
    }
}
