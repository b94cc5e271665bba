//! Derives the tasks' exceptions to the destinations that containers can connect to.

use std::collections::BTreeMap;

use shoal_network::Outbound;
use shoal_proto::spec::label::CLONE_OFFLINE_LABEL;

use crate::node::Assigned;

impl Assigned {
    /// Returns the exceptions by task ID. A clone's restriction is part of its task, so that the node
    /// never knows the task without it.
    pub(super) fn outbound_exceptions(&self) -> BTreeMap<String, Outbound> {
        let mut exceptions = BTreeMap::new();
        for task in self.tasks() {
            let service = self.frontends.get(&task.service_id);
            let uses_metadata = service.is_some_and(|service| service.cloud_metadata);
            if task.spec().container().labels.contains_key(CLONE_OFFLINE_LABEL) {
                exceptions.insert(task.id.clone(), Outbound::Offline);
            } else if uses_metadata {
                exceptions.insert(task.id.clone(), Outbound::CloudMetadata);
            }
        }
        exceptions
    }
}
