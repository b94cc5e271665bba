//! Generates the nftables script for a [`View`]. Lookups use sets and maps, so the per-packet cost
//! does not grow with the number of services.

mod chains;
mod load_balance;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use crate::model::firewall::{Device, Family, Others, Range, View};
use crate::model::marks;
use crate::model::masquerade::{AGREED, SourcePorts};
use crate::model::name::{Names, sender};
use crate::overlay;
use chains::{
    ARRIVING, AUTHENTICATED, BACK_TO_NODES, BETWEEN_NODES, CHAINS, FROM_HOSTS, FROM_NODES,
    IDLE_PORTS, NEIGHBOURS, NO_IPV6, NOT_FOR_THE_HOST, NOT_HEARD, NOT_LINK_LOCAL, OVERLAY,
    OVERLAY_V4, SENT_BY_A_PROGRAM, STRANGE_ERRORS, STRANGERS, TOLD_APART, UNSPECIFIED,
    WRAPPED_BY_CONTAINERS, WRAPPED_BY_OTHERS, WRAPPED_BY_PROGRAMS, WRAPPED_IN, WRAPPED_OUT,
};
use load_balance::Balance;

/// The nftables ruleset, with one table per address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) tables: Vec<Table>,
}

impl Rules {
    pub(crate) fn new(names: &Names, views: &[View]) -> Self {
        Self { tables: views.iter().map(|view| table(names, view)).collect() }
    }

    /// Returns the address families that have a table.
    pub(crate) fn families(&self) -> Vec<Family> {
        self.tables.iter().map(|table| table.family).collect()
    }

    /// Returns a script that atomically replaces the tables.
    pub(crate) fn script(&self) -> String {
        self.tables.iter().map(Table::script).collect()
    }

    /// Returns a script that updates `before` to these rules, except for the container address set.
    /// Returns `None` if the tables must be replaced.
    pub(crate) fn change_from(&self, before: &Self) -> Option<String> {
        if self.tables.len() != before.tables.len() {
            return None;
        }
        let pairs = self.tables.iter().zip(&before.tables);
        pairs.map(|(now, before)| now.change_from(before)).collect()
    }
}

/// One nftables table. Parts that change with containers and endpoints are stored separately for
/// incremental updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) family: Family,
    /// Family and name of the table, in nft syntax.
    table: String,
    /// Static text of the table, with placeholders for the dynamic parts.
    frame: String,
    /// Single-rule chains, as (name, rule).
    chains: Vec<(String, String)>,
    /// Elements of each set or map in [`PARTS`], in the same order.
    parts: [Vec<String>; PARTS.len()],
    /// Addresses of local containers.
    pub(crate) own: BTreeSet<IpAddr>,
}

/// Name of the set that pairs each local container address with itself, to detect hairpin
/// connections.
pub(crate) const OWN: &str = "own";
/// Template placeholders for the hairpin set and the dynamic chains.
const OWN_PLACE: &str = "OWN_PLACE";
const CHAINS_PLACE: &str = "CHAINS_PLACE";

/// A set or map whose elements are updated incrementally.
struct Part {
    name: &'static str,
    head: &'static str,
    kind: &'static str,
    /// Placeholder in the table template.
    place: &'static str,
}

const PARTS: [Part; 11] = [
    Part { name: "led", head: "set led", kind: "inet_proto . inet_service", place: "LED_PLACE" },
    Part {
        name: "targets",
        head: "set targets",
        kind: "ADDRESS . inet_proto . inet_service",
        place: "TARGETS_PLACE",
    },
    Part {
        name: "own_ports",
        head: "set own_ports",
        kind: "ADDRESS . inet_service",
        place: "OWN_PORTS_PLACE",
    },
    Part { name: "vips", head: "map vips", kind: "ADDRESS : verdict", place: "VIPS_PLACE" },
    Part {
        name: "published",
        head: "map published",
        kind: "inet_proto . inet_service : verdict",
        place: "PUBLISHED_PLACE",
    },
    Part {
        name: "published_at",
        head: "map published_at",
        kind: "ADDRESS . inet_proto . inet_service : verdict",
        place: "PUBLISHED_AT_PLACE",
    },
    Part {
        name: "at_home",
        head: "set at_home",
        kind: "ipv4_addr . ADDRESS",
        place: "AT_HOME_PLACE",
    },
    Part {
        name: "unheard",
        head: "set unheard",
        kind: "ether_addr . ADDRESS",
        place: "UNHEARD_PLACE",
    },
    Part { name: "crowding", head: "set crowding", kind: "ADDRESS", place: "CROWDING_PLACE" },
    Part {
        name: "refused",
        head: "set refused",
        kind: "inet_proto . inet_service",
        place: "REFUSED_PLACE",
    },
    Part {
        name: "refused_at",
        head: "set refused_at",
        kind: "ADDRESS . inet_proto . inet_service",
        place: "REFUSED_AT_PLACE",
    },
];

/// Encodes an address as an element of [`OWN`].
pub(crate) fn own_key(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => [address.octets(), address.octets()].concat(),
        IpAddr::V6(address) => [address.octets(), address.octets()].concat(),
    }
}

impl Table {
    fn script(&self) -> String {
        let own: Vec<String> =
            self.own.iter().map(|address| format!("{address} . {address}")).collect();
        let mut text = self.frame.clone();
        let mut put = |place: &str, head: &str, kind: &str, elements: &[String]| {
            let mut set_text = String::new();
            set(&mut set_text, head, &self.family.words(kind), elements);
            text = text.replace(place, &set_text);
        };
        put(OWN_PLACE, &format!("set {OWN}"), "ADDRESS . ADDRESS", &own);
        for (part, elements) in PARTS.iter().zip(&self.parts) {
            put(part.place, part.head, part.kind, elements);
        }
        let chain =
            |(name, rule): &(String, String)| format!("  chain {name} {{\n    {rule}\n  }}\n");
        let chains: String = self.chains.iter().map(chain).collect();
        text.replace(CHAINS_PLACE, &chains)
    }

    /// Returns a script with only the differences from `before`, or `None` if the static text
    /// differs.
    fn change_from(&self, before: &Self) -> Option<String> {
        if self.frame != before.frame {
            return None;
        }
        let table = &self.table;
        let (old, new): (BTreeMap<_, _>, BTreeMap<_, _>) = (
            before.chains.iter().map(|(name, rule)| (name, rule)).collect(),
            self.chains.iter().map(|(name, rule)| (name, rule)).collect(),
        );
        let mut text = String::new();
        for (name, rule) in &new {
            match old.get(name) {
                Some(same) if same == rule => continue,
                Some(_) => text.push_str(&format!("flush chain {table} {name}\n")),
                None => text.push_str(&format!("add chain {table} {name}\n")),
            }
            text.push_str(&format!("add rule {table} {name} {rule}\n"));
        }
        for (part, (old, new)) in PARTS.iter().zip(before.parts.iter().zip(&self.parts)) {
            let (old, new): (BTreeSet<_>, BTreeSet<_>) =
                (old.iter().collect(), new.iter().collect());
            let mut change = |verb: &str, elements: Vec<&str>| {
                if !elements.is_empty() {
                    let (name, elements) = (part.name, elements.join(", "));
                    text.push_str(&format!("{verb} element {table} {name} {{ {elements} }}\n"));
                }
            };
            change("delete", old.difference(&new).map(|one| one.as_str()).collect());
            change("add", new.difference(&old).map(|one| one.as_str()).collect());
        }
        for name in old.keys().filter(|name| !new.contains_key(*name)) {
            text.push_str(&format!("flush chain {table} {name}\ndelete chain {table} {name}\n"));
        }
        Some(text)
    }
}

fn table(names: &Names, view: &View) -> Table {
    let family = view.family;
    let table = family.words(&format!("FAMILY {}", names.table()));
    if view.networks.is_empty() {
        let frame = family.words(&guard(names, view, &table));
        let (chains, own) = Default::default();
        let mut parts = <[Vec<String>; PARTS.len()]>::default();
        if family == Family::V6 {
            let [.., all, at_one] = &mut parts;
            (*all, *at_one) = refused(view);
        }
        return Table { family, table, frame, chains, parts, own };
    }
    let anchor = names.anchor();
    let each = |text: &dyn Fn(&Range) -> String| view.networks.iter().map(text).collect::<Vec<_>>();
    let subnets = each(&|network| network.subnet.to_string());
    let same = each(&|Range { subnet, .. }| format!("{subnet} . {subnet}"));
    let internal = view.networks.iter().filter(|network| network.internal);
    let internal: Vec<String> = internal.map(|network| network.subnet.to_string()).collect();
    let gateways = each(&|network| network.gateway.to_string());
    let answering = view.networks.iter().filter_map(|one| Some((one.gateway, one.dns?)));
    let dns = answering.map(|(gateway, port)| format!("{gateway} : {gateway} . {port}"));
    let gateway_of = each(&|Range { subnet, gateway, .. }| format!("{subnet} : {gateway}"));
    let balance = Balance::of(view);

    let mut text = format!("table {table} {{}}\ndelete table {table}\ntable {table} {{\n");
    set(&mut text, "set subnets", "ADDRESS; flags interval", &subnets);
    set(&mut text, "set same_network", "ADDRESS . ADDRESS; flags interval", &same);
    set(&mut text, "set internal", "ADDRESS; flags interval", &internal);
    set(&mut text, "set gateways", "ADDRESS", &gateways);
    text.push_str(OWN_PLACE);
    set(&mut text, "map dns", "ADDRESS : ADDRESS . inet_service", &dns.collect::<Vec<_>>());
    set(&mut text, "map gateway_of", "ADDRESS : ADDRESS; flags interval", &gateway_of);
    let strangers = closed(&mut text, &view.closed);
    text.push_str(CHAINS_PLACE);
    let [
        led,
        targets,
        own_ports,
        vips,
        published,
        published_at,
        at_home,
        unheard,
        crowding,
        refused,
        refused_at,
    ] = PARTS;
    let places =
        [&led, &own_ports, &vips, &published, &published_at, &crowding, &refused, &refused_at];
    places.iter().for_each(|part| text.push_str(part.place));
    let (mut homes, mut newcomers) = (Vec::new(), Vec::new());
    let mut chains = CHAINS.to_owned() + IDLE_PORTS + ARRIVING;
    let (mut from_nodes, mut between_nodes, mut wrapped_by_others) = ("", "", "");
    let (mut told_apart, mut wrapped_in, mut wrapped_out, mut from_hosts) = ("", "", "", "");
    let wrapped_here = match family {
        Family::V4 => WRAPPED_BY_CONTAINERS,
        Family::V6 => "",
    };
    if family == Family::V4 {
        chains.push_str(WRAPPED_BY_PROGRAMS);
    }
    let mut own_address = String::new();
    if let Some(others) = &view.others {
        homes = nodes(&mut text, others, at_home.place);
        let shared = view.networks.iter().filter(|network| network.is_shared);
        let shared: Vec<String> = shared.map(|network| network.subnet.to_string()).collect();
        set(&mut text, "set shared", "ADDRESS; flags interval", &shared);
        chains.push_str(OVERLAY);
        if family == Family::V4 {
            chains.push_str(OVERLAY_V4);
            between_nodes = if others.are_heard { BETWEEN_NODES } else { NOT_HEARD };
            (wrapped_by_others, from_hosts) = (WRAPPED_BY_OTHERS, FROM_HOSTS);
            (wrapped_in, wrapped_out) = (WRAPPED_IN, WRAPPED_OUT);
        }
        told_apart = TOLD_APART;
        from_nodes = FROM_NODES;
        text.push_str(unheard.place);
        let by_sender = |(node, new): &_| format!("{} . {new}", sender(*node));
        newcomers.extend(others.unheard.iter().map(by_sender));
        text.push_str(targets.place);
        own_address = others.own.to_string();
    }
    let (neighbours, no_address, authenticated) = match family {
        Family::V4 => ("", UNSPECIFIED, ""),
        Family::V6 => (NEIGHBOURS, NOT_LINK_LOCAL, AUTHENTICATED),
    };
    let chains = chains
        .replace("    RESTRICT_HOST_FORWARDING\n", strangers)
        .replace("    WRAPPED_BY_CONTAINERS\n", wrapped_here)
        .replace("    WRAPPED_BY_OTHERS\n", wrapped_by_others)
        .replace("    STRANGE_ERRORS\n", STRANGE_ERRORS)
        .replace("    BACK_TO_NODES\n", view.others.as_ref().map_or("", |_| BACK_TO_NODES))
        .replace("    FROM_HOSTS\n", from_hosts)
        .replace("    FROM_NODES\n", from_nodes)
        .replace("    NOT_FOR_THE_HOST\n", view.others.as_ref().map_or("", |_| NOT_FOR_THE_HOST))
        .replace("    TOLD_APART\n", told_apart)
        .replace("    WRAPPED_IN\n", wrapped_in)
        .replace("    WRAPPED_OUT\n", wrapped_out)
        .replace("    AUTHENTICATED\n", authenticated)
        .replace("    NEIGHBOURS\n", neighbours)
        .replace("    BETWEEN_NODES\n", between_nodes)
        .replace("    WITHOUT_NAMES\n", &without_names(view))
        .replace("NO_ADDRESS", no_address)
        .replace("AGREED", &AGREED.to_string())
        .replace(
            "EPHEMERAL",
            &format!("{}-{}", view.source_ports.possible.start(), view.source_ports.possible.end()),
        )
        .replace("ANCHOR", &anchor)
        .replace("VETHS", &names.veths())
        .replace("OVERLAY_DEVICE", &names.overlay())
        .replace("OWN_ADDRESS", &own_address)
        .replace("OVERLAY_HEADER", &format!("{:#x}{:08x}", overlay::HEADER[0], overlay::HEADER[1]))
        .replace("OVERLAY_PORT", &overlay::PORT.to_string())
        .replace("SENT_BY_A_PROGRAM", SENT_BY_A_PROGRAM)
        .replace("WRAPPED", &format!("{:#x}", marks::WRAPPED))
        .replace("MARKED", &format!("{:#x}", marks::MARK))
        .replace("MASK", &format!("{:#x}", marks::MARK_MASK));
    text.push_str(&chains);
    text.push_str("}\n");
    let frame = family.words(&text);
    let Balance { mut chains, vips, published, published_at } = balance;
    let SourcePorts { range, own, .. } = &view.source_ports;
    let leave = format!(
        "meta l4proto {{ tcp, udp, sctp }} masquerade to :{}-{}",
        range.start(),
        range.end()
    );
    chains.push(("source_ports".to_owned(), leave));
    let own_ports = own.iter().map(|(address, port)| format!("{address} . {port}")).collect();
    let crowding = view.crowding.iter().map(ToString::to_string).collect();
    let (refused, refused_at) = self::refused(view);
    let targets =
        view.targets.iter().map(|(at, protocol, port)| format!("{at} . {protocol} . {port}"));
    let parts = [
        view.led_ports().iter().map(|(protocol, port)| format!("{protocol} . {port}")).collect(),
        targets.collect(),
        own_ports,
        vips,
        published,
        published_at,
        homes,
        newcomers,
        crowding,
        refused,
        refused_at,
    ];
    Table { family, table, frame, chains, parts, own: view.own.clone() }
}

/// Returns the set elements for ports without endpoints: those on all addresses, and those on a
/// specific address.
fn refused(view: &View) -> (Vec<String>, Vec<String>) {
    let (mut all, mut at_one) = (Vec::new(), Vec::new());
    for (protocol, port, at) in &view.refused {
        match at {
            None => all.push(format!("{protocol} . {port}")),
            Some(at) => at_one.push(format!("{at} . {protocol} . {port}")),
        }
    }
    (all, at_one)
}

/// Returns rules that reject DNS queries on gateways without an embedded DNS listener. They would
/// otherwise reach whatever has bound port 53 on the host, possibly a container.
fn without_names(view: &View) -> String {
    let silent = view.networks.iter().filter(|one| one.dns.is_none());
    let rule = |Range { gateway, .. }: &Range| {
        format!("    FAMILY daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 reject\n")
    };
    silent.map(rule).collect()
}

impl Family {
    /// Expands the family-specific placeholders in a rule template.
    pub(crate) fn words(self, text: &str) -> String {
        let (family, address, unreachable, echo) = match self {
            Self::V4 => ("ip", "ipv4_addr", "icmp type host-unreachable", "icmp type echo-request"),
            Self::V6 => {
                ("ip6", "ipv6_addr", "icmpv6 type addr-unreachable", "icmpv6 type echo-request")
            }
        };
        let trouble = match self {
            Self::V4 => {
                "icmp type { destination-unreachable, redirect, time-exceeded, parameter-problem }"
            }
            Self::V6 => {
                "icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, parameter-problem, \
                 nd-redirect }"
            }
        };
        text.replace("FAMILY", family)
            .replace("ADDRESS", address)
            .replace("UNREACHABLE", unreachable)
            .replace("TROUBLE", trouble)
            .replace("ECHO", echo)
    }
}

/// Returns the table for a family that no network uses. It only protects this node and its peers.
fn guard(names: &Names, view: &View, table: &str) -> String {
    let mut text = format!("table {table} {{}}\ndelete table {table}\ntable {table} {{\n");
    if view.family == Family::V6 {
        let [.., refused, refused_at] = PARTS;
        [refused, refused_at].iter().for_each(|part| text.push_str(part.place));
        text.push_str(NO_IPV6);
        text.push_str(IDLE_PORTS);
    }
    let strangers = closed(&mut text, &view.closed);
    if !strangers.is_empty() {
        text.push_str(
            "  chain forward {\n    type filter hook forward priority filter; policy accept;\n",
        );
        text.push_str(strangers);
        text.push_str("  }\n");
    }
    if view.family == Family::V4 && view.has_peers() {
        text.push_str(&WRAPPED_BY_PROGRAMS.replace("    WRAPPED_OUT\n", ""));
    }
    text.push_str("}\n");
    text.replace("VETHS", &names.veths())
        .replace("OVERLAY_DEVICE", &names.overlay())
        .replace("OVERLAY_PORT", &overlay::PORT.to_string())
        .replace("SENT_BY_A_PROGRAM", SENT_BY_A_PROGRAM)
        .replace("WRAPPED", &format!("{:#x}", marks::WRAPPED))
}

/// Appends the sets of interfaces that had forwarding disabled before the engine enabled it.
/// Returns the rules that keep them from forwarding.
fn closed(text: &mut String, devices: &[Device]) -> &'static str {
    if devices.is_empty() {
        return "";
    }
    let names = devices.iter().map(|device| format!("\"{}\"", device.name));
    set(text, "set closed", "ifname", &names.collect::<Vec<_>>());
    let bridges = devices.iter().filter(|device| device.is_bridge);
    let bridges = bridges.map(|Device { name, .. }| format!("\"{name}\" . \"{name}\""));
    set(text, "set bridges", "ifname . ifname", &bridges.collect::<Vec<_>>());
    STRANGERS
}

/// Appends the peer set and the mark and zone maps. Returns the `node . container` elements for
/// remote containers.
fn nodes(text: &mut String, others: &Others, place: &str) -> Vec<String> {
    let peers: Vec<String> = others.marks.iter().map(|(peer, _)| peer.to_string()).collect();
    let by_sender = |value: fn(u32) -> String| -> Vec<String> {
        let element =
            |(peer, mark): &(Ipv4Addr, u32)| format!("{} : {}", sender(*peer), value(*mark));
        others.marks.iter().map(element).collect()
    };
    set(text, "set peers", "ipv4_addr", &peers);
    text.push_str(place);
    set(text, "map senders", "ether_addr : mark", &by_sender(|mark| format!("{mark:#x}")));
    let zones = by_sender(|mark| marks::zone(mark).to_string());
    // The zone type has no name in nft, so use `typeof`.
    set_of(text, "map zones", "typeof ether saddr : ct zone", &zones);
    others.homes.iter().map(|(address, node)| format!("{node} . {address}")).collect()
}

fn set(text: &mut String, head: &str, kind: &str, elements: &[String]) {
    set_of(text, head, &format!("type {kind};"), elements);
}

fn set_of(text: &mut String, head: &str, kind: &str, elements: &[String]) {
    let _ = write!(text, "  {head} {{\n    {kind}\n");
    if !elements.is_empty() {
        let _ = writeln!(text, "    elements = {{ {} }}", elements.join(", "));
    }
    text.push_str("  }\n");
}

#[cfg(test)]
mod tests;
