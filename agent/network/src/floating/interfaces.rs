//! Chooses the interface for a floating address, and adds and removes the address.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::{DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::libc;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage};

use super::frame::{self, Mac};
use crate::kernel::netlink;
use crate::kernel::route_events::RouteEvents;

/// Seconds after which the kernel removes an address that no keeper renews.
const LIFETIME: u32 = 30;
// From linux/if_addr.h.
const IFA_FLAGS: u16 = 8;
const IFA_F_NODAD: u32 = 0x02;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;

/// The reason why this host cannot hold an address.
#[derive(Debug, thiserror::Error)]
pub(super) enum PlacementError {
    #[error("no connected Ethernet interface is on its subnet")]
    NoSubnet,
    #[error("it is the network or broadcast address of {0}")]
    Reserved(IpNet),
    #[error("cannot configure it: {0}")]
    Io(#[from] io::Error),
}

/// The host's interfaces and their addresses.
pub(super) struct Interfaces {
    events: RouteEvents,
    all: Vec<InterfaceAddress>,
}

impl Interfaces {
    pub(super) fn open() -> io::Result<Self> {
        let groups = [libc::RTNLGRP_LINK, libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV6_IFADDR];
        Ok(Self { events: RouteEvents::subscribe_to(&groups)?, all: getifaddrs()?.collect() })
    }

    /// Lists the interfaces again if they have changed.
    pub(super) fn refresh(&mut self) {
        // After a failure, the next renewal of an address causes another attempt.
        if self.events.take()
            && let Ok(all) = getifaddrs()
        {
            self.all = all.collect();
        }
    }

    /// Returns the interface for `address`: the one on its subnet or, for a routed address without
    /// one, the loopback interface.
    pub(super) fn choose(
        &self,
        address: IpAddr,
        is_routed: bool,
    ) -> Result<LinkAddr, PlacementError> {
        let running =
            self.all.iter().filter(|entry| entry.flags.contains(InterfaceFlags::IFF_RUNNING));
        let on_subnet = running.filter_map(|entry| {
            let net =
                subnet(entry).filter(|net| net.addr() != address && net.contains(&address))?;
            Some((net, self.link(&entry.interface_name).filter(is_ethernet)?))
        });

        // The first interface with the longest prefix wins.
        match on_subnet.min_by_key(|(net, _)| u8::MAX - net.prefix_len()) {
            Some((net, _)) if [net.network(), net.broadcast()].contains(&address) => {
                Err(PlacementError::Reserved(net.trunc()))
            }
            Some((_, link)) => Ok(link),
            None if is_routed => self.link("lo").ok_or(PlacementError::NoSubnet),
            None => Err(PlacementError::NoSubnet),
        }
    }

    /// Returns the interface that has `address` without a subnet.
    pub(super) fn find(&self, address: IpAddr) -> Option<LinkAddr> {
        let found = self.all.iter().find(|entry| subnet(entry) == Some(IpNet::from(address)))?;
        self.link(&found.interface_name)
    }

    pub(super) fn has_mac(&self, mac: Mac) -> bool {
        self.all.iter().filter_map(link).any(|link| link.addr() == Some(mac))
    }

    fn link(&self, label: &str) -> Option<LinkAddr> {
        // An IPv4 address may have a label such as "eth0:1".
        let name = label.split(':').next()?;
        self.all.iter().filter(|entry| entry.interface_name == name).find_map(link)
    }
}

fn link(entry: &InterfaceAddress) -> Option<LinkAddr> {
    entry.address.as_ref()?.as_link_addr().copied()
}

fn subnet(entry: &InterfaceAddress) -> Option<IpNet> {
    let ip = |known: SockaddrStorage| {
        let v4 = known.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| Some(known.as_sockaddr_in6()?.ip().into()))
    };
    IpNet::with_netmask(ip(entry.address?)?, ip(entry.netmask?)?).ok()
}

pub(super) fn is_ethernet(link: &LinkAddr) -> bool {
    link.hatype() == libc::ARPHRD_ETHER
}

/// Adds the address or renews its lifetime.
///
/// The kernel does not choose it as a source: it has no subnet, it is deprecated (RFC 6724, section
/// 5), and on the loopback interface it has host scope.
pub(super) fn add(address: IpAddr, link: &LinkAddr) -> io::Result<()> {
    change(libc::RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, address, link)
}

pub(super) fn remove(address: IpAddr, link: &LinkAddr) -> io::Result<()> {
    change(libc::RTM_DELADDR, 0, address, link)
}

fn change(kind: u16, flags: u16, address: IpAddr, link: &LinkAddr) -> io::Result<()> {
    let (family, prefix_len, options) = match address {
        IpAddr::V4(_) => (libc::AF_INET as u8, 32, 0),
        IpAddr::V6(_) => (libc::AF_INET6 as u8, 128, IFA_F_NODAD | IFA_F_NOPREFIXROUTE),
    };
    let scope = if is_ethernet(link) { libc::RT_SCOPE_UNIVERSE } else { libc::RT_SCOPE_HOST };

    // This is `struct ifaddrmsg` from rtnetlink(7).
    let mut message =
        [[family, prefix_len, 0, scope], (link.ifindex() as u32).to_ne_bytes()].concat();
    for (attribute, value) in [
        (libc::IFA_LOCAL, frame::octets(address)),
        (libc::IFA_ADDRESS, frame::octets(address)),
        // `struct ifa_cacheinfo`: the preferred lifetime, the valid lifetime and two timestamps.
        (libc::IFA_CACHEINFO, [0, LIFETIME, 0, 0].map(u32::to_ne_bytes).concat()),
        (IFA_FLAGS, options.to_ne_bytes().to_vec()),
    ] {
        message.extend(netlink::encode(&DefaultNla::new(attribute, value)));
    }

    let socket = Socket::new(NETLINK_ROUTE)?;
    socket.send(&netlink::request(kind, flags | NLM_F_ACK, &message), 0)?;
    netlink::count_acks(&netlink::receive(&socket)?).map(drop)
}
