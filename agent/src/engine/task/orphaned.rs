//! Orphaned tasks: those that vanish from the assignments without being removed, because the
//! managers were restored from an older backup or no longer know this node. No user asked to delete
//! their data, so their anonymous volumes are kept.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use shoal_proto::v1::{Task, TaskState};

use super::storage_reuse::{desired, is_same_slot, made};
use crate::engine::node::Node;

const PAUSE: Duration = Duration::from_millis(50);

/// Hands orphaned tasks' anonymous volumes to the new tasks in their slots, and keeps the rest on
/// disk. `gone` holds the tasks with their last desired state.
pub(super) async fn keep_volumes(node: &Node, gone: &[Task], assigned: &BTreeMap<String, Task>) {
    let mut givers: Vec<&Task> =
        gone.iter().filter(|task| desired(task) < TaskState::Remove).collect();
    // Process the newest first, because a successor keeps the first volume that it inherits.
    givers.sort_by_key(|task| Reverse(made(task)));
    for task in givers {
        let is_heir = |one: &&Task| is_same_slot(one, task) && desired(one) <= TaskState::Running;
        let heirs: Vec<String> =
            assigned.values().filter(is_heir).map(|one| one.id.clone()).collect();
        let (node, giver) = (node.clone(), task.id.clone());
        let kept = tokio::task::spawn_blocking(move || node.volumes.spare(&giver, &heirs)).await;
        if let Err(error) = kept.map_err(io::Error::from).flatten() {
            tracing::warn!(task.id = task.id, %error, "cannot preserve the task's anonymous volumes");
        }
    }
}

/// Waits until no orphaned task is running in this task's slot. The managers do not know about such
/// tasks, and both would write to the same volumes.
pub(super) async fn until_ended(node: &Node, task: &Task) {
    while node.leaving().values().any(|one| is_same_slot(one, task)) {
        tokio::time::sleep(PAUSE).await;
    }
}
