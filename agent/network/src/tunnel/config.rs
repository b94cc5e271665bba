//! The configuration of a WireGuard interface, independent of its implementation.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, SystemTime};

use super::keys::PrivateKey;
use crate::model::encryption::PublicKey;

/// Keepalive interval in seconds. Setting it also starts a handshake with a new peer immediately.
pub(super) const KEEPALIVE_INTERVAL: u16 = 25;

/// Node addresses by key. An address is both the peer's endpoint and its only allowed IP.
pub(super) type Peers = BTreeMap<PublicKey, Ipv4Addr>;

/// The state of an interface.
#[derive(Default)]
pub(super) struct State {
    pub(super) private_key: Option<PrivateKey>,
    pub(super) peers: BTreeMap<PublicKey, PeerState>,
}

/// The state of a peer.
#[derive(Default)]
pub(super) struct PeerState {
    pub(super) address: Option<Ipv4Addr>,
    pub(super) handshake: Option<SystemTime>,
}

/// Converts a handshake time in seconds since the epoch, where 0 means never.
pub(super) fn handshake_time(seconds: u64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)).filter(|_| seconds > 0)
}

/// A change to an interface.
#[derive(Debug, PartialEq)]
pub(super) enum Change {
    /// Sets the listening port and the private key, and removes all peers.
    Reset(PrivateKey),
    RemovePeer(PublicKey),
    AddPeer(PublicKey, Ipv4Addr),
}

/// Returns the changes that turn `old` into `new`. Unchanged peers keep their sessions.
pub(super) fn peer_changes(old: &Peers, new: &Peers) -> Vec<Change> {
    let removed = old.iter().filter(|(key, address)| new.get(*key) != Some(*address));
    let added = new.iter().filter(|(key, address)| old.get(*key) != Some(*address));
    let removed = removed.map(|(key, _)| Change::RemovePeer(*key));
    removed.chain(added.map(|(key, address)| Change::AddPeer(*key, *address))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_only_the_affected_peer() {
        let address = |number| Ipv4Addr::new(192, 0, 2, number);
        let peers = |count: u8| (0..count).map(|n| ([n; 32], address(n))).collect::<Peers>();
        let (add, remove) = (|n| Change::AddPeer([99; 32], address(n)), Change::RemovePeer);
        assert_eq!(peer_changes(&peers(99), &peers(100)), [add(99)]);
        assert_eq!(peer_changes(&peers(100), &peers(99)), [remove([99; 32])]);
        let mut moved = peers(100);
        moved.insert([99; 32], address(200));
        assert_eq!(peer_changes(&peers(100), &moved), [remove([99; 32]), add(200)]);
    }
}
