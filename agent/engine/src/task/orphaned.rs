//! Orphaned tasks: those that vanish from the assignments without being removed, because the
//! managers were restored from an older backup or no longer know this node. No user asked to delete
//! their data, so their anonymous volumes are kept.

use std::cmp::Reverse;
use std::io;
use std::time::Duration;

use shoal_proto::v1::{Task, TaskState};

use super::storage_reuse::{created_version, desired, is_same_slot};
use crate::node::{Assigned, Node};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Hands orphaned tasks' anonymous volumes to the new tasks in their slots, and keeps the rest on
/// disk. `removed` holds the tasks with their last desired state.
pub(super) async fn keep_volumes(node: &Node, removed: &[Task], assigned: &Assigned) {
    let mut orphans: Vec<&Task> =
        removed.iter().filter(|task| desired(task) < TaskState::Remove).collect();
    // Process the newest first, because a successor keeps the first volume that it inherits.
    orphans.sort_by_key(|task| Reverse(created_version(task)));

    for task in orphans {
        let is_successor =
            |other: &&Task| is_same_slot(other, task) && desired(other) <= TaskState::Running;
        let successors: Vec<String> =
            assigned.tasks().filter(is_successor).map(|successor| successor.id.clone()).collect();

        let node = node.clone();
        let orphan = task.id.clone();
        let kept = shoal_spawn::blocking(move || node.volumes.preserve(&orphan, &successors)).await;
        if let Err(error) = kept.map_err(io::Error::from).flatten() {
            tracing::warn!(
                task.id = task.id,
                %error,
                fix = "check the disk of the data directory",
                "cannot preserve the task's anonymous volumes"
            );
        }
    }
}

/// Waits until no orphaned task is running in this task's slot. The managers do not know about such
/// tasks, and both would write to the same volumes.
pub(super) async fn wait_for_orphans(node: &Node, task: &Task) {
    while node.leaving().values().any(|other| is_same_slot(other, task)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
