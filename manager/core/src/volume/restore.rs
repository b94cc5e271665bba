//! Handles volume records that may be outdated because they were restored from a backup.

use shoal_proto::v1::{NodeDescription, NodeState, NodeStatus, TaskState};

use crate::clock_random::Context;
use crate::store::{Changes, Node, Observation, Store, Task};

/// Marks the volume lists in a restored store as outdated. No volume is created until each node has
/// reported again or has been removed, because it may have been created after the backup.
///
/// Also stops the tasks that would create a named volume. It may have been written to since, and its
/// node would replace it with an empty volume if it disappeared. The replacements of these tasks
/// wait for the reports.
pub fn mark_restored(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    for node in store.nodes() {
        let description = NodeDescription { volumes_outdated: true, ..node.description.clone() };
        changes.observe(node.id, Observation::Description(Box::new(description)));
    }
    mark_mirrors_restored(store, context, changes);

    // The record of a socket stays unwritten, and its users must keep running.
    let would_create =
        |id| store.volume(id).is_some_and(|volume| volume.is_unwritten() && !volume.is_path());
    for task in store.tasks().filter(|task| task.is_live() && task.volumes().any(would_create)) {
        let stop_reason = "the cluster was restored from before its volume existed".to_owned();
        let desired = TaskState::Shutdown;
        changes.update(context, Task { desired, stop_reason, ..(**task).clone() });
    }
}

/// Makes each mirror recover its roles from its nodes, because the store may lack later failovers.
pub fn mark_mirrors_restored(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    for volume in store.mirrored_volumes() {
        let mut new = (**volume).clone();
        new.mirror.iter_mut().for_each(|mirror| mirror.restored = true);
        changes.update(context, new);
    }
    for node in store.nodes() {
        let status = without_roles(&node.status);
        if status != node.status {
            changes.observe(node.id, Observation::Status(Box::new(status)));
        }
    }
}

/// Drops the roles that a node has reported for an earlier recovery. They may have changed since.
pub(crate) fn without_roles(status: &NodeStatus) -> NodeStatus {
    let mut status = status.clone();
    status.mirrors.values_mut().for_each(|report| report.roles = None);
    status
}

/// Returns whether `node` is disconnected and may have volumes for a rejoining host to reclaim.
#[must_use]
pub fn awaits_host(store: &Store, node: &Node) -> bool {
    let has_volumes = store.node_volumes(node.id).next().is_some();
    node.description.volumes_outdated || (node.status.state() == NodeState::Down && has_volumes)
}
