//! Warns when a task leaves the anonymous or disposable volumes of its slot on another node.

use shoal_proto::v1::MountType;

use crate::store::{Node, Store, Task};
use crate::volume::{anonymous, mounts};

/// Returns a warning if `task` starts with empty volumes on `target` because its data is on another
/// node.
pub(super) fn for_placement(store: &Store, task: &Task, target: &Node) -> Option<String> {
    let previous = store.previous_task_elsewhere(task, target.id)?;
    let (service, node) = (store.service(task.service)?, store.node(previous.node?)?);
    let empty: Vec<String> = mounts::of_task(&task.spec)
        .filter(|mount| mount.disposable && mount.r#type() == MountType::Volume)
        .filter_map(|mount| mounts::source(service, mount, task.slot))
        .filter(|name| node.copy(name).is_some() && target.copy(name).is_none())
        .collect();
    let leaves_data = anonymous::task_has_data(store, previous);
    let subject = match (empty.as_slice(), leaves_data) {
        ([], false) => return None,
        ([], true) => "empty anonymous volumes".to_owned(),
        ([name], false) => format!("an empty volume {name}"),
        (names, false) => format!("empty volumes {}", names.join(", ")),
        (names, true) => format!("empty {} and anonymous volumes", names.join(", ")),
    };
    Some(format!("started with {subject}; the previous data is on {}", node.spec.name))
}
