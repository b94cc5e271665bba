//! Container veth pairs. The host end does proxy ARP for the whole IPv4 subnet and holds the IPv6
//! gateway address that all containers share ([`ROUTER`]).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nix::sched::{CloneFlags, setns};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth};
use rtnetlink::packet_route::route::{RouteMessage, RouteScope};
use rtnetlink::packet_route::rule::RuleAction;
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};

use crate::endpoint::antispoof::Antispoof;
use crate::error::NetworkError;
use crate::kernel::link::{add_address, add_route, connect_in_thread, exists_already, index};
use crate::kernel::{link, sysctl, tc};
use crate::model::name::link_local_address;

/// The host's link-local address on every veth pair.
pub(super) const ROUTER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// Base number of the per-interface routing tables in a container. Their rules precede the main
/// table's.
const FIRST_TABLE: u32 = 1000;
const RULE_PRIORITY: u32 = 32_000;

/// Configuration of one container interface.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    /// Name in the container, such as `eth0`.
    pub(crate) inner: String,
    /// Name on the host.
    pub(crate) outer: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) prefix_length: u8,
    /// Gateway through which the DNS server is reached.
    pub(crate) dns_via: Ipv4Addr,
    /// IPv6 address and prefix length.
    pub(crate) ipv6: Option<Ipv6Net>,
    /// IPv4 default gateway. Set on at most one interface.
    pub(crate) default_via: Option<Ipv4Addr>,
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
        (inner, pair) = (inner.mtu(mtu), pair.mtu(mtu));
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
    sysctl::set_up_veth(&interface.outer)
}

/// Brings the host end up and adds the host routes. All filters must be in place, because a running
/// container may already have brought up its end.
pub(crate) async fn activate(handle: &Handle, interface: &Interface) -> Result<(), NetworkError> {
    let device = index(&interface.outer)?;
    let ipv6 = interface.ipv6.map(|ipv6| ipv6.addr());
    let up = handle.link().set(LinkUnspec::new_with_index(device).up().build()).execute();
    up.await.map_err(NetworkError::netlink(format!("bring {} up", interface.outer)))?;
    add_host_route(handle, device, interface.address.into()).await?;
    let Some(ipv6) = ipv6 else { return Ok(()) };
    sysctl::enable_ipv6(&interface.outer)?;
    add_address(handle, device, IpNet::V6(Ipv6Net::new_assert(ROUTER, 64))).await?;
    add_host_route(handle, device, ipv6.into()).await
}

/// Adds the host route to a container address.
pub(crate) async fn add_host_route(
    handle: &Handle,
    device: u32,
    address: IpAddr,
) -> Result<(), NetworkError> {
    let what = format!("add a route to {address}");
    add_route(handle, host_route(device, address)).await.map_err(NetworkError::netlink(what))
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

/// Configures addresses and routes inside the container, on a temporary thread that enters its
/// network namespace.
pub(crate) async fn set_up_inside(
    netns: OwnedFd,
    interfaces: Vec<Interface>,
) -> Result<(), NetworkError> {
    let (done, outcome) = tokio::sync::oneshot::channel();
    let work = move || {
        let enter = || {
            setns(&netns, CloneFlags::CLONE_NEWNET)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok::<_, std::io::Error>(runtime)
        };
        let result = match enter() {
            Ok(runtime) => runtime.block_on(configure(&interfaces)),
            Err(source) => {
                Err(NetworkError::Io { path: Path::new("/proc/self/ns/net").to_owned(), source })
            }
        };
        // The caller may have been canceled.
        let _ = done.send(result);
    };
    std::thread::Builder::new()
        .name("netns".to_owned())
        .spawn(work)
        .map_err(NetworkError::io(Path::new("netns thread")))?;
    outcome.await.unwrap_or_else(|_| {
        let source = std::io::Error::other("the thread exited unexpectedly");
        Err(NetworkError::Io { path: Path::new("netns thread").to_owned(), source })
    })
}

async fn configure(interfaces: &[Interface]) -> Result<(), NetworkError> {
    let handle = connect_in_thread()?;
    let up = LinkUnspec::new_with_index(index("lo")?).up().build();
    handle.link().set(up).execute().await.map_err(NetworkError::netlink("bring lo up"))?;
    for interface in interfaces {
        let device = index(&interface.inner)?;
        let address = Ipv4Net::new_assert(interface.address, interface.prefix_length);
        add_address(&handle, device, address.into()).await?;
        if interface.ipv6.is_some() {
            sysctl::enable_ipv6(&interface.inner)?;
        }
        for address in &interface.link_local {
            if address.is_ipv6() {
                sysctl::enable_ipv6(&interface.inner)?;
            }
            add_address(&handle, device, IpNet::from(*address)).await?;
        }
        for (name, value) in &interface.sysctls {
            sysctl::set_for_interface(name, &interface.inner, value)?;
        }
        // A veth cannot be brought up at creation, before it is linked to its peer.
        let up = LinkUnspec::new_with_index(device).up().build();
        let what = format!("bring {} up", interface.inner);
        handle.link().set(up).execute().await.map_err(NetworkError::netlink(what))?;
        if let Some(gateway) = interface.default_via {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .gateway(gateway)
                .output_interface(device)
                .build();
            let what = format!("add a default route via {gateway}");
            add_route(&handle, route).await.map_err(NetworkError::netlink(what))?;
        }
        let Some(ipv6) = interface.ipv6 else { continue };
        add_address(&handle, device, ipv6.into()).await?;
        if interface.is_ipv6_default {
            let route = via_router(device, None);
            let what = format!("add an IPv6 default route on {}", interface.inner);
            add_route(&handle, route.build()).await.map_err(NetworkError::netlink(what))?;
        }
    }
    if let Some(first) = interfaces.first() {
        super::resolver::add(&handle, &first.inner, first.dns_via).await?;
    }
    add_reply_routes(&handle, interfaces).await
}

/// Adds source-based routes for replies from the default network's address. Published ports forward
/// to that address even for clients on the container's other networks, whose interfaces would drop
/// the replies as spoofed.
async fn add_reply_routes(handle: &Handle, interfaces: &[Interface]) -> Result<(), NetworkError> {
    let default_route = interfaces.iter().find_map(|one| Some((one, one.default_via?)));
    let Some((primary, gateway)) = default_route else { return Ok(()) };
    let what = || NetworkError::netlink(format!("add reply routes for {}", primary.inner));
    let device = index(&primary.inner)?;
    let table = FIRST_TABLE + device;
    let rule =
        || handle.rule().add().table_id(table).priority(RULE_PRIORITY).action(RuleAction::ToTable);
    let ignore_existing = |added: Result<(), _>| match added {
        Err(error) if exists_already(&error) => Ok(()),
        added => added.map_err(what()),
    };
    for other in interfaces.iter().filter(|other| other.inner != primary.inner) {
        let subnet = Ipv4Net::new_assert(other.address, other.prefix_length).network();
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(subnet, other.prefix_length)
            .gateway(gateway)
            .output_interface(device)
            .table_id(table);
        add_route(handle, route.build()).await.map_err(what())?;
        ignore_existing(rule().v4().source_prefix(primary.address, 32).execute().await)?;
        let (Some(ipv6), Some(subnet)) = (primary.ipv6, other.ipv6) else { continue };
        let route = via_router(device, Some(subnet.trunc())).table_id(table);
        add_route(handle, route.build()).await.map_err(what())?;
        ignore_existing(rule().v6().source_prefix(ipv6.addr(), 128).execute().await)?;
    }
    Ok(())
}

/// Builds an IPv6 route to `to` through [`ROUTER`], or a default route if `to` is `None`.
fn via_router(device: u32, to: Option<Ipv6Net>) -> RouteMessageBuilder<Ipv6Addr> {
    let mut route =
        RouteMessageBuilder::<Ipv6Addr>::new().gateway(ROUTER).output_interface(device).onlink();
    if let Some(to) = to {
        route = route.destination_prefix(to.addr(), to.prefix_len());
    }
    route
}
