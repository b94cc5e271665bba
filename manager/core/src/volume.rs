//! Keeps tasks with their data: a task with a volume or a writable bind mount never starts on empty,
//! stale or another slot's data unless the operator has asked for that.
//!
//! A [`Volume`](crate::store::Volume) record names the current copy. The scheduler creates or
//! follows records and gives each task a claim on that copy. The node stores the copy's identity
//! and reports it, the leader marks the record ready, and only then does a container start. A
//! record that is still new has therefore never been written to, and may move to another node.

mod admin;
pub(crate) mod advice;
pub(crate) mod anonymous;
mod backup_only;
pub(crate) mod choice;
pub(crate) mod claim;
pub(crate) mod data_time;
pub(crate) mod device;
pub(crate) mod difference;
pub(crate) mod diverged_copy;
pub(crate) mod group;
mod mirror_copy;
pub(crate) mod offline;
pub(crate) mod placement;
pub(crate) mod reconcile;
pub(crate) mod renumbering;
mod restore;
pub(crate) mod source_set;
pub(crate) mod storage;
pub(crate) mod unavailable;
pub(crate) mod unrecorded;
mod user_images;
pub(crate) mod wal;
pub(crate) mod writers;
pub(crate) mod written_sources;

use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::NodeState;
pub use shoal_proto::volume::{copy_id, describe, node_copy};

pub(crate) use crate::rules::mounts;

pub use admin::{Busy, VolumeError, adopt, recovered, remove, reset};
pub use difference::VerifyRefusal;
pub use mirror_copy::check_adoption;
pub(crate) use mirror_copy::is_choice;
pub(crate) use restore::without_roles;
pub use restore::{awaits_host, mark_mirrors_restored, mark_restored};

use crate::store::{Node, Store};

/// Maximum number of nodes that a message lists.
const MAX_LISTED_NODES: usize = 5;

/// Joins the names of the first few nodes.
pub(crate) fn node_names(store: &Store, nodes: impl IntoIterator<Item = NodeId>) -> String {
    let mut names = nodes.into_iter().filter_map(|id| Some(store.node(id)?.spec.name.as_str()));
    let mut listed: Vec<&str> = names.by_ref().take(MAX_LISTED_NODES).collect();
    listed.sort_unstable();
    format!("{}{}", listed.join(", "), names.next().map_or("", |_| " and others"))
}

/// Returns the node with the ID `id`, if it is ready.
pub(crate) fn ready_node<'a>(store: &'a Store, id: &str) -> Option<&'a Arc<Node>> {
    store.node(id.parse().ok()?).filter(|node| node.status.state() == NodeState::Ready)
}
