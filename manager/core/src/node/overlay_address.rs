//! Allocates each node's address inside the overlay. A node keeps it until it is removed.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use shoal_proto::net::NODE_SUBNET;

use crate::clock_random::Context;
use crate::store::{Changes, Node, Store};

/// Maximum number of nodes per commit, which contains their descriptions.
const MAX_BATCH_LEN: usize = 64;

/// Allocates addresses to nodes that have none. Only one task of the leader may call this.
pub fn allocate_overlay_addresses(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    let mut waiting = store.nodes().filter(|node| node.overlay_address.is_none()).peekable();
    if waiting.peek().is_none() {
        return;
    }
    let taken: BTreeSet<Ipv4Addr> = store.nodes().filter_map(|node| node.overlay_address).collect();
    // Fill the gaps last, so that the address of a removed node is rarely reused soon.
    let is_above = |address: &Ipv4Addr| Some(address) > taken.last();
    let gaps = NODE_SUBNET.hosts().filter(|address| !is_above(address) && !taken.contains(address));
    let free = NODE_SUBNET.hosts().filter(is_above).chain(gaps);
    for (node, address) in waiting.zip(free).take(MAX_BATCH_LEN) {
        changes.update(context, Node { overlay_address: Some(address), ..(**node).clone() });
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::testing::{Cluster, node};

    /// Allocates addresses for nodes with these last address bytes.
    fn allocated(nodes: &[Option<u8>]) -> Vec<Option<u8>> {
        let mut cluster = Cluster::default();
        for (number, last) in (1..).zip(nodes) {
            let mut node = node(number);
            node.overlay_address = last.map(|last| Ipv4Addr::new(169, 254, 192, last));
            cluster.put(node);
        }
        cluster
            .commit(|store, context, changes| allocate_overlay_addresses(store, context, changes));
        cluster.store.nodes().map(|node| Some(node.overlay_address?.octets()[3])).collect()
    }

    #[test]
    fn addresses_are_unique_and_stable() {
        assert_eq!(allocated(&[None, Some(5), None]), [Some(6), Some(5), Some(7)]);
        assert_eq!(allocated(&[None]), [Some(1)]);
    }
}
