//! A container's interfaces: pairs of which one end is the container's. The host's end answers for the
//! whole subnet (ARP), and for the one gateway that all containers share (IPv6, [`ROUTER`]).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nix::sched::{CloneFlags, setns};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth};
use rtnetlink::packet_route::route::RouteScope;
use rtnetlink::packet_route::rule::RuleAction;
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};

use crate::endpoint::antispoof::Antispoof;
use crate::error::NetworkError;
use crate::kernel::link::{add_address, add_route, connect_here, exists_already, index};
use crate::kernel::sysctl;

/// The host's address on the link to each container. IPv6 has no way to answer for a whole subnet.
const ROUTER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// In a container: an interface's routing table is this and its index, and its rule comes before the main table's.
const FIRST_TABLE: u32 = 1000;
const RULE_PRIORITY: u32 = 32_000;

/// One interface that a container is to have.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    /// Name inside: `eth0`.
    pub(crate) inner: String,
    /// Name on the host.
    pub(crate) outer: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) prefix_length: u8,
    /// Its IPv6 address with the length of its subnet.
    pub(crate) second: Option<Ipv6Net>,
    /// Where everything else goes; on one interface at the most.
    pub(crate) default_via: Option<Ipv4Addr>,
    /// Everything else of IPv6 goes this way.
    pub(crate) default_second: bool,
    /// The largest packets; none: the kernel's default.
    pub(crate) mtu: Option<u32>,
    /// Its hardware address.
    pub(crate) mac: [u8; 6],
    /// Further addresses, known in the container alone.
    pub(crate) link_local: Vec<IpAddr>,
    /// Kernel parameters in which `IFNAME` stands for its name.
    pub(crate) sysctls: Vec<(String, String)>,
    /// As [`InterfaceSettings::is_router`](crate::InterfaceSettings::is_router).
    pub(crate) is_router: bool,
}

/// Makes a pair of interfaces, one end in the container, with its routes on the host.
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
    let what = format!("make interface {}", interface.outer);
    handle.link().add(pair).execute().await.map_err(NetworkError::netlink(what))?;
    let device = index(&interface.outer)?;
    let second = interface.second.map(|second| second.addr());
    if !interface.is_router {
        antispoof.allow_only(handle, device, interface.address, second).await?;
    }
    sysctl::set_up_veth(&interface.outer)?;
    // Only now: a container that runs may have brought its own end up at once.
    let up = handle.link().set(LinkUnspec::new_with_index(device).up().build()).execute();
    up.await.map_err(NetworkError::netlink(format!("bring {} up", interface.outer)))?;
    lead_to(handle, device, interface.address.into()).await?;
    let Some(second) = second else { return Ok(()) };
    sysctl::enable_ipv6(&interface.outer)?;
    add_address(handle, device, IpNet::V6(Ipv6Net::new_assert(ROUTER, 64))).await?;
    lead_to(handle, device, second.into()).await
}

/// The host's route to a container's address.
pub(crate) async fn lead_to(
    handle: &Handle,
    device: u32,
    address: IpAddr,
) -> Result<(), NetworkError> {
    let route = match address {
        IpAddr::V4(address) => RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(address, 32)
            .output_interface(device)
            .scope(RouteScope::Link)
            .build(),
        IpAddr::V6(address) => RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(address, 128)
            .output_interface(device)
            .build(),
    };
    let what = format!("route to {address}");
    add_route(handle, route).await.map_err(NetworkError::netlink(what))
}

/// Sets the container's side up: addresses, and the way out. Works in a thread of its own, which
/// enters the container's network namespace and ends with it.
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
        // The caller gave up: there is nobody to tell.
        let _ = done.send(result);
    };
    std::thread::Builder::new()
        .name("netns".to_owned())
        .spawn(work)
        .map_err(NetworkError::io(Path::new("netns thread")))?;
    outcome.await.unwrap_or_else(|_| {
        let source = std::io::Error::other("the thread ended early");
        Err(NetworkError::Io { path: Path::new("netns thread").to_owned(), source })
    })
}

async fn configure(interfaces: &[Interface]) -> Result<(), NetworkError> {
    let handle = connect_here()?;
    let up = LinkUnspec::new_with_index(index("lo")?).up().build();
    handle.link().set(up).execute().await.map_err(NetworkError::netlink("bring lo up"))?;
    for interface in interfaces {
        let device = index(&interface.inner)?;
        let address = Ipv4Net::new_assert(interface.address, interface.prefix_length);
        add_address(&handle, device, address.into()).await?;
        if interface.second.is_some() {
            sysctl::enable_ipv6(&interface.inner)?;
        }
        for address in &interface.link_local {
            if address.is_ipv6() {
                sysctl::enable_ipv6(&interface.inner)?;
            }
            add_address(&handle, device, IpNet::from(*address)).await?;
        }
        for (name, value) in &interface.sysctls {
            sysctl::set_in_network(name, &interface.inner, value)?;
        }
        // Not with its creation: a veth can't be up before it knows its peer.
        let up = LinkUnspec::new_with_index(device).up().build();
        let what = format!("bring {} up", interface.inner);
        handle.link().set(up).execute().await.map_err(NetworkError::netlink(what))?;
        if let Some(gateway) = interface.default_via {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .gateway(gateway)
                .output_interface(device)
                .build();
            let what = format!("default route by {gateway}");
            add_route(&handle, route).await.map_err(NetworkError::netlink(what))?;
        }
        let Some(second) = interface.second else { continue };
        // Alone on its link: its neighbours are behind the router.
        add_address(&handle, device, IpNet::from(IpAddr::V6(second.addr()))).await?;
        let subnet = by_router(device, Some(second.trunc()));
        let default = interface.default_second.then(|| by_router(device, None));
        for route in [Some(subnet), default].into_iter().flatten() {
            let what = format!("routes of IPv6 on {}", interface.inner);
            add_route(&handle, route.build()).await.map_err(NetworkError::netlink(what))?;
        }
    }
    answer_by_the_way_out(&handle, interfaces).await
}

/// Published ports lead to a container's address on the network with its way out, also for a client on another of its
/// networks. The answers leave by the interface that has that address: no other link takes them.
async fn answer_by_the_way_out(
    handle: &Handle,
    interfaces: &[Interface],
) -> Result<(), NetworkError> {
    let way_out = interfaces.iter().find_map(|one| Some((one, one.default_via?)));
    let Some((own, gateway)) = way_out else { return Ok(()) };
    let what = || NetworkError::netlink(format!("route the answers of {}", own.inner));
    let device = index(&own.inner)?;
    let table = FIRST_TABLE + device;
    let rule =
        || handle.rule().add().table_id(table).priority(RULE_PRIORITY).action(RuleAction::ToTable);
    let unless_there = |added: Result<(), _>| match added {
        Err(error) if exists_already(&error) => Ok(()),
        added => added.map_err(what()),
    };
    for other in interfaces.iter().filter(|other| other.inner != own.inner) {
        let subnet = Ipv4Net::new_assert(other.address, other.prefix_length).network();
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(subnet, other.prefix_length)
            .gateway(gateway)
            .output_interface(device)
            .table_id(table);
        add_route(handle, route.build()).await.map_err(what())?;
        unless_there(rule().v4().source_prefix(own.address, 32).execute().await)?;
        let (Some(second), Some(subnet)) = (own.second, other.second) else { continue };
        let route = by_router(device, Some(subnet.trunc())).table_id(table);
        add_route(handle, route.build()).await.map_err(what())?;
        unless_there(rule().v6().source_prefix(second.addr(), 128).execute().await)?;
    }
    Ok(())
}

/// To there, or to everywhere.
fn by_router(device: u32, to: Option<Ipv6Net>) -> RouteMessageBuilder<Ipv6Addr> {
    let mut route =
        RouteMessageBuilder::<Ipv6Addr>::new().gateway(ROUTER).output_interface(device).onlink();
    if let Some(to) = to {
        route = route.destination_prefix(to.addr(), to.prefix_len());
    }
    route
}
