//! Checks that the services of a mirrored volume can follow it to another node.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{Mount, MountType};

use super::MirrorProblem;
use crate::deploy::DeployError;
use crate::store::{Change, Changes, Object, Service, Stack, Store};
use crate::volume::{describe, mounts};

/// Checks the services and the stack that `changes` writes. Returns warnings about data that a
/// failover leaves behind. A rollback may tie a mirror to one node, and updates of single services
/// may keep such a tie.
pub(in crate::deploy) fn check_users(
    store: &Store,
    changes: &Changes,
    is_rollback: bool,
) -> Result<BTreeSet<String>, DeployError> {
    let mut changed = BTreeMap::new();
    let mut deployed = None;
    for change in changes.as_slice() {
        match change {
            Change::Put { object: Object::Service(service), .. } => {
                changed.insert(service.id, &**service);
            }
            Change::Put { object: Object::Stack(stack), .. } if !stack.is_implicit() => {
                deployed = Some(&**stack);
            }
            _ => {}
        }
    }

    let mirrored = mirrored_sources(store, deployed);
    let mut warnings = BTreeSet::new();
    if mirrored.is_empty() {
        return Ok(warnings);
    }

    let unchanged = store
        .services()
        .map(|service| &**service)
        .filter(|service| !changed.contains_key(&service.id));
    let services: Vec<&Service> =
        unchanged.chain(changed.values().copied()).filter(|service| !service.removing).collect();
    let is_mirrored =
        |mount: &Mount| mount.r#type() == MountType::Volume && mirrored.contains(&*mount.source);

    for user in &services {
        for mirrored_mount in mounts::of_service(user).filter(|mount| is_mirrored(mount)) {
            let name = &mirrored_mount.source;
            let group = Vec::from_iter(services.iter().filter(|other| share_node(user, other)));
            let is_declared = deployed
                .iter()
                .flat_map(|stack| &stack.spec.volumes)
                .any(|volume| volume.name == *name);
            if !is_declared && group.iter().all(|member| !changed.contains_key(&member.id)) {
                continue;
            }

            check_mount(user, mirrored_mount).map_err(|why| why.of(name))?;
            let was_mounted = deployed.is_none() && is_current(store, user, mirrored_mount);
            for member in group {
                for other in mounts::of_service(member).filter(|mount| !is_mirrored(mount)) {
                    if let Some(tie) = tie_to_node(store, member, other) {
                        let error = tie.of(name);
                        let is_existing_tie = was_mounted && is_current(store, member, other);
                        if !is_rollback && !is_existing_tie {
                            return Err(error);
                        }
                        warnings.insert(error.to_string());
                    }
                    warnings.extend(anonymous_volume_warning(member, other));
                }
            }
        }
    }
    Ok(warnings)
}

/// Returns the problem if the unmirrored `mount` keeps `service` on one node.
fn tie_to_node(store: &Store, service: &Service, mount: &Mount) -> Option<MirrorProblem> {
    let advice = pinning_advice(store, mount)?;
    Some(MirrorProblem::Tied {
        service: service.spec.name.clone(),
        data: describe(&mount.source),
        advice,
    })
}

fn anonymous_volume_warning(service: &Service, mount: &Mount) -> Option<String> {
    (mount.is_anonymous() && !mount.disposable).then(|| {
        format!(
            "service {}: the anonymous volume at {} is not mirrored, and prevents a failover once it \
             has data; if that data may be lost, give the mount \"x-shoal-disposable: true\"",
            service.spec.name, mount.target
        )
    })
}

/// Returns whether `service` already has `mount` in the store.
fn is_current(store: &Store, service: &Service, mount: &Mount) -> bool {
    store.service(service.id).is_some_and(|old| mounts::of_service(old).any(|other| other == mount))
}

/// Returns the mount sources that ask for a mirror once the stack `deployed` is committed.
fn mirrored_sources<'a>(store: &'a Store, deployed: Option<&'a Stack>) -> BTreeSet<&'a str> {
    let recorded = store.mirror_candidates().filter(|volume| volume.mirror_bytes > 0);
    let mut sources: BTreeSet<&str> = recorded.map(|volume| volume.source.as_str()).collect();
    for volume in
        deployed.iter().flat_map(|stack| &stack.spec.volumes).filter(|volume| !volume.external)
    {
        sources.remove(volume.name.as_str());
    }

    let others = store.stacks().map(|stack| &**stack);
    let others = others.filter(|stack| deployed.is_none_or(|new| new.id != stack.id));
    let declared = others.chain(deployed).flat_map(|stack| &stack.spec.volumes);
    sources.extend(
        declared.filter(|volume| volume.mirror_bytes > 0).map(|volume| volume.name.as_str()),
    );
    sources
}

/// Returns whether `other` is `user`, or must run on the same node.
fn share_node(user: &Service, other: &Service) -> bool {
    fn anchors(service: &Service) -> impl Iterator<Item = &str> {
        let providers = service.spec.task.iter().flat_map(|task| task.colocated_services());
        providers.chain([service.spec.name.as_str()])
    }
    if user.id == other.id {
        return true;
    }
    !other.is_global() && anchors(user).any(|name| anchors(other).any(|anchor| anchor == name))
}

/// Checks the mount of a mirrored volume.
fn check_mount(user: &Service, mount: &Mount) -> Result<(), MirrorProblem> {
    if user.is_global() {
        Err(MirrorProblem::Global(user.spec.name.clone()))
    } else if mount.disposable {
        Err(MirrorProblem::Conflict("x-shoal-disposable"))
    } else if mount.shared_storage {
        Err(MirrorProblem::Conflict("x-shoal-shared"))
    } else if mount.volume.as_ref().is_some_and(|volume| !volume.options.is_empty()) {
        Err(MirrorProblem::Conflict("driver_opts"))
    } else {
        Ok(())
    }
}

/// Returns the remedy if an unmirrored mount keeps its service on one node.
fn pinning_advice(store: &Store, mount: &Mount) -> Option<&'static str> {
    let mut copies = store.copies(&mount.source).peekable();
    let is_portable = copies.peek().is_some() && copies.all(|(_, copy)| copy.portable);
    match mount.r#type() {
        MountType::Volume if mount.is_node_local() && !is_portable => Some(
            "give that volume x-shoal-mirror too, or \"x-shoal-disposable: true\" if its data may \
             be lost",
        ),
        MountType::Bind if mount.is_node_local() && !mount.read_only => Some(
            "mount it read-only, replace it with a mirrored volume, or mark it with \
             x-shoal-disposable or x-shoal-shared",
        ),
        MountType::Bind if !mount.node_id.is_empty() => Some(
            "put the files in the image, in a config or in a mirrored volume, or set \
             \"x-shoal-shared: true\" if every node has the path",
        ),
        _ => None,
    }
}
