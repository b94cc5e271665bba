//! Local networks, the equivalent of Docker's user-defined bridge networks.
//!
//! A local network belongs to one node, which creates and removes it, and only that node's
//! standalone containers can join it. Its name and subnets are unique only on that node.

use std::sync::Arc;

use prost::Message as _;
use shoal_proto::v1::NetworkSpec;
use shoal_proto::{NetworkId, NodeId};

use super::{FieldError, NetworkError, check_new, create_all};
use crate::clock_random::Context;
use crate::rules::network_change::detach_containers;
use crate::store::{Changes, Network, Object, Store};

pub(super) const MAX_PER_NODE: usize = 256;
pub(super) const MAX_SPEC_BYTES: usize = 8192;

/// Records the creation of a local network. The node must send one request at a time, because the
/// store has no claims that would make concurrent requests conflict.
///
/// # Errors
///
/// Returns an error if the spec is invalid, its name or subnet is unavailable on the node, or the
/// node has reached its quota.
pub fn create(
    store: &Store,
    node: NodeId,
    mut spec: NetworkSpec,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<NetworkId, NetworkError> {
    if store.local_networks(node).count() >= MAX_PER_NODE || spec.encoded_len() > MAX_SPEC_BYTES {
        return Err(NetworkError::Field { name: spec.name, rule: FieldError::LocalQuota });
    }
    spec.node_id.clear();
    // No traffic passes between nodes, and a worker must not lock the cluster's encryption setting.
    spec.encrypted = false;
    check_new(store, &spec)?;
    if store.local_networks(node).any(|other| other.spec.name == spec.name) {
        return Err(NetworkError::AlreadyExists { name: spec.name });
    }
    spec.node_id = node.to_string();
    let id = NetworkId::from_random(context.bits());
    create_all(store, vec![Network::new(id, spec, None)], context, changes)?;
    Ok(id)
}

/// Records the removal of a local network and detaches its containers. Does nothing unless `node`
/// has a local network with this ID.
pub fn remove(store: &Store, node: NodeId, id: &str, context: &Context<'_>, changes: &mut Changes) {
    if let Some(network) = store.local_networks(node).find(|network| network.id.to_string() == id) {
        detach_containers(store, &[network.id].into(), context, changes);
        changes.delete(&Object::Network(Arc::clone(network)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network;
    use crate::rules::lookup;
    use crate::testing::{Cluster, node};

    const NODES: [NodeId; 2] = [NodeId::from_bits(1), NodeId::from_bits(2)];

    fn spec(name: &str, subnet: &str) -> NetworkSpec {
        NetworkSpec { name: name.to_owned(), subnet: subnet.to_owned(), ..NetworkSpec::default() }
    }

    fn add(
        cluster: &mut Cluster,
        node: NodeId,
        spec: NetworkSpec,
    ) -> Result<NetworkId, NetworkError> {
        cluster.commit(|store, context, changes| create(store, node, spec, context, changes))
    }

    #[test]
    fn names_and_subnets_are_private_to_a_node() {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        cluster.put(node(2));
        let ids = NODES.map(|node| add(&mut cluster, node, spec("app", "10.9.0.0/24")).unwrap());
        assert!(add(&mut cluster, NODES[0], spec("app", "")).is_err());
        assert!(add(&mut cluster, NODES[0], spec("other", "10.9.0.0/16")).is_err());
        let foreign = ids[1].to_string();
        cluster
            .commit(|store, context, changes| remove(store, NODES[0], &foreign, context, changes));
        let store = &cluster.store;
        assert_eq!(NODES.map(|node| lookup::network_for_node(store, node, "app").unwrap().id), ids);
        assert!(lookup::network_for_node(store, NODES[0], &foreign).is_err());
        assert!(
            lookup::network(store, &foreign).is_err() && lookup::network(store, "app").is_err()
        );
    }

    #[test]
    fn worker_cannot_exhaust_the_pools() {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        for (name, pool) in [("a", "10.0.0.0/8"), ("b", "172.16.0.0/12"), ("c", "192.168.0.0/16")] {
            add(&mut cluster, NODES[0], spec(name, pool)).unwrap();
        }
        let created = cluster.commit(|store, context, changes| {
            network::create(store, spec("a", ""), context, changes)
        });
        assert!(created.is_ok(), "{created:?}");
    }
}
