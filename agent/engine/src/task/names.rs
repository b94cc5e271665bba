//! The names of a task's container that stay the same when the task is replaced.

use std::collections::BTreeMap;

use shoal_proto::lookup;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{Semantics, Task, TaskState};

use super::storage_reuse::{created_version, desired};
use crate::node::Node;

/// Returns the name of the task's service without the stack prefix.
pub(super) fn short_name(task: &Task) -> &str {
    let stack = task.spec().container().labels.get(STACK_LABEL);
    let short =
        stack.and_then(|stack| task.service_name.strip_prefix(stack.as_str())?.strip_prefix('_'));
    short.unwrap_or(&task.service_name)
}

fn default_name(task: &Task) -> Option<String> {
    lookup::compose_name(&task.service_name, short_name(task), task.slot)
}

/// Returns the task's `container_name` or, with Compose semantics, `STACK-SERVICE-SLOT`.
pub(super) fn compose_name(task: &Task) -> Option<String> {
    match task.spec().container().name.as_str() {
        "" if task.spec().semantics() == Semantics::Compose => default_name(task),
        "" => None,
        name => Some(name.to_owned()),
    }
}

/// Returns whether `text` names the task's container rather than its service. A slot that was
/// removed, or has moved to another node, leaves no stable name behind.
pub(crate) fn is_container_name(task: &Task, text: &str) -> bool {
    let is_stable = text == task.spec().container().name
        || text == format!("{}.{}", task.service_name, task.slot)
        || default_name(task).is_some_and(|name| name == text);
    text.contains(&task.id) || (is_stable && desired(task) < TaskState::Remove)
}

/// Returns the ID of the task that holds each Compose name. As in [`lookup::resolve_name`], a
/// `container_name` wins, then a running task, and then the newest task that had a container.
pub(crate) fn holders(node: &Node) -> BTreeMap<String, String> {
    let assigned = node.statuses.assignments();
    let kept = assigned.tasks().filter(|task| desired(task) < TaskState::Remove);
    let ranked = kept.filter_map(|task| {
        let (name, state) = (compose_name(task)?, node.statuses.status(&task.id)?.state());
        let has_begun = state >= TaskState::Starting && state != TaskState::Rejected;
        let is_explicit = name == task.spec().container().name;
        Some((
            (is_explicit, state == TaskState::Running, has_begun, created_version(task)),
            name,
            &task.id,
        ))
    });
    let mut ranked: Vec<_> = ranked.collect();
    // The best claim to a name sorts last, and replaces the others in the map.
    ranked.sort();
    ranked.into_iter().map(|(_, name, id)| (name, id.clone())).collect()
}
