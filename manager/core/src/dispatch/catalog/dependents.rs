//! Finds the objects whose catalog entries change together with the object of an event.

use std::collections::BTreeSet;

use shoal_proto::v1::ClusterState;

use super::peers::is_down;
use crate::ingress::{former_routes, forward_auth};
use crate::store::{Event, Key, Object, Store, Task};

/// Adds the other objects whose entries `event` may change to `touched`.
pub(super) fn add_dependents(store: &Store, event: &Event, touched: &mut BTreeSet<Key>) {
    for object in event.objects() {
        if let Object::Service(service) = object {
            touched.extend(forward_auth::linked_services(store, service).map(Key::Service));
        }
        // Revisions have the ports of the tasks of other spec versions.
        if let Object::Revision(revision) = object {
            touched.insert(Key::Service(revision.id.service));
        }
        // Services with routes have the numbers of their stack's revisions.
        if let Object::StackRevision(revision) = object {
            let services = store.stack_services(revision.id.stack);
            let routed = services.filter(|service| !service.spec.routes.is_empty());
            touched.extend(routed.map(|service| Key::Service(service.id)));
        }
        // A promotion withdraws the endpoints on the old primary.
        if let Object::Volume(volume) = object
            && volume.mirror.is_some()
        {
            touched.extend(store.volume_tasks(volume.id).map(|task| Key::Task(task.id)));
        }
    }

    if let Some((old, new)) = event.task()
        && held_version(old) != held_version(new)
    {
        let tasks = old.into_iter().chain(new);
        let outdated = tasks.filter(|task| former_routes::depends_on(store, task));
        touched.extend(outdated.map(|task| Key::Service(task.service)));
    }

    // Tasks on a down node only receive connections if the service has no other endpoints.
    if let Key::Node(id) = event.key()
        && liveness_changed(event)
    {
        touched.extend(store.node_tasks(id).map(|task| Key::Task(task.id)));
    }

    let Event::Put { old: Some(old), new } = event else { return };
    match (old, new) {
        // Task names can contain the name of the service or node.
        (Object::Service(old), Object::Service(new))
            if old.spec.name != new.spec.name || old.short_name != new.short_name =>
        {
            touched.extend(store.service_tasks(new.id).map(|task| Key::Task(task.id)));
        }
        (Object::Node(old), Object::Node(new)) if old.spec.name != new.spec.name => {
            touched.extend(store.node_tasks(new.id).map(|task| Key::Task(task.id)));
        }
        (Object::Stack(old), Object::Stack(new))
            if old.cutover != new.cutover || old.maintenance != new.maintenance =>
        {
            touched.extend(store.stack_services(new.id).map(|service| Key::Service(service.id)));
        }
        (Object::Cluster(old), Object::Cluster(new)) if changes_peers(&old.state, &new.state) => {
            touched.extend(store.nodes().map(|node| Key::Node(node.id)));
        }
        _ => {}
    }
}

/// Returns the spec version of a task that holds its resources.
fn held_version(task: Option<&Task>) -> Option<u64> {
    task.filter(|task| task.holds_resources()).map(|task| task.spec_version)
}

/// Returns whether the settings that every peer carries have changed: those for encryption, cloud
/// metadata, isolation, edge nodes and the dashboard.
fn changes_peers(old: &ClusterState, new: &ClusterState) -> bool {
    old.encryption != new.encryption
        || old.spec != new.spec
        || has_dashboard(old) != has_dashboard(new)
        || old.edge_constraints != new.edge_constraints
        || old.recovery != new.recovery
}

/// Returns whether the event adds or deletes a node, marks it down or brings it back.
fn liveness_changed(event: &Event) -> bool {
    let down_state = |object: Option<&Object>| match object {
        Some(Object::Node(node)) => Some(is_down(node)),
        _ => None,
    };
    match event {
        Event::Put { old, new } => down_state(old.as_ref()) != down_state(Some(new)),
        Event::Deleted(_) => true,
    }
}

fn has_dashboard(state: &ClusterState) -> bool {
    state.ingress.as_ref().is_some_and(|ingress| ingress.dashboard.is_some())
}
