//! Tracks which services have logs on a node, and how long they stay readable.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::LoggedService;

use crate::store::{Node, Store};

/// Returns whether the logs of `service` can still be requested. A stack keeps the logs of its
/// removed services, because a rollback removes a new service together with the cause of its failure.
#[must_use]
pub fn has_log_owner(store: &Store, service: &LoggedService) -> bool {
    service.id.parse().is_ok_and(|id| store.service(id).is_some())
        || service.stack_id.parse().is_ok_and(|id| store.stack(id).is_some())
}

/// Returns the `reported` services that the node has a task of, or had when it first reported them.
/// A node could otherwise add lines to the log of any service.
pub(super) fn accept(store: &Store, node: &Node, reported: &[String]) -> Vec<LoggedService> {
    /// Maximum number of removed services per node, which no deployer's quota covers.
    const MAX_REMOVED: usize = 256;
    let reported: BTreeSet<&String> = reported.iter().collect();
    let mut current: BTreeSet<_> = store.node_tasks(node.id).map(|task| task.service).collect();
    let mut accepted = BTreeMap::new();
    for known in node.status.logged_services.iter().filter(|known| has_log_owner(store, known)) {
        if let Some(service) = known.id.parse().ok().and_then(|id| store.service(id)) {
            current.insert(service.id);
        } else if accepted.len() < MAX_REMOVED {
            accepted.insert(known.id.clone(), known.clone());
        }
    }
    for service in current.into_iter().filter_map(|id| store.service(id)) {
        let (id, name) = (service.id.to_string(), service.spec.name.clone());
        let stack_id = service.stack.map(|stack| stack.to_string()).unwrap_or_default();
        accepted.insert(id.clone(), LoggedService { id, name, stack_id });
    }
    accepted.into_values().filter(|service| reported.contains(&service.id)).collect()
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::TaskState;

    use super::*;
    use crate::testing::{Cluster, node, placed, service, task};

    #[test]
    fn node_can_claim_only_the_logs_of_services_that_it_has_run() {
        let (mut cluster, mut worker) = (Cluster::default(), node(1));
        let (own, other) = (service(1, "a", 1), service(2, "b", 1));
        let reported = [own.id.to_string(), other.id.to_string()];
        cluster.put(worker.clone());
        cluster.put(own.clone());
        cluster.put(other);
        let without_tasks = cluster.store.clone();
        cluster.put(placed(task(1, &own, 1), 1, TaskState::Running));
        worker.status.logged_services = accept(&cluster.store, &worker, &reported);
        let later = accept(&without_tasks, &worker, &reported);
        assert!(later.len() == 1 && later[0].name == "a", "{later:?}");
        assert!(accept(&cluster.store, &worker, &[]).is_empty());
    }
}
