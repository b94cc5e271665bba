//! Resolves the container of a service task from a name such as `web`, `shop_web` or `shop_web.2`,
//! its compose `container_name`, or its ID.

use std::sync::Arc;

use shoal_proto::lookup::{LookupError, TaskNames, resolve_name};

use crate::store::{Store, Task};

/// Finds the task whose container matches a name or full ID.
///
/// # Errors
///
/// Returns an error unless exactly one slot matches.
pub fn container<'a>(store: &'a Store, text: &str) -> Result<&'a Arc<Task>, LookupError> {
    resolve_name(text, store.tasks().map(|task| (task_names(store, task), task)))
}

/// Returns whether `text` is a service's name, short name or container name, even if it has no
/// tasks. Such a name must never be treated as an ID prefix, because a malicious task could restart
/// until it gets a matching ID.
#[must_use]
pub fn is_service_name(store: &Store, text: &str) -> bool {
    store.services().any(|service| {
        let container = service.spec.task.as_ref().and_then(|task| task.container.as_ref());
        service.spec.name == text
            || *service.short_name == *text
            || container.is_some_and(|container| container.name == text)
    })
}

fn task_names<'a>(store: &'a Store, task: &'a Task) -> TaskNames<'a> {
    let service = store.service(task.service);
    TaskNames {
        id: task.id.to_string(),
        service: &task.service_name,
        short: service.map_or(&*task.service_name, |service| &service.short_name),
        container: task.spec.container.as_ref().map_or("", |container| &container.name),
        slot: task.slot.0,
        desired: task.desired,
        state: task.state(),
        created_version: task.meta.created_version,
    }
}
