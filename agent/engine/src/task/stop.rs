//! Stops task containers. With Swarm semantics, a manual stop or restart ends the task. The managers
//! then replace a stopped task according to its restart policy, and always replace a restarted task.

use std::time::Duration;

use anyhow::bail;
use shoal_proto::v1::{Semantics, Task, TaskState};

use super::container::image_of;
use super::storage_reuse::{created_version, desired, is_same_slot};
use crate::container;
use crate::node::Node;

/// Returns whether commands stop and start the task's container without replacing the task.
pub(crate) fn is_controlled_in_place(task: &Task) -> bool {
    task.spec().semantics() == Semantics::Compose && task.job_iteration == 0
}

/// Returns the task on this node that replaces `task` and has not terminated.
pub(crate) fn live_successor(node: &Node, task: &Task) -> Option<Task> {
    let assigned = node.statuses.assignments();
    let later = assigned.tasks().filter(|other| {
        is_same_slot(other, task)
            && created_version(other) > created_version(task)
            && desired(other) <= TaskState::Running
            && !node.statuses.status(&other.id).unwrap_or_default().state().is_terminal()
    });
    later.min_by_key(|successor| created_version(successor)).cloned()
}

/// Returns the stop signal of a task's container.
pub(crate) async fn stop_signal(node: &Node, task: &Task) -> i32 {
    let image = image_of(node, &task.id).await;
    let config = image.as_ref().and_then(|image| image.config.config().as_ref());
    let image_signal = config.and_then(|config| config.stop_signal().as_deref());
    container::stop_signal(task.spec().container(), image_signal)
}

/// Stops a task's container. `signal` and `grace` default to the container's settings.
pub(super) async fn stop(node: &Node, task: &Task, signal: Option<i32>, grace: Option<Duration>) {
    let spec = task.spec().container();
    let signal = match signal {
        Some(signal) => signal,
        None => stop_signal(node, task).await,
    };
    let exited = || async {
        // If waiting fails, the container has exited or is waited for again later.
        let _ = node.runtime.wait(&task.id).await;
    };
    let grace = grace.unwrap_or_else(|| grace_period(node, task));
    let record_kill = || node.timeout_kills.record(&task.id, grace);
    container::stop(node, &task.id, &spec.pre_stop, signal, grace, exited, record_kill).await;
}

/// Returns the task's grace period according to its latest assignment.
fn grace_period(node: &Node, task: &Task) -> Duration {
    let assigned = node.statuses.assignments();
    assigned.task(&task.id).unwrap_or(task).grace_period()
}

/// Stops a task's container at a user's request. With `restart`, the slot always gets a
/// replacement.
///
/// # Errors
///
/// Returns an error if the container is not running.
pub(crate) async fn stop_manually(
    node: &Node,
    task: &Task,
    (signal, grace): (Option<i32>, Option<Duration>),
    restart: bool,
) -> anyhow::Result<()> {
    let Task { id, service_name, slot, .. } = task;
    if !container::may_run(&node.runtime, id).await {
        bail!(
            "{service_name}.{slot} is not running; use \"ctl service update --force \
             {service_name}\" to recreate the service's tasks"
        );
    }
    if restart {
        node.restarts.request(id);
    }
    stop(node, task, signal, grace).await;
    Ok(())
}
