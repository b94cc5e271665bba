//! Checks that the overlay's routes and routing rules still exist. systemd-networkd deletes foreign
//! routing rules whenever it starts (`ManageForeignRoutingPolicyRules` in networkd.conf(5)).

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures_util::TryStreamExt;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage};
use rtnetlink::packet_route::rule::{RuleAttribute, RuleMessage};
use rtnetlink::{Handle, IpVersion, RouteMessageBuilder};

use crate::error::NetworkError;
use crate::model::firewall::Family;

/// A route or routing rule that other software may delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RoutingEntry {
    /// A routing rule, identified by address family, priority and mark.
    Rule(Family, u32, Option<u32>),
    /// A route, identified by table (`None` for main) and destination (unspecified for the default
    /// route).
    Route(Option<u32>, IpAddr),
}

/// Returns whether all entries exist, with the routes on interface `index`.
pub(super) async fn all_exist(
    netlink: &Handle,
    index: u32,
    entries: &BTreeSet<RoutingEntry>,
) -> Result<bool, NetworkError> {
    let mut missing = entries.clone();
    let v4 = (Family::V4, IpVersion::V4, RouteMessageBuilder::<Ipv4Addr>::new().build());
    let v6 = (Family::V6, IpVersion::V6, RouteMessageBuilder::<Ipv6Addr>::new().build());

    for (family, version, filter) in [v4, v6] {
        // Skip unused families, because the dump fails on a kernel without IPv6.
        let in_family = |entry: &RoutingEntry| match entry {
            RoutingEntry::Rule(of, ..) => *of == family,
            RoutingEntry::Route(_, to) => family.has(*to),
        };
        if !entries.iter().any(in_family) {
            continue;
        }

        let mut rules = netlink.rule().get(version).execute();
        let what = || NetworkError::netlink("list routing rules");
        while let Some(rule) = rules.try_next().await.map_err(what())? {
            missing.remove(&rule_entry(family, &rule));
        }

        let mut routes = netlink.route().get(filter).execute();
        while let Some(route) =
            routes.try_next().await.map_err(NetworkError::netlink("list routes"))?
        {
            if route.attributes.contains(&RouteAttribute::Oif(index)) {
                missing.remove(&route_entry(family, &route));
            }
        }
    }
    Ok(missing.is_empty())
}

fn rule_entry(family: Family, rule: &RuleMessage) -> RoutingEntry {
    let mut priority = 0;
    let mut mark = None;
    for attribute in &rule.attributes {
        match attribute {
            RuleAttribute::Priority(value) => priority = *value,
            RuleAttribute::FwMark(value) => mark = Some(*value),
            _ => {}
        }
    }
    RoutingEntry::Rule(family, priority, mark)
}

fn route_entry(family: Family, route: &RouteMessage) -> RoutingEntry {
    let mut table = u32::from(route.header.table);
    let mut to = match family {
        Family::V4 => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        Family::V6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Table(value) => table = *value,
            RouteAttribute::Destination(RouteAddress::Inet(value)) => to = IpAddr::V4(*value),
            RouteAttribute::Destination(RouteAddress::Inet6(value)) => to = IpAddr::V6(*value),
            _ => {}
        }
    }
    let is_main = table == u32::from(RouteHeader::RT_TABLE_MAIN);
    RoutingEntry::Route((!is_main).then_some(table), to)
}
