//! Netlink helpers for interfaces, addresses and routes.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::TryStreamExt;
use ipnet::{IpNet, Ipv4Net};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::SockaddrStorage;
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressScope};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, State};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope,
};
use rtnetlink::sys::{AsyncSocket as _, SocketAddr};
use rtnetlink::{Handle, LinkBridge, LinkUnspec, RouteMessageBuilder};

use crate::error::NetworkError;
use crate::kernel::rtnl;

/// Opens an rtnetlink connection in the process's network namespace.
pub(crate) fn connect() -> Result<Handle, NetworkError> {
    connect_on_own_thread(false)
}

/// Opens a connection on which the kernel honors the attributes of dump requests.
pub(crate) fn connect_strict() -> Result<Handle, NetworkError> {
    connect_on_own_thread(true)
}

fn connect_on_own_thread(is_strict: bool) -> Result<Handle, NetworkError> {
    let (connection, handle) = open(is_strict)?;
    rtnl::drive(connection).map_err(NetworkError::io(Path::new("netlink")))?;
    Ok(handle)
}

/// Opens an rtnetlink connection in the calling thread's network namespace, driven by that thread's
/// runtime.
pub(crate) fn connect_in_thread() -> Result<Handle, NetworkError> {
    let (connection, handle) = open(false)?;
    shoal_spawn::task(connection);
    Ok(handle)
}

fn open(is_strict: bool) -> Result<(impl Future<Output = ()> + Send, Handle), NetworkError> {
    let failed = || NetworkError::io(Path::new("netlink"));
    let (mut connection, handle, _) = rtnetlink::new_connection().map_err(failed())?;
    // Accept messages only from the kernel. A process with `NET_ADMIN` in the namespace could
    // otherwise spoof responses.
    connection.socket_mut().socket_mut().connect(&SocketAddr::new(0, 0)).map_err(failed())?;
    connection.socket_mut().socket_mut().set_netlink_get_strict_chk(is_strict).map_err(failed())?;
    Ok((connection, handle))
}

/// Returns the index of an existing interface.
pub(crate) fn index(device: &str) -> Result<u32, NetworkError> {
    if_nametoindex(device).map_err(|error| NetworkError::Io {
        path: Path::new("/sys/class/net").join(device),
        source: error.into(),
    })
}

/// Brings a device up.
pub(crate) async fn set_up(handle: &Handle, index: u32, device: &str) -> Result<(), NetworkError> {
    let up = LinkUnspec::new_with_index(index).up().build();
    let what = format!("bring {device} up");
    handle.link().set(up).execute().await.map_err(NetworkError::netlink(what))
}

/// Waits until an interface that just gained carrier is operational. It drops all packets until the
/// kernel's linkwatch has run, which the query itself triggers since Linux 6.8. A timeout is not an
/// error, because a container may set its end of the veth pair down.
pub(crate) async fn await_operational(handle: &Handle, device: &str) -> Result<(), NetworkError> {
    /// Linkwatch can be delayed by up to one second.
    const LINK_UP_TIMEOUT: Duration = Duration::from_secs(2);
    let begin = Instant::now();
    while begin.elapsed() < LINK_UP_TIMEOUT {
        if attributes(handle, device).await?.contains(&LinkAttribute::OperState(State::Up)) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Returns the netlink attributes of an interface.
pub(super) async fn attributes(
    handle: &Handle,
    device: &str,
) -> Result<Vec<LinkAttribute>, NetworkError> {
    let what = NetworkError::netlink(format!("inspect device {device}"));
    let mut found = handle.link().get().match_name(device.to_owned()).execute();
    Ok(found.try_next().await.map_err(what)?.map(|message| message.attributes).unwrap_or_default())
}

/// Returns the MTU of the interface that has `address`, or the Ethernet default if there is none.
pub(crate) async fn mtu_of(handle: &Handle, address: Ipv4Addr) -> Result<u32, NetworkError> {
    const ETHERNET: u32 = 1500;
    // The loopback MTU exceeds that of any physical network.
    const JUMBO: u32 = 9000;
    let Some(device) = device_of(address)? else { return Ok(ETHERNET) };
    let mtu =
        attributes(handle, &device).await?.into_iter().find_map(|attribute| match attribute {
            LinkAttribute::Mtu(mtu) => Some(mtu),
            _ => None,
        });
    Ok(mtu.unwrap_or(ETHERNET).min(JUMBO))
}

/// Returns the host's IPv4 addresses with their prefix lengths.
pub(crate) fn ipv4_addresses() -> Result<Vec<Ipv4Net>, NetworkError> {
    let all = rtnl::call(|| getifaddrs().map(Vec::from_iter)).map_err(getifaddrs_error)?;
    let ip = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip());
    let all = all.into_iter().filter_map(|entry| {
        Ipv4Net::with_netmask(ip(entry.address)?, ip(entry.netmask).unwrap_or(Ipv4Addr::BROADCAST))
            .ok()
    });
    Ok(all.collect())
}

/// Returns the non-loopback addresses of the interfaces whose names match the predicate.
pub(crate) fn host_addresses(
    is_included: impl Fn(&str) -> bool,
) -> Result<BTreeSet<IpAddr>, NetworkError> {
    let mut all = rtnl::call(|| getifaddrs().map(Vec::from_iter)).map_err(getifaddrs_error)?;
    all.retain(|entry| is_included(&entry.interface_name));
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    };
    Ok(all
        .into_iter()
        .filter_map(|entry| ip(entry.address?))
        .filter(|ip| !ip.is_loopback())
        .collect())
}

fn getifaddrs_error(error: nix::errno::Errno) -> NetworkError {
    NetworkError::Io { path: Path::new("host address list").to_owned(), source: error.into() }
}

/// Returns the name of the interface that has `address`.
pub(crate) fn device_of(address: Ipv4Addr) -> Result<Option<String>, NetworkError> {
    let all = rtnl::call(|| getifaddrs().map(Vec::from_iter)).map_err(getifaddrs_error)?;
    let mut matching = all.into_iter().filter(|entry| {
        let assigned = entry.address.as_ref().and_then(|assigned| assigned.as_sockaddr_in());
        assigned.is_some_and(|assigned| assigned.ip() == address)
    });
    Ok(matching.next().map(|entry| entry.interface_name))
}

/// Returns the source address for packets to `destination`, and the interface that has it.
pub(crate) fn route_to(destination: Ipv4Addr) -> Option<(String, Ipv4Addr)> {
    let source = source_address(destination)?;
    Some((device_of(source).ok()??, source))
}

pub(super) fn source_address(peer: Ipv4Addr) -> Option<Ipv4Addr> {
    // Connecting a UDP socket looks up the route and sends nothing.
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((peer, 1)).ok()?;
    let IpAddr::V4(source) = socket.local_addr().ok()?.ip() else { return None };
    Some(source)
}

/// Returns the errno of a netlink error, which the kernel sends as a negative number.
pub(crate) fn errno(error: &rtnetlink::Error) -> Option<i32> {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.code.map(|code| -code.get()),
        _ => None,
    }
}

/// Returns whether the error is `EEXIST`.
pub(crate) fn exists_already(error: &rtnetlink::Error) -> bool {
    errno(error) == Some(nix::errno::Errno::EEXIST as i32)
}

/// Returns whether the error means that the interface is down or has been deleted.
pub(crate) fn is_down_or_gone(error: &rtnetlink::Error) -> bool {
    matches!(errno(error), Some(nix::libc::ENETDOWN | nix::libc::ENODEV))
}

/// Returns whether the error means that the object does not exist or that the kernel does not
/// support its type.
pub(crate) fn is_missing(error: &rtnetlink::Error) -> bool {
    use nix::errno::Errno;
    let codes = [Errno::ESRCH, Errno::ENOENT, Errno::EAFNOSUPPORT, Errno::EOPNOTSUPP];
    errno(error).is_some_and(|number| codes.iter().any(|code| *code as i32 == number))
}

/// Creates the anchor interface, which holds the gateway addresses, if it is missing. It is a
/// bridge without ports, because not every kernel supports dummy interfaces.
pub(crate) async fn ensure_anchor(handle: &Handle, device: &str) -> Result<u32, NetworkError> {
    if let Ok(index) = index(device) {
        return Ok(index);
    }
    let what = format!("create device {device}");
    let message = LinkBridge::new(device).up().build();
    handle.link().add(message).execute().await.map_err(NetworkError::netlink(what))?;
    index(device)
}

/// Returns an interface's addresses, excluding IPv6 link-local ones.
pub(crate) async fn addresses(handle: &Handle, index: u32) -> Result<Vec<IpNet>, NetworkError> {
    use rtnetlink::packet_route::address::AddressAttribute;
    let mut found = Vec::new();
    let mut list = handle.address().get().set_link_index_filter(index).execute();

    while let Some(message) =
        list.try_next().await.map_err(NetworkError::netlink("list addresses"))?
    {
        for attribute in &message.attributes {
            let address = match attribute {
                AddressAttribute::Local(address @ IpAddr::V4(_)) => address,
                AddressAttribute::Address(address @ IpAddr::V6(v6))
                    if !v6.is_unicast_link_local() =>
                {
                    address
                }
                _ => continue,
            };
            found.extend(IpNet::new(*address, message.header.prefix_len));
        }
    }
    Ok(found)
}

/// Adds an address to an interface. Allocated addresses are unique, so IPv6 duplicate address
/// detection (RFC 4862, section 5.4) is skipped and they are usable immediately.
pub(crate) async fn add_address(
    handle: &Handle,
    index: u32,
    address: IpNet,
) -> Result<(), NetworkError> {
    let what = format!("add address {address}");
    let mut add = handle.address().add(index, address.addr(), address.prefix_len());
    if address.addr().is_loopback() {
        // Host scope keeps it from being selected as a source address.
        add.message_mut().header.scope = AddressScope::Host;
    }
    if address.addr().is_ipv6() {
        add.message_mut().header.flags |= AddressHeaderFlags::Nodad;
    }
    add.replace().execute().await.map_err(NetworkError::netlink(what))
}

/// Removes an address from an interface.
pub(crate) async fn remove_address(
    handle: &Handle,
    index: u32,
    address: IpNet,
) -> Result<(), NetworkError> {
    let what = || NetworkError::netlink(format!("remove address {address}"));
    let mut list = handle
        .address()
        .get()
        .set_link_index_filter(index)
        .set_address_filter(address.addr())
        .execute();
    while let Some(message) = list.try_next().await.map_err(what())? {
        handle.address().del(message).execute().await.map_err(what())?;
    }
    Ok(())
}

/// Adds or replaces a route.
pub(crate) async fn add_route(
    handle: &Handle,
    route: RouteMessage,
) -> Result<(), rtnetlink::Error> {
    handle.route().add(route).replace().execute().await
}

/// Adds the subnet route that the kernel normally creates along with `address`.
pub(crate) async fn add_subnet(
    handle: &Handle,
    index: u32,
    address: IpNet,
) -> Result<(), NetworkError> {
    /// The kernel's metric for IPv6 prefix routes (`IP6_RT_PRIO_ADDRCONF`).
    const PRIORITY: u32 = 256;
    let route = match address {
        IpNet::V4(v4) => RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(v4.network(), v4.prefix_len())
            .pref_source(v4.addr())
            .scope(RouteScope::Link)
            .output_interface(index)
            .protocol(RouteProtocol::Kernel)
            .build(),
        IpNet::V6(v6) => RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(v6.network(), v6.prefix_len())
            .priority(PRIORITY)
            .output_interface(index)
            .protocol(RouteProtocol::Kernel)
            .build(),
    };

    let what = format!("add a route to {}", address.trunc());
    add_route(handle, route).await.map_err(NetworkError::netlink(what))
}

/// Deletes an interface if it exists.
pub(crate) async fn delete(handle: &Handle, device: &str) -> Result<(), NetworkError> {
    let Ok(index) = if_nametoindex(device) else { return Ok(()) };
    let gone = || if_nametoindex(device).is_err();
    match handle.link().del(index).execute().await {
        Err(_) if gone() => Ok(()),
        other => other.map_err(NetworkError::netlink(format!("delete device {device}"))),
    }
}

/// Sets an interface down if it exists.
pub(crate) async fn take_down(handle: &Handle, device: &str) -> Result<(), NetworkError> {
    let Ok(index) = if_nametoindex(device) else { return Ok(()) };
    match handle.link().set(LinkUnspec::new_with_index(index).down().build()).execute().await {
        Err(_) if if_nametoindex(device).is_err() => Ok(()),
        other => other.map_err(NetworkError::netlink(format!("take {device} down"))),
    }
}

/// Returns the index and name of every interface.
pub(crate) async fn devices(handle: &Handle) -> Result<Vec<(u32, String)>, NetworkError> {
    let mut found = Vec::new();
    let mut list = handle.link().get().execute();
    while let Some(message) =
        list.try_next().await.map_err(NetworkError::netlink("list devices"))?
    {
        let name = message.attributes.iter().find_map(|attribute| match attribute {
            LinkAttribute::IfName(name) => Some(name.clone()),
            _ => None,
        });
        found.extend(name.map(|name| (message.header.index, name)));
    }
    Ok(found)
}

/// Returns the names of all bridges.
pub(crate) async fn bridges(handle: &Handle) -> Result<BTreeSet<String>, NetworkError> {
    let mut found = BTreeSet::new();
    let mut list = handle.link().get().execute();
    while let Some(message) =
        list.try_next().await.map_err(NetworkError::netlink("list bridges"))?
    {
        let is_bridge = message.attributes.iter().any(|attribute| match attribute {
            LinkAttribute::LinkInfo(infos) => infos.contains(&LinkInfo::Kind(InfoKind::Bridge)),
            _ => false,
        });
        found.extend(message.attributes.into_iter().filter_map(|attribute| match attribute {
            LinkAttribute::IfName(name) if is_bridge => Some(name),
            _ => None,
        }));
    }
    Ok(found)
}

/// A route in the main table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub(crate) destination: IpNet,
    /// Index of the output interface.
    pub(crate) device: u32,
    /// Preferred source address of the host's own packets.
    pub(crate) source: Option<IpAddr>,
}

/// Returns the routes in the main table, excluding default and IPv6 link-local routes.
pub(crate) async fn routes(handle: &Handle) -> Result<Vec<Route>, NetworkError> {
    let mut found = Vec::new();
    let v4 = RouteMessageBuilder::<Ipv4Addr>::new().build();
    let v6 = RouteMessageBuilder::<Ipv6Addr>::new().build();
    for filter in [v4, v6] {
        let mut list = handle.route().get(filter).execute();
        loop {
            let next = list.try_next().await;
            let Some(message) = next.map_err(NetworkError::netlink("list routes"))? else { break };
            if message.header.table == RouteHeader::RT_TABLE_MAIN {
                found.extend(parse_route(&message));
            }
        }
    }
    Ok(found)
}

fn parse_route(route: &RouteMessage) -> Option<Route> {
    let mut destination = None;
    let mut source = None;
    let mut device = 0;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip_address(address),
            RouteAttribute::PrefSource(address) => source = ip_address(address),
            RouteAttribute::Oif(index) => device = *index,
            _ => {}
        }
    }
    let length = route.header.destination_prefix_length;
    let net = IpNet::new(destination?, length).ok().filter(|_| length > 0)?;
    let is_link_local = matches!(net, IpNet::V6(v6) if v6.addr().is_unicast_link_local());
    (!is_link_local).then_some(Route { destination: net, device, source })
}

fn ip_address(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    }
}
