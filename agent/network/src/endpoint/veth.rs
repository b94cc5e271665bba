//! Container veth pairs. The host end does proxy ARP for the whole IPv4 subnet and holds the IPv6
//! gateway address that all containers share ([`ROUTER`]).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use ipnet::{IpNet, Ipv6Net};
use nix::libc::EINVAL;
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteScope};
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};

use crate::endpoint::antispoof::Antispoof;
use crate::error::NetworkError;
use crate::kernel::link::{add_address, add_route, index};
use crate::kernel::{link, sysctl, tc};
use crate::model::desired::Network;
use crate::model::lan::DNS_NETWORK;
use crate::model::name::link_local_address;

/// The host's link-local address on every veth pair.
pub(super) const ROUTER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// Configuration of one container interface.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    /// Name in the container, such as `eth0`.
    pub(crate) inner: String,
    /// Name on the host.
    pub(crate) outer: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) network: Network,
    /// Whether the interface has yet to be created.
    pub(crate) is_new: bool,
    /// IPv6 address and prefix length.
    pub(crate) ipv6: Option<Ipv6Net>,
    /// Whether published ports forward to this interface. Set on at most one interface.
    pub(crate) is_published: bool,
    /// Whether this interface carries the IPv4 default route.
    pub(crate) is_default: bool,
    /// Whether this interface carries the IPv6 default route.
    pub(crate) is_ipv6_default: bool,
    /// MTU in bytes, or `None` for the kernel's default.
    pub(crate) mtu: Option<u32>,
    /// MAC address.
    pub(crate) mac: [u8; 6],
    /// Additional link-local addresses, known only inside the container.
    pub(crate) link_local: Vec<IpAddr>,
    /// Sysctl names and values. `IFNAME` is replaced with the interface name.
    pub(crate) sysctls: Vec<(String, String)>,
    /// See [`InterfaceSettings::is_router`](crate::InterfaceSettings::is_router).
    pub(crate) is_router: bool,
}

impl Interface {
    /// Returns the address from which the host connects to `address`: the gateway, as with Docker.
    /// The host opens no connections over a DNS veth.
    fn host_source(&self, address: IpAddr) -> Option<IpAddr> {
        if self.network.id == DNS_NETWORK { None } else { self.network.gateway_for(address) }
    }
}

/// Creates a veth pair with one end in the container, and its anti-spoofing filters.
pub(crate) async fn add_veth(
    handle: &Handle,
    antispoof: &Antispoof,
    netns: &OwnedFd,
    interface: &Interface,
) -> Result<(), NetworkError> {
    let mut inner = LinkMessageBuilder::<LinkUnspec>::new()
        .name(interface.inner.clone())
        .address(interface.mac.to_vec())
        .setns_by_fd(netns.as_raw_fd());
    let mut pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
        .name(interface.outer.clone());
    if let Some(mtu) = interface.mtu {
        inner = inner.mtu(mtu);
        pair = pair.mtu(mtu);
    }
    let pair = pair.set_info_data(InfoData::Veth(InfoVeth::Peer(inner.build()))).build();
    let what = format!("create interface {}", interface.outer);
    handle.link().add(pair).execute().await.map_err(NetworkError::netlink(what))?;

    let device = index(&interface.outer)?;
    tc::add_hooks(handle, device).await.map_err(NetworkError::Filter)?;
    if !interface.is_router {
        let ipv6 = interface.ipv6.map(|ipv6| vec![ipv6.addr(), link_local_address(interface.mac)]);
        let ipv6 = ipv6.unwrap_or_default();
        let filtered = antispoof.allow_only(handle, device, interface.address, &ipv6).await;
        filtered.map_err(NetworkError::Filter)?;
    }

    // A DNS veth is not a switch port, so the repair of sysctls cannot tell that it has filters.
    let has_verified_source = !interface.is_router && interface.network.id != DNS_NETWORK;
    sysctl::Settings::of_veth(&interface.outer, has_verified_source).apply()
}

/// Brings the host end up and adds the host routes. All filters must be in place, because a running
/// container may already have brought up its end.
pub(crate) async fn activate(handle: &Handle, interface: &Interface) -> Result<(), NetworkError> {
    let device = index(&interface.outer)?;
    let ipv6 = interface.ipv6.map(|ipv6| ipv6.addr());
    let up = handle.link().set(LinkUnspec::new_with_index(device).up().build()).execute();
    up.await.map_err(NetworkError::netlink(format!("bring {} up", interface.outer)))?;

    let route_to =
        |address| add_host_route(handle, device, address, interface.host_source(address));
    route_to(interface.address.into()).await?;
    let Some(ipv6) = ipv6 else { return Ok(()) };
    enable_ipv6(handle, device, &interface.outer).await?;
    route_to(ipv6.into()).await
}

/// Makes the host end the container's IPv6 router.
pub(crate) async fn enable_ipv6(
    handle: &Handle,
    device: u32,
    name: &str,
) -> Result<(), NetworkError> {
    sysctl::enable_ipv6(name)?;
    add_address(handle, device, IpNet::V6(Ipv6Net::new_assert(ROUTER, 64))).await
}

/// Adds or replaces the host route to a container address.
///
/// The host's connections come from `source`. Without it, the kernel selects the address of another
/// interface, because a veth has none. That is often a public address, which applications do not
/// trust as a proxy.
pub(crate) async fn add_host_route(
    handle: &Handle,
    device: u32,
    address: IpAddr,
    source: Option<IpAddr>,
) -> Result<(), NetworkError> {
    let mut route = host_route(device, address);
    route.attributes.extend(source.map(|source| RouteAttribute::PrefSource(source.into())));

    let added = match add_route(handle, route).await {
        // The gateway address was removed externally. The repair restores it, and then the source.
        Err(error) if source.is_some() && link::errno(&error) == Some(EINVAL) => {
            add_route(handle, host_route(device, address)).await
        }
        added => added,
    };
    added.map_err(NetworkError::netlink(format!("add a route to {address}")))
}

/// Removes the host route to an address if it uses `device`.
pub(crate) async fn remove_host_route(
    handle: &Handle,
    device: u32,
    address: IpAddr,
) -> Result<(), NetworkError> {
    match handle.route().del(host_route(device, address)).execute().await {
        Err(error) if link::is_missing(&error) => Ok(()),
        removed => removed.map_err(NetworkError::netlink(format!("remove the route to {address}"))),
    }
}

fn host_route(device: u32, address: IpAddr) -> RouteMessage {
    match address {
        IpAddr::V4(address) => RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(address, 32)
            .output_interface(device)
            .scope(RouteScope::Link)
            .build(),
        IpAddr::V6(address) => RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(address, 128)
            .output_interface(device)
            .build(),
    }
}
