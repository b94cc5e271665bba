//! Finds the versions of large read-only project paths that no rollback can need.

use std::collections::BTreeSet;

use shoal_proto::v1::VolumeState;
use shoal_proto::volume::is_project_version;

use crate::store::{Stack, Store};
use crate::volume::{mounts, ready_node};

/// Returns the names of the volumes that the next deploy of `stack` should delete.
#[must_use]
pub fn expired_volumes(store: &Store, stack: &Stack) -> Vec<String> {
    let Some(oldest) = store.stack_revisions(stack.id).next() else { return Vec::new() };
    let declared = store.stack_revisions(stack.id).flat_map(|revision| &revision.snapshot.services);
    let of_services =
        store.stack_services(stack.id).flat_map(|service| store.revisions(service.id));
    let tasks = declared.flat_map(|service| &service.spec).map(|spec| spec.task());
    let tasks = tasks.chain(of_services.map(|revision| revision.spec.task()));
    let kept: BTreeSet<_> = tasks.flat_map(mounts::of_task).map(|mount| &mount.source).collect();

    let expired = store.volumes().filter(|volume| {
        is_project_version(&stack.spec.name, &volume.name)
            && !kept.contains(&volume.name)
            // A newer volume may belong to a deploy that is still uploading.
            && volume.meta.created_version < oldest.meta.created_version
            && volume.state == VolumeState::Ready
            && volume.services().next().is_none()
            && volume.running_operation().is_none()
            && volume.node.is_some_and(|node| ready_node(store, &node.to_string()).is_some())
    });
    expired.map(|volume| volume.name.clone()).collect()
}
