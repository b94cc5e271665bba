//! Decides whether a new copy starts on a replicated block device, and whether tasks can use it.

use std::sync::Arc;

use shoal_proto::v1::{MirrorReport, MirrorState, NodeState, VolumeMirror, VolumeState};
use shoal_proto::{NodeId, VolumeId};

use super::anonymous::recorder;
use super::choice::{self, Choice, Flaw};
use super::unavailable::WaitReason;
use super::{advice, difference, group, offline};
use crate::clock_random::Context;
use crate::store::{Node, Store, Volume};

/// Highest epoch that a node may claim to have seen. It leaves room for all later transitions.
pub(crate) const MAX_EPOCH: u64 = u64::MAX / 2;
/// The remedy for a copy on a node that was removed.
const REJOIN: &str = "rejoin that host and run \"ctl node reclaim NODE\"";

/// Returns why `node` cannot hold a copy of a mirror.
#[must_use]
pub fn incapability(node: &Node) -> Option<&str> {
    match &node.status.mirror_capability {
        Some(capability) => Some(capability.missing.as_str()).filter(|text| !text.is_empty()),
        None => Some("its agent has not reported support for mirrors"),
    }
}

/// Returns the device for a new copy on `node`, if the volume asks for a mirror and can have one.
pub fn new_device(volume: &Volume, node: &Node, context: &mut Context<'_>) -> Option<VolumeMirror> {
    let is_local = !volume.per_node && !volume.may_be_shared() && !volume.storage.backup_only;
    let is_supported = incapability(node).is_none();
    (volume.mirror_bytes > 0 && is_local && is_supported).then(|| VolumeMirror {
        id: VolumeId::from_random(context.bits()).to_string(),
        state: MirrorState::Standalone.into(),
        epoch: 1,
        size_bytes: volume.mirror_bytes,
        ..VolumeMirror::default()
    })
}

impl Volume {
    /// Returns the last report of `node` about the volume's mirror, even if that node is down.
    pub(crate) fn mirror_report<'a>(
        &self,
        store: &'a Store,
        node: Option<NodeId>,
    ) -> Option<&'a MirrorReport> {
        store.node(node?)?.status.mirrors.get(&self.mirror.as_ref()?.id)
    }
}

/// Returns whether the copies are separated, and the standby can take over the volume's whole group.
pub(crate) fn is_failing_over(store: &Store, volume: &Volume) -> bool {
    let can_follow = |member: &Arc<Volume>| {
        member.is_unwritten() || member.storage.shared || can_promote(store, member)
    };
    can_promote(store, volume)
        && group::closure(store, &[Arc::new(volume.clone())]).iter().all(can_follow)
}

fn can_promote(store: &Store, volume: &Volume) -> bool {
    if volume.choice(store).is_none() {
        return false;
    }
    let standby = volume.standby().and_then(|id| store.node(id));
    let is_ready = standby.is_some_and(|node| node.status.state() == NodeState::Ready);
    let is_promotable = (volume.mirror.as_ref().zip(volume.mirror_report(store, volume.standby())))
        .is_some_and(|(mirror, report)| choice::is_promotable(mirror, report));
    is_ready && is_promotable
}

/// The cause of a mirror's outage, and how an operator can end it without choosing a copy.
struct Outage {
    cause: String,
    remedy: Option<String>,
}

impl Outage {
    fn new(cause: String, remedy: impl Into<String>) -> Self {
        Self { cause, remedy: Some(remedy.into()) }
    }

    fn without_remedy(cause: String) -> Self {
        Self { cause, remedy: None }
    }
}

/// Returns why no task can start on the volume's mirror, and what an operator can do.
pub(crate) fn wait_reason(store: &Store, volume: &Volume) -> Option<WaitReason> {
    let mirror = volume.mirror.as_ref().filter(|_| volume.state == VolumeState::Ready)?;
    let node = volume.node.and_then(|id| store.node(id));
    let is_ready = node.is_some_and(|node| node.status.state() == NodeState::Ready);
    let last_report = volume.mirror_report(store, volume.node);
    // A stalled disk can also stop the agent, so this counts even if the node is down.
    let is_stalled = last_report.is_some_and(|report| report.stalled);

    let primary = &volume.node_name;
    let standby = standby_name(mirror);
    let stall = || format!("the disk of {primary} has stalled");
    let is_failing_over = is_failing_over(store, volume);
    // The first matching arm wins. Arms that return directly need no action from an operator.
    let outage = match (mirror.state(), last_report.filter(|_| is_ready)) {
        _ if mirror.restored => after_restore(store, volume, mirror),
        _ if is_failing_over && is_stalled => {
            return Some(
                format!("failing over from {primary} to {standby}, because {}", stall()).into(),
            );
        }
        _ if is_failing_over => {
            return Some(format!("failing over from {primary} to {standby}").into());
        }
        _ if is_stalled => Outage::new(stall(), "repair it or restart the node"),
        (MirrorState::Switching, _) if is_ready => {
            return Some(format!("switching from {primary} to {standby}").into());
        }
        (_, None) if node.is_some_and(|node| node.is_shutting_down()) => {
            return Some(format!("{primary} was shut down, and the volume returns with it").into());
        }
        _ if node.is_none() => {
            Outage::new(format!("the primary {primary} has left the cluster"), REJOIN)
        }
        _ if !is_ready => Outage::new(format!("the primary {primary} is down"), "bring it back"),
        (MirrorState::FailingOver, report) => separated(store, volume, mirror, report),
        (_, Some(report)) if report.reverted => reverted(store, volume, mirror),
        (_, Some(report)) if is_repairing(mirror, report) => {
            let separator = if report.error.is_empty() { "" } else { ": " };
            let progress = &report.error;
            return Some(
                format!("waiting for the repair on {primary}{separator}{progress}").into(),
            );
        }
        (_, Some(report)) if report.mounted && !report.suspended => return None,
        (_, Some(report)) if needs_repair(mirror, report) => Outage::new(
            format!("{primary} cannot use its copy: {}", report.filesystem_problem),
            format!("run \"ctl volume verify {} --repair-filesystem\"", volume.name),
        ),
        (_, Some(report)) if !report.error.is_empty() => failed_copy(primary, report),
        (state, Some(report))
            if state != MirrorState::Standalone && !report.primary && !report.is_connected() =>
        {
            interrupted(store, volume, mirror)
        }
        _ => return Some(format!("waiting for {primary} to mount its copy").into()),
    };

    let remedies = outage.remedy.into_iter().chain(offline::choices(store, volume));
    let remedy: String = remedies.map(|remedy| remedy + ", or ").collect();
    Some(WaitReason::new(outage.cause, remedy + &advice::choices(store, volume, '"')))
}

fn standby_name(mirror: &VolumeMirror) -> &str {
    mirror.standby.as_ref().map_or("", |standby| &standby.node_name)
}

/// Returns whether a requested repair is due or running. A running check is reported as an error
/// without a filesystem problem.
fn is_repairing(mirror: &VolumeMirror, report: &MirrorReport) -> bool {
    let has_failed = !report.error.is_empty() && !report.filesystem_problem.is_empty();
    mirror.filesystem_repair != 0 && report.primary && !has_failed
}

/// Returns whether the filesystem cannot be mounted before an operator requests its repair.
fn needs_repair(mirror: &VolumeMirror, report: &MirrorReport) -> bool {
    mirror.filesystem_repair == 0 && !report.mounted && !report.filesystem_problem.is_empty()
}

fn failed_copy(node_name: &str, report: &MirrorReport) -> Outage {
    Outage::new(format!("{node_name} cannot use its copy: {}", report.error), "repair the node")
}

/// Describes a record from a cluster backup or a forced quorum, which its nodes must confirm.
fn after_restore(store: &Store, volume: &Volume, mirror: &VolumeMirror) -> Outage {
    let members = [(volume.standby(), standby_name(mirror)), (volume.node, &*volume.node_name)];
    let removed = members.iter().find(|(id, _)| id.is_some_and(|id| store.node(id).is_none()));

    let unknown = "the cluster was restored, and the current copy is unknown";
    match removed {
        Some((_, name)) => {
            Outage::new(format!("{unknown}, because {name} has left the cluster"), REJOIN)
        }
        None => Outage::new(
            format!("{unknown} until the nodes of all copies have connected"),
            "start their agents",
        ),
    }
}

/// Describes a primary whose disk lacks an epoch that it had saved.
fn reverted(store: &Store, volume: &Volume, mirror: &VolumeMirror) -> Outage {
    let cause = format!(
        "the disk of {} has gone back to an earlier state, as after restoring a snapshot, so its \
         copy is old",
        volume.node_name
    );

    // An excluded standby has missed writes too, and does not take over by itself.
    let standby = volume.standby().and_then(|id| store.node(id));
    let is_absent = standby.is_some_and(|node| node.status.state() != NodeState::Ready);
    match is_absent && mirror.state() != MirrorState::Standalone {
        true => Outage::new(cause, format!("bring back {}", standby_name(mirror))),
        false => Outage::without_remedy(cause),
    }
}

/// Describes copies that are separated until one of them is chosen. `report` is the primary's.
fn separated(
    store: &Store,
    volume: &Volume,
    mirror: &VolumeMirror,
    report: Option<&MirrorReport>,
) -> Outage {
    let Some(Choice::Ask { primary, standby }) = volume.choice(store) else {
        return match report.filter(|report| !report.is_attached() && !report.error.is_empty()) {
            Some(report) => failed_copy(&volume.node_name, report),
            None => interrupted(store, volume, mirror),
        };
    };

    let describe = |name: &str, flaw: Option<Flaw>| Some(format!("the copy on {name} {}", flaw?));
    let flaws = [describe(&volume.node_name, primary), describe(standby_name(mirror), standby)];
    let flaws: Vec<String> = flaws.into_iter().flatten().collect();
    Outage::without_remedy(format!(
        "neither copy is known to be complete: {}; {}",
        flaws.join(", and "),
        difference::inspection(mirror)
    ))
}

/// Describes a primary whose disk was attached again, and which cannot start without the standby.
fn interrupted(store: &Store, volume: &Volume, mirror: &VolumeMirror) -> Outage {
    let primary = &volume.node_name;
    let standby = standby_name(mirror);
    let cause =
        format!("the copy on {primary} was interrupted and may lack writes that {standby} has");
    let Some(node) = volume.standby().and_then(|id| store.node(id)) else {
        return Outage::new(format!("{cause}, but {standby} has left the cluster"), REJOIN);
    };

    if node.status.state() != NodeState::Ready {
        return Outage::new(cause, format!("bring back {standby}"));
    }
    match node.status.mirrors.get(&mirror.id) {
        Some(other) if !other.error.is_empty() => {
            let failure = failed_copy(standby, other);
            Outage { cause: format!("{cause}, but {}", failure.cause), ..failure }
        }
        Some(_) if mirror.state() != MirrorState::FailingOver && !recorder::is_active(store) => {
            Outage::new(cause, "finish the upgrade of the managers")
        }
        _ => Outage::new(cause, format!("wait for {standby} to report its copy")),
    }
}

/// Replaces the device of an unwritten volume whose requested size has changed.
pub(super) fn follow_size(store: &Store, volume: &mut Volume, context: &mut Context<'_>) {
    let differs = volume
        .mirror
        .as_ref()
        .is_some_and(|mirror| mirror.size_bytes != volume.mirror_bytes && !mirror.restored);
    if differs
        && volume.is_unwritten()
        && volume.running_operation().is_none()
        && let Some(node) = volume.node.and_then(|id| store.node(id))
    {
        volume.relocate(node, volume.next_copy_id(node, context), volume.state);
        volume.mirror = new_device(volume, node, context);
    }
}
