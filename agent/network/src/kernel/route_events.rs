//! Detects changes to the host's routing without listing its routes (rtnetlink(7)).

use std::io;

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc;

use crate::kernel::{neighbors, netlink};

/// Links and addresses are included because IPv4 routes vanish with them without a notification.
const GROUPS: [u32; 9] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV4_RULE,
    libc::RTNLGRP_IPV6_RULE,
    libc::RTNLGRP_IPV4_NETCONF,
    libc::RTNLGRP_IPV6_NETCONF,
];
/// Maximum number of notifications to discard at once, because they may never stop arriving.
const MAX_EVENTS: usize = 1024;

/// A subscription to changes of the host's interfaces, addresses, routing and forwarding sysctls.
pub(crate) struct RouteEvents(Socket);

impl RouteEvents {
    pub(crate) fn subscribe() -> io::Result<Self> {
        Self::subscribe_to(&GROUPS)
    }

    /// Subscribes to changes of neighbor and FDB entries only.
    pub(crate) fn subscribe_to_neighbors() -> io::Result<Self> {
        Self::subscribe_to(&[libc::RTNLGRP_NEIGH])
    }

    /// Subscribes to the given multicast groups only.
    pub(crate) fn subscribe_to(groups: &[u32]) -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.set_non_blocking(true)?;
        groups.iter().try_for_each(|group| socket.add_membership(*group))?;
        Ok(Self(socket))
    }

    /// Returns whether anything may have changed since the last call. An overflow counts as a change.
    pub(crate) fn take(&self) -> bool {
        let is_drained = || {
            netlink::receive(&self.0).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        (0..MAX_EVENTS).take_while(|_| !is_drained()).count() > 0
    }

    /// Acts like [`Self::take`], but ignores the neighbor entries of interfaces other than `device`.
    pub(crate) fn take_neighbors_of(&self, device: u32) -> bool {
        let mut has_changed = false;
        for _ in 0..MAX_EVENTS {
            match netlink::receive(&self.0) {
                Ok(datagram) => {
                    let mut entries = netlink::frames(&datagram);
                    has_changed |= entries.any(|entry| neighbors::is_on(&entry, device));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return has_changed,
                Err(_) => has_changed = true,
            }
        }
        true
    }
}
