//! How a task's container is brought to its end, and what follows when somebody on its node does that. What becomes
//! of the slot then is for the managers to say: they replace what has ended as its service's restart policy wants, and
//! what was restarted in any case.

use std::time::Duration;

use shoal_proto::v1::Task;

use super::container::made_of;
use crate::engine::container;
use crate::engine::node::Node;

/// Stops the task's container; signal and grace time are its own unless others are given.
pub(super) async fn stop(node: &Node, task: &Task, signal: Option<i32>, grace: Option<Duration>) {
    let spec = task.spec.clone().unwrap_or_default().container.unwrap_or_default();
    let image = made_of(node, &task.id).await;
    let own = image.as_ref().and_then(|image| image.config.config().as_ref());
    let own = own.and_then(|own| own.stop_signal().clone());
    let signal = signal.unwrap_or_else(|| container::stop_signal(&spec, own.as_deref()));
    let ended = || async {
        // One that can't be asked has ended, or is asked again.
        let _ = node.runtime.wait(&task.id).await;
    };
    let grace = grace.unwrap_or_else(|| container::grace(&spec));
    container::stop(node, &task.id, &spec.pre_stop, signal, grace, ended).await;
}

/// The same for somebody on the node; `again`: its slot is to have another.
///
/// # Errors
/// It does not run.
pub(crate) async fn stop_by_hand(
    node: &Node,
    task: &Task,
    (signal, grace): (Option<i32>, Option<Duration>),
    again: bool,
) -> Result<(), String> {
    let Task { id, service_name, slot, .. } = task;
    if !container::may_run(node, id).await {
        return Err(format!(
            "{service_name}.{slot} does not run; \"ctl service update --force {service_name}\" begins \
             its service's tasks anew"
        ));
    }
    if again {
        node.restarts.ask(id);
    }
    stop(node, task, signal, grace).await;
    Ok(())
}
