//! Access to a container's network namespace from the host. A namespace is identified by the host
//! end of one of its veth pairs, which also works after an agent restart.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use futures_util::TryStreamExt;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc::{EINVAL, ENODEV, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR};
use rtnetlink::Handle;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, TokioSocket};

use crate::error::NetworkError;
use crate::kernel::{link, netlink};

/// Returns the ID of the namespace at the other end of `veth`, unless it has been destroyed.
pub(crate) async fn id(handle: &Handle, veth: &str) -> Option<i32> {
    link::attributes(handle, veth).await.ok()?.into_iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkNetNsId(id) if id >= 0 => Some(id),
        _ => None,
    })
}

/// Returns all addresses in the namespace at the other end of `veth`, unless it has been destroyed.
/// `handle` must come from [`link::connect_strict`], or the kernel lists the host's addresses.
pub(crate) async fn addresses(handle: &Handle, veth: &str) -> Option<BTreeSet<IpAddr>> {
    let id = id(handle, veth).await?;
    let mut request = handle.address().get();
    request.message_mut().attributes.push(AddressAttribute::TargetNetNsId(id));
    let messages: Vec<_> = request.execute().try_collect().await.ok()?;
    let attributes = messages.into_iter().flat_map(|message| message.attributes);
    let addresses = attributes.filter_map(|attribute| match attribute {
        AddressAttribute::Local(address) | AddressAttribute::Address(address @ IpAddr::V6(_)) => {
            Some(address)
        }
        _ => None,
    });
    Some(addresses.collect())
}

/// Deletes an interface in the namespace at the other end of `veth`. Returns whether it existed.
pub(crate) async fn delete_interface(
    handle: &Handle,
    veth: &str,
    name: &str,
) -> Result<bool, NetworkError> {
    let Some(namespace) = id(handle, veth).await else { return Ok(false) };
    let mut request = handle.link().del(0);
    request.message_mut().attributes =
        vec![LinkAttribute::IfNetnsId(namespace), LinkAttribute::IfName(name.to_owned())];
    match request.execute().await {
        Ok(()) => Ok(true),
        // `EINVAL` means that the namespace is being destroyed.
        Err(error) if matches!(link::errno(&error), Some(ENODEV | EINVAL)) => Ok(false),
        Err(error) => Err(NetworkError::netlink(format!("delete interface {name}"))(error)),
    }
}

/// A subscription to address changes on the host and in its containers.
pub(crate) struct AddressEvents(TokioSocket);

impl AddressEvents {
    pub(crate) fn subscribe() -> io::Result<Self> {
        let mut events = TokioSocket::new(NETLINK_ROUTE)?;
        let socket = events.socket_mut();
        socket.bind_auto()?;
        socket.set_no_enobufs(true)?;
        socket.set_listen_all_namespaces(true)?;
        socket.add_membership(RTNLGRP_IPV4_IFADDR)?;
        socket.add_membership(RTNLGRP_IPV6_IFADDR)?;
        Ok(Self(events))
    }

    /// Waits until an address has changed since the last call.
    pub(crate) async fn changed(&self) {
        // Only the arrival of a message matters.
        let _ = self.0.recv_from_full().await;
        while netlink::receive(self.0.socket_ref()).is_ok() {
            tokio::task::yield_now().await;
        }
    }
}
