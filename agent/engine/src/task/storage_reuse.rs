//! Reuses storage across the tasks of a slot. A task is a single attempt, but its data belongs to
//! the slot: the next attempt on the same node continues with it, like a container that Compose
//! restarts.
//!
//! A finished task therefore keeps its writable layer, also for `ctl cp`, until it is superseded,
//! and its anonymous volumes until it is unassigned. A new task takes them over before its
//! container is created, and its `lineage` tells the managers whose data it has.

use anyhow::anyhow;
use shoal_image::Image;
use shoal_proto::v1::{Mount, Predecessor, Task, TaskState, TaskStatus};

use crate::container;
use crate::node::Node;
use crate::span;

/// Lineage of a task that never had a container.
const NO_LINEAGE: u64 = 0;

/// The storage that a task starts with.
pub(super) struct Inheritance {
    /// Identifies the chain of tasks that reused this storage, by the first's `created_version`.
    pub(super) lineage: u64,

    /// The anonymous volumes that the task mounts, except for disposable volumes.
    pub(super) anonymous_volumes: Vec<String>,
    /// Whether a predecessor ran with these volumes.
    pub(super) were_volumes_used: bool,
}

/// Takes over the storage of the first local lineage that has no running task. Other lineages are
/// kept for a rollback. A start-first task shares its predecessor's anonymous volumes, as it does
/// named ones.
///
/// # Errors
///
/// Returns an error if existing storage cannot be transferred, because starting without it would
/// look like data loss.
pub(super) async fn take_over(
    node: &Node,
    task: &Task,
    image: &Image,
) -> anyhow::Result<Inheritance> {
    let local = local_predecessors(node, task);
    let lineage = free_lineage(&local);
    let finished = finished_sources(&local, lineage);

    // If no lineage is free, share the anonymous volumes of a predecessor that still uses them.
    let mut with_lineage = local.iter().filter(|(_, status)| status.lineage != NO_LINEAGE);
    let concurrent = with_lineage.find(|_| lineage.is_none()).map(|(predecessor, _)| *predecessor);
    let sources = concurrent.iter().chain(&finished).map(|predecessor| predecessor.task_id.clone());

    for older in interim_task(node, task).into_iter().chain(sources) {
        hand_over_volumes(node, &older, &task.id).await?;
    }

    let anonymous_volumes = update_volumes(node, task, image).await?;

    take_over_layer(node, task, image, &finished).await?;

    let new_lineage = task.meta.map_or(NO_LINEAGE, |meta| meta.created_version);
    let were_volumes_used = task.volume_claims.iter().any(|claim| claim.implicit)
        || local.iter().any(|(_, status)| !status.anonymous_volumes.is_empty());
    Ok(Inheritance {
        lineage: lineage.unwrap_or(new_lineage),
        anonymous_volumes,
        were_volumes_used,
    })
}

/// Deletes the writable layers that [`take_over`] would discard, and waits until their space is
/// free.
pub(super) async fn discard_layers(node: &Node, task: &Task) {
    let local = local_predecessors(node, task);
    let finished = finished_sources(&local, free_lineage(&local));
    for older in finished.iter().filter(|older| !older.same_spec) {
        // `take_over` repeats a failed removal, and reports its error.
        let _ = container::remove_layer(node, &older.task_id).await;
    }
    node.images.finish_deletions().await;
}

/// Returns the task's predecessors on this node, with their statuses.
fn local_predecessors<'a>(node: &Node, task: &'a Task) -> Vec<(&'a Predecessor, TaskStatus)> {
    let all = task.predecessors.iter();
    all.filter_map(|older| Some((older, node.statuses.status(&older.task_id)?))).collect()
}

/// Returns the finished tasks among `local` that may have the storage of `lineage`.
fn finished_sources<'a>(
    local: &[(&'a Predecessor, TaskStatus)],
    lineage: Option<u64>,
) -> Vec<&'a Predecessor> {
    // A task without a lineage may have been interrupted while taking over the storage.
    let is_source = |status: &TaskStatus| {
        let may_have_storage = Some(status.lineage) == lineage || status.lineage == NO_LINEAGE;
        status.state().is_terminal() && may_have_storage
    };
    let sources = local.iter().filter(|(_, status)| is_source(status));
    sources.map(|(predecessor, _)| *predecessor).collect()
}

/// Returns the first lineage of the `local` predecessors that no task still uses.
fn free_lineage(local: &[(&Predecessor, TaskStatus)]) -> Option<u64> {
    let is_free = |lineage: &u64| {
        let mut members = local.iter().filter(|(_, status)| status.lineage == *lineage);
        members.all(|(predecessor, status)| match status.state() {
            // The task was shut down to be replaced.
            TaskState::Shutdown => true,
            state => state.is_terminal() && !predecessor.start_first,
        })
    };
    let lineages = local.iter().map(|(_, status)| status.lineage);
    lineages.filter(|lineage| *lineage != NO_LINEAGE).find(is_free)
}

/// Passes the anonymous volumes of the task `older` to the task `newer`.
async fn hand_over_volumes(node: &Node, older: &str, newer: &str) -> anyhow::Result<()> {
    let node = node.clone();
    let from = older.to_owned();
    let to = newer.to_owned();
    let handed_over = span::spawn_blocking(move || node.volumes.hand_over(&from, &to)).await;
    let handed_over = handed_over.map_err(std::io::Error::from).flatten();
    handed_over.map_err(|error| anyhow!("cannot take over the volumes of task {older}: {error}"))
}

/// Reuses the first suitable writable layer of the `finished` predecessors, and removes the others.
async fn take_over_layer(
    node: &Node,
    task: &Task,
    image: &Image,
    finished: &[&Predecessor],
) -> anyhow::Result<()> {
    let mut reused = false;
    for older in finished {
        let explain = |error| {
            anyhow!("cannot take over the writable layer of task {}: {error}", older.task_id)
        };
        if older.same_spec && !reused {
            reused = node
                .images
                .rename_snapshot(&older.task_id, &task.id, image)
                .await
                .map_err(explain)?;
        }
        // Remove layers that are older or belong to another spec or image.
        container::remove_layer(node, &older.task_id).await.map_err(explain)?;
    }
    Ok(())
}

/// Decides which anonymous volumes the task mounts, and returns those that are not disposable. It keeps
/// the other inherited volumes only for a rollback.
async fn update_volumes(node: &Node, task: &Task, image: &Image) -> anyhow::Result<Vec<String>> {
    let spec = super::effective_spec(node, task)?;
    let mut mounts = container::effective_mounts(&spec, &image.config)?;
    let node = node.clone();
    let task = task.clone();

    let marked = span::spawn_blocking(move || {
        let (volumes, id) = (&node.volumes, &task.id);
        for mount in mounts.iter().filter(|mount| mount.is_anonymous()) {
            volumes.adopt_slot_volume(&task.service_name, task.slot, &mount.target, id)?;
        }

        // A slot that has data in a volume beneath a named volume keeps it, until that takes it over.
        let keeps_data = |name: &String| {
            let mut heirs = task.volume_claims.iter().filter(|claim| claim.takes_over == *name);
            volumes.holds_data(name) && !heirs.any(|heir| volumes.will_take_over(&heir.name, name))
        };
        mounts.retain(|mount| {
            !container::is_nested(&spec, mount)
                || volumes.mounted_at(id, &mount.target).as_ref().is_some_and(keeps_data)
        });

        let name = |mount: &Mount| container::volume(volumes, id, mount);
        volumes.mark_unmounted(id, &Vec::from_iter(mounts.iter().filter_map(name)))?;
        let kept = mounts.iter().filter(|mount| mount.is_anonymous() && !mount.disposable);
        Ok(kept.filter_map(name).collect())
    });
    let marked = marked.await.map_err(std::io::Error::from).flatten();
    marked
        .map_err(|error| anyhow!("cannot update the volumes inherited from earlier tasks: {error}"))
}

/// Returns the latest task that used the slot's storage while this task was preparing, and so is
/// not among its predecessors.
fn interim_task(node: &Node, task: &Task) -> Option<String> {
    if task.predecessors.is_empty() {
        return None;
    }
    let is_later = |other: &Task| {
        is_same_slot(other, task)
            && created_version(other) > created_version(task)
            && desired(other) < TaskState::Remove
            && node.statuses.status(&other.id).is_some_and(|status| status.lineage != NO_LINEAGE)
    };
    let assigned = node.statuses.assignments();
    let later = assigned.tasks().filter(|other| is_later(other));
    later.max_by_key(|other| created_version(other)).map(|other| other.id.clone())
}

/// Returns whether this is a job retry whose slot and iteration already completed on this node.
pub(super) fn completed_locally(node: &Node, task: &Task) -> bool {
    let is_complete = |other: &Task| {
        node.statuses.status(&other.id).is_some_and(|status| status.state() == TaskState::Complete)
    };
    let is_retry = task.job_iteration > 0 && !task.predecessors.is_empty();
    is_retry && super::all(node).iter().any(|other| is_same_slot(other, task) && is_complete(other))
}

pub(super) fn is_same_slot(task: &Task, other: &Task) -> bool {
    (&task.service_id, task.slot, task.job_iteration)
        == (&other.service_id, other.slot, other.job_iteration)
}

/// Returns the store version at which a task was created.
pub(super) fn created_version(task: &Task) -> u64 {
    task.meta.map_or(0, |meta| meta.created_version)
}

/// Returns whether a task that is being shut down leaves no data for a later task: it has no
/// writable volumes, and its layer is about to be removed.
pub(super) async fn leaves_no_data(node: &Node, task: &Task, desired: TaskState) -> bool {
    let discards_layer = |successor: &Task| {
        let is_task =
            |predecessor: &Predecessor| predecessor.task_id == task.id && !predecessor.same_spec;
        successor.desired_state() <= TaskState::Running
            && successor.predecessors.iter().any(is_task)
    };
    if desired < TaskState::Remove && !super::all(node).iter().any(discards_layer) {
        return false;
    }
    let Some(image) = super::container::image_of(node, &task.id).await else { return false };
    // The owner of shared volumes may already be gone, and its volumes missing from the spec.
    task.spec().volumes_from.is_empty()
        && !container::has_writable_storage(task.spec().container(), &image.config)
}

/// Removes a finished task's writable layer if its desired state is `Remove`.
pub(super) async fn release_layer(node: &Node, task: &Task, desired: TaskState) {
    if desired < TaskState::Remove {
        return;
    }
    if let Err(error) = container::remove_layer(node, &task.id).await {
        tracing::warn!(task.id = task.id, %error, "cannot remove the writable layer");
    }
}

/// Returns a task's effective desired state, which is `Remove` once its storage has been
/// superseded.
pub(super) fn desired(task: &Task) -> TaskState {
    if task.storage_superseded { TaskState::Remove } else { task.desired_state() }
}
