//! Takes a cluster from a backup to a drill or back into service
//! (docs/internals/backups.md#restoring-the-cluster).
//!
//! [`begin`] marks the state before a manager first runs it. The operator's choice becomes a
//! [`plan`], which [`start`] stores and [`advance`] carries out. Every plan starts from the nodes
//! and copies that the backup names, so nothing that a drill wrote is current after a resume.

mod access;
mod log;
mod plan;
mod sources;
mod steps;
mod trust;
mod volumes;

use shoal_proto::NodeId;
use shoal_proto::v1::{
    ClusterRecovery, ClusterState, FormerNode, NodeRole, NodeState, RecoveredVolume, RecoveryMode,
    RecoveryStep, RunState, VolumeState,
};

pub use access::revoke_access;
pub use log::{Listings, choose_log, replays_log};
pub use plan::{RecoveryError, plan};
pub use sources::{Sources, candidates};
pub use steps::advance;
pub use trust::{choose_trusted_snapshot, mark_snapshots};
pub use volumes::{SnapshotConflict, choose_snapshot, snapshot_query};

use crate::backup::run;
use crate::clock_random::Context;
use crate::orchestrator::run_state::with_state;
use crate::store::{Changes, Conflict, Node, Observation, Service, Store, Volume};

/// Tells an operator how to restore a newer backup on the host of a drill.
pub const ERASE_DRILL_HINT: &str = "stop the agent, run \"agent --end-containers\", delete its whole \
     data directory, run \"agent --forget-data-dir\", start it and run \"ctl cluster restore\"";

/// Turns the state of a backup into a new cluster instance. `origin` has the mode and describes the
/// backup, and `edit` makes further changes to the cluster's settings. Sessions and links end.
///
/// # Errors
///
/// Returns an error if the store rejects the changes.
pub fn begin(
    store: &mut Store,
    origin: ClusterRecovery,
    edit: impl FnOnce(&mut ClusterState),
    context: &mut Context<'_>,
) -> Result<(), Conflict> {
    let Some(mut cluster) = store.cluster().map(|cluster| (**cluster).clone()) else {
        return Ok(());
    };
    let recovery = ClusterRecovery {
        instance: NodeId::from_random(context.bits()).to_string(),
        former_instance: store.instance().to_owned(),
        nodes: store.nodes().map(|node| former_node(node)).collect(),
        volumes: store.volumes().map(|volume| recovered_volume(store, &origin, volume)).collect(),
        ..origin
    };

    let mut changes = Changes::default();
    disconnect_former_nodes(store, &recovery, &mut changes);
    hold_back_updates(store, &recovery, context, &mut changes);
    access::end_logins(store, &mut cluster.state, context, &mut changes);

    cluster.state.recovery = Some(recovery);
    crate::ingress::floating_address::suspend(&mut cluster.state);
    edit(&mut cluster.state);
    changes.update(context, cluster);
    store.apply(store.version() + 1, changes.into_vec()).map(drop)
}

fn former_node(node: &Node) -> FormerNode {
    FormerNode {
        id: node.id.to_string(),
        name: node.spec.name.clone(),
        address: node.status.address.clone(),
        manager: node.spec.role() == NodeRole::Manager,
        labels: node.spec.labels.clone(),
        engine_labels: node.description.labels.clone(),
        successor_id: String::new(),
    }
}

fn recovered_volume(store: &Store, origin: &ClusterRecovery, volume: &Volume) -> RecoveredVolume {
    RecoveredVolume {
        id: volume.id.to_string(),
        name: volume.name.clone(),
        former_node_id: volume.node.map(|node| node.to_string()).unwrap_or_default(),
        former_copy_id: if volume.is_unwritten() { String::new() } else { volume.copy_id.clone() },
        former_mirror: volume.without_secret().mirror,
        snapshot_id: volume.backup.snapshot_id.clone(),
        unwritten: volume.state != VolumeState::Removed
            && !run::had_data(store, &origin.backup, volume),
        ..RecoveredVolume::default()
    }
}

/// Keeps image updates and Git syncs from replacing the restored services. In an isolated cluster,
/// also stops the services of clones.
fn hold_back_updates(
    store: &Store,
    recovery: &ClusterRecovery,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for service in store.services() {
        if is_cloned(store, service) && recovery.is_isolated() {
            changes.update(context, with_state(store, service, RunState::Stopped, context));
        } else if crate::rules::image_policy::of(service).is_some() {
            let mut restored = Service::clone(service);
            crate::rules::image_policy::reject_latest(&mut restored, context);
            changes.update(context, restored);
        }
    }

    // The newest commit may be the reason for the restore.
    let reason = "the cluster was restored from a backup";
    for source in store.git_sources() {
        if source.is_preview() {
            // No backup has its data.
            crate::git_source::branches::retire(source, reason, context, changes);
        } else if !source.is_suspended() {
            crate::git_source::suspend(source, reason.to_owned(), context, changes);
        }
    }
}

/// Returns whether a service belongs to a clone, whose data no backup has.
fn is_cloned(store: &Store, service: &Service) -> bool {
    service
        .stack
        .and_then(|id| store.stack(id))
        .is_some_and(|stack| stack.spec.clone_origin.is_some())
}

/// Stores a [`plan`], which the leader then carries out.
pub fn start(store: &Store, plan: ClusterRecovery, context: &Context<'_>, changes: &mut Changes) {
    disconnect_former_nodes(store, &plan, changes);
    match plan.step() {
        RecoveryStep::Unspecified => steps::finish(store, plan, context, changes),
        _ => save(store, plan, context, changes),
    }
}

/// Erases the addresses of an isolated cluster's former nodes, so that no part of the cluster can
/// contact them. A node that reconnects after a resume reports its address again.
fn disconnect_former_nodes(store: &Store, recovery: &ClusterRecovery, changes: &mut Changes) {
    if !recovery.is_isolated() {
        return;
    }

    for node in recovery.nodes.iter().filter_map(|former| store.node(former.id.parse().ok()?)) {
        let mut status = node.status.clone();
        status.set_state(NodeState::Down);
        status.message = "has not connected since the cluster was restored".to_owned();
        status.address.clear();
        status.mirrors.clear();
        status.host_addresses.clear();
        status.unschedulable_reason = None;
        changes.observe(node.id, Observation::Status(Box::new(status)));
    }
}

fn save(store: &Store, recovery: ClusterRecovery, context: &Context<'_>, changes: &mut Changes) {
    if let Some(cluster) = store.cluster() {
        let mut new = (**cluster).clone();
        new.state.recovery = Some(recovery);
        changes.update(context, new);
    }
}

/// Returns what a restore on `node` would discard with the cluster, or `None` if that is nothing
/// but an empty cluster or a restored copy that has never run.
#[must_use]
pub fn contents(store: &Store, node: NodeId) -> Option<&'static str> {
    if store.nodes().any(|other| other.id != node && !store.is_isolated_from(other.id)) {
        return Some("other nodes");
    }
    if store.recovery().is_some_and(|recovery| recovery.mode() == RecoveryMode::Held) {
        return None;
    }
    let has_key = store.cluster().is_some_and(|cluster| cluster.state.backup.is_some());
    [
        (store.services().next().is_some() || store.stacks().next().is_some(), "services"),
        (store.payloads().next().is_some(), "secrets or configs"),
        (has_key, "a recovery key"),
    ]
    .into_iter()
    .find_map(|(exists, what)| exists.then_some(what))
}

/// Names the services that lose settings in a drill.
#[must_use]
pub fn drill_notes(store: &Store) -> Vec<String> {
    let services = store.services().filter(|_| store.is_isolated() && !store.holds_tasks());
    let note = |service: &Service| {
        let removed = service.spec.task().container().clone().remove_host_access().join(", ");
        (!removed.is_empty()).then(|| {
            format!("the drill ignores these settings of {}: {removed}", service.spec.name)
        })
    };
    services.filter_map(|service| note(service)).collect()
}

#[cfg(test)]
mod tests;
