//! Separates the copies of a group whose primary cannot continue by itself, and applies the
//! [choice](crate::volume::choice) to each volume. It runs when no failover of the whole group is
//! possible, as after both nodes have lost their power.
//!
//! Each winner runs alone, and the other copy is compared in full. If the winners are on different
//! nodes, a [switch](super::gathering) brings them together once they are protected again.

use std::cmp::Ordering;

use shoal_proto::v1::MirrorState::{FailingOver, Standalone, Syncing};

use super::control::Group;
use super::image_volumes;
use super::pair::Pair;
use super::transition::{edited, enter, exchange_roles, exclude_standby};
use crate::clock_random::Context;
use crate::store::{Node, Volume};
use crate::volume::anonymous::recorder;
use crate::volume::choice::{self, Choice};

/// Returns the group's new records if its copies are separated now, or one of them is chosen.
pub(super) fn advance(group: &Group<'_>, context: &mut Context<'_>) -> Option<Vec<Volume>> {
    if group.any(|pair| is_connectable(pair) && needs_choice(group, pair)) {
        return Some(group.pairs.iter().map(separate).collect());
    }

    let choices: Vec<Option<Choice>> = group.pairs.iter().map(|pair| choose(group, pair)).collect();
    let is_decided = |choice: &Choice| !matches!(choice, Choice::Ask { .. });
    if choices.contains(&Some(Choice::Wait)) || !choices.iter().flatten().any(is_decided) {
        return None;
    }

    let prefers_standby = prefers_standby(group, &choices);
    let chosen =
        group.pairs.iter().zip(choices).map(|(pair, choice)| match (choice, pair.standby.node) {
            (Some(Choice::Standby), Some(standby)) => promote(pair, standby, context),
            (Some(Choice::Either(_)), Some(standby)) if prefers_standby => {
                promote(pair, standby, context)
            }
            (Some(Choice::Primary | Choice::Either(_)), _) => restart(pair, context),
            _ => pair.volume.clone(),
        });
    Some(chosen.collect())
}

/// Returns whether the record allows the copies to be connected.
fn is_connectable(pair: &Pair<'_>) -> bool {
    !matches!(pair.mirror.state(), Standalone | FailingOver)
}

/// Returns whether the primary must not continue by itself. Nothing is gained by separating the
/// copies of a restarted primary before the standby can report.
fn needs_choice(group: &Group<'_>, pair: &Pair<'_>) -> bool {
    // The standby may win, and a task that starts there must not lose its anonymous volumes.
    let may_leave = || {
        recorder::is_active(group.store)
            || image_volumes::refusal(group.store, group.volumes).is_none()
    };
    pair.is_primary_behind()
        || (pair.has_primary_restarted() && pair.standby.is_ready() && may_leave())
}

fn separate(pair: &Pair<'_>) -> Volume {
    if !is_connectable(pair) {
        return pair.volume.clone();
    }
    edited(pair, |mirror| {
        enter(
            mirror,
            FailingOver,
            format!("the copy on {} was interrupted", pair.volume.node_name),
        );
        if let Some(standby) = &mut mirror.standby {
            standby.unproven = pair.mirror.state() == Syncing;
            // A resync has only one epoch, which a leader of protocol 11 does not record.
            if standby.unproven && standby.synced_epoch == 0 {
                standby.synced_epoch = pair.mirror.epoch;
            }
        }
    })
}

/// Returns the choice for a volume whose copies are separated.
fn choose(group: &Group<'_>, pair: &Pair<'_>) -> Option<Choice> {
    // Only the failover of a whole group waits until a silent primary has stopped serving reads.
    let has_stopped = pair.primary.confirms(|report| !report.primary || report.requests_exclusion);
    pair.volume.choice(group.store).map(|choice| if has_stopped { choice } else { Choice::Wait })
}

/// Returns whether the standby continues with the volumes of which both copies are complete.
fn prefers_standby(group: &Group<'_>, choices: &[Option<Choice>]) -> bool {
    // A snapshot takes back all volumes of a node, so one that is ahead speaks for the others.
    let has_lead = |order| choices.contains(&Some(Choice::Either(order)));
    if has_lead(Ordering::Less) {
        return false;
    }

    let allows_standby =
        |choice: &Option<Choice>| matches!(choice, Some(Choice::Standby | Choice::Either(_)));
    let keeps_group_together = choices.len() == group.volumes.len()
        && choices.contains(&Some(Choice::Standby))
        && choices.iter().all(allows_standby);
    has_lead(Ordering::Greater) || keeps_group_together
}

/// Lets the standby's copy run alone.
fn promote(pair: &Pair<'_>, standby: &Node, context: &mut Context<'_>) -> Volume {
    let mut volume = edited(pair, |mirror| {
        let (former, name) = (&pair.volume.node_name, &standby.spec.name);
        let reason = format!("the copy on {former} was interrupted, and {name} has every write");
        enter(mirror, Standalone, reason);
        mirror.degraded_at = mirror.degraded_at.or(Some(context.stamp()));
        mirror.planned = false;
    });
    exchange_roles(&mut volume, standby, context);
    volume
}

/// Lets the primary's copy run alone.
fn restart(pair: &Pair<'_>, context: &Context<'_>) -> Volume {
    edited(pair, |mirror| {
        let reason = if pair.primary.confirms(|report| report.primary) {
            format!("the standby {} lost its connection or its disk", pair.standby_name())
        } else {
            format!("the copy on {} was interrupted", pair.volume.node_name)
        };
        exclude_standby(pair, mirror, reason);

        if choice::is_admitted(pair.mirror) {
            mirror.degraded_at = Some(context.stamp());
        }
        mirror.planned = false;
    })
}
