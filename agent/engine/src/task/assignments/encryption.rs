//! Derives the desired network encryption from the assigned peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use shoal_network::{Encryption, PeerKey};
use shoal_proto::v1::{EncryptionMode, Peer, PeerEncryption};

use crate::node::Assigned;

impl Assigned {
    /// Returns the cluster's setting, which every peer carries, or `None` if it is unknown.
    fn encryption_setting(&self) -> Option<PeerEncryption> {
        Some(self.peers.values().next()?.encryption.clone().unwrap_or_default())
    }

    /// Returns whether plaintext traffic between nodes is forbidden.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.encryption_setting().is_some_and(|setting| setting.mode() == EncryptionMode::On)
    }

    /// Returns the desired encryption. `nodes` holds the addresses of the peers by node ID.
    pub(super) fn encryption(
        &self,
        own: &str,
        nodes: &BTreeMap<String, Ipv4Addr>,
    ) -> Option<Encryption> {
        let key = |node: &str| {
            let peer = self.peers.get(node)?.encryption.as_ref()?;
            let public = peer.public_key.as_slice().try_into().ok()?;
            Some(PeerKey { public, is_outdated: peer.key_outdated })
        };
        let setting = self.encryption_setting()?;
        Some(Encryption {
            mode: setting.mode(),
            key_generation: setting.key_generation,
            published_key: key(own).map(|key| key.public),
            keys: nodes.iter().filter_map(|(node, address)| Some((*address, key(node)?))).collect(),
        })
    }

    /// Returns the addresses of other nodes by ID. With encryption, an address has only one key and
    /// therefore one node. A node could otherwise receive another's traffic by claiming its address.
    pub(super) fn node_addresses(
        &self,
        own: &str,
        find: impl Fn(&str) -> Option<Ipv4Addr>,
    ) -> BTreeMap<String, Ipv4Addr> {
        let mut peers: Vec<&Peer> =
            self.peers.values().filter(|peer| peer.node_id != own).collect();
        peers.sort_by_cached_key(|peer| claim_rank(peer));
        let mut claimed = BTreeSet::new();
        let located = peers.into_iter().filter_map(|peer| {
            let address = find(&peer.address)?;
            let is_owner = peer.encryption.is_none() || claimed.insert(address);
            is_owner.then(|| (peer.node_id.clone(), address))
        });
        located.collect()
    }
}

/// Ranks a node's claim to its address, best first. Host names rank last among live nodes, because
/// their addresses can change without the managers' knowledge.
fn claim_rank(peer: &Peer) -> Option<(bool, bool, i64, i32)> {
    let since = peer.encryption.as_ref()?.address_since.unwrap_or_default();
    let is_name = peer.address.parse::<SocketAddr>().is_err();
    Some((peer.heartbeat_expired, is_name, since.seconds, since.nanos))
}

#[cfg(test)]
mod tests {
    use shoal_proto::Timestamp;
    use shoal_proto::v1::assignment_change::Change;

    use super::*;

    #[test]
    fn an_address_belongs_to_the_first_live_node() {
        let mut assigned = Assigned::default();
        for (id, address, seconds, heartbeat_expired) in [
            ("impostor", "192.0.2.1:2377", 4, false),
            ("named", "evil.example:2377", 1, false),
            ("owner", "192.0.2.1:2377", 3, false),
            ("replaced", "192.0.2.1:2377", 2, true),
        ] {
            let address_since = Some(Timestamp { seconds, nanos: 0 });
            let encryption = Some(PeerEncryption { address_since, ..PeerEncryption::default() });
            let (node_id, address) = (id.to_owned(), address.to_owned());
            let peer = Peer { node_id, address, heartbeat_expired, encryption, ..Peer::default() };
            assigned.apply(Change::Peer(peer));
        }
        let nodes = assigned.node_addresses("own", |_| Some(Ipv4Addr::new(192, 0, 2, 1)));
        assert_eq!(nodes.into_keys().collect::<Vec<_>>(), ["owner"]);
    }
}
