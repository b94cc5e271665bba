//! The numbers of the other nodes, and the marks of connections that are made of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// Marks of connections have this and the node's number.
pub(crate) const MARK: u32 = 0x5a10_0000;
pub(crate) const MARK_MASK: u32 = 0xfff0_0000;
/// Packets that a program of this node's sends to containers elsewhere have this mark on the packet that they
/// are wrapped in. The kernel's wrapping keeps who has sent what is inside, so that one which a program has
/// wrapped itself looks the same but for the mark. No routing rule is about it.
pub(crate) const WRAPPED: u32 = 0x5a20_0000;

/// Each other node's number; kept in a file, as connections carry it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Marks(BTreeMap<Ipv4Addr, u32>);

impl Marks {
    pub(crate) fn read(text: &str) -> Self {
        let entries = text.lines().filter_map(|line| {
            let (address, number) = line.split_once(' ')?;
            Some((address.parse().ok()?, number.parse().ok()?))
        });
        Self(entries.collect())
    }

    pub(crate) fn text(&self) -> String {
        self.0.iter().map(|(address, number)| format!("{address} {number}\n")).collect()
    }

    /// Numbers for these; none is given again while it is somebody's.
    pub(crate) fn follow(&mut self, peers: &BTreeSet<Ipv4Addr>) {
        self.0.retain(|address, _| peers.contains(address));
        let mut next = 1;
        for peer in peers {
            if self.0.contains_key(peer) {
                continue;
            }
            let taken: BTreeSet<u32> = self.0.values().copied().collect();
            while taken.contains(&next) {
                next += 1;
            }
            self.0.insert(*peer, next);
        }
    }

    /// The mark of each node's connections.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Ipv4Addr, u32)> {
        self.0.iter().map(|(address, number)| (*address, MARK | number))
    }
}

/// The conntrack zone of connections with that mark. With more nodes than there are zones some share one.
pub(crate) fn zone(mark: u32) -> u16 {
    (mark & !MARK_MASK) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_number_and_none_is_given_twice() {
        let node = |last: u8| Ipv4Addr::new(10, 0, 0, last);
        let mut marks = Marks::default();
        marks.follow(&[node(1), node(2), node(3)].into());
        let mut again = Marks::read(&marks.text());
        assert_eq!(again, marks);
        again.follow(&[node(1), node(3), node(4)].into());
        let numbers: Vec<_> = again.iter().map(|(peer, mark)| (peer, mark - MARK)).collect();
        assert_eq!(numbers, [(node(1), 1), (node(3), 3), (node(4), 2)]);
    }
}
