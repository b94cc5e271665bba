//! Validates and starts the moves and imports that users request.

use std::sync::Arc;

use shoal_proto::spec::volume::is_valid_name;
use shoal_proto::v1::{
    MoveVolumeRequest, NodeAvailability, NodeState, StartVolumeImportRequest, VolumeOperationKind,
    VolumeState,
};

use super::{OperationError, group, new, start, start_group, switch};
use crate::clock_random::Context;
use crate::mirror;
use crate::rules::lookup::{self, LookupError};
use crate::store::{Changes, Node, Store, Volume};

/// Starts moving a volume, together with the other volumes of its users. Returns the operation ID.
///
/// # Errors
///
/// Fails if a volume is busy or unreachable, or its users cannot follow it to the target.
pub fn start_move(
    store: &Store,
    request: &MoveVolumeRequest,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<String, OperationError> {
    let volume = managed_volume(store, &request.name)?;
    if volume.is_path() {
        return Err(OperationError::HostPath(volume.name.clone()));
    }
    if volume.per_node {
        return Err(OperationError::PerNode(volume.name.clone()));
    }

    let mut volumes = group::closure(store, std::slice::from_ref(volume));
    volumes.retain(|volume| !volume.is_path());

    let targets = match request.to.as_str() {
        "" => candidates(store, volume),
        name => vec![lookup::node(store, name)?],
    };
    let mut first_error = None;
    for target in targets {
        match move_to(store, &volumes, (target, request.force), context, changes) {
            Ok(id) => return Ok(id),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| OperationError::NoTarget(volume.name.clone())))
}

/// Starts a switch if the volumes' mirrors allow it, and otherwise a move of their files.
fn move_to(
    store: &Store,
    volumes: &[Arc<Volume>],
    (target, force): (&Node, bool),
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<String, OperationError> {
    check_names(volumes, target)?;
    let (kind, volumes) = match switch::prepare(store, volumes, target, force)? {
        Some(prepared) => (VolumeOperationKind::Switch, prepared),
        None => (VolumeOperationKind::Move, volumes.to_vec()),
    };
    let operation = new(kind, target.id, context);
    start_group(store, &volumes, &operation, context, changes)?;
    Ok(operation.id)
}

/// Finds the record of a volume or host path.
pub(crate) fn managed_volume<'a>(
    store: &'a Store,
    name: &str,
) -> Result<&'a Arc<Volume>, OperationError> {
    match (lookup::volume(store, name), store.nodes().find(|node| has_copy(node, name))) {
        (Err(LookupError::Missing { .. }), Some(node)) => {
            Err(OperationError::Unmanaged { name: name.to_owned(), node: node.shell_safe_name() })
        }
        (found, _) => Ok(found?),
    }
}

/// Returns the existing or new record of a volume that is to receive data. Unless `replace` is set,
/// the volume must have none.
pub(crate) fn volume_to_fill(
    store: &Store,
    name: &str,
    replace: bool,
    context: &mut Context<'_>,
) -> Result<Volume, OperationError> {
    let volume = match lookup::volume(store, name) {
        // The name is free for a local volume, which must not inherit the network volume's options.
        Ok(old) if old.only_remembers_images() && !old.is_path() => old.emptied(),
        Ok(volume) => (**volume).clone(),
        Err(LookupError::Missing { .. }) if is_valid_name(name) => Volume::new(name, context),
        Err(LookupError::Missing { .. }) => return Err(OperationError::Name(name.to_owned())),
        Err(error) => return Err(error.into()),
    };
    let has_data = volume.state == VolumeState::Ready
        || store.nodes().any(|node| has_copy(node, &volume.name));
    if has_data && !replace { Err(OperationError::Exists(volume.name)) } else { Ok(volume) }
}

/// Returns the other nodes that accept tasks, the least busy first. A mirrored volume prefers its
/// standby, and then the nodes that can hold a mirror.
pub(crate) fn candidates<'a>(store: &'a Store, volume: &Volume) -> Vec<&'a Arc<Node>> {
    let mut nodes: Vec<&Arc<Node>> = store.nodes().collect();
    nodes.retain(|node| {
        Some(node.id) != volume.node
            && node.status.state() == NodeState::Ready
            && node.spec.availability() == NodeAvailability::Active
            && node.condition().is_none()
    });

    let is_mirrored = volume.mirror_bytes.max(store.declared_mirror_bytes(&volume.source)) > 0;
    nodes.sort_by_cached_key(|node| {
        let tasks = store.node_tasks(node.id).filter(|task| task.is_live()).count();
        let is_incapable = is_mirrored && mirror::incapability(node).is_some();
        (volume.standby() != Some(node.id), is_incapable, tasks)
    });
    nodes
}

/// Checks that the move would displace only stale copies on `target`.
fn check_names(volumes: &[Arc<Volume>], target: &Node) -> Result<(), OperationError> {
    for volume in volumes {
        let name = volume.name.clone();
        let node = target.spec.name.clone();
        if volume.node == Some(target.id) {
            return Err(OperationError::AlreadyThere { name, node });
        }
        let is_stale = volume.stale_copies.iter().any(|copy| copy.node_id == target.id.to_string());
        if has_copy(target, &name) && !is_stale && volume.standby() != Some(target.id) {
            return Err(OperationError::NameTaken { name, node });
        }
    }
    Ok(())
}

fn has_copy(node: &Node, name: &str) -> bool {
    node.copy(name).is_some_and(|copy| !copy.stale)
}

/// Starts an import, whose target then waits for the archive. Returns the operation ID.
///
/// # Errors
///
/// Fails if the volume has data that the request does not allow to be replaced, or like [`start`].
pub fn start_import(
    store: &Store,
    request: &StartVolumeImportRequest,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<String, OperationError> {
    let volume = volume_to_fill(store, &request.name, request.replace, context)?;
    let holder = store.nodes().find(|node| has_copy(node, &volume.name));
    let current = volume.node.and_then(|node| store.node(node)).or(holder);
    let target = match (request.node.as_str(), current) {
        ("", Some(node)) => node,
        ("", None) => lookup::node(store, &request.default_node)?,
        (name, _) => lookup::node(store, name)?,
    };

    let operation = new(VolumeOperationKind::Import, target.id, context);
    start(store, volume, &operation, context, changes)?;
    Ok(operation.id)
}
