//! Warns when a task is placed on a node that lacks the volumes of the previous task in its slot.

use super::node_usage::{NodeLoad, volumes};
use crate::store::{Store, Task};

/// Returns a warning if `task` starts with empty volumes on `target` because its data is on another
/// node.
pub(super) fn for_placement(store: &Store, task: &Task, target: &NodeLoad) -> Option<String> {
    let predecessors = task.predecessors.iter().filter_map(|earlier| store.task(earlier.task));
    let predecessors: Vec<_> = predecessors.filter(|earlier| earlier.had_container()).collect();
    if predecessors.iter().any(|earlier| earlier.node == Some(target.node.id)) {
        return None;
    }
    let previous = predecessors.first()?;
    let previous_volumes = volumes(previous);
    let mut empty = volumes(task);
    empty.retain(|name| previous_volumes.contains(name) && !target.has_volume(name));
    let subject = match (empty.as_slice(), previous.status.has_anonymous_volumes) {
        ([], false) => return None,
        ([], true) => "empty anonymous volumes".to_owned(),
        ([name], false) => format!("an empty volume {name}"),
        (names, false) => format!("empty volumes {}", names.join(", ")),
        (names, true) => format!("empty {} and anonymous volumes", names.join(", ")),
    };
    let node = store.node(previous.node?).map_or("a removed node", |node| &node.spec.name);
    Some(format!("started with {subject}; the previous data is on {node}"))
}
