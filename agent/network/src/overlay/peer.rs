//! Per-peer kernel state: FDB and neighbor entries, routes to remote containers, and return routes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteMetric};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags};
use rtnetlink::{Handle, IpVersion, NeighbourAddRequest, RouteMessageBuilder};

use super::Way;
use super::kernel::Part;
use crate::error::NetworkError;
use crate::kernel::link;
use crate::model::firewall::Family;
use crate::model::marks::{MARK, MARK_MASK};
use crate::model::name;

/// Priority of the return path rules, ahead of the host's own mark-based rules.
const RULE_PRIORITY: u32 = 5200;
/// Priority of the rule that lets unmarked packets skip all per-peer rules, whose cost grows with
/// the cluster.
const PASSING_PRIORITY: u32 = RULE_PRIORITY - 1;
/// Priority at which unmarked packets resume with the host's rules.
const PASSED_PRIORITY: u32 = RULE_PRIORITY + 99;

/// Adds a peer's FDB entry and IPv4 neighbor entry.
pub(super) async fn add_peer(
    netlink: &Handle,
    index: u32,
    peer: Ipv4Addr,
) -> Result<(), NetworkError> {
    let what = || NetworkError::netlink(format!("add neighbor entries for node {peer}"));
    for entry in entries(netlink, index, peer) {
        entry.replace().execute().await.map_err(what())?;
    }
    Ok(())
}

fn entries(netlink: &Handle, index: u32, peer: Ipv4Addr) -> [NeighbourAddRequest; 2] {
    let mac = name::hardware_address(peer);
    let outside = netlink.neighbours().add_bridge(index, &mac).destination(peer.into());
    [outside.flags(NeighbourFlags::Own), neighbour(netlink, index, peer.into(), peer)]
}

/// Adds a peer's IPv6 neighbor entry.
pub(super) async fn add_second(
    netlink: &Handle,
    index: u32,
    peer: Ipv4Addr,
) -> Result<(), NetworkError> {
    let entry = neighbour(netlink, index, link_address(peer).into(), peer);
    let what = format!("add the IPv6 neighbor entry for node {peer}");
    entry.replace().execute().await.map_err(NetworkError::netlink(what))
}

/// Builds a permanent neighbor entry for a peer's inner address.
fn neighbour(netlink: &Handle, index: u32, inner: IpAddr, peer: Ipv4Addr) -> NeighbourAddRequest {
    let mac = name::hardware_address(peer);
    let inside = netlink.neighbours().add(index, inner).link_layer_address(&mac);
    inside.state(NeighbourState::Permanent)
}

/// Derives a node's unique link-local IPv6 address on the overlay from its IPv4 address.
pub(super) fn link_address(node: Ipv4Addr) -> Ipv6Addr {
    const PREFIX: u128 = 0xfe80_0000_0000_0000_5a10_0000_0000_0000;
    Ipv6Addr::from(PREFIX | u128::from(u32::from(node)))
}

/// Adds the rule and route that send replies with `mark` back through the peer with the inner
/// address `node`.
pub(super) async fn route_back(
    netlink: &Handle,
    index: u32,
    node: IpAddr,
    mark: u32,
    size: Option<u32>,
) -> Result<(), NetworkError> {
    let what = || NetworkError::netlink(format!("add a return route through node {node}"));
    let route = match node {
        IpAddr::V4(node) => RouteMessageBuilder::<Ipv4Addr>::new()
            .gateway(node)
            .output_interface(index)
            .onlink()
            .table_id(mark)
            .build(),
        IpAddr::V6(node) => RouteMessageBuilder::<Ipv6Addr>::new()
            .gateway(node)
            .output_interface(index)
            .onlink()
            .table_id(mark)
            .build(),
    };
    link::add_route(netlink, narrowed(route, size)).await.map_err(what())?;
    let rule = netlink.rule().add().fw_mark(mark).table_id(mark);
    let rule = rule.priority(RULE_PRIORITY).action(RuleAction::ToTable);
    let done = match node {
        IpAddr::V4(_) => rule.v4().execute().await,
        IpAddr::V6(_) => rule.v6().execute().await,
    };
    match done {
        Err(error) if link::exists_already(&error) => Ok(()),
        other => other.map_err(what()),
    }
}

/// Sets a route's MTU, so that senders of larger packets get an ICMP error. The metric is locked
/// because IPv6 forwarding ignores it otherwise.
fn narrowed(mut route: RouteMessage, size: Option<u32>) -> RouteMessage {
    /// `1 << RTAX_MTU` of linux/rtnetlink.h.
    const SIZE: u32 = 1 << 2;
    /// Minimum IPv6 MTU (RFC 8200, section 5).
    const LEAST: u32 = 1280;
    let is_six = route.header.address_family == AddressFamily::Inet6;
    if let Some(size) = size.map(|size| if is_six { size.max(LEAST) } else { size }) {
        let metrics = vec![RouteMetric::Lock(SIZE), RouteMetric::Mtu(size)];
        route.attributes.push(RouteAttribute::Metrics(metrics));
    }
    route
}

/// Returns the entries that [`route_back`] creates.
pub(super) fn ways_back(family: Family, mark: u32) -> [Part; 2] {
    let everywhere = match family {
        Family::V4 => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        Family::V6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    [Part::Rule(family, RULE_PRIORITY, Some(mark)), Part::Route(Some(mark), everywhere)]
}

/// Returns the entries that [`pass_unmarked`] creates.
pub(super) fn ways_past(family: Family) -> [Part; 2] {
    let passing = Part::Rule(family, PASSING_PRIORITY, Some(MARK));
    [passing, Part::Rule(family, PASSED_PRIORITY, None)]
}

/// Adds rules that let unmarked packets skip the rules from [`route_back`].
pub(super) async fn pass_unmarked(
    netlink: &Handle,
    version: &IpVersion,
) -> Result<(), NetworkError> {
    let passed = netlink.rule().add().priority(PASSED_PRIORITY).action(RuleAction::Nop);
    let mut passing = netlink.rule().add().fw_mark(MARK).priority(PASSING_PRIORITY);
    let message = passing.message_mut();
    message
        .attributes
        .extend([RuleAttribute::FwMask(MARK_MASK), RuleAttribute::Goto(PASSED_PRIORITY)]);
    message.header.flags |= RuleFlags::Invert;
    let passing = passing.action(RuleAction::Goto);
    let done = match version {
        IpVersion::V4 => [passed.v4().execute().await, passing.v4().execute().await],
        IpVersion::V6 => [passed.v6().execute().await, passing.v6().execute().await],
    };
    for one in done {
        match one {
            Err(error) if link::exists_already(&error) => {}
            other => other.map_err(NetworkError::netlink("add the routing rules for unmarked packets"))?,
        }
    }
    Ok(())
}

/// Deletes the rules from [`pass_unmarked`] and [`route_back`], which every packet on the host
/// traverses.
pub(super) async fn forget_rules(netlink: &Handle) -> Result<(), NetworkError> {
    let what = || NetworkError::netlink("delete a routing rule");
    let own = [PASSING_PRIORITY, RULE_PRIORITY, PASSED_PRIORITY].map(RuleAttribute::Priority);
    for version in [IpVersion::V4, IpVersion::V6] {
        let mut list = netlink.rule().get(version).execute();
        while let Some(message) = list.try_next().await.map_err(what())? {
            if own.iter().any(|priority| message.attributes.contains(priority)) {
                netlink.rule().del(message).execute().await.map_err(what())?;
            }
        }
    }
    Ok(())
}

pub(super) async fn forget_peer(
    netlink: &Handle,
    index: u32,
    peer: Ipv4Addr,
) -> Result<(), NetworkError> {
    let six = neighbour(netlink, index, link_address(peer).into(), peer);
    for mut entry in entries(netlink, index, peer).into_iter().chain([six]) {
        match netlink.neighbours().del(entry.message_mut().clone()).execute().await {
            Err(error) if link::is_missing(&error) => {}
            other => other.map_err(NetworkError::netlink(format!("delete neighbor entries for node {peer}")))?,
        }
    }
    Ok(())
}

/// Deletes the rules and routes that [`route_back`] created for `mark`.
pub(super) async fn forget_way_back(netlink: &Handle, mark: u32) -> Result<(), NetworkError> {
    let what = || NetworkError::netlink("delete a routing rule");
    for version in [IpVersion::V4, IpVersion::V6] {
        let mut list = netlink.rule().get(version).execute();
        while let Some(message) = list.try_next().await.map_err(what())? {
            if message.attributes.contains(&RuleAttribute::FwMark(mark)) {
                netlink.rule().del(message).execute().await.map_err(what())?;
            }
        }
    }
    delete_route(netlink, RouteMessageBuilder::<Ipv4Addr>::new().table_id(mark).build()).await?;
    delete_route(netlink, RouteMessageBuilder::<Ipv6Addr>::new().table_id(mark).build()).await
}

pub(super) async fn add_route(
    netlink: &Handle,
    index: u32,
    address: IpAddr,
    (node, size): Way,
    source: Option<Ipv4Addr>,
) -> Result<(), NetworkError> {
    let route = match address {
        IpAddr::V4(address) => {
            let mut route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(address, 32)
                .gateway(node)
                .output_interface(index)
                .onlink();
            // Send host traffic from this node's address so that replies can be routed back.
            if let Some(source) = source {
                route = route.pref_source(source);
            }
            route.build()
        }
        IpAddr::V6(address) => RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(address, 128)
            .gateway(link_address(node))
            .output_interface(index)
            .onlink()
            .build(),
    };
    let what = format!("add a route to {address} on node {node}");
    link::add_route(netlink, narrowed(route, size)).await.map_err(NetworkError::netlink(what))
}

pub(super) async fn forget_route(
    netlink: &Handle,
    index: u32,
    address: IpAddr,
) -> Result<(), NetworkError> {
    let route = match address {
        IpAddr::V4(address) => RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(address, 32)
            .output_interface(index)
            .build(),
        IpAddr::V6(address) => RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(address, 128)
            .output_interface(index)
            .build(),
    };
    delete_route(netlink, route).await
}

/// Deletes a route if it exists. It may already be gone, for example if its address moved to this
/// node.
async fn delete_route(netlink: &Handle, route: RouteMessage) -> Result<(), NetworkError> {
    match netlink.route().del(route).execute().await {
        Err(error) if link::is_missing(&error) => Ok(()),
        other => other.map_err(NetworkError::netlink("delete a route to another node")),
    }
}

/// Returns the container routes from a previous run. Their next hops are placeholders, so every
/// desired route is rewritten.
pub(super) async fn routes(
    netlink: &Handle,
    index: u32,
) -> Result<BTreeMap<IpAddr, Way>, NetworkError> {
    let all = link::routes(netlink).await?;
    let is_host = |net: &IpNet| net.prefix_len() == net.max_prefix_len();
    let own = all.into_iter().filter(|(net, device)| *device == index && is_host(net));
    Ok(own.map(|(net, _)| (net.addr(), (Ipv4Addr::UNSPECIFIED, None))).collect())
}
