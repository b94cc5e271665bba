//! Decides which nodes keep a copy of the service images that they cannot pull from a registry.

use std::collections::BTreeSet;

use shoal_proto::NodeId;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{ImageOrigin, NodeState};

use super::locations::{ContentKey, MIN_COPIES};
use crate::store::Store;

/// An image that the cluster replicates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicatedImage {
    /// The image's name and digest.
    pub reference: String,
    /// Why nodes cannot pull the image.
    pub origin: ImageOrigin,
    /// The platforms that the cluster's nodes need.
    pub platforms: BTreeSet<Platform>,
}

/// Returns the images of current services that must be replicated.
#[must_use]
pub fn images(store: &Store) -> BTreeSet<ReplicatedImage> {
    let nodes = store.nodes().filter_map(|node| node.description.platform.as_ref());
    let nodes: BTreeSet<Platform> = nodes.map(Platform::from).collect();

    let mut images = BTreeSet::new();
    for service in store.services().filter(|service| !service.removing) {
        let task = service.spec.task();
        let origin = task.image_origin();
        if origin != ImageOrigin::Registry && task.container().image.contains('@') {
            let reference = service.image_to_prefetch();
            images.insert(ReplicatedImage {
                reference,
                origin,
                platforms: task.image_platforms(&nodes),
            });
        }

        for image in task.container().file_images() {
            let reference = image.to_owned();
            let origin = ImageOrigin::Local;
            images.insert(ReplicatedImage { reference, origin, platforms: nodes.clone() });
        }
    }
    images
}

/// Returns the workers that keep copies in addition to all managers, so that two nodes have them.
#[must_use]
pub fn workers(store: &Store) -> Vec<NodeId> {
    let (managers, mut workers): (Vec<_>, Vec<_>) =
        store.nodes().partition(|node| node.raft_id.is_some());
    workers.retain(|node| node.status.state() == NodeState::Ready);
    // Avoid full disks, and otherwise keep the choice stable.
    workers.sort_by_key(|node| (node.condition().is_some(), node.id));
    workers.iter().take(MIN_COPIES.saturating_sub(managers.len())).map(|node| node.id).collect()
}

/// Returns the manifests and indexes of which `node` must keep a copy.
#[must_use]
pub fn kept_by(store: &Store, node: NodeId) -> BTreeSet<ContentKey> {
    let is_manager = store.node(node).is_some_and(|node| node.raft_id.is_some());
    if !is_manager && !workers(store).contains(&node) {
        return BTreeSet::new();
    }
    let key = |image: &ReplicatedImage| ContentKey::from_digest(image.reference.split_once('@')?.1);
    images(store).iter().filter_map(key).collect()
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::deploy::create_service;
    use crate::store::Node;
    use crate::testing::{Cluster, node, service_spec};

    #[test]
    fn managers_and_at_least_two_nodes_keep_images_without_a_registry() {
        let mut cluster = Cluster::default();
        for (name, origin) in
            [("a", ImageOrigin::Local), ("b", ImageOrigin::Private), ("c", ImageOrigin::Registry)]
        {
            let mut spec = service_spec(name, 0);
            let task = spec.task.get_or_insert_default();
            task.set_image_origin(origin);
            task.container.get_or_insert_default().image =
                format!("app@sha256:{}", name.repeat(64));
            cluster
                .commit(|store, context, changes| create_service(store, spec, context, changes))
                .unwrap();
        }
        let copies = |cluster: &Cluster| {
            [1, 2, 3, 4, 5].map(|id| kept_by(&cluster.store, NodeId::from_bits(id)).len())
        };
        cluster.put(Node { raft_id: NonZeroU64::new(1), ..node(1) });
        let mut down = node(2);
        down.status.set_state(NodeState::Down);
        for worker in [down, node(3), node(4)] {
            cluster.put(worker);
        }
        assert_eq!(copies(&cluster), [2, 0, 2, 0, 0]);
        cluster.put(Node { raft_id: NonZeroU64::new(2), ..node(5) });
        assert_eq!(copies(&cluster), [2, 0, 0, 0, 2]);
    }
}
