//! Keeps a slot to one task when a replacement is scheduled, in the commit that schedules it.

use std::collections::BTreeSet;

use shoal_proto::v1::{NodeState, TaskState};

use super::{slots, stop, unreachable_reason, updater};
use crate::clock_random::Context;
use crate::store::{Change, Changes, Object, Store, Task};

/// Reconciles the slots of the tasks that the scheduler has just assigned in `scheduled`, which
/// `store` must include. The changes must be committed together with the assignments.
pub(crate) fn reconcile_placed(
    store: &Store,
    scheduled: &[Change],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let placed = scheduled.iter().filter_map(|change| match change {
        Change::Put { object: Object::Task(task), .. } => store.task(task.id),
        _ => None,
    });
    let placed: Vec<&Task> =
        placed.map(|task| &**task).filter(|task| task.node.is_some()).collect();
    shut_down_replaced(store, &placed, context, changes);
    hold_overlapping(store, &placed, context, changes);
}

/// Shuts down lost tasks whose replacements were just scheduled. Doing so in the same
/// commit ensures that a returning node stops them.
fn shut_down_replaced(
    store: &Store,
    placed: &[&Task],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut lost = store
        .nodes()
        .filter(|node| node.status.state() == NodeState::Down)
        .flat_map(|node| store.node_tasks(node.id))
        .filter(|task| task.is_live())
        .peekable();
    if lost.peek().is_none() {
        return;
    }
    let replaced: BTreeSet<_> = placed.iter().map(|task| (task.service, task.slot)).collect();
    for task in lost.filter(|task| replaced.contains(&(task.service, task.slot))) {
        stop(task, TaskState::Shutdown, unreachable_reason, context, changes);
    }
}

/// Holds the replacements of lost tasks that have returned. Reconciling the slot also does this, but
/// not in a pass in which it takes another step, such as starting an update or a rollback.
fn hold_overlapping(store: &Store, placed: &[&Task], context: &Context<'_>, changes: &mut Changes) {
    let is_released = |task: &Task| {
        task.desired == TaskState::Running
            && task.is_live()
            && task.node.is_some()
            && !store.is_lost(task)
    };

    let placed = || placed.iter().filter(|task| is_released(task));
    let ids: BTreeSet<_> = placed().map(|task| task.id).collect();
    let services: BTreeSet<_> = placed().map(|task| task.service).collect();
    let services = services.into_iter().filter_map(|id| store.service(id));

    // A job shuts down a lost task before it creates the replacement.
    for service in services.filter(|service| !service.is_job() && !updater::may_overlap(service)) {
        for tasks in slots::by_slot(store, service).values() {
            let Some(old) = tasks.iter().find(|task| is_released(task) && !ids.contains(&task.id))
            else {
                continue;
            };
            for task in tasks.iter().filter(|task| ids.contains(&task.id)) {
                let waiting_for = slots::waiting_reason(old);
                changes.update(
                    context,
                    Task { desired: TaskState::Ready, waiting_for, ..(***task).clone() },
                );
            }
        }
    }
}
