//! Operator actions that give up a volume's current copy. None of them deletes data.

use std::sync::Arc;

use shoal_proto::v1::{
    ClusterVolume, NodeState, VolumeOperation, VolumeOperationKind, VolumePhase, VolumeState,
};

use super::{VerifyRefusal, copy_id, data_time, describe, mirror_copy, ready_node};
use crate::clock_random::Context;
use crate::rules::lookup::{self, LookupError};
use crate::store::{Changes, Node, Object, Store, Volume};

/// Error returned when a volume record cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    /// The volume is unknown or ambiguous.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// An operation is running on the volume.
    #[error(transparent)]
    Busy(#[from] Busy),
    /// The record exists only for backups.
    #[error("{} has no copies to choose from; change its files directly, or restore a backup", describe(.0))]
    BackupOnly(String),
    /// The node has nothing to adopt.
    #[error("node {node} has no volume {name}; check its copies (\"ctl volume ls --all-nodes\")")]
    NoCopy {
        /// The volume.
        name: String,
        /// The node.
        node: String,
    },
    /// The data on the node belongs to another record.
    #[error("{} on {node} holds the data of {}; choose another node", describe(.name), .services.join(", "))]
    Occupied {
        /// The volume or path.
        name: String,
        /// The node.
        node: String,
        /// The services that use the data.
        services: Vec<String>,
    },
    /// The copy of a mirror cannot be adopted.
    #[error(
        "cannot use the copy of volume {name} on {node}, because {reason}; choose another copy, or restore a backup"
    )]
    Unusable {
        /// The volume.
        name: String,
        /// The node.
        node: String,
        /// The problem with the copy.
        reason: &'static str,
    },
    /// A standby cannot be adopted while its primary works.
    #[error(
        "the primary of volume {name} is working; to use the standby without losing writes, move \
         the volume there (\"ctl volume move {name} --to {node}\")"
    )]
    PrimaryRuns {
        /// The volume.
        name: String,
        /// The standby's node.
        node: String,
    },
    /// The copies differ, and the services still write to the primary alone.
    #[error(
        "the copy of volume {name} on {node} is not in sync with the primary, and lacks its later \
         writes; to choose it anyway, stop the volume's services (\"ctl stack stop\") and repeat \
         this command, which keeps the other copy as a stale copy"
    )]
    StandbyBehind {
        /// The volume.
        name: String,
        /// The standby's node.
        node: String,
    },
    /// Adopting a copy of a mirrored volume needs the operator's consent.
    #[error("{0}")]
    Loss(String),
    /// The copies of the volume cannot be compared.
    #[error("cannot verify {}: {reason}", describe(.name))]
    Unverifiable {
        /// The volume or path.
        name: String,
        /// The obstacle to the verification.
        reason: VerifyRefusal,
    },
    /// The volume's filesystem cannot be repaired.
    #[error("cannot repair the filesystem of {}: {reason}", describe(.name))]
    Unrepairable {
        /// The volume or path.
        name: String,
        /// The obstacle to the repair.
        reason: VerifyRefusal,
    },
    /// Services still mount the volume.
    #[error("{} is used by {}; remove those services first", describe(.name), .services.join(", "))]
    InUse {
        /// The volume or path.
        name: String,
        /// The services.
        services: Vec<String>,
    },
}

/// Another operation is running on the volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the {kind} of volume {name} is in progress; wait, or cancel it (\"ctl volume cancel {name}\")"
)]
pub struct Busy {
    name: String,
    kind: VolumeOperationKind,
}

impl Volume {
    /// Checks that no operation is running, before a change that must not overlap with one. A stuck
    /// operation does not count: the operator may give up a committed copy that its node cannot put
    /// in place.
    pub(crate) fn check_idle(&self, store: &Store) -> Result<(), Busy> {
        let is_stuck = |operation: &VolumeOperation| {
            operation.phase() == VolumePhase::Committed
                && (!operation.error.is_empty()
                    || ready_node(store, &operation.target_node_id).is_none())
        };
        match self.running_operation().filter(|operation| !is_stuck(operation)) {
            Some(running) => Err(Busy { name: self.name.clone(), kind: running.kind() }),
            None => Ok(()),
        }
    }

    /// Returns a copy of the record without its operation, or fails as [`Self::check_idle`] does.
    pub(crate) fn clone_without_operation(&self, store: &Store) -> Result<Self, Busy> {
        self.check_idle(store)?;
        Ok(Self { operation: None, ..self.clone() })
    }
}

/// Finds a record, or creates one for data that so far only nodes know about.
fn find_or_create(
    store: &Store,
    text: &str,
    context: &mut Context<'_>,
) -> Result<Volume, VolumeError> {
    match lookup::volume(store, text) {
        Err(LookupError::Missing { .. }) if store.copies(text).next().is_some() => {
            Ok(Volume::new(text, context))
        }
        Ok(volume) if volume.storage.backup_only => {
            Err(VolumeError::BackupOnly(volume.name.clone()))
        }
        found => Ok((**found?).clone()),
    }
}

/// Lists the copies on other nodes as stale. The same host path or per-node volume on another node
/// may hold unrelated data, so such a copy counts only if it descends from this record.
fn mark_other_copies_stale(store: &Store, volume: &mut Volume) {
    let name = volume.name.clone();
    for (node, copy) in store.copies(&name) {
        let is_related = (!volume.is_path() && !volume.per_node)
            || copy_id::volume(&copy.copy_id) == Some(volume.id);
        let is_free = store.volume_on(&name, node.id).is_none_or(|other| other.id == volume.id);
        if is_related && is_free && volume.node != Some(node.id) {
            volume.add_stale(node, &copy.copy_id);
        }
    }
}

/// Makes the data on `node` the current copy of the volume that `text` names. Returns the record.
///
/// # Errors
///
/// Returns an error if the volume is unknown, the node has no volume of that name, or the data
/// there belongs to another service or slot.
pub fn adopt(
    store: &Store,
    text: &str,
    node: &Node,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Volume, VolumeError> {
    let mut volume =
        find_for_adoption(store, text, node, context)?.clone_without_operation(store)?;
    if mirror_copy::is_member(&volume, node) {
        return mirror_copy::adopt(store, volume, node, context, changes);
    }

    let name = volume.name.clone();
    let copy = node.copy(&name);
    if copy.is_none() && !volume.is_path() {
        return Err(VolumeError::NoCopy { name, node: node.spec.name.clone() });
    }

    if let Some(other) = store.volume_on(&name, node.id).filter(|other| other.id != volume.id) {
        let services: Vec<String> = other.services().map(str::to_owned).collect();
        if !services.is_empty() && other.per_node == volume.per_node {
            return Err(VolumeError::Occupied { name, node: node.spec.name.clone(), services });
        }
        changes.delete(&Object::Volume(Arc::clone(other)));
    }

    if !is_current_copy(&volume, node) {
        let mirror = mirror_copy::mirror_for_adoption(store, &volume, node, context)?;
        let time = data_time::of_copy(&volume, node);
        data_time::record(&mut volume, time);
        volume.relocate(node, volume.next_copy_id(node, context), VolumeState::Adopting);
        volume.mirror = mirror;
    }

    mark_other_copies_stale(store, &mut volume);
    changes.put(context, volume.clone());
    Ok(volume)
}

/// Finds or creates the record that adopts the data on `node`.
fn find_for_adoption(
    store: &Store,
    text: &str,
    node: &Node,
    context: &mut Context<'_>,
) -> Result<Volume, VolumeError> {
    match (find_or_create(store, text, context), store.volume_on(text, node.id)) {
        // Among the volumes that a global service has left, choose one for replicated services.
        (Err(_), Some(local)) if local.per_node && !local.storage.backup_only => {
            Ok(Volume { per_node: local.services().next().is_some(), ..(**local).clone() })
        }
        (found, _) => found,
    }
}

/// Returns whether the data on `node` is already the volume's current copy, and is not on a mirror.
fn is_current_copy(volume: &Volume, node: &Node) -> bool {
    // A path always gets a new identity, because the operator may have replaced its filesystem.
    (volume.node, volume.state) == (Some(node.id), VolumeState::Ready)
        && !volume.is_path()
        && node.copy(&volume.name).is_some_and(|copy| {
            copy.copy_id == volume.copy_id
                && !copy.stale
                && !copy.displaced
                && copy.mirror.is_none()
        })
}

/// Lets the tasks of the volume that `text` names start with empty data. Returns the record.
///
/// # Errors
///
/// Returns an error if the volume is unknown.
pub fn reset(
    store: &Store,
    text: &str,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Volume, VolumeError> {
    let mut volume = find_or_create(store, text, context)?.clone_without_operation(store)?;
    // A path that was deleted on a running node can be created there again.
    let stays = |node: &&Arc<Node>| {
        volume.per_node || (volume.is_path() && node.status.state() == NodeState::Ready)
    };
    match volume.node.and_then(|node| store.node(node)).filter(stays) {
        Some(node) => volume.relocate(node, volume.next_copy_id(node, context), VolumeState::Reset),
        None => volume.detach(VolumeState::Reset, context),
    }
    data_time::record(&mut volume, Some(data_time::UNKNOWN));

    mark_other_copies_stale(store, &mut volume);
    changes.put(context, volume.clone());
    Ok(volume)
}

/// Removes the record that `text` names, and returns it. Copies that remain on nodes are found
/// again when a service next mounts the name.
///
/// # Errors
///
/// Returns an error if the volume is unknown or a service mounts it.
pub fn remove(store: &Store, text: &str, changes: &mut Changes) -> Result<Volume, VolumeError> {
    let volume = lookup::volume(store, text)?;
    volume.check_idle(store)?;

    let services: Vec<String> = volume.services().map(str::to_owned).collect();
    // No task waits for a global service's volume on a removed node.
    let is_orphaned = volume.per_node && volume.node.and_then(|node| store.node(node)).is_none();
    if !services.is_empty() && !is_orphaned {
        return Err(VolumeError::InUse { name: volume.name.clone(), services });
    }

    changes.delete(&Object::Volume(Arc::clone(volume)));
    Ok((**volume).clone())
}

/// Converts the result of an adoption or a reset. A record remembers the stale copies of removed
/// nodes in case their hosts rejoin, but the user can do nothing about those copies.
#[must_use]
pub fn recovered(store: &Store, volume: &Volume) -> ClusterVolume {
    let is_member = |id: &str| id.parse().ok().and_then(|id| store.node(id)).is_some();
    let mut record = volume.without_secret();
    record.stale_copies.retain(|copy| is_member(&copy.node_id));
    record
}

#[cfg(test)]
mod tests {
    use shoal_proto::VolumeId;
    use shoal_proto::v1::StaleCopy;

    use super::*;
    use crate::testing::{Cluster, node};

    #[test]
    fn result_omits_the_stale_copies_of_removed_nodes() {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        let [present, removed] = [node(1), node(2)]
            .map(|node| StaleCopy { node_id: node.id.to_string(), ..StaleCopy::default() });
        let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
        volume.stale_copies = vec![removed, present.clone()];

        assert_eq!(recovered(&cluster.store, &volume).stale_copies, [present]);
    }
}
