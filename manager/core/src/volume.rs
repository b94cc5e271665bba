//! Keeps tasks with their data: a task with a named volume or a writable bind mount never starts on
//! empty, stale or another slot's data unless the operator has asked for that.
//!
//! A [`Volume`](crate::store::Volume) record names the current copy. The scheduler creates or
//! follows records and gives each task a claim on that copy. The node stores the copy's identity
//! and reports it, the leader marks the record ready, and only then does a container start. A
//! record that is still new has therefore never been written to, and may move to another node.

mod admin;
pub(crate) mod claim;
pub mod copy_id;
mod impact;
pub(crate) mod mounts;
pub mod node_copy;
pub(crate) mod placement;
mod reclaim;
pub(crate) mod reconcile;
mod unavailable;
pub(crate) mod unrecorded;

use std::sync::Arc;

use shoal_proto::NodeId;

pub use admin::{VolumeError, adopt, remove, reset};
pub use impact::{DataAtRisk, check_drain, check_removal, node_impact};
pub use reclaim::{ReclaimError, awaits_host, mark_restored, reclaim};

use crate::store::{Store, Task};

/// Maximum number of nodes that a message lists.
const MAX_LISTED_NODES: usize = 5;

/// Returns "volume NAME" or "path PATH".
#[must_use]
pub fn describe(name: &str) -> String {
    format!("{} {name}", if name.starts_with('/') { "path" } else { "volume" })
}

/// Joins the names of the first few nodes.
fn node_names(store: &Store, nodes: impl IntoIterator<Item = NodeId>) -> String {
    let mut names = nodes.into_iter().filter_map(|id| Some(store.node(id)?.spec.name.as_str()));
    let mut listed: Vec<&str> = names.by_ref().take(MAX_LISTED_NODES).collect();
    listed.sort_unstable();
    format!("{}{}", listed.join(", "), names.next().map_or("", |_| " and others"))
}

/// Returns the predecessor whose storage `task` cannot reuse because it runs on `target`.
pub(crate) fn previous_task_elsewhere<'a>(
    store: &'a Store,
    task: &Task,
    target: NodeId,
) -> Option<&'a Arc<Task>> {
    let earlier = task.predecessors.iter().filter_map(|earlier| store.task(earlier.task));
    let mut earlier = earlier.filter(|earlier| earlier.had_container());
    let first = earlier.clone().next()?;
    earlier.all(|earlier| earlier.node != Some(target)).then_some(first)
}
