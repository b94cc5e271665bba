//! References between objects and their reverse index. A referenced object always exists.

use imbl::{OrdMap, OrdSet};
use shoal_proto::v1::{ServiceSpec, TaskSpec};

use super::kind::{Key, Object};

/// Returns the keys of all objects that `object` references.
pub(crate) fn for_object(object: &Object) -> Vec<Key> {
    match object {
        Object::Certificate(_)
        | Object::BackupRun(_)
        | Object::Cluster(_)
        | Object::Token(_)
        | Object::GitSource(_)
        | Object::Node(_)
        | Object::Restore(_)
        | Object::SnapshotRecord(_)
        | Object::Stack(_)
        | Object::Volume(_) => Vec::new(),
        Object::Network(network) => {
            network.stack.map(Key::Stack).into_iter().chain(network.node().map(Key::Node)).collect()
        }
        Object::Payload(payload) => payload.stack.map(Key::Stack).into_iter().collect(),
        Object::Alert(_) | Object::PastAlert(_) | Object::JobRun(_) | Object::Notifier(_) => {
            Vec::new()
        }
        Object::Service(service) => {
            let vips = service.vips.iter().map(|vip| Key::Network(vip.network));
            service
                .stack
                .map(Key::Stack)
                .into_iter()
                .chain(spec(&service.spec))
                .chain(vips)
                .chain(service.registry_auth.map(Key::Payload))
                .collect()
        }
        Object::Revision(revision) => {
            spec(&revision.spec).chain([Key::Service(revision.id.service)]).collect()
        }
        Object::StackRevision(revision) => revision.references(),
        Object::Task(task) => {
            let own = [Some(Key::Service(task.service)), task.node.map(Key::Node)];
            // A terminated task no longer references its networks and payloads.
            let held = task.holds_resources().then_some(task);
            let networks = held.into_iter().flat_map(|task| &task.networks);
            let networks = networks.map(|held| Key::Network(held.network));
            let payloads = held.into_iter().flat_map(|task| payloads(&task.spec));
            own.into_iter().flatten().chain(networks).chain(payloads).collect()
        }
        Object::Container(container) => {
            let networks = container.networks.iter().map(|held| Key::Network(held.network));
            networks.chain([Key::Node(container.node)]).collect()
        }
    }
}

/// Returns the networks and payloads that a service spec references.
fn spec(spec: &ServiceSpec) -> impl Iterator<Item = Key> {
    let secrets = spec.routes.iter().flat_map(|route| route.secrets());
    let secrets = secrets.filter_map(|used| used.payload_id.parse().ok()).map(Key::Payload);
    let of_task = spec.task.iter().flat_map(|task| {
        let networks = task.networks.iter().filter_map(|attached| attached.network_id.parse().ok());
        networks.map(Key::Network).chain(payloads(task))
    });
    of_task.chain(secrets)
}

fn payloads(spec: &TaskSpec) -> impl Iterator<Item = Key> {
    let used = spec.container.iter().flat_map(|container| &container.payloads);
    used.filter_map(|used| used.payload_id.parse().ok()).map(Key::Payload)
}

/// Reverse reference index. To save memory, it omits references from tasks to services, nodes and
/// networks, which the task indexes and address claims already cover.
#[derive(Debug, Clone, Default)]
pub(super) struct UsedBy(OrdMap<Key, OrdSet<Key>>);

impl UsedBy {
    pub(super) fn get(&self, used: Key) -> impl Iterator<Item = Key> {
        self.0.get(&used).into_iter().flatten().copied()
    }

    pub(super) fn insert(&mut self, used: Key, by: Key) {
        if !is_indexed_elsewhere(used, by) {
            self.0.entry(used).or_default().insert(by);
        }
    }

    pub(super) fn remove(&mut self, used: Key, by: Key) {
        if let Some(users) = self.0.get_mut(&used) {
            users.remove(&by);
            if users.is_empty() {
                self.0.remove(&used);
            }
        }
    }
}

fn is_indexed_elsewhere(used: Key, by: Key) -> bool {
    matches!(by, Key::Task(_)) && !matches!(used, Key::Payload(_))
}
