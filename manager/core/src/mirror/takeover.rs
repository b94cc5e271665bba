//! Failovers and switches. They change all volumes of a group in one change set, or none.

use std::time::Duration;

use shoal_proto::v1::MirrorState::{FailingOver, Protected, Standalone, Switching};
use shoal_proto::v1::{MirrorReport, MirrorState, NodeAvailability};
use shoal_proto::volume::mirror::{FAILOVER_DELAY, PING_INTERVAL, PING_TIMEOUT};

use super::control::Group;
use super::pair::Pair;
use super::placement::{failover_refusal, standby_refusal};
use super::timers::{Timer, Timers};
use super::transition::{edited, enter, exchange_roles};
use super::{gathering, reunion};
use crate::clock_random::Context;
use crate::rules::node_shutdown;
use crate::store::{Node, Volume};
use crate::volume::{choice, group};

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
    timers: &mut dyn Timers,
    context: &mut Context<'_>,
) -> Option<Vec<Volume>> {
    let first = group.pairs.first()?;
    let state = first.mirror.state();
    let demoting = first.mirror.demoting;
    let Some(standby) = first.standby.node.filter(|standby| can_follow(group, first, standby))
    else {
        return abandon_switch(group, "the standby cannot take over")
            .or_else(|| reunion::advance(group, context));
    };

    let is_primary_unfit = group.any(|pair| pair.is_stalled() || pair.is_primary_behind());
    let requests_exclusion =
        |pair: &Pair<'_>| pair.primary.confirms(|report| report.requests_exclusion);
    if state == FailingOver {
        let can_primary_continue = !is_primary_unfit && group.all(requests_exclusion);
        if can_primary_continue {
            return reunion::advance(group, context);
        }
        return promote(group, standby, timers, context);
    }

    // The exclusion of one volume would prevent a failover that another volume of the group needs.
    let needs_failover = is_primary_unfit || group.any(Pair::has_primary_restarted);
    if !needs_failover && group.any(requests_exclusion) {
        // `count` rather than `any`, so that the timers of all volumes start at the same time.
        let waiting = group.pairs.iter().filter(|pair| awaits_standby_report(pair, timers)).count();
        return (waiting > 0).then(|| unchanged(group));
    }
    if needs_failover || group.any(|pair| has_lost_primary(group, pair, timers)) {
        let name = &first.volume.node_name;
        let reason = match group.any(Pair::is_stalled) {
            true => format!("the disk of {name} has stalled"),
            false => format!("the primary {name} was lost"),
        };
        return Some(enter_all(group, FailingOver, &reason));
    }

    match (state, demoting) {
        (Switching, _) if standby.is_shutting_down() => {
            abandon_switch(group, "the standby shuts down")
        }
        (Switching, true) => finish_switch(group, standby, timers, context),
        (Switching, false) => demote(group),
        _ => Some(enter_all(group, Switching, &switch_reason(group, standby, timers)?)),
    }
}

/// Returns whether `standby`, that of `first`, could take over all volumes of the group.
fn can_follow(group: &Group<'_>, first: &Pair<'_>, standby: &Node) -> bool {
    let phase = |pair: &Pair<'_>| (pair.mirror.state(), pair.mirror.demoting);
    let has_begun = first.mirror.state() != Protected;
    let leaves_data_behind = || {
        super::image_volumes::refusal(group.store, group.volumes).is_some()
            && gathering::awaited(group, standby).is_none()
    };
    group.pairs.len() == group.volumes.len()
        && (has_begun || !leaves_data_behind())
        && group.all(|pair| {
            phase(pair) == phase(first)
                && pair.volume.standby() == first.volume.standby()
                && pair.standby.seems(|report| pair.is_promotable(report))
        })
}

/// Returns whether the standby has yet to report the count that [`Pair::is_primary_behind`] needs.
fn awaits_standby_report(pair: &Pair<'_>, timers: &mut dyn Timers) -> bool {
    let is_sealing = pair.mirror.standby.as_ref().is_some_and(|standby| standby.sealing);
    let is_planned = pair.mirror.excluding || is_sealing;
    !is_planned
        && pair.primary.confirms(|report| report.requests_exclusion)
        && pair.standby.seems(MirrorReport::is_connected)
        && !timers.exceeds(pair.mirror, Timer::StandbyReport, STANDBY_REPORT_TIMEOUT)
}

/// Returns the present records, which keeps the other transitions from happening.
fn unchanged(group: &Group<'_>) -> Vec<Volume> {
    group.pairs.iter().map(|pair| pair.volume.clone()).collect()
}

fn enter_all(group: &Group<'_>, state: MirrorState, reason: &str) -> Vec<Volume> {
    group.pairs.iter().map(|pair| edited(pair, |mirror| enter(mirror, state, reason))).collect()
}

/// Ends a switch with the old roles.
fn abandon_switch(group: &Group<'_>, reason: &str) -> Option<Vec<Volume>> {
    let is_running = |pair: &Pair<'_>| pair.mirror.state() == Switching;
    let abandoned = group.pairs.iter().map(|pair| match is_running(pair) {
        true => edited(pair, |mirror| enter(mirror, Protected, reason)),
        false => pair.volume.clone(),
    });
    group.any(is_running).then(|| abandoned.collect())
}

/// Decides whether to begin a failover. A wrong decision costs availability, but never data.
fn has_lost_primary(group: &Group<'_>, pair: &Pair<'_>, timers: &mut dyn Timers) -> bool {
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
    timers: &mut dyn Timers,
    context: &mut Context<'_>,
) -> Option<Vec<Volume>> {
    let expired = group.pairs.iter().filter(|pair| {
        pair.standby.confirms(|report| choice::can_take_over(pair.mirror, report))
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
fn switch_reason(group: &Group<'_>, standby: &Node, timers: &mut dyn Timers) -> Option<String> {
    let primary = group.pairs.first()?.primary.node?;
    if !standby.is_connected() || !group.all(Pair::is_replicating) {
        return None;
    }
    // The services can start on neither node before this switch.
    if let Some(other) = gathering::awaited(group, standby) {
        return Some(format!("it is used together with {other}, on {}", standby.spec.name));
    }

    let name = &primary.spec.name;
    let reason = if group.any(|pair| pair.primary.confirms(|report| !report.is_attached())) {
        format!("the disk of {name} has failed")
    } else if group.any(|pair| pair.trusts(pair.standby)) {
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

    failover_refusal(group.store, group.volumes, standby).is_none().then_some(reason)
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
    timers: &mut dyn Timers,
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
        return abandon_switch(group, "the primary did not release the volume");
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
