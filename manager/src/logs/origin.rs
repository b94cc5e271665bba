//! Checks where a node's log lines come from, so that it cannot forge those of other nodes.

use std::collections::{BTreeMap, BTreeSet};

use shoal_core::store::Store;
use shoal_proto::v1::LogSource;
use shoal_proto::{NodeId, ServiceId, TaskId};

/// The log that a line belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogOwner {
    Task(TaskId),
    /// The requests for a service that have entered at a node.
    Requests(NodeId, ServiceId),
}

/// Replaces the source of logged requests with the node and the service. Returns `None` unless the
/// service is one of `requested`, which has their names by ID.
pub(super) fn verify_requests(
    node: NodeId,
    requested: &BTreeMap<String, String>,
    source: &mut LogSource,
) -> Option<LogOwner> {
    let service_id = std::mem::take(source).task_id;
    source.node_id = node.to_string();
    source.service_name.clone_from(requested.get(&service_id)?);
    Some(LogOwner::Requests(node, service_id.parse().ok()?))
}

/// Overwrites a source's origin fields with the cluster's own data, and returns its task. Returns
/// `None` if the task belongs to another node. A deleted task is accepted if the node is known to
/// have run that service, now or `earlier`.
pub(super) fn verify_origin(
    store: &Store,
    node: NodeId,
    earlier: &BTreeSet<String>,
    source: &mut LogSource,
) -> Option<TaskId> {
    source.node_id = node.to_string();
    // A source has one cursor per stream. More would take memory that the backlog does not count.
    source.after.truncate(2);
    source.after.shrink_to_fit();

    let id = source.task_id.parse().ok()?;
    match store.task(id) {
        Some(task) if task.node == Some(node) => {
            source.service_name = task.service_name.to_string();
            source.slot = task.slot.0;
            Some(id)
        }
        Some(_) => None,
        None => {
            let has_run = earlier.contains(&source.service_name)
                || services_of(store, node).any(|name| name == source.service_name);
            has_run.then_some(id)
        }
    }
}

/// Returns the names of the services that have tasks or logs on `node`.
pub(super) fn services_of(store: &Store, node: NodeId) -> impl Iterator<Item = &str> {
    let logged = store.node(node).into_iter().flat_map(|node| &node.status.logged_services);
    let logged = logged.map(|service| &*service.name);
    logged.chain(store.node_tasks(node).map(|task| &*task.service_name))
}
