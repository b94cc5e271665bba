//! Generates the nftables script for a [`FirewallModel`]. Lookups use sets and maps, so the
//! per-packet cost does not grow with the number of services.

mod chains;
mod cloud_metadata;
mod load_balance;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use crate::model::DOCKER_RESOLVER;
use crate::model::conntrack_marks;
use crate::model::firewall::{Device, Family, FirewallModel, OverlayPeers, Subnet};
use crate::model::masquerade::{SYN_ACK_LABEL, SourcePorts};
use crate::model::name::{InstanceNames, node_mac};
use crate::overlay;
use chains::{
    ANTISPOOF, BLOCK_CONTAINER_VXLAN, BLOCK_HOST_VXLAN, BLOCK_RELAYED_VXLAN, CHAINS,
    DROP_FORGED_ICMP, DROP_OVERLAY_TRANSIT, DROP_VXLAN, FROM_HOSTS, FROM_LOCAL_PROCESS, FROM_NODES,
    IDLE_PORTS, NEIGHBOURS, NO_IPV6, NOT_LINK_LOCAL, OVERLAY, OVERLAY_V4, PEER_ZONES,
    REJECT_OVERLAY_TO_HOST, RESTRICT_HOST_FORWARDING, TUNNEL_OUTPUT, UNSPECIFIED,
    UNTRACK_AUTH_HEADER, UNTRACK_VXLAN_IN, VXLAN_FROM_PEERS,
};
use load_balance::Balance;

/// The nftables ruleset, with one table per address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) tables: Vec<Table>,
}

impl Rules {
    pub(crate) fn new(names: &InstanceNames, views: &[FirewallModel]) -> Self {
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
    template: String,
    /// Dynamic chains, as (name, rules), with one rule per line.
    chains: Vec<(String, String)>,
    /// Elements of each set or map in [`DYNAMIC_SETS`], in the same order.
    parts: [Vec<String>; DYNAMIC_SETS.len()],
    /// Addresses of local containers.
    pub(crate) own: BTreeSet<IpAddr>,
}

/// Name of the set that pairs each local container address with itself, to detect hairpin
/// connections.
pub(crate) const HAIRPIN_SET: &str = "hairpin";
/// Template placeholders for the hairpin set and the dynamic chains.
const HAIRPIN_PLACEHOLDER: &str = "HAIRPIN_PLACE";
const CHAINS_PLACEHOLDER: &str = "CHAINS_PLACE";

/// A set or map whose elements are updated incrementally.
struct DynamicSet {
    name: &'static str,
    head: &'static str,
    kind: &'static str,
    /// Placeholder in the table template.
    placeholder: &'static str,
}

const DYNAMIC_SETS: [DynamicSet; 12] = [
    DynamicSet {
        name: "http_backends",
        head: "set http_backends",
        kind: "ADDRESS . inet_service",
        placeholder: "HTTP_BACKENDS_PLACE",
    },
    DynamicSet {
        name: "dnat_ports",
        head: "set dnat_ports",
        kind: "inet_proto . inet_service",
        placeholder: "DNAT_PORTS_PLACE",
    },
    DynamicSet {
        name: "targets",
        head: "set targets",
        kind: "ADDRESS . inet_proto . inet_service",
        placeholder: "TARGETS_PLACE",
    },
    DynamicSet {
        name: "preserved_ports",
        head: "set preserved_ports",
        kind: "ADDRESS . inet_service",
        placeholder: "PRESERVED_PORTS_PLACE",
    },
    DynamicSet {
        name: "vips",
        head: "map vips",
        kind: "ADDRESS : verdict",
        placeholder: "VIPS_PLACE",
    },
    DynamicSet {
        name: "published",
        head: "map published",
        kind: "inet_proto . inet_service : verdict",
        placeholder: "PUBLISHED_PLACE",
    },
    DynamicSet {
        name: "published_at",
        head: "map published_at",
        kind: "ADDRESS . inet_proto . inet_service : verdict",
        placeholder: "PUBLISHED_AT_PLACE",
    },
    DynamicSet {
        name: "peer_containers",
        head: "set peer_containers",
        kind: "ipv4_addr . ADDRESS",
        placeholder: "PEER_CONTAINERS_PLACE",
    },
    DynamicSet {
        name: "stale_endpoints",
        head: "set stale_endpoints",
        kind: "ether_addr . ADDRESS",
        placeholder: "STALE_ENDPOINTS_PLACE",
    },
    DynamicSet {
        name: "throttled",
        head: "set throttled",
        kind: "ADDRESS",
        placeholder: "THROTTLED_PLACE",
    },
    DynamicSet {
        name: "refused",
        head: "set refused",
        kind: "inet_proto . inet_service",
        placeholder: "REFUSED_PLACE",
    },
    DynamicSet {
        name: "refused_at",
        head: "set refused_at",
        kind: "ADDRESS . inet_proto . inet_service",
        placeholder: "REFUSED_AT_PLACE",
    },
];

/// Encodes an address as an element of [`HAIRPIN_SET`].
pub(crate) fn hairpin_key(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => [address.octets(), address.octets()].concat(),
        IpAddr::V6(address) => [address.octets(), address.octets()].concat(),
    }
}

impl Table {
    fn script(&self) -> String {
        let own: Vec<String> =
            self.own.iter().map(|address| format!("{address} . {address}")).collect();
        let mut text = self.template.clone();
        let mut put = |placeholder: &str, head: &str, kind: &str, elements: &[String]| {
            let mut set_text = String::new();
            set(&mut set_text, head, &self.family.expand(kind), elements);
            text = text.replace(placeholder, &set_text);
        };
        put(HAIRPIN_PLACEHOLDER, &format!("set {HAIRPIN_SET}"), "ADDRESS . ADDRESS", &own);
        for (part, elements) in DYNAMIC_SETS.iter().zip(&self.parts) {
            put(part.placeholder, part.head, part.kind, elements);
        }
        let chain = |(name, rules): &(String, String)| {
            let rules: String = rules.lines().map(|rule| format!("    {rule}\n")).collect();
            format!("  chain {name} {{\n{rules}  }}\n")
        };
        let chains: String = self.chains.iter().map(chain).collect();
        text.replace(CHAINS_PLACEHOLDER, &chains)
    }

    /// Returns a script with only the differences from `before`, or `None` if the static text
    /// differs.
    fn change_from(&self, before: &Self) -> Option<String> {
        if self.template != before.template {
            return None;
        }
        let table = &self.table;
        let (old, new): (BTreeMap<_, _>, BTreeMap<_, _>) = (
            before.chains.iter().map(|(name, rule)| (name, rule)).collect(),
            self.chains.iter().map(|(name, rule)| (name, rule)).collect(),
        );
        let mut text = String::new();
        // Create all chains first, because rules can jump to them.
        let mut rules = String::new();
        for (name, rule) in &new {
            match old.get(name) {
                Some(same) if same == rule => continue,
                Some(_) => text.push_str(&format!("flush chain {table} {name}\n")),
                None => text.push_str(&format!("add chain {table} {name}\n")),
            }
            rules.extend(rule.lines().map(|rule| format!("add rule {table} {name} {rule}\n")));
        }
        text.push_str(&rules);
        for (part, (old, new)) in DYNAMIC_SETS.iter().zip(before.parts.iter().zip(&self.parts)) {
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

fn table(names: &InstanceNames, view: &FirewallModel) -> Table {
    let family = view.family;
    let table = family.expand(&format!("FAMILY {}", names.table()));
    if !view.is_in_use() {
        let template = family.expand(&minimal_table(names, view, &table));
        let (chains, own) = Default::default();
        let mut parts = <[Vec<String>; DYNAMIC_SETS.len()]>::default();
        if family == Family::V6 {
            let [.., all, at_one] = &mut parts;
            (*all, *at_one) = refused(view);
        }
        return Table { family, table, template, chains, parts, own };
    }
    let anchor = names.anchor();
    let each =
        |text: &dyn Fn(&Subnet) -> String| view.networks.iter().map(text).collect::<Vec<_>>();
    let subnets = each(&|network| network.subnet.to_string());
    let same = each(&|Subnet { subnet, .. }| format!("{subnet} . {subnet}"));
    let internal = view.networks.iter().filter(|network| network.internal);
    let internal: Vec<String> = internal.map(|network| network.subnet.to_string()).collect();
    let gateways = each(&|network| network.gateway.to_string());
    let with_dns = view.networks.iter().filter_map(|one| Some((one.gateway, one.dns?)));
    let dns = with_dns.map(|(gateway, port)| format!("{gateway} : {gateway} . {port}"));
    let gateway_of = each(&|Subnet { subnet, gateway, .. }| format!("{subnet} : {gateway}"));
    let balance = Balance::from_view(view);

    let mut text = format!("table {table} {{}}\ndelete table {table}\ntable {table} {{\n");
    set(&mut text, "set subnets", "ADDRESS; flags interval", &subnets);
    set(&mut text, "set same_network", "ADDRESS . ADDRESS; flags interval", &same);
    set(&mut text, "set internal", "ADDRESS; flags interval", &internal);
    set(&mut text, "set gateways", "ADDRESS", &gateways);
    text.push_str(HAIRPIN_PLACEHOLDER);
    set(&mut text, "map dns", "ADDRESS : ADDRESS . inet_service", &dns.collect::<Vec<_>>());
    set(&mut text, "map gateway_of", "ADDRESS : ADDRESS; flags interval", &gateway_of);
    let restricted = restricted_sets(&mut text, &view.restricted_devices);
    let docker_resolver = docker_resolver(&mut text, view);
    text.push_str(CHAINS_PLACEHOLDER);
    let [
        _,
        forwarded,
        targets,
        preserved_ports,
        vips,
        published,
        published_at,
        peer_containers,
        stale,
        throttled,
        refused,
        refused_at,
    ] = DYNAMIC_SETS;
    let sets = [
        &forwarded,
        &preserved_ports,
        &vips,
        &published,
        &published_at,
        &throttled,
        &refused,
        &refused_at,
    ];
    sets.iter().for_each(|part| text.push_str(part.placeholder));
    let (mut peer_elements, mut stale_elements) = (Vec::new(), Vec::new());
    let mut chains = CHAINS.to_owned() + IDLE_PORTS + ANTISPOOF;
    let (mut from_nodes, mut between_nodes, mut relayed_vxlan) = ("", "", "");
    let (mut peer_zones, mut vxlan_in, mut vxlan_out, mut from_hosts) = ("", "", "", "");
    let container_vxlan = match family {
        Family::V4 => BLOCK_CONTAINER_VXLAN,
        Family::V6 => "",
    };
    if family == Family::V4 {
        chains.push_str(BLOCK_HOST_VXLAN);
    }
    let mut own_address = String::new();
    let node_ip = view.peers.as_ref().and_then(|others| others.overlay_address);
    let with_node_ip = |rules: &'static str| node_ip.map_or("", |_| rules);
    if let Some(others) = &view.peers {
        peer_elements = nodes(&mut text, others, peer_containers.placeholder);
        let shared = view.networks.iter().filter(|network| network.is_shared);
        let shared: Vec<String> = shared.map(|network| network.subnet.to_string()).collect();
        set(&mut text, "set overlay_subnets", "ADDRESS; flags interval", &shared);
        chains.push_str(OVERLAY);
        if node_ip.is_some() {
            let old: Vec<String> = others.old_peers.iter().map(ToString::to_string).collect();
            set(&mut text, "set old_peers", "ipv4_addr", &old);
            chains.push_str(chains::NODE_ADDRESS);
        }
        if family == Family::V4 {
            chains.push_str(OVERLAY_V4);
            if let Some(private) = others.private_addr {
                chains.push_str(
                    &chains::PROBES_BEHIND_NAT.replace("PRIVATE_IP", &private.to_string()),
                );
            }
            between_nodes = if others.accept_vxlan { VXLAN_FROM_PEERS } else { DROP_VXLAN };
            (relayed_vxlan, from_hosts) = (BLOCK_RELAYED_VXLAN, FROM_HOSTS);
            (vxlan_in, vxlan_out) = (UNTRACK_VXLAN_IN, TUNNEL_OUTPUT);
        }
        peer_zones = PEER_ZONES;
        from_nodes = FROM_NODES;
        text.push_str(stale.placeholder);
        let by_sender = |(node, new): &_| format!("{} . {new}", node_mac(*node));
        stale_elements.extend(others.stale_endpoints.iter().map(by_sender));
        text.push_str(targets.placeholder);
        own_address = others.local_addr.to_string();
    }
    let (neighbours, no_address, authenticated) = match family {
        Family::V4 => ("", UNSPECIFIED, ""),
        Family::V6 => (NEIGHBOURS, NOT_LINK_LOCAL, UNTRACK_AUTH_HEADER),
    };
    let chains = chains
        .replace("    DOCKER_RESOLVER\n", &docker_resolver)
        .replace("LOOPBACK", family.loopback())
        .replace("    RESTRICT_HOST_FORWARDING\n", restricted)
        .replace("    BLOCK_CONTAINER_VXLAN\n", container_vxlan)
        .replace("    BLOCK_RELAYED_VXLAN\n", relayed_vxlan)
        .replace("    DROP_FORGED_ICMP\n", DROP_FORGED_ICMP)
        .replace(
            "    DROP_OVERLAY_TRANSIT\n",
            view.peers.as_ref().map_or("", |_| DROP_OVERLAY_TRANSIT),
        )
        .replace("    FROM_HOSTS\n", from_hosts)
        .replace("    FROM_NODES\n", from_nodes)
        .replace(
            "    REJECT_OVERLAY_TO_HOST\n",
            view.peers.as_ref().map_or("", |_| REJECT_OVERLAY_TO_HOST),
        )
        .replace("    PEER_ZONES\n", peer_zones)
        .replace("    UNTRACK_VXLAN_IN\n", vxlan_in)
        .replace("    TUNNEL_OUTPUT\n", vxlan_out)
        .replace("    UNTRACK_AUTH_HEADER\n", authenticated)
        .replace("    NEIGHBOURS\n", neighbours)
        .replace("    BETWEEN_NODES\n", between_nodes)
        .replace("    REJECT_DNS\n", &reject_dns_rules(view))
        .replace("    CLEAR_MARKS\n", view.peers.as_ref().map_or("", |_| chains::CLEAR_MARKS))
        .replace("    PROTECT_NODE\n", with_node_ip(chains::PROTECT_NODE))
        .replace("    TO_THIS_NODE\n", with_node_ip(chains::TO_THIS_NODE))
        .replace("    CHECK_NODE_SOURCE\n", with_node_ip(chains::CHECK_NODE_SOURCE))
        .replace("    SNAT_HOST_PROCESSES\n", with_node_ip(chains::SNAT_HOST_PROCESSES))
        .replace("NODE_IP", &node_ip.map(|ip| ip.to_string()).unwrap_or_default())
        .replace("NODE_SUBNET", &shoal_proto::net::NODE_SUBNET.to_string())
        .replace("FILTERED_CLASS", &conntrack_marks::filtered_class())
        .replace("UNFILTERED_MARK", &format!("{:#x}", conntrack_marks::UNFILTERED_MARK))
        .replace("UNFILTERED_MASK", &format!("{:#x}", conntrack_marks::UNFILTERED_MASK))
        .replace("VERIFIED_MARK", &format!("{:#x}", conntrack_marks::VERIFIED_MARK))
        .replace("HOST_BITS", &format!("{:#x}", !conntrack_marks::MARK_MASK))
        .replace("NO_ADDRESS", no_address)
        .replace("SYN_ACK_LABEL", &SYN_ACK_LABEL.to_string())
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
        .replace("WIREGUARD_PORT", &shoal_proto::net::WIREGUARD_PORT.to_string())
        .replace("FROM_LOCAL_PROCESS", FROM_LOCAL_PROCESS)
        .replace("ENCAPSULATED_MARK", &format!("{:#x}", conntrack_marks::ENCAPSULATED_MARK))
        .replace("MARKED", &format!("{:#x}", conntrack_marks::MARK))
        .replace("MASK", &format!("{:#x}", conntrack_marks::MARK_MASK));
    text.push_str(&chains);
    cloud_metadata::append(&mut text, names, view);
    confine_ingress_proxy(&mut text, view);
    text.push_str("}\n");
    let template = family.expand(&text);
    let Balance { mut chains, vips, published, published_at, ranges, unbound_ranges } = balance;
    let SourcePorts { range, preserved: own, .. } = &view.source_ports;
    let leave = format!(
        "meta l4proto {{ tcp, udp, sctp }} masquerade to :{}-{}",
        range.start(),
        range.end()
    );
    let (own, own_ranges): (Vec<_>, Vec<_>) =
        own.iter().copied().partition(|(_, ports)| ports.is_single());
    let own_ranges = own_ranges.iter().map(|(address, ports)| {
        format!("FAMILY saddr {address} udp sport {ports} masquerade to :udp sport")
    });
    let (targets, target_ranges): (Vec<_>, Vec<_>) =
        view.targets.iter().copied().partition(|(_, _, ports)| ports.is_single());
    let target_ranges = target_ranges
        .iter()
        .map(|(at, protocol, ports)| format!("FAMILY daddr {at} {protocol} dport {ports} accept"));
    for (name, rules) in [
        ("port_ranges", ranges),
        ("unbound_ranges", unbound_ranges),
        ("target_ranges", target_ranges.collect()),
        ("source_ports", own_ranges.chain([leave]).collect()),
    ] {
        chains.push((name.to_owned(), family.expand(&rules.join("\n"))));
    }
    let preserved_ports = own.iter().map(|(address, port)| format!("{address} . {port}")).collect();
    let throttled = view.throttled.iter().map(ToString::to_string).collect();
    let (refused, refused_at) = self::refused(view);
    let targets = targets.iter().map(|(at, protocol, port)| format!("{at} . {protocol} . {port}"));
    let backends = view.http_backends.iter().flatten();
    let parts = [
        backends.map(|backend| format!("{} . {}", backend.ip(), backend.port())).collect(),
        view.forwarded_ports()
            .iter()
            .map(|(protocol, port)| format!("{protocol} . {port}"))
            .collect(),
        targets.collect(),
        preserved_ports,
        vips,
        published,
        published_at,
        peer_elements,
        stale_elements,
        throttled,
        refused,
        refused_at,
    ];
    Table { family, table, template, chains, parts, own: view.local_addresses.clone() }
}

/// Appends the set and chain that restrict the HTTP ingress proxy, if it runs.
fn confine_ingress_proxy(text: &mut String, view: &FirewallModel) {
    if view.http_backends.is_some() {
        let [backends, ..] = DYNAMIC_SETS;
        text.push_str(backends.placeholder);
        let group = shoal_proxy_process::INGRESS_PROXY_ID.to_string();
        text.push_str(&chains::INGRESS_PROXY.replace("PROXY_GROUP", &group));
    }
}

/// Returns the set elements for ports without endpoints: those on all addresses, and those on a
/// specific address.
fn refused(view: &FirewallModel) -> (Vec<String>, Vec<String>) {
    let (mut all, mut at_one) = (Vec::new(), Vec::new());
    for (protocol, port, at) in &view.refused {
        match at {
            None => all.push(format!("{protocol} . {port}")),
            Some(at) => at_one.push(format!("{at} . {protocol} . {port}")),
        }
    }
    (all, at_one)
}

/// Appends the map from each subnet to its DNS listener. Returns the rule that redirects queries for
/// Docker's resolver address there.
fn docker_resolver(text: &mut String, view: &FirewallModel) -> String {
    if view.family == Family::V6 {
        return String::new();
    }
    let element = |one: &Subnet| Some(format!("{} : {} . {}", one.subnet, one.gateway, one.dns?));
    let elements: Vec<String> = view.networks.iter().filter_map(element).collect();
    set(text, "map dns_of", "ADDRESS : ADDRESS . inet_service; flags interval", &elements);
    let query = "meta l4proto { tcp, udp } th dport 53";
    format!("    ip daddr {DOCKER_RESOLVER} {query} dnat ip to ip saddr map @dns_of\n")
}

/// Returns rules that reject DNS queries on gateways without an embedded DNS listener. They would
/// otherwise reach whatever has bound port 53 on the host, possibly a container.
fn reject_dns_rules(view: &FirewallModel) -> String {
    let without_dns = view.networks.iter().filter(|one| one.dns.is_none());
    let rule = |Subnet { gateway, .. }: &Subnet| {
        format!("    FAMILY daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 reject\n")
    };
    without_dns.map(rule).collect()
}

impl Family {
    /// Expands the family-specific placeholders in a rule template.
    pub(crate) fn expand(self, text: &str) -> String {
        let (family, address, unreachable, echo) = match self {
            Self::V4 => ("ip", "ipv4_addr", "icmp type host-unreachable", "icmp type echo-request"),
            Self::V6 => {
                ("ip6", "ipv6_addr", "icmpv6 type addr-unreachable", "icmpv6 type echo-request")
            }
        };
        let icmp_errors = match self {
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
            .replace("ICMP_ERRORS", icmp_errors)
            .replace("ECHO", echo)
    }
}

/// Returns the table for a family that is not in use. It only protects this node.
fn minimal_table(names: &InstanceNames, view: &FirewallModel, table: &str) -> String {
    let mut text = format!("table {table} {{}}\ndelete table {table}\ntable {table} {{\n");
    if view.family == Family::V6 {
        let [.., refused, refused_at] = DYNAMIC_SETS;
        [refused, refused_at].iter().for_each(|part| text.push_str(part.placeholder));
        text.push_str(NO_IPV6);
        text.push_str(IDLE_PORTS);
    }
    let restricted = restricted_sets(&mut text, &view.restricted_devices);
    if !restricted.is_empty() {
        text.push_str(
            "  chain forward {\n    type filter hook forward priority filter; policy accept;\n",
        );
        text.push_str(restricted);
        text.push_str("  }\n");
    }
    confine_ingress_proxy(&mut text, view);
    text.push_str("}\n");
    text.replace("VETHS", &names.veths()).replace("OVERLAY_DEVICE", &names.overlay())
}

/// Appends the sets of interfaces that had forwarding disabled before the engine enabled it.
/// Returns the rules that keep them from forwarding.
fn restricted_sets(text: &mut String, devices: &[Device]) -> &'static str {
    if devices.is_empty() {
        return "";
    }
    let names = devices.iter().map(|device| format!("\"{}\"", device.name));
    set(text, "set no_forward", "ifname", &names.collect::<Vec<_>>());
    let bridges = devices.iter().filter(|device| device.is_bridge);
    let bridges = bridges.map(|Device { name, .. }| format!("\"{name}\" . \"{name}\""));
    set(text, "set bridges", "ifname . ifname", &bridges.collect::<Vec<_>>());
    RESTRICT_HOST_FORWARDING
}

/// Appends the peer set and the mark and zone maps. Returns the `node . container` elements for
/// remote containers.
fn nodes(text: &mut String, others: &OverlayPeers, placeholder: &str) -> Vec<String> {
    let peers: Vec<String> = others.marks.iter().map(|(peer, _)| peer.to_string()).collect();
    let by_sender = |value: fn(u32) -> String| -> Vec<String> {
        let element =
            |(peer, mark): &(Ipv4Addr, u32)| format!("{} : {}", node_mac(*peer), value(*mark));
        others.marks.iter().map(element).collect()
    };
    set(text, "set peers", "ipv4_addr", &peers);
    text.push_str(placeholder);
    set(text, "map peer_marks", "ether_addr : mark", &by_sender(|mark| format!("{mark:#x}")));
    let zones = by_sender(|mark| conntrack_marks::zone(mark).to_string());
    // The zone type has no name in nft, so use `typeof`.
    set_of(text, "map peer_zones", "typeof ether saddr : ct zone", &zones);
    others.container_nodes.iter().map(|(address, node)| format!("{node} . {address}")).collect()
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
