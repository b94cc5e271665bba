//! Mounts other services' anonymous volumes (`volumes_from`). The managers co-locate the tasks.

use std::path::Path;

use anyhow::anyhow;
use shoal_proto::v1::{ContainerSpec, Mount, Task};

use super::storage_reuse::created_version;
use crate::container::{clean, secret_config_paths};
use crate::node::Node;

/// Adds the other services' anonymous volumes at their original targets, unless something is
/// already mounted there.
///
/// # Errors
///
/// Returns an error if the volumes cannot be listed.
pub(super) fn mount(node: &Node, task: &Task, container: &mut ContainerSpec) -> anyhow::Result<()> {
    let Some(spec) = task.spec.as_ref().filter(|spec| !spec.volumes_from.is_empty()) else {
        return Ok(());
    };
    let local = super::all(node);

    for from in &spec.volumes_from {
        let Some(owner) = owner(node, &local, task, &from.service) else { continue };
        // The owner's named volumes also hold the data of the VOLUME paths beneath them.
        let listed = &owner.spec().container().mounts;
        for mount in container.mounts.iter_mut().filter(|mount| mount.no_copy) {
            let is_same =
                |own: &&Mount| (&own.source, &own.target) == (&mount.source, &mount.target);
            mount.inherited |= listed.iter().find(is_same).is_some_and(Mount::keeps_nested_data);
        }

        let failed = |error| anyhow!("cannot list the volumes of {}: {error}", from.service);
        for (source, target) in node.volumes.mounted_anonymous(&owner.id).map_err(failed)? {
            let is_at_target =
                |mount: &Mount| clean(Path::new(&mount.target)) == Path::new(&target);
            // A project directory may be injected at this target as a payload.
            let is_injected =
                secret_config_paths::targets(container).any(|path| path == Path::new(&target));
            // The owner's copy of a project file is private.
            let is_copy =
                owner.spec().container().payloads.iter().any(|used| used.target == target);
            if is_injected || is_copy || container.mounts.iter().any(is_at_target) {
                continue;
            }

            let containers = owner.spec.iter().flat_map(|spec| &spec.container);
            let mut owner_mounts = containers.flat_map(|container| &container.mounts);
            let read_only =
                from.read_only || owner_mounts.any(|mount| mount.read_only && is_at_target(mount));
            container.mounts.push(Mount {
                source,
                target,
                read_only,
                // Use the volume as it is, and remove it like its owner would.
                no_copy: true,
                external: true,
                inherited: true,
                ..Mount::default()
            });
        }
    }
    Ok(())
}

/// Returns a `volumes_from` service that no longer has a container on this node. Without its
/// volumes, the task would start with empty directories.
pub(super) fn missing_service<'a>(node: &Node, task: &'a Task) -> Option<&'a str> {
    let spec = task.spec.as_ref().filter(|spec| !spec.volumes_from.is_empty())?;
    let local = super::all(node);
    let mut services = spec.volumes_from.iter().map(|from| from.service.as_str());
    services.find(|service| {
        let is_colocated =
            task.colocated_tasks.iter().any(|colocated| colocated.service == *service);
        is_colocated && owner(node, &local, task, service).is_none()
    })
}

/// Returns the task that now holds the storage of the co-located task: that task or its successor,
/// or else the slot's latest task with a container. Returns `None` if the service has no task.
fn owner<'a>(node: &Node, local: &'a [Task], task: &Task, service: &str) -> Option<&'a Task> {
    let chosen = task.colocated_tasks.iter().find(|colocated| colocated.service == service)?;
    let lineage = |id: &str| {
        let status = node.statuses.status(id).filter(|status| !status.container_id.is_empty());
        status.map(|status| status.lineage)
    };
    let wanted = lineage(&chosen.task_id);

    let tasks = local
        .iter()
        .filter(|candidate| candidate.service_name == service && candidate.slot == chosen.slot);
    let ranked = tasks.filter_map(|candidate| {
        let holds_storage = !candidate.storage_superseded;
        let is_same_lineage = Some(lineage(&candidate.id)?) == wanted;
        Some(((holds_storage, is_same_lineage, created_version(candidate)), candidate))
    });
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, candidate)| candidate)
}
