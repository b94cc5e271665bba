//! Volumes without a name that a task has of other services' (`volumes_from`). The managers see to it that it runs
//! beside them.

use std::path::Path;

use shoal_proto::v1::{ContainerSpec, Mount, Task};

use super::storage_reuse::made;
use crate::engine::container::{clean, payloads};
use crate::engine::node::Node;

/// Mounts them at the places that they have there, where nothing else is mounted.
///
/// # Errors
/// It can't be told which there are.
pub(super) fn mount(node: &Node, task: &Task, container: &mut ContainerSpec) -> Result<(), String> {
    let Some(spec) = task.spec.as_ref().filter(|spec| !spec.volumes_from.is_empty()) else {
        return Ok(());
    };
    let here = super::all(node);
    for from in &spec.volumes_from {
        let Some(owner) = owner(node, &here, task, &from.service) else { continue };
        let failed = |error| format!("the volumes of {}: {error}", from.service);
        for (source, target) in node.volumes.own(&owner.id).map_err(failed)? {
            let is_there = |mount: &Mount| clean(Path::new(&mount.target)) == Path::new(&target);
            // A folder of the project's may have come as one of those.
            let is_given = payloads::targets(container).any(|given| given == Path::new(&target));
            if is_given || container.mounts.iter().any(is_there) {
                continue;
            }
            let owners = owner.spec.iter().flat_map(|spec| &spec.container);
            let mut owners = owners.flat_map(|container| &container.mounts);
            let read_only = from.read_only || owners.any(|own| own.read_only && is_there(own));
            container.mounts.push(Mount {
                source,
                target,
                read_only,
                // It is as its owner has it, and goes with that.
                no_copy: true,
                external: true,
                taken_over: true,
                ..Mount::default()
            });
        }
    }
    Ok(())
}

/// The service beside whose container the managers have put the task, and which has none here any more: without its
/// volumes the task would begin with empty folders.
pub(super) fn absent<'a>(node: &Node, task: &'a Task) -> Option<&'a str> {
    let here = super::all(node);
    let spec = task.spec.as_ref()?;
    let mut services = spec.volumes_from.iter().map(|from| from.service.as_str());
    services.find(|service| {
        let is_put_beside = task.companions.iter().any(|one| one.service == *service);
        is_put_beside && owner(node, &here, task, service).is_none()
    })
}

/// Who has the files of the task that the managers have chosen: that one, or one after it in its slot; where those are not
/// here, the slot's last with a container. None where the service was to have no task.
fn owner<'a>(node: &Node, here: &'a [Task], task: &Task, service: &str) -> Option<&'a Task> {
    let chosen = task.companions.iter().find(|one| one.service == service)?;
    let lineage = |id: &str| {
        let status = node.statuses.status(id).filter(|status| !status.container_id.is_empty());
        status.map(|status| status.lineage)
    };
    let wanted = lineage(&chosen.task_id);
    let tasks = here.iter().filter(|one| one.service_name == service && one.slot == chosen.slot);
    let ranked = tasks
        .filter_map(|one| Some(((!one.spent, Some(lineage(&one.id)?) == wanted, made(one)), one)));
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, one)| one)
}
