//! From a [`View`] to the rules of one nftables table, as the text of one transaction. Lookups are by
//! map: what a packet costs does not grow with the number of services.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write as _};
use std::net::{IpAddr, Ipv4Addr};

use crate::name::{Names, hardware_address};
use crate::overlay;
use crate::sticky;
use crate::view::{Balanced, Device, Family, Front, Others, Range, View};

/// The rules of a table for each family of addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) tables: Vec<Table>,
}

impl Rules {
    pub(crate) fn new(names: &Names, views: &[View]) -> Self {
        Self { tables: views.iter().map(|view| table(names, view)).collect() }
    }

    /// Those of addresses that there are rules for.
    pub(crate) fn families(&self) -> Vec<Family> {
        self.tables.iter().map(|table| table.family).collect()
    }

    /// The text of one transaction that replaces what was there.
    pub(crate) fn script(&self) -> String {
        self.tables.iter().map(Table::script).collect()
    }

    /// The text of one transaction that makes these of `before`, but for the containers' addresses;
    /// none when whole tables have to be replaced.
    pub(crate) fn change_from(&self, before: &Self) -> Option<String> {
        if self.tables.len() != before.tables.len() {
            return None;
        }
        let pairs = self.tables.iter().zip(&before.tables);
        pairs.map(|(now, before)| now.change_from(before)).collect()
    }
}

/// A table's rules. What comes and goes with containers and endpoints is apart, so that it can change
/// alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) family: Family,
    /// The words for the family and the table.
    table: String,
    /// The table but for what follows.
    frame: String,
    /// Of one rule each: name and rule.
    chains: Vec<(String, String)>,
    /// Elements of the sets and maps of [`PARTS`], in their order.
    parts: [Vec<String>; PARTS.len()],
    /// The containers' addresses.
    pub(crate) own: BTreeSet<IpAddr>,
}

/// The set of pairs of a container's address with itself: who calls its own service.
pub(crate) const OWN: &str = "own";
/// Where in the frame that set, and the chains, belong.
const OWN_PLACE: &str = "OWN_PLACE";
const CHAINS_PLACE: &str = "CHAINS_PLACE";

/// A set or map whose elements change alone.
struct Part {
    name: &'static str,
    head: &'static str,
    kind: &'static str,
    /// Where in the frame it belongs.
    place: &'static str,
}

const PARTS: [Part; 7] = [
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

/// An element of [`OWN`].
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

    /// What it costs does not grow with the table.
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
    let [vips, published, published_at, at_home, crowding, refused, refused_at] = PARTS;
    let places = [&vips, &published, &published_at, &crowding, &refused, &refused_at];
    places.iter().for_each(|part| text.push_str(part.place));
    let mut homes = Vec::new();
    let mut chains = CHAINS.to_owned() + IDLE_PORTS + ARRIVING;
    let (mut from_nodes, mut between_nodes, mut wrapped_by_others) = ("", "", "");
    let (mut told_apart, mut wrapped_in, mut wrapped_out) = ("", "", "");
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
        chains.push_str(OVERLAY);
        if family == Family::V4 {
            chains.push_str(OVERLAY_V4);
            between_nodes = BETWEEN_NODES;
            wrapped_by_others = WRAPPED_BY_OTHERS;
            (wrapped_in, wrapped_out) = (WRAPPED_IN, WRAPPED_OUT);
        }
        (from_nodes, told_apart) = (FROM_NODES, TOLD_APART);
        own_address = others.own.to_string();
    }
    let (neighbours, link_local) = match family {
        Family::V4 => ("", ""),
        Family::V6 => (NEIGHBOURS, NOT_LINK_LOCAL),
    };
    let chains = chains
        .replace("    STRANGERS\n", strangers)
        .replace("    WRAPPED_BY_CONTAINERS\n", wrapped_here)
        .replace("    WRAPPED_BY_OTHERS\n", wrapped_by_others)
        .replace("    STRANGE_ERRORS\n", STRANGE_ERRORS)
        .replace("    FROM_NODES\n", from_nodes)
        .replace("    TOLD_APART\n", told_apart)
        .replace("    WRAPPED_IN\n", wrapped_in)
        .replace("    WRAPPED_OUT\n", wrapped_out)
        .replace("    NEIGHBOURS\n", neighbours)
        .replace("    BETWEEN_NODES\n", between_nodes)
        .replace("    WITHOUT_NAMES\n", &without_names(view))
        .replace("LINK_LOCAL", link_local)
        .replace("ANCHOR", &anchor)
        .replace("VETHS", &names.veths())
        .replace("OVERLAY_DEVICE", &names.overlay())
        .replace("OWN_ADDRESS", &own_address)
        .replace("OVERLAY_PORT", &overlay::PORT.to_string())
        .replace("SENT_BY_A_PROGRAM", SENT_BY_A_PROGRAM)
        .replace("WRAPPED", &format!("{:#x}", overlay::WRAPPED))
        .replace("MARKED", &format!("{:#x}", overlay::MARK))
        .replace("MASK", &format!("{:#x}", overlay::MARK_MASK));
    text.push_str(&chains);
    text.push_str("}\n");
    let frame = family.words(&text);
    let Balance { chains, vips, published, published_at } = balance;
    let crowding = view.crowding.iter().map(ToString::to_string).collect();
    let (refused, refused_at) = self::refused(view);
    let parts = [vips, published, published_at, homes, crowding, refused, refused_at];
    Table { family, table, frame, chains, parts, own: view.own.clone() }
}

/// Ports that lead nowhere: those at all addresses, and those at one.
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

/// Where nobody answers for the cluster, who has the host's own port for names is not asked either: it may be a container.
fn without_names(view: &View) -> String {
    let silent = view.networks.iter().filter(|one| one.dns.is_none());
    let rule = |Range { gateway, .. }: &Range| {
        format!("    FAMILY daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 reject\n")
    };
    silent.map(rule).collect()
}

impl Family {
    /// A text for a family: the rules of both are alike but for these words.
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

/// Where no network has the family: what guards the node, and other nodes from who is on this one.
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
        .replace("OVERLAY_PORT", &overlay::PORT.to_string())
        .replace("SENT_BY_A_PROGRAM", SENT_BY_A_PROGRAM)
        .replace("WRAPPED", &format!("{:#x}", overlay::WRAPPED))
}

/// Where no network has IPv6, containers send none: not by the addresses that each link has for itself
/// either, which the host answers at. Clients of published ports may.
const NO_IPV6: &str = r#"  chain no_ipv6 {
    type filter hook prerouting priority raw; policy accept;
    iifname "VETHS" drop
  }
  chain input {
    type filter hook input priority filter - 1; policy accept;
    goto idle_ports
  }
"#;

/// The proxy has published ports open, so that nobody takes them. Where one leads nowhere, clients are told so as by a
/// port that is closed, and not let in and dropped. What they have open already goes on.
const IDLE_PORTS: &str = r#"  chain idle_ports {
    tcp flags & (fin | syn | rst | ack) != syn accept
    meta l4proto . th dport @refused goto refuse
    FAMILY daddr . meta l4proto . th dport @refused_at goto refuse
  }
  chain refuse {
    meta l4proto tcp reject with tcp reset
    reject
  }
"#;

/// Devices that forwarded nothing before containers needed it; returns the rules that keep it so.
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

/// What is neither from nor to containers, and was not forwarded before there were any. What stays on a bridge
/// comes by here too, where the host has its frames filtered (br_netfilter).
const STRANGERS: &str = "    iifname . oifname @bridges accept
    iifname @closed oifname @closed drop\n";

/// What every table has. Established flows keep the translation that they began with. An internal network
/// has nothing of the node's but names: of what is translated, only questions for them lead to a gateway. What comes in is
/// looked at before other firewalls drop what they do not know: a port that leads nowhere is to say so beside them too.
const CHAINS: &str = r#"
  chain prerouting {
    type nat hook prerouting priority dstnat; policy accept;
    meta l4proto { tcp, udp } th dport 53 FAMILY saddr . FAMILY daddr @same_network dnat FAMILY to FAMILY daddr map @dns
    FAMILY saddr . FAMILY daddr @same_network FAMILY daddr vmap @vips
    fib daddr type local FAMILY daddr . meta l4proto . th dport vmap @published_at
    fib daddr type local meta l4proto . th dport vmap @published
  }
  chain output {
    type nat hook output priority -100; policy accept;
    FAMILY daddr vmap @vips
  }
  chain postrouting {
    type nat hook postrouting priority srcnat; policy accept;
    FAMILY saddr . FAMILY daddr @own snat FAMILY to FAMILY saddr map @gateway_of
    FAMILY saddr @subnets FAMILY daddr != @subnets masquerade
  }
  chain input {
    type filter hook input priority filter - 1; policy accept;
    BETWEEN_NODES
    STRANGE_ERRORS
    iifname "VETHS" TROUBLE ct state != { established, related } drop
    NEIGHBOURS
    ct state new FAMILY saddr @crowding drop
    FAMILY daddr @gateways iifname "lo" goto idle_ports
    FAMILY daddr @gateways FAMILY saddr . FAMILY daddr != @same_network drop
    WITHOUT_NAMES
    FAMILY saddr @internal goto from_internal
    goto idle_ports
  }
  chain from_internal {
    ct state established,related accept
    FAMILY daddr @gateways ct status dnat accept
    ECHO accept
    drop
  }
  chain forward {
    type filter hook forward priority filter; policy accept;
    WRAPPED_BY_CONTAINERS
    WRAPPED_BY_OTHERS
    ct state established accept
    STRANGE_ERRORS
    ct state related accept
    FAMILY saddr @crowding drop
    FAMILY daddr @crowding drop
    FROM_NODES
    oifname "ANCHOR" meta l4proto tcp reject with tcp reset
    oifname "ANCHOR" reject with UNREACHABLE
    FAMILY saddr @internal FAMILY saddr . FAMILY daddr != @same_network drop
    FAMILY daddr @subnets ct status dnat accept
    FAMILY saddr . FAMILY daddr @same_network accept
    FAMILY daddr @subnets drop
    FAMILY saddr @subnets accept
    STRANGERS
  }
"#;

/// Where there are other nodes. Connections from where this node has no way to by itself are marked with the one that
/// they came by, and their replies go back by it: clients outside, and containers that only that node knows. The mark
/// must not go on to the outer packet, which would follow it too. Each packet comes by here, most of them in vain: what
/// they differ in comes first.
const OVERLAY: &str = r#"
  chain mark_connections {
    type filter hook prerouting priority mangle; policy accept;
    ct state new iifname "OVERLAY_DEVICE" fib saddr . iif oif missing ct mark set ether saddr map @senders
    ct mark and MASK == MARKED ct direction reply iifname != "OVERLAY_DEVICE" meta mark set ct mark
  }
  chain clear_marks {
    type filter hook postrouting priority mangle; policy accept;
    oifname != "OVERLAY_DEVICE" accept
    meta mark set 0
    SENT_BY_A_PROGRAM meta mark set WRAPPED
  }
"#;

/// A client may use one port of its own for connections by two nodes, which would look the same here: those
/// of each node are a zone, and the container sees another port where two meet.
const TOLD_APART: &str = "    iifname \"OVERLAY_DEVICE\" FAMILY saddr != @subnets \
     ct original zone set ether saddr map @zones\n";

/// There is no such user; a packet without a socket has none at all, and matches nothing.
const SENT_BY_A_PROGRAM: &str = "meta skuid != 4294967295";

/// What is sent between nodes is IPv4, whatever it holds. A node that asks this one for what runs there
/// itself would take the reply as its own: it sees this one as its caller. Gateways are each node's: one
/// that calls a service's address, which is routed to them, is seen by its own. A node that tries the way is
/// answered by the same.
const OVERLAY_V4: &str = r#"  chain by_a_detour {
    type nat hook postrouting priority srcnat; policy accept;
    oifname "OVERLAY_DEVICE" FAMILY saddr . FAMILY daddr @at_home snat FAMILY to OWN_ADDRESS
    oifname "OVERLAY_DEVICE" FAMILY saddr @gateways snat FAMILY to OWN_ADDRESS
  }
  chain answer_back {
    type route hook output priority mangle; policy accept;
    icmp type echo-reply ct direction reply ct mark and MASK == MARKED meta mark set ct mark
  }
"#;

/// What is between nodes comes from them alone; there is much of it, so it comes first.
const BETWEEN_NODES: &str = "    udp dport OVERLAY_PORT FAMILY saddr @peers accept
    udp dport OVERLAY_PORT drop\n";

/// What is wrapped for another node is believed there, at each of its addresses and whether this one has anything
/// to send it or not: only the kernel of a node wraps, never who sends by it.
const WRAPPED_BY_CONTAINERS: &str =
    "    udp dport OVERLAY_PORT iifname \"VETHS\" FAMILY daddr != @subnets drop\n";
const WRAPPED_BY_PROGRAMS: &str = r#"
  chain not_wrapped {
    type filter hook output priority raw; policy accept;
    udp dport OVERLAY_PORT oifname != "lo" SENT_BY_A_PROGRAM meta mark != WRAPPED drop
    WRAPPED_OUT
  }
"#;
/// Packets that hold others are not tracked: those in them are.
const WRAPPED_OUT: &str = "    udp dport OVERLAY_PORT FAMILY daddr @peers notrack\n";

/// An ICMP error speaks of a connection, and is taken for a part of it: a container's only of one that it has
/// itself. Others would carry data out of internal networks, and end or slow down what is not theirs.
const STRANGE_ERRORS: &str = "    iifname \"VETHS\" ct state related \
     FAMILY saddr . ct original FAMILY saddr != @own FAMILY saddr . ct reply FAMILY saddr != @own drop\n";

/// The same by hosts that this one relays for.
const WRAPPED_BY_OTHERS: &str =
    "    udp dport OVERLAY_PORT FAMILY daddr @peers FAMILY saddr != @peers drop\n";

/// What another node has let pass.
const FROM_NODES: &str =
    "    iifname \"OVERLAY_DEVICE\" oifname != \"ANCHOR\" FAMILY daddr @subnets accept\n";

/// IPv6 asks with multicast packets from the containers' own addresses who has one (RFC 4861). There is
/// nothing else on the link to a container: by that address it would pass as nobody's.
const NEIGHBOURS: &str = "    \
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-solicit } accept
    iifname \"VETHS\" ip6 saddr { ::, fe80::/10 } drop\n";

/// Before connections are tracked. A container sends from its own addresses alone: IPv6 has no rp_filter, and a host may
/// have a loose one for all of its devices. Nor does a neighbour of the node send from a container's.
const ARRIVING: &str = r#"
  chain arriving {
    type filter hook prerouting priority raw; policy accept;
    iifname "VETHS" goto own_senders
    WRAPPED_IN
    TOLD_APART
    FAMILY saddr @subnets iifname != "OVERLAY_DEVICE" goto own_senders
  }
  chain own_senders {
    LINK_LOCALfib saddr . iif oif missing drop
  }
"#;
/// What other nodes have wrapped. They send it to the address that they know this one by; behind a translation it comes
/// to another.
const WRAPPED_IN: &str =
    "    udp dport OVERLAY_PORT FAMILY saddr @peers FAMILY daddr OWN_ADDRESS notrack accept
    udp dport OVERLAY_PORT FAMILY saddr @peers fib daddr type local notrack\n";
/// What each link has for itself.
const NOT_LINK_LOCAL: &str = "ip6 saddr != { ::, fe80::/10 } ";

/// The other nodes' addresses and the mark of each; returns what runs on each.
fn nodes(text: &mut String, others: &Others, place: &str) -> Vec<String> {
    let peers: Vec<String> = others.marks.iter().map(|(peer, _)| peer.to_string()).collect();
    let by_sender = |value: fn(u32) -> String| -> Vec<String> {
        let element = |(peer, mark): &(Ipv4Addr, u32)| {
            let mac = hardware_address(*peer).map(|byte| format!("{byte:02x}"));
            format!("{} : {}", mac.join(":"), value(*mark))
        };
        others.marks.iter().map(element).collect()
    };
    set(text, "set peers", "ipv4_addr", &peers);
    text.push_str(place);
    set(text, "map senders", "ether_addr : mark", &by_sender(|mark| format!("{mark:#x}")));
    let zones = by_sender(|mark| overlay::zone(mark).to_string());
    // A zone is of a type that has no name.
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

/// Chains that spread new connections evenly over endpoints, and the maps that lead to them.
#[derive(Default)]
struct Balance {
    /// Name and rule.
    chains: Vec<(String, String)>,
    vips: Vec<String>,
    published: Vec<String>,
    published_at: Vec<String>,
}

impl Balance {
    fn of(view: &View) -> Self {
        let mut balance = Self::default();
        let family = view.family.words("FAMILY");
        for Balanced { name, front, targets, sticky } in &view.balanced {
            let (map, key, rule) = match front {
                Front::Vip(vip) => {
                    let to = spread(&family, targets, *sticky);
                    (&mut balance.vips, vip.to_string(), format!("dnat {family} to {to}"))
                }
                Front::Port { address, protocol, published, target } => {
                    let targets: Vec<String> =
                        targets.iter().map(|address| format!("{address} . {target}")).collect();
                    let to = spread(&family, &targets, *sticky);
                    let rule = format!("meta l4proto {protocol} dnat {family} to {to}");
                    let key = format!("{protocol} . {published}");
                    match address {
                        None => (&mut balance.published, key, rule),
                        Some(at) => (&mut balance.published_at, format!("{at} . {key}"), rule),
                    }
                }
            };
            map.push(format!("{key} : goto {name}"));
            balance.chains.push((name.clone(), rule));
        }
        balance
    }
}

/// Buckets of clients at the least: the more, the more even.
const BUCKETS: usize = 128;
/// The same on all nodes.
const SEED: &str = "0x5a10";

/// Each new connection goes to the next target; or to the one that its client's address has.
fn spread(family: &str, targets: &[impl Display], sticky: bool) -> String {
    let (how, entries): (String, Vec<String>) = if sticky {
        let buckets = BUCKETS.max((4 * targets.len()).next_power_of_two());
        let bucket = |number| {
            let target = &targets[sticky::choose(number, targets)?];
            Some(format!("{number} : {target}"))
        };
        let how = format!("jhash {family} saddr mod {buckets} seed {SEED}");
        (how, (0..buckets).filter_map(bucket).collect())
    } else {
        let numbered = targets.iter().enumerate();
        let entries = numbered.map(|(number, target)| format!("{number} : {target}"));
        (format!("numgen inc mod {}", targets.len()), entries.collect())
    };
    format!("{how} map {{ {} }}", entries.join(", "))
}

#[cfg(test)]
mod tests;
