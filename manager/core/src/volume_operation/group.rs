//! Determines whether the users of volumes can follow them to another node.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::v1::{NodeState, VolumeOperation, VolumeOperationKind as Kind, VolumeStorage};

use super::OperationError;
use crate::scheduler;
use crate::store::{Node, Service, Store, Volume};
use crate::volume::group::providers;
pub(crate) use crate::volume::group::{are_tied, closure, services, tasks};

/// Checks that an operation supports the volume's storage. Data outside the agent's directory can
/// only be backed up and restored.
pub(super) fn check_storage(
    volume: &Volume,
    operation: &VolumeOperation,
) -> Result<(), OperationError> {
    let name = volume.name.clone();
    match operation.kind() {
        Kind::Move | Kind::Import if volume.is_path() => Err(OperationError::HostPath(name)),
        Kind::Move | Kind::Import if volume.storage != VolumeStorage::default() => {
            Err(OperationError::HasOptions(name))
        }
        _ => Ok(()),
    }
}

/// Checks that the users of `volumes` can run once the volumes are on `target`.
pub(crate) fn check_target(
    store: &Store,
    volumes: &[Arc<Volume>],
    target: &Node,
) -> Result<(), OperationError> {
    let source = volumes.iter().find_map(|volume| volume.node);
    if source == Some(target.id) || volumes.iter().all(|volume| volume.storage.shared) {
        return Ok(());
    }

    let users: Vec<&Arc<Service>> =
        services(store, volumes).filter(|service| !service.is_global()).collect();
    // The volumes of a lost node are restored one at a time.
    let source = source.and_then(|node| store.node(node));
    let is_reachable = source.is_some_and(|node| node.status.state() == NodeState::Ready);
    if is_reachable {
        check_nothing_stays(store, volumes, &users, target)?;
    }

    // A task that waits for a lost node with an earlier spec is replaced, and never moves.
    let live = users.iter().flat_map(|service| {
        tasks(store, service, volumes).filter(move |task| is_reachable || service.is_current(task))
    });
    let live = live.filter(|task| task.is_live()).map(|task| ((task.service, task.slot), task));
    let one_per_slot = live.collect::<BTreeMap<_, _>>().into_values().collect();
    match scheduler::relocation_refusal(store, &users, one_per_slot, target) {
        Some((service, reason)) => {
            Err(OperationError::Unsuitable { service, node: target.spec.name.clone(), reason })
        }
        None => Ok(()),
    }
}

/// Checks that nothing else ties the users to the volumes' current node.
fn check_nothing_stays(
    store: &Store,
    volumes: &[Arc<Volume>],
    users: &[&Arc<Service>],
    target: &Node,
) -> Result<(), OperationError> {
    if let Some(volume) = volumes.iter().find(|volume| volume.per_node) {
        return Err(OperationError::PerNode(volume.name.clone()));
    }
    if let Some(other) = closure(store, volumes).get(volumes.len()) {
        let service = other.services().next().unwrap_or_default().to_owned();
        return Err(match other.is_path() {
            true => OperationError::PinnedByPath { service, path: other.name.clone() },
            false => OperationError::LeftBehind(other.name.clone()),
        });
    }

    let target = target.id.to_string();
    for user in users {
        let service = user.spec.name.clone();
        let containers = user.spec.task.iter().flat_map(|spec| &spec.container);
        let mut mounts = containers.flat_map(|container| &container.mounts);
        if let Some(mount) =
            mounts.find(|mount| !mount.node_id.is_empty() && mount.node_id != target)
        {
            return Err(OperationError::PinnedByPath { service, path: mount.source.clone() });
        }

        let stays = |other: &&Arc<Service>| {
            !other.is_global() && users.iter().all(|user| user.id != other.id)
        };
        if let Some(other) =
            providers(user).filter_map(|name| store.service_by_name(name)).find(stays)
        {
            return Err(OperationError::Colocated { service, provider: other.spec.name.clone() });
        }
    }
    Ok(())
}
