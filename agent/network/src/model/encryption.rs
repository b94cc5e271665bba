//! The desired encryption of traffic between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use shoal_proto::v1::EncryptionMode;

use super::desired::Desired;

/// A Curve25519 public key.
pub type PublicKey = [u8; 32];

/// The cluster's encryption setting and public keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Encryption {
    /// The mode to apply.
    pub mode: EncryptionMode,
    /// The node generates a new key whenever this number changes.
    pub key_generation: u64,
    /// This node's key as the other nodes know it.
    pub published_key: Option<PublicKey>,
    /// Keys of the peers that can encrypt, by node address.
    pub keys: BTreeMap<Ipv4Addr, PeerKey>,
}

/// The key of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerKey {
    /// The key that the peer uses.
    pub public: PublicKey,
    /// Whether the peer has yet to replace the key in a rotation.
    pub is_outdated: bool,
}

impl Desired {
    /// Returns whether plaintext traffic between nodes is forbidden.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.encryption.as_ref().is_some_and(|encryption| encryption.mode == EncryptionMode::On)
    }

    /// Returns the peers that are unreachable because they cannot encrypt.
    pub(crate) fn peers_without_key(&self) -> BTreeSet<Ipv4Addr> {
        let (Some(overlay), Some(encryption), true) =
            (&self.overlay, &self.encryption, self.is_encrypted())
        else {
            return BTreeSet::new();
        };
        overlay.peers.keys().copied().filter(|peer| !encryption.keys.contains_key(peer)).collect()
    }
}
