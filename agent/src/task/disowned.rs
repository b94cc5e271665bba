//! Tasks that the managers cease to know while they want them to run: they were restored from a backup that is older than
//! the task, or have given the node up. Nobody has asked for the end of what such a task has written, so its volumes
//! without a name stay.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use shoal_proto::v1::{Task, TaskState};

use super::inheritance::{desired, is_same_slot, made};
use crate::node::{Node, Volumes};

const PAUSE: Duration = Duration::from_millis(50);

/// Passes their slots' volumes to the older tasks that the managers know instead, or else leaves them on the disk. `gone`
/// are all tasks that are no longer `assigned`, as they were last.
pub(super) async fn keep_volumes(node: &Node, gone: &[Task], assigned: &BTreeMap<String, Task>) {
    let is_over =
        |task: &Task| node.statuses.status(&task.id).unwrap_or_default().state().is_terminal();
    for task in gone.iter().filter(|task| desired(task) <= TaskState::Running && !is_over(task)) {
        // One that is only ready has none yet.
        let mut givers: Vec<&Task> = gone.iter().filter(|one| is_same_slot(one, task)).collect();
        givers.sort_by_key(|one| std::cmp::Reverse(made(one)));
        let givers: Vec<String> = givers.iter().map(|one| one.id.clone()).collect();
        let heirs =
            assigned.values().filter(|one| is_same_slot(one, task) && made(one) < made(task));
        let heirs: Vec<String> = heirs.map(|one| one.id.clone()).collect();
        let node = node.clone();
        let kept =
            tokio::task::spawn_blocking(move || pass_on(&node.volumes, &givers, &heirs)).await;
        if let Err(error) = kept.map_err(io::Error::from).flatten() {
            tracing::warn!(task.id = task.id, %error, "can't keep its volumes without a name");
        }
    }
}

fn pass_on(volumes: &Volumes, givers: &[String], heirs: &[String]) -> io::Result<()> {
    givers.iter().try_for_each(|giver| match heirs {
        [] => volumes.keep(giver),
        _ => heirs.iter().try_for_each(|heir| volumes.hand_over(giver, heir)),
    })
}

/// Until none of them runs in a task's slot any more. The managers can't wait for what they do not know, and the two
/// would write to the same volumes.
pub(super) async fn until_ended(node: &Node, task: &Task) {
    while node.leaving().values().any(|one| is_same_slot(one, task)) {
        tokio::time::sleep(PAUSE).await;
    }
}
