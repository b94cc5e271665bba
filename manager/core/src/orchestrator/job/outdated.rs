//! Gives the deployed settings to the tasks of a scheduled job that have not started. A deploy does
//! not begin a run of such a job, so nothing else would end a wait that it has corrected.

use shoal_proto::v1::TaskState;

use crate::clock_random::Context;
use crate::orchestrator::slots::{DesiredSlots, Slots};
use crate::orchestrator::{new_task, stop};
use crate::store::{Changes, Key, Service, Task};

/// Returns the stop reason of a replaced task.
pub(super) fn reason() -> String {
    "replaced by an updated task".to_owned()
}

/// Returns whether the task has an earlier spec, and has yet to start its command.
pub(super) fn is_replaceable(service: &Service, task: &Task) -> bool {
    task.spec_version != service.spec_version
        && task.is_live()
        && task.state() < TaskState::Starting
}

/// Replaces such tasks in the earlier runs that a schedule lets continue. Only the latest run fills
/// its vacant slots by itself.
pub(super) fn replace_in_older_runs(
    service: &Service,
    slots: &Slots<'_>,
    wanted: &DesiredSlots,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    for old in slots.values().flatten() {
        if old.job_iteration == service.job.iteration || !is_replaceable(service, old) {
            continue;
        }
        // The time limit may have stopped the task in this pass.
        let key = Some(Key::Task(old.id));
        if changes.as_slice().iter().any(|change| change.changed() == key) {
            continue;
        }

        stop(old, TaskState::Shutdown, reason, context, changes);
        if let Some(node) = wanted.slots.get(&old.slot) {
            let spec = service.task_spec();
            let position = (old.slot, Vec::new());
            let task = Task {
                job_iteration: old.job_iteration,
                pinned_node: *node,
                desired: old.desired,
                waiting_for: old.waiting_for.clone(),
                ..new_task::task(service, (&spec, service.spec_version), position, context)
            };
            changes.create(context, task);
        }
    }
}
