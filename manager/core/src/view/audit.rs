//! Replaces the IDs in an audit event with names, while the objects still exist.

use shoal_proto::v1::{HistoryAttribute, HistoryEntry};

use crate::rules::lookup;
use crate::store::Store;

/// Returns `event` with the name of its node. An `exec` also gets the name of its task, and the
/// attribute `service`, by which the service's events are selected.
#[must_use]
pub fn audit_event(store: &Store, mut event: HistoryEntry) -> HistoryEntry {
    for attribute in event.attributes.iter_mut().filter(|attribute| attribute.name == "node") {
        if let Some(node) = attribute.value.parse().ok().and_then(|id| store.node(id)) {
            attribute.value.clone_from(&node.spec.name);
        }
    }
    if event.action != "exec" || event.name.is_empty() {
        return event;
    }

    let service = if store.service_by_name(&event.name).is_some() {
        event.name.clone()
    } else if let Ok(task) = lookup::task(store, &event.name) {
        event.name = format!("{}.{}", task.service_name, task.slot);
        task.service_name.to_string()
    } else {
        return event;
    };
    event.attributes.push(HistoryAttribute { name: "service".to_owned(), value: service });
    event
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::api_event;
    use crate::testing::{Cluster, node, service, task};

    #[test]
    fn exec_names_its_task_its_node_and_its_service() {
        let mut cluster = Cluster::default();
        let web = service(1, "web", 1);
        let replica = task(1, &web, 1);
        let (task_id, node_id) = (replica.id.to_string(), node(1).id.to_string());
        cluster.put(node(1));
        cluster.put(web);
        cluster.put(replica);

        for (target, name, service) in [
            (task_id.as_str(), "web.1", "web"),
            ("web.1", "web.1", "web"),
            ("web", "web", "web"),
            ("standalone", "standalone", ""),
        ] {
            let event = api_event("exec", target, [("node", node_id.as_str())]);
            let expected = api_event("exec", name, [("node", "node-1"), ("service", service)]);
            assert_eq!(audit_event(&cluster.store, event), expected);
        }
    }
}
