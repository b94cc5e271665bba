//! Keeps the anonymous volumes of a slot whose last task is unassigned, as `docker compose down`
//! does.
//!
//! The node needs no notice of a removal, which it would miss while it is down. It deletes data only
//! if that is disposable or belongs to a job run.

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
        let names = volumes(node, task);
        if names.is_empty() {
            continue;
        }

        let is_heir = |other: &&Task| is_same_slot(other, task) && volumes(node, other) == names;
        let heirs: Vec<String> =
            assigned.tasks().filter(is_heir).map(|heir| heir.id.clone()).collect();
        let stack = task.spec().container().labels.get(STACK_LABEL).cloned();

        let node = node.clone();
        let keep = move || node.volumes.keep_data(names, &heirs, stack.as_deref());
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

/// Returns the anonymous volumes in which the task keeps its slot's data.
fn volumes(node: &Node, task: &Task) -> Vec<String> {
    let status = node.statuses.status(&task.id).filter(|_| task.job_iteration == 0);
    status.map(|status| status.anonymous_volumes).unwrap_or_default()
}
