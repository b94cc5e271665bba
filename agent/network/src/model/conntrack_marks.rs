//! Assigns each peer a number, from which its conntrack mark is derived.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// Prefix of the overlay's conntrack marks. The low bits hold the peer number.
pub(crate) const MARK: u32 = 0x5a10_0000;
pub(crate) const MARK_MASK: u32 = 0xfff0_0000;
/// Mark on encapsulated packets whose inner packet was sent by a host process. Encapsulation
/// preserves the socket owner, so only this mark distinguishes them from VXLAN packets that a
/// process has forged. No routing rule matches it.
pub(crate) const ENCAPSULATED_MARK: u32 = 0x5a20_0000;
/// Mark on packets from containers and from the overlay until the firewall has seen them.
pub(crate) const UNFILTERED_MARK: u32 = 0x5a30_0000;
/// Replaces [`UNFILTERED_MARK`] once the filters of a veth have verified the source address.
pub(crate) const VERIFIED_MARK: u32 = 0x5a70_0000;
/// Mask under which [`VERIFIED_MARK`] equals [`UNFILTERED_MARK`].
pub(crate) const UNFILTERED_MASK: u32 = MARK_MASK & !(UNFILTERED_MARK ^ VERIFIED_MARK);
/// Packet priority with which the firewall and the switch vouch for a packet. Unlike the mark, the
/// priority is rarely overwritten by the host's own rules.
pub(crate) const FILTERED_PRIORITY: u32 = 0x5a10_0010;

/// Returns [`FILTERED_PRIORITY`] in the notation of tc(8).
pub(crate) fn filtered_class() -> String {
    format!("{:04x}:{:04x}", FILTERED_PRIORITY >> 16, FILTERED_PRIORITY & 0xffff)
}

/// Peer numbers by node address. Persisted because existing connections carry them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Marks(BTreeMap<Ipv4Addr, u32>);

impl Marks {
    pub(crate) fn parse(text: &str) -> Self {
        let entries = text.lines().filter_map(|line| {
            let (address, number) = line.split_once(' ')?;
            Some((address.parse().ok()?, number.parse().ok()?))
        });
        Self(entries.collect())
    }

    pub(crate) fn serialize(&self) -> String {
        self.0.iter().map(|(address, number)| format!("{address} {number}\n")).collect()
    }

    /// Drops removed peers and assigns unused numbers to new ones.
    pub(crate) fn update(&mut self, peers: &BTreeSet<Ipv4Addr>) {
        self.0.retain(|address, _| peers.contains(address));
        if self.0.len() == peers.len() {
            return;
        }

        let mut taken: BTreeSet<u32> = self.0.values().copied().collect();
        let mut next = 1;
        for peer in peers {
            if self.0.contains_key(peer) {
                continue;
            }
            while !taken.insert(next) {
                next += 1;
            }
            self.0.insert(*peer, next);
        }
    }

    /// Iterates over the peers and their conntrack marks.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Ipv4Addr, u32)> {
        self.0.iter().map(|(address, number)| (*address, MARK | number))
    }
}

/// Returns the conntrack zone for a mark. Zones are shared if there are more nodes than zones.
pub(crate) fn zone(mark: u32) -> u16 {
    (mark & !MARK_MASK) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_numbers_are_stable_and_unique() {
        let node = |last: u8| Ipv4Addr::new(10, 0, 0, last);
        let mut marks = Marks::default();
        marks.update(&[node(1), node(2), node(3)].into());
        let mut again = Marks::parse(&marks.serialize());
        assert_eq!(again, marks);
        again.update(&[node(1), node(3), node(4)].into());
        let numbers: Vec<_> = again.iter().map(|(peer, mark)| (peer, mark - MARK)).collect();
        assert_eq!(numbers, [(node(1), 1), (node(3), 3), (node(4), 2)]);
    }
}
