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
pub(super) enum Part {
    /// A routing rule, identified by address family, priority and mark.
    Rule(Family, u32, Option<u32>),
    /// A route, identified by table (`None` for main) and destination (unspecified for the default
    /// route).
    Route(Option<u32>, IpAddr),
}

/// Returns whether all entries exist, with the routes on interface `index`.
pub(super) async fn has(
    netlink: &Handle,
    index: u32,
    parts: &BTreeSet<Part>,
) -> Result<bool, NetworkError> {
    let mut lacking = parts.clone();
    let four = (Family::V4, IpVersion::V4, RouteMessageBuilder::<Ipv4Addr>::new().build());
    let six = (Family::V6, IpVersion::V6, RouteMessageBuilder::<Ipv6Addr>::new().build());
    for (family, version, filter) in [four, six] {
        // Skip unused families, because the dump fails on a kernel without IPv6.
        let is_one = |part: &Part| match part {
            Part::Rule(of, ..) => *of == family,
            Part::Route(_, to) => family.has(*to),
        };
        if !parts.iter().any(is_one) {
            continue;
        }
        let mut rules = netlink.rule().get(version).execute();
        let what = || NetworkError::netlink("list routing rules");
        while let Some(rule) = rules.try_next().await.map_err(what())? {
            lacking.remove(&of_rule(family, &rule));
        }
        let mut routes = netlink.route().get(filter).execute();
        while let Some(route) =
            routes.try_next().await.map_err(NetworkError::netlink("list routes"))?
        {
            if route.attributes.contains(&RouteAttribute::Oif(index)) {
                lacking.remove(&of_route(family, &route));
            }
        }
    }
    Ok(lacking.is_empty())
}

fn of_rule(family: Family, rule: &RuleMessage) -> Part {
    let (mut priority, mut mark) = (0, None);
    for attribute in &rule.attributes {
        match attribute {
            RuleAttribute::Priority(own) => priority = *own,
            RuleAttribute::FwMark(own) => mark = Some(*own),
            _ => {}
        }
    }
    Part::Rule(family, priority, mark)
}

fn of_route(family: Family, route: &RouteMessage) -> Part {
    let mut table = u32::from(route.header.table);
    let mut to = match family {
        Family::V4 => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        Family::V6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Table(own) => table = *own,
            RouteAttribute::Destination(RouteAddress::Inet(own)) => to = IpAddr::V4(*own),
            RouteAttribute::Destination(RouteAddress::Inet6(own)) => to = IpAddr::V6(*own),
            _ => {}
        }
    }
    let is_usual = table == u32::from(RouteHeader::RT_TABLE_MAIN);
    Part::Route((!is_usual).then_some(table), to)
}
