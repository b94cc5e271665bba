//! Generates the nftables script for a [`FirewallModel`]. Lookups use sets and maps, so the
//! per-packet cost does not grow with the number of services.

mod chains;
mod cloud_metadata;
mod load_balance;
mod mirrors;
mod offline;
mod pools;
mod port_ranges;
mod sets;
mod table;

use crate::model::DOCKER_RESOLVER;
use crate::model::conntrack_marks;
use crate::model::firewall::{Family, FirewallModel, Subnet};
use crate::model::masquerade::SYN_ACK_LABEL;
use crate::model::name::InstanceNames;
use crate::model::relay;
use crate::overlay;
use chains::{
    ANTISPOOF, BLOCK_CONTAINER_VXLAN, BLOCK_HOST_VXLAN, BLOCK_RELAYED_VXLAN, CHAINS,
    DROP_FORGED_ICMP, DROP_OVERLAY_TRANSIT, DROP_VXLAN, FROM_HOSTS, FROM_LOCAL_PROCESS, FROM_NODES,
    IDLE_PORTS, NEIGHBOURS, NO_IPV6, NOT_LINK_LOCAL, OVERLAY, OVERLAY_V4, PEER_ZONES,
    REJECT_OVERLAY_TO_HOST, RESTRICT_HOST_FORWARDING, TUNNEL_OUTPUT, UNSPECIFIED,
    UNTRACK_AUTH_HEADER, UNTRACK_VXLAN_IN, VXLAN_FROM_PEERS,
};
pub(crate) use table::Rules;

/// Returns the chains that change only when the table is replaced, with one rule per line.
fn static_chains(names: &InstanceNames, view: &FirewallModel) -> String {
    let family = view.family;
    if !view.is_in_use() {
        return family.expand(&minimal_chains(names, view));
    }

    let chains = select_chains(view);
    let chains = insert_optional_rules(&chains, view);
    let mut text = load_balance::CHAINS.to_owned();
    text.push_str(&insert_values(&chains, names, view));

    mirrors::append(&mut text, names, view);
    cloud_metadata::append(&mut text, names, view);
    offline::append(&mut text, view);
    confine_ingress_proxy(&mut text, view);
    family.expand(&text)
}

/// Concatenates the templates of the chains that `view` needs.
fn select_chains(view: &FirewallModel) -> String {
    let mut chains = CHAINS.to_owned() + IDLE_PORTS + ANTISPOOF;
    if view.family == Family::V4 {
        chains.push_str(BLOCK_HOST_VXLAN);
    }

    if let Some(peers) = &view.peers {
        chains.push_str(OVERLAY);
        if peers.overlay_address.is_some() {
            chains.push_str(chains::NODE_ADDRESS);
        }
        if view.family == Family::V4 {
            chains.push_str(OVERLAY_V4);
            if let Some(private) = peers.private_addr {
                chains.push_str(
                    &chains::PROBES_BEHIND_NAT.replace("PRIVATE_IP", &private.to_string()),
                );
            }
        }
    }
    chains
}

/// Replaces each placeholder line with its rules, or removes it if `view` does not need them.
fn insert_optional_rules(template: &str, view: &FirewallModel) -> String {
    let family = view.family;
    let peers = view.peers.as_ref();
    let ipv4_peers = peers.filter(|_| family == Family::V4);
    let node_ip = peers.and_then(|peers| peers.overlay_address);
    let with_peers = |rules: &'static str| peers.map_or("", |_| rules);
    let with_ipv4_peers = |rules: &'static str| ipv4_peers.map_or("", |_| rules);
    let with_node_ip = |rules: &'static str| node_ip.map_or("", |_| rules);

    let restricted = if view.restricted_devices.is_empty() { "" } else { RESTRICT_HOST_FORWARDING };
    let between_nodes = match ipv4_peers {
        Some(peers) if peers.accept_vxlan => VXLAN_FROM_PEERS,
        Some(_) => DROP_VXLAN,
        None => "",
    };
    let (container_vxlan, neighbours, untrack_auth_header) = match family {
        Family::V4 => (BLOCK_CONTAINER_VXLAN, "", ""),
        Family::V6 => ("", NEIGHBOURS, UNTRACK_AUTH_HEADER),
    };

    let relayed_clients = if family == Family::V4 { chains::RELAYED_CLIENTS } else { "" };

    template
        .replace("    RELAYED_CLIENTS\n", relayed_clients)
        .replace("    DOCKER_RESOLVER\n", &docker_resolver(family))
        .replace("LOOPBACK", family.loopback())
        .replace("    RESTRICT_HOST_FORWARDING\n", restricted)
        .replace("    BLOCK_CONTAINER_VXLAN\n", container_vxlan)
        .replace("    BLOCK_RELAYED_VXLAN\n", with_ipv4_peers(BLOCK_RELAYED_VXLAN))
        .replace("    DROP_FORGED_ICMP\n", DROP_FORGED_ICMP)
        .replace("    DROP_OVERLAY_TRANSIT\n", with_peers(DROP_OVERLAY_TRANSIT))
        .replace("    FROM_HOSTS\n", with_ipv4_peers(FROM_HOSTS))
        .replace("    FROM_NODES\n", with_peers(FROM_NODES))
        .replace("    REJECT_OVERLAY_TO_HOST\n", with_peers(REJECT_OVERLAY_TO_HOST))
        .replace("    PEER_ZONES\n", with_peers(PEER_ZONES))
        .replace("    UNTRACK_VXLAN_IN\n", with_ipv4_peers(UNTRACK_VXLAN_IN))
        .replace("    TUNNEL_OUTPUT\n", with_ipv4_peers(TUNNEL_OUTPUT))
        .replace("    UNTRACK_AUTH_HEADER\n", untrack_auth_header)
        .replace("    NEIGHBOURS\n", neighbours)
        .replace("    BETWEEN_NODES\n", between_nodes)
        .replace("    REJECT_DNS\n", &reject_dns_rules(view))
        .replace("    CLEAR_MARKS\n", with_peers(chains::CLEAR_MARKS))
        .replace("    PROTECT_NODE\n", with_node_ip(chains::PROTECT_NODE))
        .replace("    TO_THIS_NODE\n", with_node_ip(chains::TO_THIS_NODE))
        .replace("    CHECK_NODE_SOURCE\n", with_node_ip(chains::CHECK_NODE_SOURCE))
        .replace("    SNAT_HOST_PROCESSES\n", with_node_ip(chains::SNAT_HOST_PROCESSES))
}

/// Replaces the placeholders for addresses, interfaces, ports and marks. The order matters, because
/// some placeholders contain others.
fn insert_values(template: &str, names: &InstanceNames, view: &FirewallModel) -> String {
    let peers = view.peers.as_ref();
    let node_ip = peers.and_then(|peers| peers.overlay_address);
    let own_address = peers.map(|peers| peers.local_addr.to_string()).unwrap_or_default();
    let no_address = match view.family {
        Family::V4 => UNSPECIFIED,
        Family::V6 => NOT_LINK_LOCAL,
    };

    template
        .replace("NODE_IP", &node_ip.map(|ip| ip.to_string()).unwrap_or_default())
        .replace("NODE_SUBNET", &shoal_proto::net::NODE_SUBNET.to_string())
        .replace("FILTERED_CLASS", &conntrack_marks::filtered_class())
        .replace("UNFILTERED_MARK", &format!("{:#x}", conntrack_marks::UNFILTERED_MARK))
        .replace("UNFILTERED_MASK", &format!("{:#x}", conntrack_marks::UNFILTERED_MASK))
        .replace("VERIFIED_MARK", &format!("{:#x}", conntrack_marks::VERIFIED_MARK))
        .replace("HOST_BITS", &format!("{:#x}", !conntrack_marks::MARK_MASK))
        .replace("NO_ADDRESS", no_address)
        .replace("RELAY_SOURCE", &relay::SOURCE.to_string())
        .replace("RELAY_TTL", &relay::TTL.to_string())
        .replace("SYN_ACK_LABEL", &SYN_ACK_LABEL.to_string())
        .replace(
            "EPHEMERAL",
            &format!("{}-{}", view.source_ports.possible.start(), view.source_ports.possible.end()),
        )
        .replace("ANCHOR", &names.anchor())
        .replace("VETHS", &names.veths())
        .replace("OVERLAY_DEVICE", &names.overlay())
        .replace("OWN_ADDRESS", &own_address)
        .replace("OVERLAY_HEADER", &format!("{:#x}{:08x}", overlay::HEADER[0], overlay::HEADER[1]))
        .replace("OVERLAY_PORT", &overlay::PORT.to_string())
        .replace("WIREGUARD_PORT", &shoal_proto::net::WIREGUARD_PORT.to_string())
        .replace("FROM_LOCAL_PROCESS", FROM_LOCAL_PROCESS)
        .replace("ENCAPSULATED_MARK", &format!("{:#x}", conntrack_marks::ENCAPSULATED_MARK))
        .replace("MARKED", &format!("{:#x}", conntrack_marks::MARK))
        .replace("MASK", &format!("{:#x}", conntrack_marks::MARK_MASK))
}

/// Appends the chain that restricts the HTTP ingress proxy, if it runs.
fn confine_ingress_proxy(text: &mut String, view: &FirewallModel) {
    if view.http_backends.is_some() {
        let group = shoal_proxy_process::INGRESS_PROXY_ID.to_string();
        text.push_str(&chains::INGRESS_PROXY.replace("PROXY_GROUP", &group));
    }
}

/// Returns the rule that redirects queries for Docker's resolver address to the subnet's DNS listener.
fn docker_resolver(family: Family) -> String {
    if family == Family::V6 {
        return String::new();
    }
    let query = "meta l4proto { tcp, udp } th dport 53";
    format!("    ip daddr {DOCKER_RESOLVER} {query} dnat ip to ip saddr map @dns_of\n")
}

/// Returns rules that reject DNS queries on gateways without an embedded DNS listener. They would
/// otherwise reach whatever has bound port 53 on the host, possibly a container.
fn reject_dns_rules(view: &FirewallModel) -> String {
    let without_dns = view.networks.iter().filter(|network| network.dns.is_none());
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

/// Returns the chains for a family that is not in use. They only protect this node.
fn minimal_chains(names: &InstanceNames, view: &FirewallModel) -> String {
    let mut text = String::new();
    if view.family == Family::V6 {
        text.push_str(NO_IPV6);
        text.push_str(IDLE_PORTS);
    }
    if !view.restricted_devices.is_empty() {
        text.push_str(
            "  chain forward {\n    type filter hook forward priority filter; policy accept;\n",
        );
        text.push_str(RESTRICT_HOST_FORWARDING);
        text.push_str("  }\n");
    }
    confine_ingress_proxy(&mut text, view);
    text.replace("VETHS", &names.veths()).replace("OVERLAY_DEVICE", &names.overlay())
}

#[cfg(test)]
mod tests;
