//! Addresses and routes inside a container's network namespace.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nix::libc::EADDRINUSE;
use nix::sched::{CloneFlags, setns};
use rtnetlink::packet_route::route::RouteHeader;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute};
use rtnetlink::{Handle, LinkUnspec, RouteMessageBuilder};

use crate::endpoint::lan;
use crate::endpoint::veth::{Interface, ROUTER};
use crate::error::NetworkError;
use crate::kernel::link::{self, add_address, add_route, connect_in_thread, exists_already, index};
use crate::kernel::sysctl;

/// Base number of the per-interface routing tables in a container. Their rules precede the main
/// table's.
const FIRST_TABLE: u32 = 1000;
const RULE_PRIORITY: u32 = 32_000;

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
            Ok(runtime) => runtime.block_on(configure_when_free(&interfaces)),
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

/// Runs [`configure`], and retries while a LAN address is in use. The kernel deletes the interface of
/// its previous owner in the background.
async fn configure_when_free(interfaces: &[Interface]) -> Result<(), NetworkError> {
    const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
    const RETRY_INTERVAL: Duration = Duration::from_millis(100);
    let begin = Instant::now();
    loop {
        match configure(interfaces).await {
            Err(NetworkError::Netlink { source, .. })
                if link::errno(&source) == Some(EADDRINUSE)
                    && begin.elapsed() < RELEASE_TIMEOUT =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

async fn configure(interfaces: &[Interface]) -> Result<(), NetworkError> {
    let handle = connect_in_thread()?;
    let up = LinkUnspec::new_with_index(index("lo")?).up().build();
    handle.link().set(up).execute().await.map_err(NetworkError::netlink("bring lo up"))?;

    for interface in interfaces {
        if interface.network.lan.is_some() {
            lan::prepare_inside(&handle, interface).await?;
        }
        let device = index(&interface.inner)?;
        let address = Ipv4Net::new_assert(interface.address, interface.network.subnet.prefix_len());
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
        if let Some(ipv6) = interface.ipv6 {
            add_address(&handle, device, ipv6.into()).await?;
        }
        add_default_routes(&handle, interface, device).await?;
    }

    if let Some(first) = interfaces.iter().find(|interface| interface.network.lan.is_none()) {
        super::resolver::add(&handle, &first.inner, first.network.gateway).await?;
    }
    add_reply_routes(&handle, interfaces).await
}

/// Adds the default routes that an interface carries. Only a new interface replaces existing routes,
/// because the container may have pointed them at a gateway container.
async fn add_default_routes(
    handle: &Handle,
    interface: &Interface,
    device: u32,
) -> Result<(), NetworkError> {
    let (v4, v6) = match &interface.network.lan {
        Some(lan) => lan::default_routes(interface, lan, device),
        None => (via_gateway(device, interface), via_router(device, None)),
    };
    let routes = [(interface.is_default, v4.build()), (interface.is_ipv6_default, v6.build())];
    for (_, route) in routes.into_iter().filter(|(is_wanted, _)| *is_wanted) {
        let add = handle.route().add(route);
        let add = if interface.is_new { add.replace() } else { add };
        let what = format!("add a default route on {}", interface.inner);
        match add.execute().await {
            Err(error) if exists_already(&error) => {}
            added => added.map_err(NetworkError::netlink(what))?,
        }
    }
    Ok(())
}

/// Adds source-based routes for replies from the address that published ports forward to. The
/// container's other interfaces would drop those replies as spoofed, or send them to the LAN.
async fn add_reply_routes(handle: &Handle, interfaces: &[Interface]) -> Result<(), NetworkError> {
    let Some(primary) = interfaces.iter().find(|interface| interface.is_published) else {
        return Ok(());
    };
    let what = || NetworkError::netlink(format!("add reply routes for {}", primary.inner));
    let device = index(&primary.inner)?;
    let table = FIRST_TABLE + device;

    for other in interfaces.iter().filter(|other| other.inner != primary.inner) {
        let subnet = if other.is_default { Ipv4Net::default() } else { other.network.subnet };
        let route = via_gateway(device, primary)
            .destination_prefix(subnet.network(), subnet.prefix_len())
            .table_id(table);
        add_route(handle, route.build()).await.map_err(what())?;
        add_rules(handle, primary.address.into(), table, other.is_default).await.map_err(what())?;
        let (Some(ipv6), Some(subnet)) = (primary.ipv6, other.ipv6) else { continue };
        let route =
            via_router(device, (!other.is_ipv6_default).then(|| subnet.trunc())).table_id(table);
        add_route(handle, route.build()).await.map_err(what())?;
        add_rules(handle, ipv6.addr().into(), table, other.is_ipv6_default).await.map_err(what())?;
    }
    Ok(())
}

/// Adds the rules that route packets from `source` by `table`. If that table has a default route, it
/// overrides only routes to a LAN, so that it cannot bypass a gateway container or a tunnel.
async fn add_rules(
    handle: &Handle,
    source: IpAddr,
    table: u32,
    has_default: bool,
) -> Result<(), rtnetlink::Error> {
    let mut rules = vec![(RULE_PRIORITY, table, None)];
    if has_default {
        // First try the table without its default route, and then the main table without its routes
        // to a LAN.
        let main = u32::from(RouteHeader::RT_TABLE_MAIN);
        rules.push((RULE_PRIORITY - 2, table, Some(RuleAttribute::SuppressPrefixLen(0))));
        rules.push((RULE_PRIORITY - 1, main, Some(RuleAttribute::SuppressIfGroup(lan::GROUP))));
    }

    for (priority, table, exception) in rules {
        let mut rule =
            handle.rule().add().table_id(table).priority(priority).action(RuleAction::ToTable);
        rule.message_mut().attributes.extend(exception);
        let added = match source {
            IpAddr::V4(source) => rule.v4().source_prefix(source, 32).execute().await,
            IpAddr::V6(source) => rule.v6().source_prefix(source, 128).execute().await,
        };
        match added {
            Err(error) if exists_already(&error) => {}
            added => added?,
        }
    }
    Ok(())
}

/// Builds an IPv4 route through the gateway of the interface with the index `device`.
fn via_gateway(device: u32, interface: &Interface) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new()
        .gateway(interface.network.gateway)
        .output_interface(device)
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
