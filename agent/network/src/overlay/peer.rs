//! Per-peer kernel state: FDB and neighbor entries, routes to remote containers, and return routes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteMetric};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use rtnetlink::{Handle, IpVersion, NeighbourAddRequest, RouteMessageBuilder};

use super::route_check::RoutingEntry;
use super::{MIN_IPV6_MTU, NextHop};
use crate::error::NetworkError;
use crate::kernel::link;
use crate::model::collections::OrdMap;
use crate::model::conntrack_marks::{MARK, MARK_MASK};
use crate::model::firewall::Family;
use crate::model::name;

/// Priority of the return path rules, ahead of the host's own mark-based rules.
const RULE_PRIORITY: u32 = 5200;
/// Priority of the rule that lets unmarked packets skip all per-peer rules, whose cost grows with
/// the cluster.
const SKIP_PRIORITY: u32 = RULE_PRIORITY - 1;
/// Priority at which unmarked packets resume with the host's rules.
const RESUME_PRIORITY: u32 = RULE_PRIORITY + 1;
/// Resume priority of version 0.1, which skipped other programs' rules, such as Tailscale's.
const OLD_RESUME_PRIORITY: u32 = RULE_PRIORITY + 99;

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

/// Builds a peer's FDB entry, which maps its MAC to its outer address, and its IPv4 neighbor entry.
fn entries(netlink: &Handle, index: u32, peer: Ipv4Addr) -> [NeighbourAddRequest; 2] {
    let mac = name::hardware_address(peer);
    let fdb = netlink.neighbours().add_bridge(index, &mac).destination(peer.into());
    [fdb.flags(NeighbourFlags::Own), neighbour(netlink, index, peer.into(), peer)]
}

/// Adds a peer's IPv6 neighbor entry.
pub(super) async fn add_peer_ipv6(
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
    let entry = netlink.neighbours().add(index, inner).link_layer_address(&mac);
    entry.state(NeighbourState::Permanent)
}

/// Derives a node's unique link-local IPv6 address on the overlay from its IPv4 address.
pub(super) fn link_address(node: Ipv4Addr) -> Ipv6Addr {
    const PREFIX: u128 = 0xfe80_0000_0000_0000_5a10_0000_0000_0000;
    Ipv6Addr::from(PREFIX | u128::from(u32::from(node)))
}

/// Adds the rule and route that send replies with `mark` back through the peer with the inner
/// address `node`.
pub(super) async fn add_return_route(
    netlink: &Handle,
    index: u32,
    node: IpAddr,
    mark: u32,
    mtu: Option<u32>,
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
    link::add_route(netlink, with_mtu(route, mtu)).await.map_err(what())?;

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
fn with_mtu(mut route: RouteMessage, mtu: Option<u32>) -> RouteMessage {
    /// `1 << RTAX_MTU` of linux/rtnetlink.h.
    const LOCK_MTU: u32 = 1 << 2;
    let is_ipv6 = route.header.address_family == AddressFamily::Inet6;
    if let Some(mtu) = mtu.map(|mtu| if is_ipv6 { mtu.max(MIN_IPV6_MTU) } else { mtu }) {
        let metrics = vec![RouteMetric::Lock(LOCK_MTU), RouteMetric::Mtu(mtu)];
        route.attributes.push(RouteAttribute::Metrics(metrics));
    }
    route
}

/// Returns the entries that [`add_return_route`] creates.
pub(super) fn return_entries(family: Family, mark: u32) -> [RoutingEntry; 2] {
    let everywhere = match family {
        Family::V4 => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        Family::V6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    [
        RoutingEntry::Rule(family, RULE_PRIORITY, Some(mark)),
        RoutingEntry::Route(Some(mark), everywhere),
    ]
}

/// Returns the entries that [`add_skip_rules`] creates.
pub(super) fn skip_entries(family: Family) -> [RoutingEntry; 2] {
    let skip = RoutingEntry::Rule(family, SKIP_PRIORITY, Some(MARK));
    [skip, RoutingEntry::Rule(family, RESUME_PRIORITY, None)]
}

/// Adds rules that let unmarked packets skip the rules from [`add_return_route`].
pub(super) async fn add_skip_rules(
    netlink: &Handle,
    version: &IpVersion,
) -> Result<(), NetworkError> {
    let is_old = |rule: &RuleMessage| is_skip_rule(rule, OLD_RESUME_PRIORITY);
    remove_matching(netlink, version.clone(), is_old).await?;

    let resume = netlink.rule().add().priority(RESUME_PRIORITY).action(RuleAction::Nop);
    let mut skip = netlink.rule().add().fw_mark(MARK).priority(SKIP_PRIORITY);
    let message = skip.message_mut();
    message
        .attributes
        .extend([RuleAttribute::FwMask(MARK_MASK), RuleAttribute::Goto(RESUME_PRIORITY)]);
    message.header.flags |= RuleFlags::Invert;
    let skip = skip.action(RuleAction::Goto);

    let done = match version {
        IpVersion::V4 => [resume.v4().execute().await, skip.v4().execute().await],
        IpVersion::V6 => [resume.v6().execute().await, skip.v6().execute().await],
    };
    for result in done {
        match result {
            Err(error) if link::exists_already(&error) => {}
            other => other
                .map_err(NetworkError::netlink("add the routing rules for unmarked packets"))?,
        }
    }
    Ok(())
}

/// Deletes the rules from [`add_skip_rules`] and [`add_return_route`], which every packet on the
/// host traverses.
pub(super) async fn remove_rules(netlink: &Handle) -> Result<(), NetworkError> {
    let is_own = |rule: &RuleMessage| {
        has_own_mark(rule)
            || [RESUME_PRIORITY, OLD_RESUME_PRIORITY].iter().any(|at| is_skip_rule(rule, *at))
    };
    remove_matching(netlink, IpVersion::V4, is_own).await?;
    remove_matching(netlink, IpVersion::V6, is_own).await
}

fn has_own_mark(rule: &RuleMessage) -> bool {
    let mut attributes = rule.attributes.iter();
    attributes.any(
        |attribute| matches!(attribute, RuleAttribute::FwMark(mark) if mark & MARK_MASK == MARK),
    )
}

/// Returns whether the rule is either end of a skip to the priority `resume`.
fn is_skip_rule(rule: &RuleMessage, resume: u32) -> bool {
    match rule.header.action {
        RuleAction::Nop => rule.attributes.contains(&RuleAttribute::Priority(resume)),
        _ => has_own_mark(rule) && rule.attributes.contains(&RuleAttribute::Goto(resume)),
    }
}

async fn remove_matching(
    netlink: &Handle,
    version: IpVersion,
    is_obsolete: fn(&RuleMessage) -> bool,
) -> Result<(), NetworkError> {
    let what = || NetworkError::netlink("delete a routing rule");
    let mut list = netlink.rule().get(version).execute();
    while let Some(rule) = list.try_next().await.map_err(what())? {
        if is_obsolete(&rule) {
            netlink.rule().del(rule).execute().await.map_err(what())?;
        }
    }
    Ok(())
}

pub(super) async fn remove_peer(
    netlink: &Handle,
    index: u32,
    peer: Ipv4Addr,
) -> Result<(), NetworkError> {
    let v6 = neighbour(netlink, index, link_address(peer).into(), peer);
    for mut entry in entries(netlink, index, peer).into_iter().chain([v6]) {
        match netlink.neighbours().del(entry.message_mut().clone()).execute().await {
            Err(error) if link::is_missing(&error) => {}
            other => other.map_err(NetworkError::netlink(format!(
                "delete neighbor entries for node {peer}"
            )))?,
        }
    }
    Ok(())
}

/// Deletes the rules and routes that [`add_return_route`] created for `mark`.
pub(super) async fn remove_return_route(netlink: &Handle, mark: u32) -> Result<(), NetworkError> {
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

/// Adds the route to `address` on another node. `advertised` is the source address for host traffic
/// if the next hop has none.
pub(super) async fn add_route(
    netlink: &Handle,
    index: u32,
    address: IpAddr,
    NextHop { node, mtu, source }: NextHop,
    advertised: Option<Ipv4Addr>,
) -> Result<(), NetworkError> {
    let route = match address {
        IpAddr::V4(address) => {
            let mut route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(address, 32)
                .gateway(node)
                .output_interface(index)
                .onlink();
            // Send host traffic from this node's address so that replies can be routed back.
            if let Some(source) = source.or(advertised) {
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
    link::add_route(netlink, with_mtu(route, mtu)).await.map_err(NetworkError::netlink(what))
}

pub(super) async fn remove_route(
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
) -> Result<OrdMap<IpAddr, NextHop>, NetworkError> {
    let all = link::routes(netlink).await?;
    let is_host = |net: &IpNet| net.prefix_len() == net.max_prefix_len();
    let own = all.into_iter().filter(|route| route.device == index && is_host(&route.destination));
    let unknown = NextHop { node: Ipv4Addr::UNSPECIFIED, mtu: None, source: None };
    Ok(own.map(|route| (route.destination.addr(), unknown)).collect())
}
