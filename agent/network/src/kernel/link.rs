//! Interfaces, addresses and routes, over netlink.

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

/// Netlink to this process's own network namespace.
pub(crate) fn connect() -> Result<Handle, NetworkError> {
    let (connection, handle) = open()?;
    rtnl::drive(connection).map_err(NetworkError::io(Path::new("netlink")))?;
    Ok(handle)
}

/// Netlink to the calling thread's, which has a runtime of its own.
pub(crate) fn connect_here() -> Result<Handle, NetworkError> {
    let (connection, handle) = open()?;
    tokio::spawn(connection);
    Ok(handle)
}

fn open() -> Result<(impl Future<Output = ()> + Send, Handle), NetworkError> {
    let failed = || NetworkError::io(Path::new("netlink"));
    let (mut connection, handle, _) = rtnetlink::new_connection().map_err(failed())?;
    // To the kernel alone: who has `NET_ADMIN` in the namespace could send to it too.
    connection.socket_mut().socket_mut().connect(&SocketAddr::new(0, 0)).map_err(failed())?;
    Ok((connection, handle))
}

/// The index of a device that is there.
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

/// Waits until a device that has just got its carrier sends: it drops everything until the kernel's link watch has come
/// to it. From Linux 6.8 on, the question itself sees to that. Gives up without an error, since a container may take its
/// end of a link down.
pub(crate) async fn await_operational(handle: &Handle, device: &str) -> Result<(), NetworkError> {
    /// The link watch lets up to a second pass.
    const PATIENCE: Duration = Duration::from_secs(2);
    let begin = Instant::now();
    while begin.elapsed() < PATIENCE {
        if attributes(handle, device).await?.contains(&LinkAttribute::OperState(State::Up)) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

async fn attributes(handle: &Handle, device: &str) -> Result<Vec<LinkAttribute>, NetworkError> {
    let what = NetworkError::netlink(format!("look at device {device}"));
    let mut found = handle.link().get().match_name(device.to_owned()).execute();
    Ok(found.try_next().await.map_err(what)?.map(|message| message.attributes).unwrap_or_default())
}

/// The largest packets of the device that has an address; as Ethernet has it where none has.
pub(crate) async fn mtu_of(handle: &Handle, address: Ipv4Addr) -> Result<u32, NetworkError> {
    const ETHERNET: u32 = 1500;
    // Loopback has larger ones than anything behind it.
    const JUMBO: u32 = 9000;
    let Some(device) = device_of(address)? else { return Ok(ETHERNET) };
    let mtu =
        attributes(handle, &device).await?.into_iter().find_map(|attribute| match attribute {
            LinkAttribute::Mtu(mtu) => Some(mtu),
            _ => None,
        });
    Ok(mtu.unwrap_or(ETHERNET).min(JUMBO))
}

/// Those of the addresses at which no other host can be, and which the kernel takes for no route's gateway: groups of
/// hosts, this host's own addresses, and the broadcast addresses of its networks.
pub(crate) fn nowhere(
    addresses: impl IntoIterator<Item = Ipv4Addr>,
) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
    let mut own = BTreeSet::new();
    for one in rtnl::call(|| getifaddrs().map(Vec::from_iter)).map_err(unknown)? {
        let ip = |known: Option<SockaddrStorage>| Some(known?.as_sockaddr_in()?.ip());
        let Some(address) = ip(one.address) else { continue };
        own.insert(address);
        let net = ip(one.netmask).and_then(|mask| Ipv4Net::with_netmask(address, mask).ok());
        own.extend(net.filter(|net| net.prefix_len() < 31).map(|net| net.broadcast()));
    }
    let is_nobodys = |address: &Ipv4Addr| {
        let all = address.is_multicast() || address.is_broadcast();
        all || address.is_loopback() || address.octets()[0] == 0 || own.contains(address)
    };
    Ok(addresses.into_iter().filter(is_nobodys).collect())
}

/// The host's addresses, but for those of its loopback.
pub(crate) fn own_addresses() -> Result<BTreeSet<IpAddr>, NetworkError> {
    let all = rtnl::call(|| getifaddrs().map(Vec::from_iter)).map_err(unknown)?;
    let ip = |known: SockaddrStorage| {
        let four = known.as_sockaddr_in().map(|four| IpAddr::V4(four.ip()));
        four.or_else(|| Some(known.as_sockaddr_in6()?.ip().into()))
    };
    Ok(all.into_iter().filter_map(|one| ip(one.address?)).filter(|ip| !ip.is_loopback()).collect())
}

fn unknown(error: nix::errno::Errno) -> NetworkError {
    NetworkError::Io { path: Path::new("the host's addresses").to_owned(), source: error.into() }
}

/// The device that has an address.
pub(crate) fn device_of(address: Ipv4Addr) -> Result<Option<String>, NetworkError> {
    let all = rtnl::call(|| getifaddrs().map(Vec::from_iter)).map_err(unknown)?;
    let mut own = all.into_iter().filter(|one| {
        let known = one.address.as_ref().and_then(|known| known.as_sockaddr_in());
        known.is_some_and(|known| known.ip() == address)
    });
    Ok(own.next().map(|one| one.interface_name))
}

pub(crate) fn errno(error: &rtnetlink::Error) -> Option<i32> {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.code.map(|code| -code.get()),
        _ => None,
    }
}

/// What was to be made is there.
pub(crate) fn exists_already(error: &rtnetlink::Error) -> bool {
    errno(error) == Some(nix::errno::Errno::EEXIST as i32)
}

/// What was to go is not there; nor is it where the kernel has nothing of its kind.
pub(crate) fn is_missing(error: &rtnetlink::Error) -> bool {
    use nix::errno::Errno;
    let none = [Errno::ESRCH, Errno::ENOENT, Errno::EAFNOSUPPORT, Errno::EOPNOTSUPP];
    errno(error).is_some_and(|number| none.iter().any(|one| *one as i32 == number))
}

/// Makes the device for the gateway addresses, unless it is there: a bridge that nothing is plugged
/// into, which every kernel with containers has (a dummy device not).
pub(crate) async fn ensure_anchor(handle: &Handle, device: &str) -> Result<u32, NetworkError> {
    if let Ok(index) = index(device) {
        return Ok(index);
    }
    let what = format!("make device {device}");
    let message = LinkBridge::new(device).up().build();
    handle.link().add(message).execute().await.map_err(NetworkError::netlink(what))?;
    index(device)
}

/// The addresses that a device has, but for those of its link alone.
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
                AddressAttribute::Address(address @ IpAddr::V6(six))
                    if !six.is_unicast_link_local() =>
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

/// Gives a device an address. One of IPv6 is not asked for on its link first (RFC 4862, section
/// 5.4): it was given once, and can be used at once.
pub(crate) async fn add_address(
    handle: &Handle,
    index: u32,
    address: IpNet,
) -> Result<(), NetworkError> {
    let what = format!("give address {address}");
    let mut add = handle.address().add(index, address.addr(), address.prefix_len());
    if address.addr().is_loopback() {
        // It is never what a packet is sent from.
        add.message_mut().header.scope = AddressScope::Host;
    }
    if address.addr().is_ipv6() {
        add.message_mut().header.flags |= AddressHeaderFlags::Nodad;
    }
    add.replace().execute().await.map_err(NetworkError::netlink(what))
}

/// Takes an address from a device.
pub(crate) async fn remove_address(
    handle: &Handle,
    index: u32,
    address: IpNet,
) -> Result<(), NetworkError> {
    let what = || NetworkError::netlink(format!("take address {address}"));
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

/// A route, in place of one that there may be.
pub(crate) async fn add_route(
    handle: &Handle,
    route: RouteMessage,
) -> Result<(), rtnetlink::Error> {
    handle.route().add(route).replace().execute().await
}

/// A subnet's route on a device with an address of it, as the kernel makes it with the address.
pub(crate) async fn add_subnet(
    handle: &Handle,
    index: u32,
    address: IpNet,
) -> Result<(), NetworkError> {
    /// As the kernel's own of IPv6 (`IP6_RT_PRIO_ADDRCONF`).
    const PRIORITY: u32 = 256;
    let route = match address {
        IpNet::V4(four) => RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(four.network(), four.prefix_len())
            .pref_source(four.addr())
            .scope(RouteScope::Link)
            .output_interface(index)
            .protocol(RouteProtocol::Kernel)
            .build(),
        IpNet::V6(six) => RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(six.network(), six.prefix_len())
            .priority(PRIORITY)
            .output_interface(index)
            .protocol(RouteProtocol::Kernel)
            .build(),
    };
    let what = format!("route to {}", address.trunc());
    add_route(handle, route).await.map_err(NetworkError::netlink(what))
}

/// Takes a device away; fine when it is not there.
pub(crate) async fn delete(handle: &Handle, device: &str) -> Result<(), NetworkError> {
    let Ok(index) = if_nametoindex(device) else { return Ok(()) };
    let gone = || if_nametoindex(device).is_err();
    match handle.link().del(index).execute().await {
        Err(_) if gone() => Ok(()),
        other => other.map_err(NetworkError::netlink(format!("delete device {device}"))),
    }
}

/// Fine when it is not there.
pub(crate) async fn take_down(handle: &Handle, device: &str) -> Result<(), NetworkError> {
    let Ok(index) = if_nametoindex(device) else { return Ok(()) };
    match handle.link().set(LinkUnspec::new_with_index(index).down().build()).execute().await {
        Err(_) if if_nametoindex(device).is_err() => Ok(()),
        other => other.map_err(NetworkError::netlink(format!("take {device} down"))),
    }
}

/// Names of all devices by their index.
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

/// Names of all bridges.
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

/// Destinations that the host has routes to, each with its device; default routes and those of a
/// link's own addresses left out.
pub(crate) async fn routes(handle: &Handle) -> Result<Vec<(IpNet, u32)>, NetworkError> {
    let mut found = Vec::new();
    let four = RouteMessageBuilder::<Ipv4Addr>::new().build();
    let six = RouteMessageBuilder::<Ipv6Addr>::new().build();
    for filter in [four, six] {
        let mut list = handle.route().get(filter).execute();
        loop {
            let next = list.try_next().await;
            let Some(message) = next.map_err(NetworkError::netlink("list routes"))? else { break };
            if message.header.table == RouteHeader::RT_TABLE_MAIN {
                found.extend(destination(&message));
            }
        }
    }
    Ok(found)
}

fn destination(route: &RouteMessage) -> Option<(IpNet, u32)> {
    let mut destination = None;
    let mut device = 0;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => {
                destination = Some(IpAddr::V4(*address));
            }
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => {
                destination = Some(IpAddr::V6(*address));
            }
            RouteAttribute::Oif(index) => device = *index,
            _ => {}
        }
    }
    let length = route.header.destination_prefix_length;
    let net = IpNet::new(destination?, length).ok().filter(|_| length > 0)?;
    let is_of_link = matches!(net, IpNet::V6(six) if six.addr().is_unicast_link_local());
    (!is_of_link).then_some((net, device))
}
