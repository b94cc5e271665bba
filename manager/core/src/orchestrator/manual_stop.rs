//! Keeps a manually stopped container stopped when its task is replaced
//! (docs/internals/orchestration.md#manual-stops).
//!
//! The node carries out the stop and reports it. A drain, a volume operation or a lost node passes
//! the stop on to the next task. A deploy, a new spec or a start of the service ends it.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::v1::{ManualStop, TaskState};

use super::{counts, stopped};
use crate::clock_random::Context;
use crate::store::{Changes, Service, Slot, Store, Task};

/// Returns how the stop of a slot affects its next task of `spec_version`. `tasks` are the slot's
/// tasks, oldest first.
pub(super) fn for_next_task(
    service: &Service,
    tasks: &[&Arc<Task>],
    spec_version: u64,
) -> ManualStop {
    let is_stopped = deciding_task(tasks).is_some_and(|last| {
        last.status.is_stopped_manually()
            && last.manual_stop != ManualStop::Canceled
            && last.spec_version == spec_version
            && last.desired < TaskState::Remove
            && !last.dormant
            // The reports of a removed node are not trusted.
            && last.node.is_some()
            && !service.has_retired(last)
    });
    if is_stopped { ManualStop::Inherited } else { ManualStop::Unspecified }
}

/// Returns whether the slot is starting because [`cancel`] has ended its stop.
pub(super) fn is_canceled(tasks: &[&Arc<Task>]) -> bool {
    deciding_task(tasks).is_some_and(|last| last.manual_stop == ManualStop::Canceled)
}

fn deciding_task<'a>(tasks: &[&'a Arc<Task>]) -> Option<&'a Arc<Task>> {
    tasks
        .iter()
        .copied()
        .rfind(|task| task.had_container() || task.manual_stop == ManualStop::Canceled)
}

/// Describes a task that inherits a stop, until the task has a node that can report the stop.
pub(super) fn waiting_reason(task: Option<&Task>) -> Option<String> {
    let is_placed = task.is_some_and(|task| task.node.is_some());
    (!is_placed).then(|| "stopped manually".to_owned())
}

/// Replaces the service's stopped and paused containers with tasks that start on the same storage.
pub(crate) fn cancel(
    store: &Store,
    service: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for task in store.service_tasks(service.id).filter(|task| task.is_suspended()) {
        let task = stopped(task, TaskState::Shutdown, || "service was started".to_owned(), context);
        changes.update(context, Task { manual_stop: ManualStop::Canceled, ..task });
    }
}

/// Returns the slots whose container is stopped or paused.
pub(crate) fn slots(store: &Store, service: &Service) -> BTreeSet<Slot> {
    let suspended = store.service_tasks(service.id).filter(|task| task.is_suspended());
    suspended.map(|task| task.slot).collect()
}

/// Returns whether an operator has stopped the service, or each of its containers.
#[must_use]
pub fn is_stopped_by_operator(store: &Store, service: &Service) -> bool {
    service.is_stopped()
        || (!slots(store, service).is_empty() && counts(store, service).desired == 0)
}
