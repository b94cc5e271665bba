//! Tells a node which images an update will need, before the update reaches the node's tasks.
//!
//! A replacement usually runs where its predecessor did, and the node already has the service's
//! registry credentials for that task. No other node learns of the image.

use std::collections::BTreeMap;

use shoal_proto::{NodeId, v1};

use super::standby;
use crate::store::{Service, Store, Task};

/// Returns a template for each service whose task on `node` has yet to get a new image.
pub(super) fn for_node(store: &Store, node: NodeId) -> v1::UpcomingTasks {
    let mut services = BTreeMap::new();
    for task in store.node_tasks(node).filter(|task| task.is_live()) {
        if let Some(service) = store.service(task.service)
            && awaits_image(task, service)
        {
            services.insert(service.id, service);
        }
    }

    let templates = services.into_values().map(|service| standby::template(store, service));
    v1::UpcomingTasks { tasks: templates.collect() }
}

/// Returns whether a change of a service can change the result of [`for_node`].
pub(super) fn may_differ(old: &Service, new: &Service) -> bool {
    old.spec_version != new.spec_version
}

/// Returns whether the replacement of `task` needs another image, and may run on the same node.
fn awaits_image(task: &Task, service: &Service) -> bool {
    let constraints = |spec: &v1::TaskSpec| {
        spec.placement.as_ref().map(|placement| placement.constraints.clone()).unwrap_or_default()
    };
    let wanted = service.spec.task();

    task.spec_version != service.spec_version
        && task.spec.container().image != wanted.container().image
        && constraints(&task.spec) == constraints(wanted)
}
