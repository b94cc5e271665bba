//! Tasks that the managers cease to know without having let them go: they were restored from a backup that is older than
//! the task, or know the node no more. Nobody has asked for the end of what such a task has written, so its volumes
//! without a name stay.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use shoal_proto::v1::{Task, TaskState};

use super::storage_reuse::{desired, is_same_slot, made};
use crate::engine::node::Node;

const PAUSE: Duration = Duration::from_millis(50);

/// Passes their volumes to the tasks that are to run in their slots instead, and leaves the rest on the disk. `gone` are
/// as they were last wanted.
pub(super) async fn keep_volumes(node: &Node, gone: &[Task], assigned: &BTreeMap<String, Task>) {
    let mut givers: Vec<&Task> =
        gone.iter().filter(|task| desired(task) < TaskState::Remove).collect();
    // An heir keeps what it has got first.
    givers.sort_by_key(|task| Reverse(made(task)));
    for task in givers {
        let is_heir = |one: &&Task| is_same_slot(one, task) && desired(one) <= TaskState::Running;
        let heirs: Vec<String> =
            assigned.values().filter(is_heir).map(|one| one.id.clone()).collect();
        let (node, giver) = (node.clone(), task.id.clone());
        let kept = tokio::task::spawn_blocking(move || node.volumes.spare(&giver, &heirs)).await;
        if let Err(error) = kept.map_err(io::Error::from).flatten() {
            tracing::warn!(task.id = task.id, %error, "can't keep its volumes without a name");
        }
    }
}

/// Until none of them runs in a task's slot any more. The managers can't wait for what they do not know, and the two
/// would write to the same volumes.
pub(super) async fn until_ended(node: &Node, task: &Task) {
    while node.leaving().values().any(|one| is_same_slot(one, task)) {
        tokio::time::sleep(PAUSE).await;
    }
}
