//! Failovers and switches. They change all volumes of a group in one change set, or none.

use std::time::Duration;

use shoal_proto::v1::MirrorState::{FailingOver, Protected, Standalone, Switching};
use shoal_proto::v1::{MirrorConnection, MirrorReport, MirrorState, NodeAvailability};
use shoal_proto::volume::mirror::{FAILOVER_DELAY, PING_INTERVAL, PING_TIMEOUT};

use super::control::Group;
use super::pair::Pair;
use super::placement::{failover_refusal, standby_refusal};
use super::reunion;
use super::timers::{Timer, Timers};
use super::transition::{edited, enter, exchange_roles};
use crate::clock_random::Context;
use crate::rules::node_shutdown;
use crate::store::{Node, Volume};
use crate::volume::group;

/// How long a disconnected primary whose node is ready has to request the standby's exclusion.
const EXCLUSION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request for an exclusion waits for the standby to report the lost connection. DRBD
/// needs up to two ping intervals and a ping timeout to notice it.
const STANDBY_REPORT_TIMEOUT: Duration =
    Duration::from_secs(2 * PING_INTERVAL.as_secs() + PING_TIMEOUT.as_secs() + 1);
/// How long a task waits for a primary on which it cannot start, before the volumes switch.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the primary has to flush and unmount its filesystem in a switch.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the group's new records if a failover or switch begins, advances or ends.
pub(super) fn advance(
    group: &Group<'_>,
    timers: &mut Timers,
    context: &mut Context<'_>,
) -> Option<Vec<Volume>> {
    let first = group.pairs.first()?;
    let state = first.mirror.state();
    let demoting = first.mirror.demoting;
    let standby = first.standby.node.filter(|_| can_follow(group, first));
    let is_primary_unfit = group.any(|pair| pair.is_stalled() || is_primary_behind(pair));

    let requests_exclusion =
        group.any(|pair| pair.primary.confirms(|report| report.requests_exclusion));
    // The exclusion of one volume would end a failover that another volume of the group needs.
    let needs_failover = is_primary_unfit || group.any(has_primary_restarted);
    let must_fail_over = standby.is_some() && needs_failover;
    if requests_exclusion && !must_fail_over {
        // `count` rather than `any`, so that the timers of all volumes start at the same time.
        let waiting = group.pairs.iter().filter(|pair| awaits_standby_report(pair, timers)).count();
        let must_wait = standby.is_some() && waiting > 0;
        return must_wait.then(|| unchanged(group));
    }

    let Some(standby) = standby else {
        return abandon(group, "the standby cannot take over")
            .or_else(|| reunion::advance(group, timers, context));
    };
    if state == FailingOver {
        let promoted = promote(group, standby, timers, context);
        return promoted.or_else(|| requests_exclusion.then(|| unchanged(group)));
    }
    if is_primary_unfit || group.any(|pair| has_lost_primary(group, pair, timers)) {
        let name = &first.volume.node_name;
        let reason = match group.any(Pair::is_stalled) {
            true => format!("the disk of {name} has stalled"),
            false => format!("the primary {name} was lost"),
        };
        return Some(enter_all(group, FailingOver, &reason));
    }

    match (state, demoting) {
        (Switching, _) if standby.is_shutting_down() => abandon(group, "the standby shuts down"),
        (Switching, true) => finish_switch(group, standby, timers, context),
        (Switching, false) => demote(group),
        _ => Some(enter_all(group, Switching, &switch_reason(group, standby, timers)?)),
    }
}

/// Returns whether the standby of `first` could take over all volumes of the group.
fn can_follow(group: &Group<'_>, first: &Pair<'_>) -> bool {
    let phase = |pair: &Pair<'_>| (pair.mirror.state(), pair.mirror.demoting);
    let has_begun = first.mirror.state() != Protected;
    group.pairs.len() == group.volumes.len()
        && (has_begun || super::image_volumes::refusal(group.store, group.volumes).is_none())
        && group.all(|pair| {
            phase(pair) == phase(first)
                && pair.volume.standby() == first.volume.standby()
                && pair.standby.seems(|report| pair.is_promotable(report))
        })
}

/// Returns whether the primary's disk was attached again, so that it cannot serve by itself.
fn has_primary_restarted(pair: &Pair<'_>) -> bool {
    pair.mirror.checks_copies
        && pair.primary.confirms(|report| {
            !report.primary
                && !report.is_connected()
                && report.attachment_id != pair.mirror.primary_attachment_id
        })
}

/// Returns whether the standby has received more than the suspended primary remembers having sent.
/// That primary is a virtual machine that was restored from a snapshot, together with its memory.
fn is_primary_behind(pair: &Pair<'_>) -> bool {
    let Some((primary, standby)) = pair.primary.last.zip(pair.standby.last) else { return false };
    is_unplanned_loss(pair)
        && primary.requests_exclusion
        && !standby.is_connected()
        && reunion::transfer_lead(standby.transferred_kib, primary.transferred_kib) > 0
}

/// Returns whether the standby has yet to report the count that [`is_primary_behind`] needs.
fn awaits_standby_report(pair: &Pair<'_>, timers: &mut Timers) -> bool {
    is_unplanned_loss(pair)
        && pair.primary.confirms(|report| report.requests_exclusion)
        && pair.standby.seems(MirrorReport::is_connected)
        && !timers.exceeds(pair.mirror, Timer::StandbyReport, STANDBY_REPORT_TIMEOUT)
}

fn is_unplanned_loss(pair: &Pair<'_>) -> bool {
    let is_sealing = pair.mirror.standby.as_ref().is_some_and(|standby| standby.sealing);
    pair.mirror.checks_copies && !pair.mirror.excluding && !is_sealing
}

/// Returns the present records, which keeps the other transitions from happening.
fn unchanged(group: &Group<'_>) -> Vec<Volume> {
    group.pairs.iter().map(|pair| pair.volume.clone()).collect()
}

fn enter_all(group: &Group<'_>, state: MirrorState, reason: &str) -> Vec<Volume> {
    group.pairs.iter().map(|pair| edited(pair, |mirror| enter(mirror, state, reason))).collect()
}

/// Lets the copies connect again with their old roles.
fn abandon(group: &Group<'_>, reason: &str) -> Option<Vec<Volume>> {
    let is_running = |pair: &Pair<'_>| matches!(pair.mirror.state(), FailingOver | Switching);
    let abandoned = group.pairs.iter().map(|pair| match is_running(pair) {
        true => edited(pair, |mirror| enter(mirror, Protected, reason)),
        false => pair.volume.clone(),
    });
    group.any(is_running).then(|| abandoned.collect())
}

/// Decides whether to begin a failover. A wrong decision costs availability, but never data.
fn has_lost_primary(group: &Group<'_>, pair: &Pair<'_>, timers: &mut Timers) -> bool {
    if pair.standby.confirms(|report| !report.is_connected()) {
        let has_restarted =
            pair.primary.confirms(|report| !report.primary && !report.is_connected());
        return !pair.primary.is_ready()
            || has_restarted
            || timers.exceeds(pair.mirror, Timer::Disconnected, EXCLUSION_TIMEOUT);
    }

    // The primary's agent may be gone while its device still works. Running tasks are unaffected,
    // but no task can start there.
    let is_serving = pair.mirror.state() == Protected
        && pair.primary.node.is_some()
        && pair.primary.last.is_some_and(|report| report.mounted);
    !pair.primary.is_ready() && (!is_serving || awaits_first_user(group))
}

/// Returns whether a task waits for the volumes, and none can be running on them.
fn awaits_first_user(group: &Group<'_>) -> bool {
    let Group { store, volumes, .. } = *group;
    let mut tasks =
        group::services(store, volumes).flat_map(|service| group::tasks(store, service, volumes));
    group::users(store, volumes).is_empty() && tasks.any(|task| task.is_live())
}

/// Makes the standby the primary, once all its copies have been isolated for [`FAILOVER_DELAY`].
fn promote(
    group: &Group<'_>,
    standby: &Node,
    timers: &mut Timers,
    context: &mut Context<'_>,
) -> Option<Vec<Volume>> {
    let expired = group.pairs.iter().filter(|pair| {
        let is_isolated = |report: &MirrorReport| {
            report.connection() == MirrorConnection::Standalone && pair.is_promotable(report)
        };
        pair.standby.confirms(is_isolated)
            && timers.exceeds(pair.mirror, Timer::Isolated, FAILOVER_DELAY)
    });
    if expired.count() < group.pairs.len() {
        return None;
    }

    let promoted = group.pairs.iter().map(|pair| {
        let mut volume = edited(pair, |mirror| {
            enter(mirror, Standalone, format!("failed over from {}", pair.volume.node_name));
            mirror.degraded_at = Some(context.stamp());
            mirror.planned = pair.primary.is_shutting_down();
        });
        exchange_roles(&mut volume, standby, context);
        volume
    });
    Some(promoted.collect())
}

/// Returns why the volumes should leave their primary, if they can.
fn switch_reason(group: &Group<'_>, standby: &Node, timers: &mut Timers) -> Option<String> {
    let primary = group.pairs.first()?.primary.node?;
    let name = &primary.spec.name;
    let reason = if group.any(|pair| pair.primary.confirms(|report| !report.is_attached())) {
        format!("the disk of {name} has failed")
    } else if group.any(|pair| pair.differs() && pair.trusts(pair.standby)) {
        format!("an operator chose the copy on {}", standby.spec.name)
    } else if group.any(|pair| !pair.mirror.next_standby_id.is_empty()) {
        // The standby is about to be replaced.
        return None;
    } else if primary.is_shutting_down() && !node_shutdown::suspends_quorum(group.store) {
        format!("{name} shuts down")
    } else if standby_refusal(group.store, group.volumes, standby).is_some() {
        return None;
    } else if primary.spec.availability() == NodeAvailability::Drain {
        format!("{name} is drained")
    } else if primary.spec.availability() == NodeAvailability::Pause
        && group.any(|pair| pair.mirror.last_resort)
    {
        format!("{name} is paused")
    } else if has_unscheduled_user(group)
        && failover_refusal(group.store, group.volumes, primary).is_some()
        && timers.exceeds(group.pairs.first()?.mirror, Timer::Unschedulable, SCHEDULING_TIMEOUT)
    {
        format!("the services cannot start on {name}")
    } else {
        return None;
    };

    let is_suitable =
        standby.is_connected() && failover_refusal(group.store, group.volumes, standby).is_none();
    (is_suitable && group.all(Pair::can_switch)).then_some(reason)
}

fn has_unscheduled_user(group: &Group<'_>) -> bool {
    let Group { store, volumes, .. } = *group;
    let mut tasks =
        group::services(store, volumes).flat_map(|service| group::tasks(store, service, volumes));
    tasks.any(|task| task.is_live() && task.node.is_none())
}

/// Asks the primary to give up its role, once the volumes' users have stopped.
fn demote(group: &Group<'_>) -> Option<Vec<Volume>> {
    if !group::users(group.store, group.volumes).is_empty() {
        return None;
    }
    let demoting = group.pairs.iter().map(|pair| {
        let report = pair.primary.current?;
        Some(edited(pair, |mirror| {
            enter(mirror, Switching, &pair.mirror.reason);
            mirror.demoting = true;
            // The demoted copy can then return to service if the standby is lost.
            if report.primary && report.is_up_to_date() {
                mirror.primary_attachment_id.clone_from(&report.attachment_id);
            }
        }))
    });
    demoting.collect()
}

/// Exchanges the roles once the primary has released all volumes, or abandons the switch if that
/// takes too long.
fn finish_switch(
    group: &Group<'_>,
    standby: &Node,
    timers: &mut Timers,
    context: &mut Context<'_>,
) -> Option<Vec<Volume>> {
    let is_demoted = |pair: &Pair<'_>| {
        pair.primary.confirms(|report| !report.primary && report.has_current_peer())
            && pair.standby.confirms(|report| pair.is_promotable(report))
    };
    if !group.all(is_demoted) {
        let is_late =
            timers.exceeds(group.pairs.first()?.mirror, Timer::Demoting, DEMOTION_TIMEOUT);
        if !is_late {
            return None;
        }
        return abandon(group, "the primary did not release the volume");
    }

    let switched = group.pairs.iter().map(|pair| {
        let mut volume = edited(pair, |mirror| enter(mirror, Protected, &pair.mirror.reason));
        exchange_roles(&mut volume, standby, context);
        let former = volume.mirror.as_mut().and_then(|mirror| mirror.standby.as_mut());
        let intact = pair.primary.current.filter(|report| report.is_up_to_date());
        if let Some((former, report)) = former.zip(intact) {
            former.attachment_id.clone_from(&report.attachment_id);
        }
        volume
    });
    Some(switched.collect())
}
