//! Prunes task history, keeping recent terminated tasks for `ps`. Their logs outlive them.

use std::sync::Arc;

use shoal_proto::v1::TaskState;

use super::slot_storage;
use crate::store::{Changes, Object, Task};

/// Number of terminated tasks kept per slot, as in Swarm.
const MAX_HISTORY_PER_SLOT: usize = 5;

/// Deletes a slot's unneeded terminated tasks and removes them from `tasks`, which must be sorted
/// oldest first.
pub(super) fn reap(tasks: &mut Vec<&Arc<Task>>, wanted: bool, changes: &mut Changes) {
    let ended = tasks.iter().filter(|task| task.state().is_terminal()).count();
    let mut too_many = if wanted { ended.saturating_sub(MAX_HISTORY_PER_SLOT) } else { 0 };
    // Always keep tasks that hold storage for a successor, however many tasks have failed since.
    let holders = if too_many > 0 { slot_storage::holders(tasks) } else { Vec::new() };
    let holds = |task: &Task| holders.iter().any(|holder| holder.id == task.id);
    tasks.retain(|task| {
        let is_ended = task.state().is_terminal();
        let is_old = is_ended && too_many > 0;
        too_many -= usize::from(is_old);
        let should_delete =
            is_ended && ((is_old && !holds(task)) || task.desired == TaskState::Remove);
        if should_delete {
            changes.delete(&Object::Task(Arc::clone(task)));
        }
        !should_delete
    });
}
