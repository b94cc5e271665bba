//! Whose the files of a slot are: what its containers have written, and their volumes without a name.

use std::sync::Arc;

use shoal_proto::v1::TaskState;

use crate::store::{Predecessor, Task};

/// Who has them, of a slot's tasks, the oldest first: the last that had a container, unless that one has never stood for
/// the slot.
pub(super) fn holder<'a>(tasks: &[&'a Arc<Task>]) -> Option<&'a Arc<Task>> {
    let candidates = kept(tasks).iter().copied().filter(|task| task.had_container() && !task.spent);
    candidates.reduce(|holder, next| {
        // It has found nothing there, and written nothing.
        let is_astray = next.state() == TaskState::Rejected && next.node != holder.node;
        // It has begun beside one that is to go on until it runs (start first).
        let is_beside = holder.desired <= TaskState::Running
            && next.spec_version != holder.spec_version
            && next.state() != TaskState::Running;
        if is_astray || is_beside { holder } else { next }
    })
}

/// Those whose files the next may find, the newest first: the holder, and those after it that may have got them before they
/// came to an end.
pub(super) fn predecessors(tasks: &[&Arc<Task>], spec_version: u64) -> Vec<Predecessor> {
    let holder = holder(tasks);
    let placed = kept(tasks).iter().rev().copied().filter(|task| task.node.is_some());
    let after = placed.take_while(|task| holder.is_none_or(|holder| holder.id != task.id));
    let all = after.filter(|task| !task.had_container()).chain(holder);
    all.map(|task| Predecessor { task: task.id, same_spec: task.spec_version == spec_version })
        .collect()
}

/// What is to be removed takes its files with it, and those before it have none any more.
fn kept<'t, 'a>(tasks: &'t [&'a Arc<Task>]) -> &'t [&'a Arc<Task>] {
    let is_removed = |task: &&Arc<Task>| task.node.is_some() && task.desired == TaskState::Remove;
    &tasks[tasks.iter().rposition(is_removed).map_or(0, |last| last + 1)..]
}

/// It has ended, and its node keeps its files for the next of its slot.
pub(super) fn keeps_files(task: &Task) -> bool {
    task.state().is_terminal() && task.had_container() && !task.spent
}

/// Whether nobody goes on from one that has ended: the slot's task runs on another node, or an older one has outlived it.
pub(super) fn is_passed_by(ended: &Task, current: &Task, tasks: &[&Arc<Task>]) -> bool {
    let has_run = |task: &Task| task.state() >= TaskState::Running && task.had_container();
    let outlives =
        |task: &&Arc<Task>| task.is_live() && has_run(task) && task.order() < ended.order();
    keeps_files(ended)
        && ((ended.node != current.node && has_run(current)) || tasks.iter().any(outlives))
}

#[cfg(test)]
mod tests {
    use shoal_proto::NodeId;

    use super::*;
    use crate::testing::{service, task};

    #[test]
    fn what_another_node_has_refused_has_no_files() {
        let web = service(1, "web", 1);
        let ended = |number: u128, node: u128, state: TaskState| {
            let mut task = task(number, &web, 1);
            (task.node, task.desired) = (Some(NodeId::from_bits(node)), TaskState::Shutdown);
            task.status.set_state(state);
            task.status.container_id = task.id.to_string();
            Arc::new(task)
        };
        let ran = ended(1, 1, TaskState::Shutdown);
        let (here, there) = (ended(2, 1, TaskState::Rejected), ended(3, 2, TaskState::Rejected));
        let before = |tasks: &[&Arc<Task>]| -> Vec<u128> {
            predecessors(tasks, 1).iter().map(|one| one.task.bits()).collect()
        };
        assert_eq!(before(&[&ran, &here, &there]), [2], "it has taken them over");
        assert_eq!(before(&[&ran, &there]), [1]);
        assert_eq!(before(&[&ran, &there, &ended(4, 2, TaskState::Failed)]), [4], "it has run");
    }
}
