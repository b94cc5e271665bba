//! Assigns IPv6 addresses (docs/internals/networking.md#ipv6).
//!
//! The holder of an IPv4 address normally gets the IPv6 address at the same offset. Any other
//! address is a lease, which the network stores. Unused leases are dropped only when the leases
//! change anyway, so replacing a task does not modify the network.

#[cfg(test)]
mod tests;

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use shoal_proto::net::dual_stack::{self, AddressPairs};

use super::address::{Usage, exhausted};
use super::error::AllocationError;
use crate::store::Network;

/// The address mapping of a dual-stack network, including uncommitted leases.
#[derive(Debug, Clone)]
pub(super) struct Ipv6Map {
    subnet: Ipv4Net,
    subnet6: Ipv6Net,
    pairs: Arc<AddressPairs>,
}

impl Ipv6Map {
    /// Returns `None` if the network has no IPv6.
    pub(super) fn new(network: &Network) -> Option<Self> {
        let IpNet::V4(subnet) = network.subnet? else { return None };
        Some(Self { subnet, subnet6: network.subnet6?, pairs: Arc::new(network.pairs()) })
    }

    /// Returns `network` with the current leases.
    pub(super) fn apply_to(&self, network: &Network) -> Network {
        Network { leases: self.pairs.leases().clone(), ..network.clone() }
    }

    pub(super) fn to_ipv4(&self, address: Ipv6Addr) -> Option<Ipv4Addr> {
        self.pairs.to_ipv4(self.subnet, self.subnet6, address)
    }

    fn to_ipv6(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        self.pairs.to_ipv6(self.subnet, self.subnet6, address)
    }

    /// Returns whether an unused IPv4 address has an available IPv6 address without a lease.
    pub(super) fn derives_free_address(&self, usage: &Usage<'_>, address: Ipv4Addr) -> bool {
        !self.pairs.leases().contains_key(&address)
            && self.to_ipv6(address).is_some_and(|derived| self.is_free(usage, derived))
    }

    /// Gives the next holder of `address` the IPv6 address `wanted`.
    pub(super) fn assign(
        &mut self,
        usage: &Usage<'_>,
        address: Ipv4Addr,
        wanted: Ipv6Addr,
    ) -> Result<(), AllocationError> {
        let owner = self.to_ipv4(wanted);
        if owner == Some(address) {
            return Ok(());
        }
        if let Some(conflict) = owner.and_then(|owner| usage.conflict(owner)) {
            return Err(usage.unavailable(wanted.into(), conflict));
        }
        *self = self.pruned(usage);
        if self.to_ipv6(address) != Some(wanted) {
            let mut leases = self.pairs.leases().clone();
            leases.insert(address, wanted);
            self.pairs = Arc::new(AddressPairs::clone(&self.pairs).with_leases(leases));
        }
        Ok(())
    }

    /// Gives the next holder of `address` its derived IPv6 address, or else the lowest free address.
    pub(super) fn assign_any(
        &mut self,
        usage: &Usage<'_>,
        address: Ipv4Addr,
        is_static: bool,
    ) -> Result<(), AllocationError> {
        let derives = !(is_static && usage.is_independent());
        if derives && self.derives_free_address(usage, address) {
            return Ok(());
        }

        let derived = if derives { self.pruned(usage).to_ipv6(address) } else { None };
        let range = dual_stack::range(&usage.network.spec).ok().flatten().unwrap_or(self.subnet6);
        let free = derived
            .into_iter()
            .chain(range.hosts())
            .find(|candidate| self.is_free(usage, *candidate));
        self.assign(
            usage,
            address,
            free.ok_or_else(|| exhausted(usage.network, self.subnet6.into()))?,
        )
    }

    fn is_free(&self, usage: &Usage<'_>, address: Ipv6Addr) -> bool {
        self.to_ipv4(address).is_none_or(|owner| !usage.is_held(owner))
            && !usage.is_requested(address.into())
            && usage.check_host(address.into(), self.subnet6.into()).is_ok()
    }

    /// Returns the mapping without the unused leases.
    fn pruned(&self, usage: &Usage<'_>) -> Self {
        let mut leases = self.pairs.leases().clone();
        leases.retain(|address, _| usage.is_held(*address));
        Self { pairs: Arc::new(AddressPairs::clone(&self.pairs).with_leases(leases)), ..*self }
    }
}
