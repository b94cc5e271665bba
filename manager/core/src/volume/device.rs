//! Decides whether a new copy starts on a replicated block device, and whether tasks can use it.

use shoal_proto::v1::{MirrorState, NodeState, VolumeMirror, VolumeState};
use shoal_proto::{Feature, VolumeId};

use super::advice;
use crate::clock_random::Context;
use crate::store::{Node, Store, Volume};
use crate::upgrade::cluster_protocol;

/// Highest epoch that a node may claim to have seen. It leaves room for all later transitions.
pub(crate) const MAX_EPOCH: u64 = u64::MAX / 2;

/// Returns why `node` cannot hold a copy of a mirror.
#[must_use]
pub fn incapability(node: &Node) -> Option<&str> {
    let capability = node.status.mirror_capability.as_ref();
    match capability.filter(|_| Feature::Mirrors.is_in(node.description.protocol)) {
        Some(capability) => Some(capability.missing.as_str()).filter(|text| !text.is_empty()),
        None => Some("its agent has not reported support for mirrors"),
    }
}

/// Returns the device for a new copy on `node`, if the volume asks for a mirror and can have one.
pub fn new_device(
    store: &Store,
    volume: &Volume,
    node: &Node,
    context: &mut Context<'_>,
) -> Option<VolumeMirror> {
    let is_local = !volume.per_node && !volume.may_be_shared() && !volume.storage.backup_only;
    let is_supported =
        incapability(node).is_none() && Feature::Mirrors.is_in(cluster_protocol(store));
    (volume.mirror_bytes > 0 && is_local && is_supported).then(|| VolumeMirror {
        id: VolumeId::from_random(context.bits()).to_string(),
        state: MirrorState::Standalone.into(),
        epoch: 1,
        size_bytes: volume.mirror_bytes,
        ..VolumeMirror::default()
    })
}

/// Returns why no task can start on the volume's mirror, and what an operator can do.
pub(crate) fn wait_reason(store: &Store, volume: &Volume) -> Option<String> {
    let mirror = volume.mirror.as_ref().filter(|_| volume.state == VolumeState::Ready)?;
    let node = volume.node.and_then(|id| store.node(id));
    let ready = node.filter(|node| node.status.state() == NodeState::Ready);
    let report = ready.and_then(|node| node.status.mirrors.get(&mirror.id));
    let primary = &volume.node_name;
    let standby = mirror.standby.as_ref().map_or("", |standby| &standby.node_name);
    let problem = match (mirror.state(), report) {
        _ if mirror.restored => "the cluster was restored, and the current copy is unknown until \
            the nodes of all copies have connected; start their agents"
            .to_owned(),
        (MirrorState::FailingOver, _) => {
            return Some(format!("failing over from {primary} to {standby}"));
        }
        (MirrorState::Switching, _) if ready.is_some() => {
            return Some(format!("switching from {primary} to {standby}"));
        }
        _ if node.is_some_and(|node| node.is_shutting_down()) && report.is_none() => {
            return Some(format!("{primary} was shut down, and the volume returns with it"));
        }
        _ if node.is_none() => format!(
            "the primary {primary} has left the cluster; rejoin that host and run \"ctl node \
             reclaim NODE\""
        ),
        _ if ready.is_none() => format!("the primary {primary} is down; bring it back"),
        (_, Some(report)) if report.mounted && !report.suspended => return None,
        (_, Some(report)) if !report.error.is_empty() => {
            format!("{primary} cannot use its copy: {}; repair the node", report.error)
        }
        (state, Some(report))
            if state != MirrorState::Standalone && !report.primary && !report.is_connected() =>
        {
            format!(
                "the copy on {primary} was interrupted and may lack writes that {standby} has; \
                 reconnect {standby}"
            )
        }
        _ => return Some(format!("waiting for {primary} to mount its copy")),
    };
    Some(format!("{problem}, or {}", advice::choices(store, volume, '"')))
}

/// Replaces the device of an unwritten volume whose requested size has changed.
pub(super) fn follow_size(store: &Store, volume: &mut Volume, context: &mut Context<'_>) {
    let differs = volume
        .mirror
        .as_ref()
        .is_some_and(|one| one.size_bytes != volume.mirror_bytes && !one.restored);
    if differs
        && volume.is_unwritten()
        && volume.running_operation().is_none()
        && let Some(node) = volume.node.and_then(|id| store.node(id))
    {
        volume.relocate(node, volume.next_copy_id(node, context), volume.state);
        volume.mirror = new_device(store, volume, node, context);
    }
}
