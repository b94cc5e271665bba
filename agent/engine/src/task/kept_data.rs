//! Keeps the anonymous volumes of a slot whose last task is unassigned, as `docker compose down`
//! does.
//!
//! The node needs no notice of a removal, which it would miss while it is down. It deletes data only
//! if it knows that the slot has moved on to other storage, or that the data is that of a job run.

use std::io;

use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::Task;

use super::storage_reuse::is_same_slot;
use crate::node::{Assigned, Node};

/// Marks the volumes of the `removed` tasks that no task in `assigned` continues with. Must run
/// before `assigned` is saved.
pub(super) async fn mark(node: &Node, removed: &[Task], assigned: &Assigned) {
    let previous = node.statuses.assignments();
    for task in removed {
        // A worker has its task as it was first assigned.
        let task = previous.task(&task.id).unwrap_or(task);
        if !has_current_data(node, task) {
            continue;
        }

        let is_heir = |other: &&Task| is_same_slot(other, task) && has_current_data(node, other);
        let heirs: Vec<String> =
            assigned.tasks().filter(is_heir).map(|heir| heir.id.clone()).collect();
        let stack = task.spec().container().labels.get(STACK_LABEL).cloned();

        let node = node.clone();
        let id = task.id.clone();
        let keep = move || node.volumes.keep_data(&id, &heirs, stack.as_deref());
        if let Err(error) = shoal_spawn::blocking(keep).await.map_err(io::Error::from).flatten() {
            tracing::warn!(
                task.id = task.id,
                %error,
                fix = "check the disk of the data directory",
                "cannot keep the task's anonymous volumes"
            );
        }
    }
}

/// Returns whether the task has anonymous volumes with which its slot would continue.
fn has_current_data(node: &Node, task: &Task) -> bool {
    let status = node.statuses.status(&task.id);
    let has_volumes = status.is_some_and(|status| !status.anonymous_volumes.is_empty());
    has_volumes && task.job_iteration == 0 && !task.storage_superseded
}
