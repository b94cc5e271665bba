//! Decides which nodes are lost, which nodes succeed them, and where each volume gets its data.

use std::collections::BTreeSet;

use shoal_proto::v1::{
    ClusterRecovery, FormerNode, NodeAvailability, RecoveredVolume, RecoveredVolumeState as State,
    RecoveryMode as Mode, RecoveryStep, StartRecoveryRequest,
};

use super::volumes::{has_standby, record, successor};
use crate::node::joined_as;
use crate::store::{Node, Store};

/// Error returned when a drill or a resume cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum RecoveryError {
    #[error(
        "this cluster was not restored from a backup; run \"ctl cluster restore\" on a spare host \
         first"
    )]
    NotRestored,
    #[error("the mode must be a drill or a resume, and only a resume can keep nodes or data")]
    Mode,
    #[error("this cluster has been resumed; for a drill, restore the backup on a spare host")]
    Resumed,
    #[error("volumes are still being restored; wait until \"ctl status\" no longer says so")]
    Busy,
    #[error(
        "node {0} of the original cluster already belongs to this cluster, so a drill would stop \
         its services; run \"ctl cluster restore\" on a spare host instead"
    )]
    Reconnected(String),
    #[error(
        "manager {name} of the original cluster is running at {address}, so every service would \
         run twice; rehearse with \"ctl cluster drill\", stop the old managers, or use --force"
    )]
    OriginalRuns { name: String, address: String },
    #[error("the backup has no node named {0}; see \"ctl node ls\"")]
    UnknownNode(String),
    #[error("no node of the restored cluster is ready and active; see \"ctl node ls\"")]
    NoNode,
    #[error("no drill has run in this cluster; resume without --keep-drill-data")]
    NoDrill,
    #[error(
        "cannot keep the drill's data, because the drill used a substitute for {0}; resume without --keep-drill-data"
    )]
    Substituted(String),
}

/// Plans a drill or a resume, or returns `None` if there is nothing to change. `running` has the
/// IDs of the former nodes that answer. The caller must then
/// [choose a snapshot](super::choose_snapshot) for each pending volume.
///
/// # Errors
///
/// See [`RecoveryError`].
pub fn plan(
    store: &Store,
    request: &StartRecoveryRequest,
    running: &BTreeSet<String>,
) -> Result<Option<ClusterRecovery>, RecoveryError> {
    let old = store.recovery().ok_or(RecoveryError::NotRestored)?;
    check_request(store, old, request, running)?;

    let mut new = ClusterRecovery { mode: request.mode, ..old.clone() };
    if old.mode == new.mode {
        return Ok(retry(store, new));
    }
    if (old.mode(), new.mode()) == (Mode::Unconfirmed, Mode::Resume) {
        // The services already run, and the operator handles the nodes and volumes.
        new.volumes.clear();
        return Ok(Some(new));
    }

    new.set_step(RecoveryStep::Stopping);
    for former in &mut new.nodes {
        let is_running_worker = running.contains(&former.id) && !former.manager;
        let is_kept =
            is_running_worker || request.keep_nodes.iter().any(|text| is_named(former, text));
        // A node that stays in the cluster has no successor.
        former.successor_id = match is_kept {
            true => String::new(),
            false => {
                choose_successor(store, old, former).ok_or(RecoveryError::NoNode)?.id.to_string()
            }
        };
    }

    let mut volumes = all_volumes(store, old);
    for entry in &mut volumes {
        let (state, message) = decide(store, (old.mode(), &new), entry, request.keep_drill_data)?;
        entry.set_state(state);
        message.clone_into(&mut entry.message);
    }
    Ok(Some(ClusterRecovery { volumes, ..new }))
}

/// Returns the volumes of the backup, and those that a drill has created since. The latter had no
/// data at the time of the backup.
fn all_volumes(store: &Store, old: &ClusterRecovery) -> Vec<RecoveredVolume> {
    let known: BTreeSet<&str> = old.volumes.iter().map(|entry| entry.id.as_str()).collect();
    let created = store.volumes().filter(|volume| !known.contains(volume.id.to_string().as_str()));
    let created = created.filter(|_| old.mode() == Mode::Drill).map(|volume| RecoveredVolume {
        id: volume.id.to_string(),
        name: volume.name.clone(),
        ..RecoveredVolume::default()
    });
    old.volumes.iter().cloned().chain(created).collect()
}

fn is_named(former: &FormerNode, text: &str) -> bool {
    former.name == text || former.id == text
}

/// Checks that the cluster may go from the mode of `old` to the requested mode.
fn check_request(
    store: &Store,
    old: &ClusterRecovery,
    request: &StartRecoveryRequest,
    running: &BTreeSet<String>,
) -> Result<(), RecoveryError> {
    let keeps_data_or_nodes = request.keep_drill_data || !request.keep_nodes.is_empty();
    match (old.mode(), request.mode()) {
        (_, Mode::Unspecified | Mode::Held | Mode::Unconfirmed) => return Err(RecoveryError::Mode),
        (_, Mode::Drill) if keeps_data_or_nodes => return Err(RecoveryError::Mode),
        (from, to) if from == to => return Ok(()),
        (Mode::Resume, _) => return Err(RecoveryError::Resumed),
        _ if old.is_starting() => return Err(RecoveryError::Busy),
        (Mode::Held | Mode::Unconfirmed, _) if request.keep_drill_data => {
            return Err(RecoveryError::NoDrill);
        }
        _ => {}
    }

    for former in &old.nodes {
        let name = former.name.clone();
        let address = former.address.clone();
        let is_back = store.host(&former.id).is_some_and(|host| !host.description.volumes_outdated);
        if request.mode() == Mode::Drill && is_back {
            return Err(RecoveryError::Reconnected(name));
        }
        if former.manager && running.contains(&former.id) && !request.force {
            return Err(RecoveryError::OriginalRuns { name, address });
        }
    }

    let is_unknown = |text: &&String| !old.nodes.iter().any(|former| is_named(former, text));
    let unknown = request.keep_nodes.iter().find(is_unknown);
    unknown.map_or(Ok(()), |name| Err(RecoveryError::UnknownNode(name.clone())))
}

/// Plans another attempt for the failed volumes that the operator has not dealt with since.
fn retry(store: &Store, mut recovery: ClusterRecovery) -> Option<ClusterRecovery> {
    let has_failed = |entry: &RecoveredVolume| entry.state() == State::Failed;
    if recovery.is_starting() || !recovery.volumes.iter().any(has_failed) {
        return None;
    }
    for entry in recovery.volumes.iter_mut().filter(|entry| has_failed(entry)) {
        let is_lost = record(store, entry).is_some_and(|volume| {
            volume.copy_id == entry.former_copy_id
                && volume.node == entry.former_node_id.parse().ok()
        });
        entry.set_state(if is_lost { State::Pending } else { State::Unspecified });
        entry.message.clear();
    }
    recovery.set_step(RecoveryStep::Restoring);
    Some(recovery)
}

/// Prefers a node that has joined under the lost node's name, and then the oldest node.
fn choose_successor<'a>(
    store: &'a Store,
    recovery: &ClusterRecovery,
    former: &FormerNode,
) -> Option<&'a Node> {
    let new_nodes = store.nodes().map(|node| &**node).filter(|node| {
        node.is_connected()
            && node.spec.availability() == NodeAvailability::Active
            && recovery.node(&node.id.to_string()).is_none()
    });
    new_nodes.min_by_key(|node| (joined_as(node) != former.name, node.meta.created_version))
}

/// Decides where a volume gets its data when the cluster leaves the mode `from`.
fn decide(
    store: &Store,
    (from, plan): (Mode, &ClusterRecovery),
    entry: &RecoveredVolume,
    keep_drill_data: bool,
) -> Result<(State, &'static str), RecoveryError> {
    let Some(volume) = record(store, entry) else { return Ok((State::Unspecified, "")) };
    let is_resume = plan.mode() == Mode::Resume;
    let is_on_connected_node =
        volume.node.and_then(|id| store.node(id)).is_some_and(|node| node.is_connected());

    if keep_drill_data
        && volume.may_be_shared()
        && entry.state() == State::Restored
        && !volume.storage.backup_only
    {
        return Err(RecoveryError::Substituted(volume.name.clone()));
    }
    if is_resume && volume.storage.shared {
        return Ok((State::Unspecified, "left as it is on its shared storage"));
    }
    if keep_drill_data && is_on_connected_node && !volume.may_be_shared() {
        return Ok((State::Unspecified, "keeps the data of the drill"));
    }
    if is_resume && from == Mode::Held && is_on_connected_node {
        return Ok((State::Unspecified, "already recovered"));
    }

    if entry.former_copy_id.is_empty() {
        let is_discarded = from == Mode::Drill && !volume.is_unwritten();
        return Ok((if is_discarded { State::Empty } else { State::Unspecified }, ""));
    }
    if plan.node(&entry.former_node_id).is_some_and(|node| node.successor_id.is_empty()) {
        return Ok((State::Kept, "its node has survived"));
    }

    let copy = successor(store, plan, entry).and_then(|node| node.copy(&volume.name));
    let is_intact = copy.is_some_and(|copy| copy.copy_id == entry.former_copy_id && !copy.stale);
    Ok(match is_intact && is_resume && !plan.point_in_time {
        true => (State::Kept, "the host still has the data"),
        false if is_resume && has_standby(plan, entry) => (
            State::Kept,
            "only its standby has survived; choose it with \"ctl volume adopt\", or run \"ctl volume restore\"",
        ),
        false => (State::Pending, ""),
    })
}
