//! Builds the catalog entry that describes a node to its peers.

use shoal_proto::v1::{NodeState, Peer};

use crate::rules::edge;
use crate::rules::settings::Settings;
use crate::store::{Node, Store};

pub(super) fn is_down(node: &Node) -> bool {
    node.status.state() == NodeState::Down
}

pub(super) fn peer(store: &Store, node: &Node) -> Peer {
    let encryption = crate::rules::encryption::peer(store, node);
    let address = node.status.address.clone();
    Peer {
        node_id: node.id.to_string(),
        address,
        overlay_address: node
            .overlay_address
            .map(|address| address.to_string())
            .unwrap_or_default(),
        host_addresses: node.status.host_addresses.clone(),
        heartbeat_expired: is_down(node),
        encryption,
        private: !edge::includes(store, node),
        isolated: store.is_isolated(),
        serves_dashboard: crate::ingress::dashboard::is_served_by(store, node),
        block_cloud_metadata: Settings::from_store(store).block_cloud_metadata,
        metadata_blocked_at: crate::rules::cloud_metadata::blocked_at(store),
        host_ports: crate::rules::host_firewall::host_ports_for(store, node),
    }
}
