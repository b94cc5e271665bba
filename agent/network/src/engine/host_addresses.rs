//! Tracks the host's addresses. Masquerading may choose any of them as the source of a container's
//! connection, depending on the route to its destination.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{AsyncSocket, AsyncSocketExt, TokioSocket};
use nix::libc;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

use super::Engine;
use crate::error::NetworkError;
use crate::kernel::{link, netlink};

/// Minimum time between refreshes. Listing the addresses also lists every container's interface.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

impl Engine {
    /// Subscribes to the addresses of the host's own interfaces, without those that cannot leave
    /// the host or the link.
    #[must_use]
    pub fn host_addresses(&self) -> watch::Receiver<Vec<IpAddr>> {
        self.shared.host_addresses.subscribe()
    }

    /// Opens the ports that are published on an address that the host has gained.
    async fn bind_new_addresses(&self, before: &[IpAddr]) {
        let mut gained = self.shared.host_addresses.borrow().clone();
        gained.retain(|address| !before.contains(address));
        if gained.is_empty() {
            return;
        }
        let applied = self.shared.applied.lock().await;
        let Some(desired) = applied.desired.clone() else { return };
        let is_affected = desired
            .services
            .values()
            .flat_map(|service| &service.ports)
            .any(|port| port.host_ip.is_some_and(|address| gained.contains(&address)));
        if is_affected && let Err(error) = self.reconcile(applied, desired).await {
            tracing::warn!(%error, "cannot open the published ports of a new address");
        }
    }

    fn refresh_host_addresses(&self) -> Result<(), NetworkError> {
        let mut found = link::host_addresses(|device| !self.shared.names.is_own(device))?;
        found.retain(|address| !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()));
        let found = Vec::from_iter(found);
        self.shared.host_addresses.modify_if(|known| std::mem::replace(known, found) != *known);
        Ok(())
    }
}

/// Lists the addresses now, and again in a background task after each change.
pub(super) fn watch(engine: &Engine) -> Result<(), NetworkError> {
    let events = subscribe().map_err(NetworkError::io("netlink".as_ref()))?;
    engine.refresh_host_addresses()?;
    let engine = engine.clone();
    shoal_spawn::task(async move {
        loop {
            // An error means that notifications were lost, which is also a change.
            let _ = events.recv_from_full().await;
            while netlink::receive(events.socket_ref()).is_ok() {
                tokio::task::yield_now().await;
            }
            let before = engine.shared.host_addresses.borrow().clone();
            if let Err(error) = engine.refresh_host_addresses() {
                tracing::warn!(%error, "cannot list the host's addresses");
            }
            engine.bind_new_addresses(&before).await;
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    });
    Ok(())
}

fn subscribe() -> io::Result<TokioSocket> {
    let mut events = TokioSocket::new(NETLINK_ROUTE)?;
    let socket = events.socket_mut();
    socket.bind_auto()?;
    socket.add_membership(libc::RTNLGRP_IPV4_IFADDR)?;
    socket.add_membership(libc::RTNLGRP_IPV6_IFADDR)?;
    Ok(events)
}
