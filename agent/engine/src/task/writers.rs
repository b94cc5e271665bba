//! Decides whether a task must wait for another task on this node that writes to its data.
//! See docs/internals/storage.md#one-writer-at-a-time.

#[cfg(test)]
mod tests;

use std::path::Path;

use shoal_image::Image;
use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::spec::writers::exclusive_mounts;
use shoal_proto::v1::{Departure, Mount, Task, TaskState, TaskStatus, VolumeReplicas};
use shoal_proto::volume::describe;

use super::container::effective_spec;
use super::storage_reuse::is_same_slot;
use crate::container::clean;
use crate::node::Node;

/// A task with the data that it writes to.
struct Writer {
    task: Task,
    status: TaskStatus,
    data: Vec<Data>,
}

/// A volume or host path that a task mounts writable.
#[derive(Debug, Clone, Default)]
struct Data {
    /// Volume name or host path.
    name: String,
    /// Mount target. Empty if it is unknown.
    target: String,
    /// Whether the user has declared that it tolerates several writers.
    is_shared: bool,
    is_external: bool,
    is_on_shared_storage: bool,
}

/// The task that another task waits for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Blocker {
    pub(super) task_id: String,
    /// The waiting task's status message.
    pub(super) message: String,
}

/// Returns the targets of the task's mounts that admit one writer: those that hold a `VOLUME` of the
/// image, and those that the data of an anonymous volume moves into.
pub(super) fn exclusive_targets(node: &Node, task: &Task, image: &Image) -> Vec<String> {
    let moving = task.volume_claims.iter().filter(|claim| !claim.takes_over.is_empty());
    let mut targets: Vec<String> = moving.map(|claim| claim.target.clone()).collect();

    let config = image.config.config().as_ref();
    let declared = config.and_then(|config| config.volumes().as_ref()).into_iter().flatten();
    let paths: Vec<String> =
        declared.map(|path| clean(Path::new(path)).to_string_lossy().into_owned()).collect();
    if !paths.is_empty() {
        let exclusive = exclusive_mounts(&resolved_mounts(node, task), &paths).into_iter();
        targets.extend(exclusive.filter(|mount| !is_shared(node, mount)).map(|mount| mount.target));
    }
    targets
}

/// Returns the task's mounts with their templates, claims and `volumes_from` applied.
fn resolved_mounts(node: &Node, task: &Task) -> Vec<Mount> {
    // The spec of a task cannot be expanded once the owner of its `volumes_from` is gone.
    let spec = effective_spec(node, task);
    spec.map_or_else(|_| task.spec().container().mounts.clone(), |spec| spec.mounts)
}

/// Returns whether `task` can have a [`Blocker`] or be one.
pub(super) fn may_write(task: &Task, status: &TaskStatus) -> bool {
    let spec = task.spec();
    spec.container().mounts.iter().any(Mount::is_writable_data)
        || !spec.volumes_from.is_empty()
        || !task.volume_claims.is_empty()
        || !status.exclusive_mounts.is_empty()
        || !status.anonymous_volumes.is_empty()
}

/// Returns a task on this node that must stop before `task` starts.
pub(super) fn blocker(node: &Node, task: &Task, status: &TaskStatus) -> Option<Blocker> {
    let assigned = node.statuses.assignments();
    // The worker's copy of the task is from its start, and lacks a later departure.
    let task = assigned.task(&task.id).unwrap_or(task);
    let mut unassigned: Vec<Task> = node.leaving().values().cloned().collect();
    for other in &mut unassigned {
        other.set_desired_state(TaskState::Remove);
        other.departure = Some(Departure { all: true, targets: Vec::new() });
    }

    let may_hand_over = |other: &Task| {
        other.service_id != task.service_id
            && (other.departure.is_some() || task.departure.is_some())
    };
    // The service's other slots only show whether it has shared the data with another service.
    let needs_siblings = assigned.tasks().chain(&unassigned).any(may_hand_over);
    let is_relevant = |other: &&Task| {
        let is_sibling = other.service_id == task.service_id && other.id != task.id;
        may_hand_over(other) || (is_sibling && (needs_siblings || other.slot == task.slot))
    };
    let others: Vec<Writer> = (assigned.tasks().chain(&unassigned).filter(is_relevant))
        .filter_map(|other| {
            let status = node.statuses.status(&other.id)?;
            (status.state() >= TaskState::Starting).then(|| Writer::resolve(node, other, status))
        })
        .collect();
    if others.is_empty() {
        return None;
    }
    Writer::resolve(node, task, status.clone()).find_blocker(&others)
}

/// Returns whether the mount, or the record of its volume, says that replicas share it.
fn is_shared(node: &Node, mount: &Mount) -> bool {
    let assigned = node.statuses.assignments();
    let mut records = assigned.volumes.values().filter(|record| record.name == mount.source);
    mount.replicas() == VolumeReplicas::Shared
        || records.any(|record| record.replicas() == VolumeReplicas::Shared)
}

/// Returns the host directory of a volume whose driver options bind one.
fn bound_directory(mount: &Mount) -> Option<String> {
    let source = volume::source(&mount.volume.as_ref()?.options).ok()?;
    (source.kind == Kind::Bind).then_some(source.device)
}

impl Writer {
    /// Resolves the task's mounts to volume names and host paths.
    fn resolve(node: &Node, task: &Task, status: TaskStatus) -> Self {
        let mounts = resolved_mounts(node, task);
        let mut data = Vec::new();
        for mount in mounts.iter().filter(|mount| mount.is_writable_data()) {
            let names = [mount.source.clone()].into_iter().chain(bound_directory(mount));
            data.extend(names.filter(|name| !name.is_empty()).map(|name| Data {
                name,
                target: mount.target.clone(),
                is_shared: is_shared(node, mount),
                is_external: mount.external,
                is_on_shared_storage: mount.is_on_shared_storage(),
            }));
        }

        // Anonymous volumes are named by a claim, or by the status once the task has storage.
        let is_named = |name: &String| mounts.iter().any(|mount| mount.source == *name);
        let claims = task.volume_claims.iter().filter(|claim| !claim.name.starts_with('/'));
        let claimed = claims.map(|claim| (&claim.name, claim.target.as_str()));
        let reported = status.anonymous_volumes.iter().map(|name| (name, ""));
        for (name, target) in claimed.chain(reported).filter(|(name, _)| !is_named(name)) {
            data.push(Data { name: name.clone(), target: target.to_owned(), ..Data::default() });
        }
        Self { task: task.clone(), status, data }
    }

    /// Returns the first of `others` that this task must wait for. `others` are tasks that have
    /// started, and include those of the same service that have ended.
    fn find_blocker(&self, others: &[Self]) -> Option<Blocker> {
        let mut running = others.iter().filter(|other| !other.status.state().is_terminal());
        running.find_map(|other| {
            let contested = match other.task.service_id == self.task.service_id {
                true => self.replaces(other)?,
                false => self.takes_over_from(other, others)?,
            };
            let Task { id, service_name, slot, .. } = &other.task;
            let message =
                format!("waiting for {service_name}.{slot} to stop writing to {contested}");
            Some(Blocker { task_id: id.clone(), message })
        })
    }

    /// Describes the data that this task must not write to beside `other`, a task of its service.
    /// Replicas in different slots share data only by the user's choice.
    fn replaces(&self, other: &Self) -> Option<String> {
        if is_same_slot(&self.task, &other.task) {
            // The managers decide the order for shared storage, where the tasks can be on two nodes.
            let is_local = |target: &&String| {
                !self.data.iter().any(|data| data.is_on_shared_storage && data.is_at(target))
            };
            if let Some(target) = self.status.exclusive_mounts.iter().find(is_local) {
                return Some(target.clone());
            }
        }

        let is_replaced =
            self.task.slot == other.task.slot && other.task.desired_state() > TaskState::Running;
        let (data, _) = self.contested(other).find(|_| is_replaced)?;
        Some(describe(&data.name))
    }

    /// Describes the data that passes between this task's service and that of `other`.
    fn takes_over_from(&self, other: &Self, all: &[Self]) -> Option<String> {
        // Services that have shared the data so far do not wait for each other.
        let has_shared = |data: &Data| {
            all.iter().any(|sibling| {
                sibling.task.service_id == self.task.service_id
                    && sibling.status.ran_beside(&other.status)
                    && sibling.data.iter().any(|written| written.overlaps(data))
            })
        };
        // A task that gives up its data does not return to it once the next writer has started.
        let (data, _) = self.contested(other).find(|(own, theirs)| {
            (other.gives_up(theirs) || self.gives_up(own)) && !has_shared(theirs)
        })?;
        Some(describe(&data.name))
    }

    /// Returns the pairs of this task's and the other task's data that overlap without being declared
    /// as shared. An external volume is meant to be shared, unless it holds an image's `VOLUME`.
    fn contested<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a Data, &'a Data)> {
        let pairs =
            self.data.iter().flat_map(|own| other.data.iter().map(move |theirs| (own, theirs)));
        pairs.filter(move |(own, theirs)| {
            let is_exclusive = self.is_exclusive(own) || other.is_exclusive(theirs);
            let is_external = own.is_external || theirs.is_external;
            let is_declared = own.is_shared || theirs.is_shared || (is_external && !is_exclusive);
            own.overlaps(theirs) && !is_declared
        })
    }

    fn is_exclusive(&self, data: &Data) -> bool {
        self.status.exclusive_mounts.iter().any(|target| data.is_at(target))
    }

    fn gives_up(&self, data: &Data) -> bool {
        let departure = self.task.departure.as_ref();
        departure.is_some_and(|departure| departure.all || departure.targets.contains(&data.target))
    }
}

impl Data {
    fn is_at(&self, target: &str) -> bool {
        Path::new(&self.target) == Path::new(target)
    }

    /// Returns whether both are one volume, or one is a path that contains the other.
    fn overlaps(&self, other: &Self) -> bool {
        Path::new(&self.name).starts_with(&other.name)
            || Path::new(&other.name).starts_with(&self.name)
    }
}
