//! Caches the host's IPv4 addresses. Listing them also lists every container's interface, and waits
//! for the RTNL lock.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use nix::libc;

use crate::error::NetworkError;
use crate::kernel::link;
use crate::kernel::route_events::RouteEvents;

/// The host's IPv4 addresses. They are listed on first use, and again after each change.
#[derive(Default)]
pub(crate) struct OwnAddresses(Option<(RouteEvents, Vec<Ipv4Net>)>);

impl OwnAddresses {
    fn get(&mut self) -> Result<&[Ipv4Net], NetworkError> {
        let current = match self.0.take() {
            Some((events, _)) if events.take() => (events, link::ipv4_addresses()?),
            Some(unchanged) => unchanged,
            None => {
                let events = RouteEvents::subscribe_to(&[libc::RTNLGRP_IPV4_IFADDR]);
                (events.map_err(NetworkError::io("netlink".as_ref()))?, link::ipv4_addresses()?)
            }
        };
        Ok(&self.0.insert(current).1)
    }

    pub(crate) fn contains(&mut self, address: Ipv4Addr) -> Result<bool, NetworkError> {
        Ok(self.get()?.iter().any(|own| own.addr() == address))
    }

    /// Returns the addresses that cannot belong to another host and are invalid as route gateways:
    /// multicast, broadcast, loopback, 0.0.0.0/8 and local addresses.
    pub(crate) fn invalid_peers(
        &mut self,
        peers: impl Iterator<Item = Ipv4Addr>,
    ) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        let mut peers = peers.peekable();
        if peers.peek().is_none() {
            return Ok(BTreeSet::new());
        }
        let all = self.get()?;
        let broadcasts = all.iter().filter(|net| net.prefix_len() < 31).map(Ipv4Net::broadcast);
        let own: BTreeSet<Ipv4Addr> = all.iter().map(Ipv4Net::addr).chain(broadcasts).collect();
        let is_invalid = |address: &Ipv4Addr| {
            let is_group = address.is_multicast() || address.is_broadcast();
            is_group || address.is_loopback() || address.octets()[0] == 0 || own.contains(address)
        };
        Ok(peers.filter(is_invalid).collect())
    }

    /// Returns the source address for packets to `peer`, if `advertised` is not a local address.
    pub(crate) fn behind_nat(&mut self, advertised: Ipv4Addr, peer: Ipv4Addr) -> Option<Ipv4Addr> {
        match self.contains(advertised).ok()? {
            true => None,
            false => link::source_address(peer).filter(|source| *source != advertised),
        }
    }
}
