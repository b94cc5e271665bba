//! The part of a network's subnet used for dynamic address allocation.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};

use crate::store::{Network, Store};

/// A contiguous address range, excluding the network, broadcast and reserved addresses.
#[derive(Debug)]
pub(super) struct Pool {
    pub(super) first: u32,
    pub(super) count: u32,
    reserved: BTreeSet<Ipv4Addr>,
}

impl Pool {
    /// Returns the pool for the network's `ip_range` or, by default, its whole subnet. Returns
    /// `None` if the pool is empty. A network keeps its subnet when its spec changes, so a range
    /// outside the current subnet is ignored.
    pub(super) fn for_network(store: &Store, network: &Network) -> Option<Self> {
        let Some(IpNet::V4(subnet)) = network.subnet else { return None };
        let range = network.spec.ip_range.parse::<Ipv4Net>().ok();
        let range = range.filter(|range| subnet.contains(range)).unwrap_or(subnet);
        let first = u32::from(range.network()).max(u32::from(subnet.network()).checked_add(1)?);
        let end = u32::from(subnet.broadcast());
        let end = u32::from(range.broadcast()).checked_add(1).unwrap_or(end).min(end);
        let count = end.checked_sub(first).filter(|count| *count > 0)?;

        let reserved = network.spec.aux_addresses.values().map(String::as_str);
        // The nodes themselves may be on a LAN network's subnet.
        let nodes = network.spec.lan.iter().flat_map(|_| store.nodes());
        let reserved =
            reserved.chain(nodes.filter_map(|node| node.status.address.split(':').next()));
        let floating = crate::ingress::floating_address::all(store).iter();
        let reserved = reserved.chain(floating.map(|entry| entry.address.as_str()));
        let reserved = reserved.filter_map(|text| text.parse().ok()).collect();
        Some(Self { first, count, reserved })
    }

    pub(super) fn is_reserved(&self, address: Ipv4Addr) -> bool {
        self.reserved.contains(&address)
    }

    /// Returns the offset just past `address`, or `None` if it is outside the pool.
    pub(super) fn offset_after(&self, address: IpAddr) -> Option<u32> {
        let IpAddr::V4(address) = address else { return None };
        let offset = u32::from(address).checked_sub(self.first)?;
        (offset < self.count).then_some(offset + 1)
    }
}

/// Returns the `aux_addresses` name under which `address` is reserved, if any.
pub(super) fn reserved_for(network: &Network, address: IpAddr) -> Option<&str> {
    let reserved = network.spec.aux_addresses.iter().chain(&network.spec.aux_addresses6);
    let names = reserved.filter(|(_, text)| text.parse() == Ok(address)).map(|(name, _)| name);
    names.min().map(String::as_str)
}
