//! Delivers the changes of project paths on the deploying node to the copies in tasks.
//!
//! The newer files are a payload beside the deployed one, so neither the spec nor the stack's history
//! changes, and no task restarts. That payload lasts while the service's spec names the deployed one.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use shoal_proto::v1::{
    PayloadKind, PayloadReference, PayloadSpec, ReadProjectPathResponse, SourceMount,
};
use shoal_proto::volume::file_copy::UpdateName;
use shoal_proto::{NodeId, ServiceId, StackId};

use crate::store::{Payload, Service, Store, Task};

/// The label of an update with the digest of its files.
const DIGEST_LABEL: &str = "shoal.digest";

/// A path on a node, of which the tasks of one service have copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowedPath {
    /// The node that has the path.
    pub node: NodeId,
    /// The absolute path.
    pub path: String,
    /// The name of the payload for its newer files.
    pub update_name: String,
    /// The digest of the files that tasks get now.
    pub digest: String,
}

/// Returns the paths that the latest revisions of the stacks have copied from a node.
#[must_use]
pub fn followed_paths(store: &Store) -> Vec<FollowedPath> {
    let mut paths = Vec::new();
    for stack in store.stacks().filter(|stack| !stack.removing) {
        let latest = store.stack_revisions(stack.id).next_back();
        let source = latest.and_then(|revision| revision.source.as_ref());
        for mount in source.iter().flat_map(|source| &source.mounts) {
            let service = store.service_by_name(&mount.service);
            let service = service.filter(|service| service.stack == Some(stack.id));
            paths.extend(service.and_then(|service| followed_path(store, service, mount)));
        }
    }
    paths
}

fn followed_path(store: &Store, service: &Service, mount: &SourceMount) -> Option<FollowedPath> {
    let node = mount.origin_node_id.parse().ok()?;
    let used = copy_at(service, &mount.target)?;
    let update_name = UpdateName::of(&service.id.to_string(), used).to_string();

    let update = current(store, &update_name);
    let digest = update.and_then(|update| update.spec.labels.get(DIGEST_LABEL));
    let digest = digest.unwrap_or(&used.name).clone();
    Some(FollowedPath { node, path: mount.origin_path.clone(), update_name, digest })
}

fn copy_at<'a>(service: &'a Service, target: &str) -> Option<&'a PayloadReference> {
    let mut payloads = service.spec.task().container().payloads.iter();
    payloads.find(|used| used.is_file_copy() && used.target == target)
}

/// Returns the service and the deployed payload for the update `name`, if that service still uses it.
fn base<'a>(store: &'a Store, name: &str) -> Option<(&'a Service, &'a Payload)> {
    let name = UpdateName::parse(name)?;
    let service = store.service(name.service.parse().ok()?)?;
    let used = copy_at(service, name.target).filter(|used| used.payload_id == name.deployed)?;
    Some((service, store.payload(used.payload_id.parse().ok()?)?))
}

/// Returns the spec and the stack of the payload for the `files` that a node has read at `path`, if
/// tasks should get them.
pub(super) fn new_update(
    store: &Store,
    path: &FollowedPath,
    files: &ReadProjectPathResponse,
) -> Option<(PayloadSpec, Option<StackId>)> {
    let (service, deployed) = base(store, &path.update_name)?;
    // Files that were deployed later than the current ones have been rolled back.
    let was_rolled_back = store.payload_versions(PayloadKind::Files, &files.digest).any(|other| {
        other.stack == deployed.stack && other.meta.created_version > deployed.meta.created_version
    });
    if files.digest == path.digest || was_rolled_back {
        return None;
    }

    let spec = PayloadSpec {
        kind: PayloadKind::Files.into(),
        name: path.update_name.clone(),
        labels: [(DIGEST_LABEL.to_owned(), files.digest.clone())].into(),
        ..PayloadSpec::default()
    };
    Some((spec, service.stack))
}

/// Returns the service whose tasks get `payload`, if it is an update.
pub(crate) fn service_of(payload: &Payload) -> Option<ServiceId> {
    let name =
        UpdateName::parse(&payload.spec.name).filter(|_| payload.kind() == PayloadKind::Files);
    name?.service.parse().ok()
}

/// Returns whether `payload` has the newest files for the copies of a service.
pub(crate) fn is_current(store: &Store, payload: &Payload) -> bool {
    payload.kind() == PayloadKind::Files
        && current(store, &payload.spec.name).is_some_and(|current| current.id == payload.id)
}

/// Returns the update `name`. A payload of another stack cannot pose as one.
fn current<'a>(store: &'a Store, name: &str) -> Option<&'a Arc<Payload>> {
    let (service, _) = base(store, name)?;
    let mut updates = store.payload_versions(PayloadKind::Files, name);
    let update = updates.rfind(|update| update.stack == service.stack)?;
    (!has_left_node(store, service)).then_some(update)
}

/// Returns whether the stack's files now come from Git or from another machine. An upload only edits
/// the project that it finds.
fn has_left_node(store: &Store, service: &Service) -> bool {
    let latest = service.stack.and_then(|stack| store.stack_revisions(stack).next_back());
    latest.and_then(|revision| revision.source.as_ref()).is_some_and(|source| {
        !source.uploaded && source.mounts.iter().all(|mount| mount.origin_node_id.is_empty())
    })
}

/// Returns the updates of the copies that `task` has.
pub(crate) fn of_task<'a>(
    store: &'a Store,
    task: &'a Task,
) -> impl Iterator<Item = &'a Arc<Payload>> {
    let copies = task.spec.container().payloads.iter().filter(|used| used.is_file_copy());
    copies.filter_map(|used| {
        current(store, &UpdateName::of(&task.service.to_string(), used).to_string())
    })
}
