//! Chooses and replaces standbys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::v1::{MirrorReport, MirrorStandby, MirrorState, NodeAvailability};

use super::control::Group;
use super::gathering;
use super::pair::Pair;
use super::ports::Ports;
use super::timers::{Timer, Timers};
use super::transition::enter;
use crate::clock_random::Context;
use crate::rules::encryption;
use crate::rules::placement::{PlacementRules, Violation};
use crate::scheduler;
use crate::store::{Node, Store, Volume};
use crate::volume::device::incapability;
use crate::volume::{group, ready_node};

/// Number of managers whose quorum survives the loss of any one node.
pub(crate) const MIN_MANAGERS: usize = 3;
/// How long a standby may be unusable before another node replaces it.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long a ready standby may fail to create or attach its copy, as for a lack of disk space.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of failed resyncs after which a standby counts as unusable even while it is connected.
const MAX_FAILURES: u32 = 3;
/// Number of the best candidates whose free CPU and memory are checked.
const MAX_CAPACITY_CHECKS: usize = 8;
/// Node labels that name a failure domain.
const ZONE_LABELS: [&str; 2] = ["zone", "topology.kubernetes.io/zone"];

/// Returns why the cluster cannot protect any volume, and how to change that.
#[must_use]
pub fn obstacle(store: &Store) -> Option<String> {
    let managers = store.nodes().filter(|node| node.raft_id.is_some()).take(MIN_MANAGERS).count();
    let capable = store.nodes().filter(|node| incapability(node).is_none());
    Some(if managers < MIN_MANAGERS {
        format!(
            "a failover needs {MIN_MANAGERS} managers, and the cluster has {managers}; add nodes \
             and promote them (\"ctl node promote NODE\")"
        )
    } else if !encryption::is_on(store) {
        "replication needs network encryption; run \"ctl cluster update --encryption on\""
            .to_owned()
    } else if capable.take(2).count() < 2 {
        "fewer than 2 nodes have DRBD; the checks of a node show what it lacks (\"ctl node check\")"
            .to_owned()
    } else {
        return None;
    })
}

/// Returns why `node` cannot be the standby of `volumes`, as a predicate such as "is drained".
#[must_use]
pub fn standby_refusal(store: &Store, volumes: &[Arc<Volume>], node: &Node) -> Option<String> {
    if let Some(missing) = incapability(node) {
        return Some(format!("cannot hold a mirror: {missing}"));
    }
    if node.overlay_address.is_none() || !encryption::is_available_on(node) {
        return Some("has no encrypted overlay network".to_owned());
    }

    for volume in volumes {
        if volume.node == Some(node.id) {
            return Some("is the primary".to_owned());
        }
        if !volume.is_path() && store.volume_on(&volume.name, node.id).is_some() {
            return Some(format!("has another {volume}"));
        }
        if crate::volume::diverged_copy::is_on(volume, node) {
            return Some(format!(
                "has the copy from before the adoption (export it if you need its writes, then run \
                 \"ctl volume rm {}@{}\")",
                volume.name,
                node.shell_safe_name()
            ));
        }
    }

    // Only the constraints of services say which nodes may have the data.
    if group::services(store, volumes).next().is_none()
        && volumes.iter().all(|volume| volume.standby() != Some(node.id))
    {
        return Some("gets no copy while no service uses the volume".to_owned());
    }
    let users = group::services(store, volumes).filter(|service| !service.is_global());
    scheduler::standing_refusal(users, node)
}

/// Returns why the users of `volumes` could not start on `node` after a failover, which also uses a
/// drained or paused node.
pub(crate) fn failover_refusal(
    store: &Store,
    volumes: &[Arc<Volume>],
    node: &Node,
) -> Option<String> {
    if let Some(reason) = super::image_volumes::refusal(store, volumes) {
        return Some(reason);
    }
    if let Some(reason) = unprepared(volumes, node) {
        return Some(format!("the standby {} {reason}", node.spec.name));
    }

    let mut assumed = node.clone();
    assumed.spec.set_availability(NodeAvailability::Active);
    if node.is_restarting() {
        assumed.status.unschedulable_reason = None;
    }

    let users: Vec<_> =
        group::services(store, volumes).filter(|service| !service.is_global()).collect();
    let tasks = users.iter().flat_map(|service| group::tasks(store, service, volumes));
    let live = tasks.filter(|task| task.is_live()).map(|task| ((task.service, task.slot), task));
    let one_per_slot = live.collect::<BTreeMap<_, _>>().into_values().collect();

    let (service, reason) = scheduler::relocation_refusal(store, &users, one_per_slot, &assumed)?;
    Some(format!(
        "service {service} could not start on the standby {}, which {reason}",
        node.spec.name
    ))
}

/// Describes a user whose images or host paths the standby lacks.
pub(crate) fn unprepared(members: &[Arc<Volume>], standby: &Node) -> Option<String> {
    let finding = standby.status.warnings.as_ref()?.findings.iter().find(|finding| {
        members
            .iter()
            .flat_map(|volume| volume.services())
            .any(|name| name == finding.standby_service)
    })?;
    Some(format!("reports: {}", finding.problem))
}

/// Returns the node that should be the standby of all volumes of the group.
pub(super) fn choose<'a>(
    group: &Group<'a>,
    timers: &mut dyn Timers,
    now: SystemTime,
) -> Option<&'a Node> {
    // The standby may have the only intact copy, until an operator has chosen.
    let disputed = |pair: &Pair<'a>| pair.standby.node.filter(|_| pair.needs_standby_for_repair());
    if let Some(node) = group.pairs.iter().find_map(disputed) {
        return Some(node);
    }

    let requested = |pair: &Pair<'_>| ready_node(group.store, &pair.mirror.next_standby_id);
    if let Some(node) = group.pairs.iter().find_map(requested) {
        return Some(node);
    }

    // The volumes have to join the rest of their group on this node, however long it is away.
    let is_awaited =
        |node: &&Node| gathering::missing_part(group, node).is_some() && !is_forbidden(group, node);
    if let Some(node) = group.pairs.iter().find_map(|pair| pair.standby.node.filter(is_awaited)) {
        return Some(node);
    }

    // If groups have merged, keep the standby that saves the longest resync.
    let paired = group.pairs.iter().filter(|pair| pair.standby.node.is_some());
    let leading = paired.max_by_key(|pair| (pair.is_protected(), pair.mirror.size_bytes));
    let current = leading.and_then(|pair| pair.standby.node);
    let is_overdue = group.any(|pair| {
        pair.volume.standby() == current.map(|node| node.id)
            && is_standby_overdue(pair, timers, now)
    });

    // Give up a standby that a constraint forbids, even without a replacement. If the constraint
    // also rules out the primary, it is probably mistyped, and the standby stays.
    if current.is_some_and(|node| is_forbidden(group, node))
        && group.all(|pair| {
            has_sound_primary(pair)
                && pair.primary.node.is_some_and(|node| !is_forbidden(group, node))
        })
    {
        return best_candidate(group, current);
    }

    let is_acceptable = current.is_some() && !is_overdue;
    if is_acceptable || !group.all(has_sound_primary) {
        return current;
    }
    best_candidate(group, current).or(current)
}

/// Returns whether the standby has been unusable for long enough to be replaced.
fn is_standby_overdue(pair: &Pair<'_>, timers: &mut dyn Timers, now: SystemTime) -> bool {
    let away_since = pair.mirror.standby.as_ref().and_then(|standby| standby.away_since);
    if away_since.is_some_and(|since| timers.is_older(&since, REPLACEMENT_TIMEOUT, now)) {
        return true;
    }

    let lacks_storage =
        pair.standby.error().is_some() && pair.mirror.state() == MirrorState::Standalone;
    lacks_storage && timers.exceeds(pair.mirror, Timer::StandbyError, STORAGE_TIMEOUT)
}

/// Returns whether a placement constraint keeps the group's data off `node`.
fn is_forbidden(group: &Group<'_>, node: &Node) -> bool {
    group::services(group.store, group.volumes).any(|service| {
        let violation = PlacementRules::for_service(service).violation(node);
        !service.is_global() && matches!(violation, Some(Violation::Constraint(_)))
    })
}

/// Returns whether the primary works. If not, the standby may have the best copy that is left.
fn has_sound_primary(pair: &Pair<'_>) -> bool {
    pair.primary.seems(|report| report.mounted && report.is_up_to_date())
}

/// Returns the best new standby other than `current`, if any node is suitable.
fn best_candidate<'a>(group: &Group<'a>, current: Option<&Node>) -> Option<&'a Node> {
    let Group { store, volumes, .. } = *group;
    let primary = group.pairs.first()?.primary.node.filter(|_| obstacle(store).is_none())?;
    let others = store.nodes().filter(|node| current.is_none_or(|current| current.id != node.id));
    let suitable = others.filter(|node| standby_refusal(store, volumes, node).is_none());
    let mut candidates: Vec<&Node> = suitable.map(|node| &**node).collect();

    // Nodes do not report their free space, so each gets its turn until the copy fits.
    if let Some(full) = current.filter(|_| group.any(|pair| pair.standby.error().is_some())) {
        // This is the node with the next higher ID, wrapping around to the lowest.
        return candidates.into_iter().min_by_key(|node| (node.id < full.id, node.id));
    }

    candidates.sort_by_cached_key(|node| {
        let is_nearly_full =
            node.status.warnings.as_ref().is_some_and(|warnings| !warnings.disk.is_empty());
        let has_old_copy = volumes.iter().any(|volume| node.copy(&volume.name).is_some());
        let mirrored = store.node_volumes(node.id).map(|volume| u128::from(volume.mirror_bytes));
        (is_nearly_full, zone(node) == zone(primary), has_old_copy, mirrored.sum::<u128>(), node.id)
    });

    // A copy on which the services cannot start is better than none, but not worth a second resync.
    let fallback = candidates.first().filter(|_| !group.all(Pair::is_protected));
    let mut best = candidates.iter().take(MAX_CAPACITY_CHECKS);
    best.find(|node| failover_refusal(store, volumes, node).is_none()).or(fallback).copied()
}

fn zone(node: &Node) -> Option<&String> {
    // Use only the operator's labels: by reporting its own zone, a node could attract all standbys.
    ZONE_LABELS.iter().find_map(|name| node.spec.labels.get(*name))
}

/// Updates the standby in `new`, the next record of `pair`. Only an excluded standby is replaced.
pub(super) fn apply(
    group: &Group<'_>,
    pair: &Pair<'_>,
    wanted: Option<&Node>,
    new: &mut Volume,
    ports: &mut Ports,
    context: &mut Context<'_>,
) {
    let store = group.store;
    let Some(mirror) = &mut new.mirror else { return };
    mirror.last_resort &=
        pair.primary.node.is_some_and(|node| node.spec.availability() != NodeAvailability::Active);

    if wanted.map(|node| node.id) == pair.volume.standby() {
        mirror.next_standby_id.clear();
        let Some((standby, node)) = mirror.standby.as_mut().zip(wanted) else { return };
        standby.node_name.clone_from(&node.spec.name);

        let is_usable = pair.standby.seems(MirrorReport::is_connected)
            && standby.failures < MAX_FAILURES
            && standby_refusal(store, group.volumes, node).is_none()
            && failover_refusal(store, group.volumes, node).is_none();
        let since = standby.away_since.unwrap_or_else(|| context.stamp());
        standby.away_since = (!is_usable && has_sound_primary(pair)).then_some(since);

        // After a new failure, try another port: a process on one of the hosts may have bound it.
        if standby.failures > pair.failures() {
            standby.port =
                ports.allocate(store, pair.volume, node, context).unwrap_or(standby.port);
        }
    } else if mirror.state() != MirrorState::Standalone {
        // The other volumes of the group may finish their exclusion first.
        mirror.next_standby_id = wanted.map(|node| node.id.to_string()).unwrap_or_default();
    } else if has_sound_primary(pair) && pair.primary.current.is_some() {
        // A new standby erases its old copy, so an outdated report about the primary is not enough.
        let standby = wanted.and_then(|node| ports.new_standby(store, pair.volume, node, context));
        if standby.is_none() && wanted.is_some() {
            return;
        }
        replace_standby(pair, wanted, standby, new);
    }
}

/// Records in `new` that `standby`, the copy on the node `wanted`, replaces the excluded standby.
fn replace_standby(
    pair: &Pair<'_>,
    wanted: Option<&Node>,
    standby: Option<MirrorStandby>,
    new: &mut Volume,
) {
    let Some(mirror) = &mut new.mirror else { return };
    let reason = match wanted {
        Some(node) => format!("{} became the standby", node.spec.name),
        None => format!("the standby {} was removed", pair.standby_name()),
    };
    enter(mirror, MirrorState::Standalone, reason);

    let first = mirror.standby.as_ref().map_or(mirror.standby_count == 0, |old| old.first);
    mirror.standby = standby.map(|standby| MirrorStandby { first, ..standby });
    mirror.standby_count = mirror.standby_count.wrapping_add(1);
    // The node with the other copy was removed, so there is nothing left to choose.
    if pair.differs() {
        mirror.trusted_node_id = pair.volume.node.map(|id| id.to_string()).unwrap_or_default();
    }

    if let Some(former) = pair.standby.node {
        new.add_stale(former, &pair.volume.copy_id);
    }
    let id = wanted.map(|node| node.id.to_string());
    new.stale_copies.retain(|stale| Some(&stale.node_id) != id.as_ref());
}
