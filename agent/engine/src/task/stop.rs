//! Stops task containers, including manual stops and restarts on the node. The managers then
//! replace a stopped task according to its restart policy, and always replace a restarted one.

use std::time::Duration;

use anyhow::bail;
use shoal_proto::v1::Task;

use super::container::image_of;
use crate::container;
use crate::node::Node;

/// Stops a task's container. `signal` and `grace` default to the container's settings.
pub(super) async fn stop(node: &Node, task: &Task, signal: Option<i32>, grace: Option<Duration>) {
    let spec = task.spec().container();
    let image = image_of(node, &task.id).await;
    let own = image.as_ref().and_then(|image| image.config.config().as_ref());
    let own = own.and_then(|own| own.stop_signal().clone());
    let signal = signal.unwrap_or_else(|| container::stop_signal(spec, own.as_deref()));
    let exited = || async {
        // If waiting fails, the container has exited or is waited for again later.
        let _ = node.runtime.wait(&task.id).await;
    };
    let grace = grace.unwrap_or_else(|| container::grace(spec));
    container::stop(node, &task.id, &spec.pre_stop, signal, grace, exited).await;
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
