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
use crate::standalone_container::detach_containers;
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
    if let Some(network) = store.local_networks(node).find(|one| one.id.to_string() == id) {
        detach_containers(store, &[network.id].into(), context, changes);
        changes.delete(&Object::Network(Arc::clone(network)));
    }
}
