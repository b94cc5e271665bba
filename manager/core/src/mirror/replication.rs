//! The transitions that keep a mirror's primary: exclusion, growth, resync and admission.

use std::time::Duration;

use shoal_proto::v1::MirrorState::{Protected, Standalone, Syncing};
use shoal_proto::v1::{MirrorConnection, MirrorReport, VolumeMirror};

use super::pair::Pair;
use super::timers::{Timer, Timers};
use super::transition::{edited, enter};
use crate::clock_random::Context;
use crate::node_shutdown::RETURN_TIMEOUT;
use crate::store::{Node, Volume};

/// How long the copies may stay disconnected during a resync. Until the standby is excluded, the
/// primary cannot start again by itself after a reboot.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(45);
/// Longest delay before a failed resync is tried again.
const MAX_BACKOFF: Duration = Duration::from_secs(120);

/// Returns the volume's next record. `wanted` is the node that should be its standby.
pub(super) fn advance(
    pair: &Pair<'_>,
    wanted: Option<&Node>,
    timers: &mut Timers,
    context: &Context<'_>,
) -> Volume {
    let is_replaced = wanted.map(|node| node.id) != pair.volume.standby();
    let plan = planned_exclusion(pair, is_replaced);
    edited(pair, |mirror| match pair.mirror.state() {
        Standalone => {
            mirror.forced &= !pair.primary.confirms(|report| report.mounted);
            mirror.planned = mirror.planned && is_on_schedule(pair, timers, context);
            if pair.can_grow() {
                mirror.size_bytes = pair.volume.mirror_bytes;
            } else if !is_replaced && let Some(report) = syncable_standby(pair, timers) {
                begin_sync(mirror, report);
            }
        }
        _ if pair.primary.confirms(|report| report.requests_exclusion) => {
            exclude(pair, plan, mirror, context);
        }
        state @ (Syncing | Protected) => {
            // Once the standby is connected, the primary's next report is about this attachment.
            let connected =
                pair.standby.current.filter(|one| one.is_connected() && one.is_attached());
            if let Some(report) = connected.filter(|report| !pair.is_recorded(report)) {
                begin_sync(mirror, report);
                if state == Protected {
                    mirror.reason = format!("the copy on {} was interrupted", pair.standby_name());
                    mirror.degraded_at = Some(context.stamp());
                }
            } else if state == Syncing
                && connected.is_some_and(MirrorReport::is_up_to_date)
                && pair.primary.confirms(|report| report.primary && report.has_current_peer())
            {
                admit(pair, mirror);
            } else {
                mirror.excluding =
                    is_replaced || plan.is_some() || (state == Syncing && is_stuck(pair, timers));
            }
        }
        _ => {}
    })
}

/// Returns why a working standby must be excluded.
fn planned_exclusion(pair: &Pair<'_>, is_replaced: bool) -> Option<String> {
    let name = &pair.standby.node?.spec.name;
    if pair.standby.is_shutting_down() {
        Some(format!("the standby {name} shut down"))
    } else if pair.primary.is_shutting_down()
        && (pair.mirror.state() == Syncing || pair.can_switch())
    {
        // No switch has begun, so the primary must be able to start alone when it returns.
        Some(format!("the primary {} shut down", pair.volume.node_name))
    } else if is_replaced {
        Some(format!("the standby {name} is being replaced"))
    } else {
        // DRBD would resync the new blocks, and a primary is not suspended during a resync.
        pair.can_grow().then(|| "the volume is growing".to_owned())
    }
}

/// Returns whether a planned loss of protection is still expected to end by itself.
fn is_on_schedule(pair: &Pair<'_>, timers: &mut Timers, context: &Context<'_>) -> bool {
    let since = pair.mirror.degraded_at;
    (pair.standby.is_ready() || pair.standby.is_shutting_down())
        && !since.is_some_and(|since| timers.is_older(&since, RETURN_TIMEOUT, context.now))
}

/// Returns the standby's report if both copies are prepared for a resync.
fn syncable_standby<'a>(pair: &Pair<'a>, timers: &mut Timers) -> Option<&'a MirrorReport> {
    let is_prepared = |report: &MirrorReport| {
        report.is_attached()
            && report.error.is_empty()
            && report.connection() == MirrorConnection::Standalone
            && report.size_bytes >= pair.mirror.size_bytes
    };
    let backoff = Duration::from_secs(2_u64.saturating_pow(pair.failures()) - 1).min(MAX_BACKOFF);
    let may_start = timers.exceeds(pair.mirror, Timer::Backoff, backoff)
        && !pair.primary.is_shutting_down()
        && !pair.standby.is_shutting_down()
        && pair.primary.confirms(|one| is_prepared(one) && one.mounted && !one.suspended);
    pair.standby.current.filter(|report| may_start && !report.primary && is_prepared(report))
}

fn begin_sync(mirror: &mut VolumeMirror, report: &MirrorReport) {
    let reason = std::mem::take(&mut mirror.reason);
    enter(mirror, Syncing, reason);
    if let Some(standby) = &mut mirror.standby {
        (standby.attachment_id, standby.first) = (report.attachment_id.clone(), false);
    }
}

fn is_refused(pair: &Pair<'_>) -> bool {
    [pair.primary, pair.standby].iter().any(|side| side.confirms(|report| report.refused))
}

fn is_stuck(pair: &Pair<'_>, timers: &mut Timers) -> bool {
    pair.primary.confirms(|report| report.primary && !report.is_connected())
        && (!pair.standby.is_ready()
            || is_refused(pair)
            || timers.exceeds(pair.mirror, Timer::Connecting, CONNECT_TIMEOUT))
}

fn admit(pair: &Pair<'_>, mirror: &mut VolumeMirror) {
    enter(mirror, Protected, format!("the standby {} is up to date", pair.standby_name()));
    (mirror.degraded_at, mirror.planned) = (None, false);
    mirror.standby.iter_mut().for_each(|standby| standby.failures = 0);
}

fn exclude(
    pair: &Pair<'_>,
    plan: Option<String>,
    mirror: &mut VolumeMirror,
    context: &Context<'_>,
) {
    let name = pair.standby_name();
    mirror.planned = plan.is_some() && (mirror.planned || mirror.degraded_at.is_none());
    if mirror.state() != Syncing {
        mirror.degraded_at = Some(context.stamp());
        let lost = || format!("the standby {name} lost its connection or its disk");
        return enter(mirror, Standalone, plan.unwrap_or_else(lost));
    }
    if let Some(standby) = mirror.standby.as_mut().filter(|_| plan.is_none()) {
        standby.failures = standby.failures.saturating_add(1);
    }
    // DRBD never reconciles diverged copies, so the standby starts again from nothing.
    if is_refused(pair) {
        mirror.standby_count = mirror.standby_count.wrapping_add(1);
    }
    enter(mirror, Standalone, plan.unwrap_or_else(|| format!("the resync to {name} failed")));
}
