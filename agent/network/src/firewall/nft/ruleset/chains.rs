//! Templates for the static nftables chains. Uppercase words are placeholders.
//!
//! Every packet traverses the base chains of type `filter` and `route`, so there are few of them,
//! and frequent traffic leaves them early. Chains of type `nat` see only the first packet of a
//! flow (docs/internals/networking.md#cost-of-the-packet-path).

/// Drops all IPv6 from containers and the overlay when no network uses IPv6, including link-local
/// traffic to the host. External clients can still reach published ports over IPv6.
pub(super) const NO_IPV6: &str = r#"  chain no_ipv6 {
    type filter hook prerouting priority raw; policy accept;
    iifname "VETHS" drop
    iifname "OVERLAY_DEVICE" drop
  }
  chain input {
    type filter hook input priority filter - 1; policy accept;
    goto idle_ports
  }
"#;

/// Rejects new connections to published ports without endpoints. The proxy keeps those ports bound
/// to reserve them, and would otherwise accept and then close the connection. Established TCP
/// connections are unaffected.
pub(super) const IDLE_PORTS: &str = r#"  chain idle_ports {
    tcp flags & (fin | syn | rst | ack) != syn accept
    meta l4proto . th dport @refused goto refuse
    FAMILY daddr . meta l4proto . th dport @refused_at goto refuse
  }
  chain refuse {
    meta l4proto tcp reject with tcp reset
    reject
  }
"#;

/// Drops new connections from host interfaces that had forwarding disabled before the engine enabled
/// it, unless they are DNATed, like the published ports of other engines. Traffic within a bridge is
/// exempt, because br_netfilter also sends it through this hook.
pub(super) const RESTRICT_HOST_FORWARDING: &str = "    iifname . oifname @bridges accept
    ct state established,related accept
    ct status dnat accept
    iifname @no_forward drop\n";

/// The base chains of every table with networks. Established flows keep their original translation.
///
/// Overlay traffic is not load balanced again: a service's former address may still be a task's.
///
/// The forward chain vouches for the packets that it does not drop ([`crate::endpoint::guard`]).
/// These rules also accept TCP segments after the handshake, which no later rule would drop.
///
/// The input chain checks a DNS client's socket until its first response. Later queries leave early.
///
/// Flows within a network are bound to their own source before the host's NAT rules run. Docker
/// masquerades the subnet of an idle bridge, which a migrated network shares.
///
/// Isolation:
/// - Internal networks can use only DNS and ping on the node. DNS is the only DNAT to a gateway.
/// - Without ICC, containers reach each other only through DNAT from a host address, not a VIP.
/// - The input chain runs before other firewalls, so that ports without endpoints reject rather
///   than drop.
/// - Overlay routes exist before their network's rules. Traffic on them is dropped until then, or
///   it would be trusted as the node's.
/// - Protocols without ports cannot leave, because the container would capture all such traffic
///   from its peer to the node.
/// - Container broadcasts are dropped. They bypass DNAT, and the proxy would relay them with the
///   node's address.
///
/// Spoofing: replies pass every firewall, so a forged first packet must not choose their
/// destination. Packets from the node's own addresses are dropped, which IPv6 does not do by
/// itself, and a reply cannot be a bare SYN (simultaneous open, RFC 9293, section 3.5).
///
/// Hijacking: a server may have an untracked connection with the node's address, from an exited
/// container or from before the rules existed. An outbound connection must therefore start with a
/// handshake and carries no data until the SYN-ACK sets a label (`assured` is set too late, or
/// never). Published ports in the ephemeral range also reject mid-stream packets. A bare ACK is let
/// in earlier, so that the client can reset a half-open connection (RFC 9293, section 3.5.1).
/// Invalid and untracked packets, such as link-level ICMPv6, bypass NAT and would leak the
/// container's address or reach the proxy.
///
/// Port remapping: on a conntrack clash, the kernel moves the second flow to an arbitrary port. If
/// that port is published, the flow intercepts its clients. Host processes could provoke clashes at
/// will, so they are never masqueraded or remapped to a published port. Their flows to VIPs, and
/// flows that can clash with those, are confined to the ephemeral range.
pub(super) const CHAINS: &str = r#"
  chain prerouting {
    type nat hook prerouting priority dstnat; policy accept;
    iifname "VETHS" jump rpf_check
    meta l4proto { tcp, udp } th dport 53 FAMILY saddr . FAMILY daddr @same_network dnat FAMILY to FAMILY daddr map @dns
    DOCKER_RESOLVER
    iifname != "OVERLAY_DEVICE" FAMILY saddr . FAMILY daddr @same_network meta priority set FAMILY daddr map @vip_slots goto balance
    fib daddr type local goto host_ports
  }
  chain output {
    type nat hook output priority -100; policy accept;
    meta priority set FAMILY daddr map @vip_slots goto balance
    FAMILY daddr != LOOPBACK fib daddr type local jump unbound_ranges
  }
  chain within_network {
    type nat hook postrouting priority srcnat - 1; policy accept;
    RELAYED_CLIENTS
    FAMILY saddr . FAMILY daddr @hairpin snat FAMILY to FAMILY saddr map @gateway_of
    FAMILY saddr @gateways return
    oifname "VETHS" FAMILY saddr . FAMILY daddr @same_network snat FAMILY to FAMILY saddr
    oifname "OVERLAY_DEVICE" FAMILY saddr . FAMILY daddr @same_network snat FAMILY to FAMILY saddr
  }
  chain postrouting {
    type nat hook postrouting priority srcnat; policy accept;
    FAMILY saddr @subnets FAMILY daddr != @subnets goto egress_snat
    oifname "VETHS" FROM_LOCAL_PROCESS goto host_snat
  }
  chain host_snat {
    meta l4proto { tcp, udp, sctp } ct status dnat snat to :EPHEMERAL
    meta l4proto { tcp, udp, sctp } th sport EPHEMERAL snat to :EPHEMERAL
  }
  chain after_nat {
    type filter hook postrouting priority srcnat + 1; policy accept;
    ct status & (snat | confirmed) == snat FROM_LOCAL_PROCESS meta l4proto . th sport @dnat_ports drop
    CLEAR_MARKS
  }
  chain egress_snat {
    FROM_LOCAL_PROCESS return
    FAMILY saddr @no_masquerade return
    FAMILY saddr . udp sport @preserved_ports masquerade to :udp sport
    jump source_ports
    masquerade
  }
  chain input {
    type filter hook input priority filter - 1; policy accept;
    BETWEEN_NODES
    ct state established iifname != "VETHS" FAMILY daddr != @gateways goto idle_ports
    meta l4proto udp ct state established ct status dnat ct original proto-dst 53 iifname "VETHS" FAMILY daddr @gateways accept
    TO_THIS_NODE
    REJECT_OVERLAY_TO_HOST
    DROP_FORGED_ICMP
    iifname "VETHS" ICMP_ERRORS ct state != { established, related } drop
    iifname "VETHS" meta l4proto udp fib daddr type != local drop
    ct state invalid iifname != "lo" meta l4proto . th dport @dnat_ports jump drop_invalid
    NEIGHBOURS
    ct state new FAMILY saddr @throttled drop
    FAMILY daddr @gateways iifname "lo" goto idle_ports
    FAMILY daddr @gateways FAMILY saddr . FAMILY daddr != @same_network drop
    REJECT_DNS
    FAMILY saddr @internal goto from_internal
    goto idle_ports
  }
  chain drop_invalid {
    tcp flags & syn == 0 return
    drop
  }
  chain handshake {
    ct direction reply tcp flags & (syn | ack) == syn | ack ct label set SYN_ACK_LABEL
    ct label SYN_ACK_LABEL return
    tcp flags & (syn | rst) != 0 return
    FAMILY saddr @subnets FAMILY daddr @subnets return
    ct direction original FAMILY saddr @subnets drop
    tcp flags & (fin | psh | urg) == 0 meta length <= 100 return
    ct direction reply FAMILY daddr @subnets drop
  }
  chain from_internal {
    ct state established,related accept
    FAMILY daddr @gateways ct status dnat accept
    ECHO accept
    drop
  }
  chain only_published {
    ct status dnat ct original FAMILY daddr != @subnets return
    ct status dnat ct original FAMILY daddr @gateways return
    drop
  }
  chain forward {
    type filter hook forward priority filter; policy accept;
    oifname "VETHS" meta priority set "FILTERED_CLASS" ct state established ct status assured tcp flags & syn == 0 accept
    oifname "OVERLAY_DEVICE" meta priority set "FILTERED_CLASS" ct state established ct status assured tcp flags & syn == 0 accept
    BLOCK_CONTAINER_VXLAN
    BLOCK_RELAYED_VXLAN
    tcp flags & (syn | ack) == syn ct direction reply ct status dnat FAMILY saddr @subnets drop
    ct status & (snat | assured) == snat meta l4proto tcp jump handshake
    ct state established accept
    DROP_FORGED_ICMP
    ct state related accept
    FAMILY saddr @throttled drop
    FAMILY daddr @throttled drop
    FAMILY daddr @subnets fib saddr type local drop
    DROP_OVERLAY_TRANSIT
    FROM_HOSTS
    FROM_NODES
    oifname "ANCHOR" meta l4proto tcp reject with tcp reset
    oifname "ANCHOR" reject with UNREACHABLE
    FAMILY saddr @no_icc FAMILY daddr @subnets jump only_published
    FAMILY saddr @internal FAMILY saddr . FAMILY daddr != @same_network drop
    FAMILY daddr @subnets ct status dnat tcp flags & (syn | rst) == 0 ct original proto-dst EPHEMERAL reject with tcp reset
    FAMILY daddr @subnets ct status dnat accept
    FAMILY saddr . FAMILY daddr @same_network accept
    FAMILY daddr @subnets drop
    oifname "OVERLAY_DEVICE" drop
    FAMILY saddr @subnets ct state { invalid, untracked } drop
    FAMILY saddr @subnets ct state new tcp flags & (syn | rst) == 0 reject with tcp reset
    FAMILY saddr @subnets meta l4proto { tcp, udp, sctp, icmp, icmpv6 } accept
    FAMILY saddr @subnets drop
    RESTRICT_HOST_FORWARDING
  }
"#;

/// Translates the source of the proxy's connections for remote clients ([`crate::model::relay`]).
pub(super) const RELAYED_CLIENTS: &str = "    ip ttl RELAY_TTL ip daddr @subnets FROM_LOCAL_PROCESS \
     meta l4proto { tcp, udp } snat ip to RELAY_SOURCE:EPHEMERAL\n";

/// Chains that route replies back through the overlay.
///
/// Connections that fail the reverse path check (external clients, and containers known only to the
/// peer) are marked with the forwarding node, and their replies return through it. Connections from
/// unknown peers and replies arriving from the overlay are dropped, because they could be reflected
/// to any host. The host's NAT rules do not see the marks of packets that enter the overlay.
pub(super) const OVERLAY: &str = r#"
  chain mark_connections {
    type filter hook prerouting priority mangle; policy accept;
    PROTECT_NODE
    ct state new iifname "OVERLAY_DEVICE" fib saddr . iif oif missing jump mark_peer
    ct mark and MASK == MARKED ct direction reply goto restore_mark
  }
  chain restore_mark {
    iifname "OVERLAY_DEVICE" drop
    meta mark set ct mark
  }
  chain mark_peer {
    ct mark set ether saddr map @peer_marks return
    drop
  }
  chain hide_marks {
    type nat hook postrouting priority mangle; policy accept;
    oifname "OVERLAY_DEVICE" meta mark set 0
  }
"#;

/// Clears the mark before encapsulation, or the outer packet would follow it too. A marked reply
/// whose return route is missing is dropped, because it would leave unencrypted.
pub(super) const CLEAR_MARKS: &str = r#"    meta mark and MASK == MARKED oifname != "shoalvx-*" drop
    oifname != "OVERLAY_DEVICE" accept
    meta mark set 0
    FROM_LOCAL_PROCESS meta mark set ENCAPSULATED_MARK
"#;

/// Assigns a conntrack zone per peer, because a client may connect through two nodes from the same
/// port. On a clash, the container sees a remapped port.
pub(super) const PEER_ZONES: &str = "    iifname \"OVERLAY_DEVICE\" FAMILY saddr != @overlay_subnets \
     ct original zone set ether saddr map @peer_zones\n";

/// Matches packets sent by a local process. No user has this UID, and packets without a socket
/// never match.
pub(super) const FROM_LOCAL_PROCESS: &str = "meta skuid != 4294967295";

/// IPv4-only overlay chains.
///
/// Traffic is source-translated to this node's advertised address in three cases: a peer is
/// forwarded back to its own container and would receive the reply directly; a host process
/// cannot use the overlay address, as in probes; or a container is on the node-local network. That
/// subnet exists on every node, so ICMP errors and fragments would be mixed up with another
/// container's. Replies to reachability probes return through the overlay.
///
/// ICMP errors also return through the overlay, because they quote user data.
pub(super) const OVERLAY_V4: &str = r#"  chain overlay_snat {
    type nat hook postrouting priority srcnat; policy accept;
    oifname "OVERLAY_DEVICE" FAMILY saddr . FAMILY daddr @peer_containers snat FAMILY to OWN_ADDRESS
    SNAT_HOST_PROCESSES
    oifname "OVERLAY_DEVICE" fib saddr type local snat FAMILY to OWN_ADDRESS
    oifname "OVERLAY_DEVICE" FAMILY saddr @subnets FAMILY saddr != @overlay_subnets goto snat_to_node
  }
  chain snat_to_node {
    meta l4proto { tcp, udp, sctp } snat FAMILY to OWN_ADDRESS:EPHEMERAL
    snat FAMILY to OWN_ADDRESS
  }
  chain mark_icmp_replies {
    type route hook output priority mangle; policy accept;
    meta l4proto icmp ct direction reply ct mark and MASK == MARKED meta mark set ct mark
  }
"#;

/// Answers overlay probes for an advertised address that is not local. Resets return through the
/// overlay, because a NAT gateway drops packets that already have its address as their source.
pub(super) const PROBES_BEHIND_NAT: &str = r#"  chain probe_dnat {
    type nat hook prerouting priority dstnat; policy accept;
    iifname "OVERLAY_DEVICE" ip daddr OWN_ADDRESS dnat ip to PRIVATE_IP
  }
  chain mark_probe_resets {
    type route hook output priority mangle; policy accept;
    meta l4proto tcp ct direction reply ct mark and MASK == MARKED meta mark set ct mark
  }
"#;

/// Accepts overlay packets only from peers. Comes first because this traffic is frequent.
pub(super) const VXLAN_FROM_PEERS: &str = "    udp dport OVERLAY_PORT FAMILY saddr @peers accept
    udp dport OVERLAY_PORT drop\n";
pub(super) const DROP_VXLAN: &str = "    udp dport OVERLAY_PORT drop\n";

/// Blocks containers from sending forged overlay packets, which peers would trust on any of their
/// addresses. The VXLAN header is matched as well as the port, because a container with `NET_RAW`
/// can overwrite the port after filtering through checksum offload (`PACKET_VNET_HDR`).
pub(super) const BLOCK_CONTAINER_VXLAN: &str =
    "    udp dport OVERLAY_PORT iifname \"VETHS\" FAMILY daddr != @subnets drop
    meta l4proto udp @th,64,64 OVERLAY_HEADER FAMILY saddr @subnets FAMILY daddr != @subnets drop\n";
pub(super) const BLOCK_HOST_VXLAN: &str = r#"
  chain vxlan_output {
    type filter hook output priority raw; policy accept;
    udp dport OVERLAY_PORT oifname != "lo" FROM_LOCAL_PROCESS meta mark != ENCAPSULATED_MARK drop
    TUNNEL_OUTPUT
  }
"#;
/// Disables tracking of outgoing VXLAN packets. The inner packets are tracked instead.
///
/// WireGuard packets must not enter the overlay. They would loop and multiply if a peer moved its
/// endpoint to a container's address.
pub(super) const TUNNEL_OUTPUT: &str = r#"    udp sport WIREGUARD_PORT oifname "OVERLAY_DEVICE" drop
    udp dport OVERLAY_PORT FAMILY daddr @peers notrack
"#;

/// Lets a container send ICMP errors only about its own connections. Conntrack treats such errors
/// as related, so forged ones could leak data from internal networks, or reset or slow down other
/// connections.
pub(super) const DROP_FORGED_ICMP: &str = "    iifname \"VETHS\" ct state related \
     FAMILY saddr . ct original FAMILY saddr != @hairpin FAMILY saddr . ct reply FAMILY saddr != @hairpin drop\n";

/// Blocks forged overlay packets from hosts that this node routes for and from remote containers.
/// Replies from the latter leave with this node's address, and NAT on this node may give them the
/// overlay port.
pub(super) const BLOCK_RELAYED_VXLAN: &str =
    "    udp dport OVERLAY_PORT FAMILY daddr @peers FAMILY saddr != @peers drop
    udp dport OVERLAY_PORT iifname \"OVERLAY_DEVICE\" FAMILY daddr != @subnets drop\n";

/// Rejects connections from the overlay to host processes, which would bypass the host's
/// interface-based firewall rules. Probes still work, because they use ICMP echo or accept a TCP
/// reset.
pub(super) const REJECT_OVERLAY_TO_HOST: &str = "    iifname \"OVERLAY_DEVICE\" meta l4proto != { icmp, icmpv6 } ct state != { established, related } goto refuse\n";

/// Accepts overlay traffic only within one network or to the target of a published port, so that
/// peers cannot use this node as a router.
pub(super) const FROM_NODES: &str = r#"    iifname "OVERLAY_DEVICE" oifname != "ANCHOR" FAMILY saddr != @no_icc FAMILY saddr . FAMILY daddr @same_network accept
    iifname "OVERLAY_DEVICE" FAMILY daddr . meta l4proto . th dport @targets accept
    iifname "OVERLAY_DEVICE" jump target_ranges
    iifname "OVERLAY_DEVICE" oifname != "ANCHOR" drop
"#;

/// Drops new overlay flows that would go back out through the overlay, whose replies could be
/// reflected to any host. Also drops flows from unresponsive peers to addresses that have been
/// reassigned.
pub(super) const DROP_OVERLAY_TRANSIT: &str = r#"    iifname "OVERLAY_DEVICE" oifname "OVERLAY_DEVICE" drop
    iifname "OVERLAY_DEVICE" ether saddr . FAMILY daddr @stale_endpoints drop
"#;

/// Allows host processes on peers to reach all containers over IPv4.
pub(super) const FROM_HOSTS: &str = "    iifname \"OVERLAY_DEVICE\" oifname != \"ANCHOR\" FAMILY saddr @peers FAMILY daddr @subnets accept
    iifname \"OVERLAY_DEVICE\" oifname != \"ANCHOR\" FAMILY saddr NODE_SUBNET FAMILY daddr @subnets accept\n";

/// Lets only nodes open connections to this node's overlay address. Runs before DNAT, because
/// published ports cover every local address.
pub(super) const NODE_ADDRESS: &str = r#"  chain guard_node {
    iifname "OVERLAY_DEVICE" ip saddr NODE_SUBNET return
    iifname "OVERLAY_DEVICE" ct state established,related return
    iifname "VETHS" ct state established,related return
    iifname != "lo" drop
  }
"#;
pub(super) const PROTECT_NODE: &str = "    ip daddr NODE_IP jump guard_node\n";
/// Exempts connections between overlay addresses from [`REJECT_OVERLAY_TO_HOST`].
pub(super) const TO_THIS_NODE: &str = "    ip daddr NODE_IP goto idle_ports\n";
/// Keeps hosts on the LAN from spoofing an overlay address.
pub(super) const CHECK_NODE_SOURCE: &str =
    "    ip saddr NODE_SUBNET iifname != \"OVERLAY_DEVICE\" goto rpf_check\n";
/// Gives host processes the overlay address even if they chose another source, as for a VIP.
pub(super) const SNAT_HOST_PROCESSES: &str = r#"    oifname "OVERLAY_DEVICE" ip daddr NODE_SUBNET fib saddr type local snat ip to NODE_IP
    oifname "OVERLAY_DEVICE" ip daddr @overlay_subnets fib saddr type local snat ip to NODE_IP
"#;

/// Allows neighbor discovery, which uses multicast (RFC 4861). Drops other link-local traffic from
/// containers, which would match no network's rules.
pub(super) const NEIGHBOURS: &str = "    \
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-solicit } accept
    iifname \"VETHS\" ip6 saddr { ::, fe80::/10 } drop\n";

/// Anti-spoofing rules that run before conntrack. Containers may send only from their own
/// addresses, and hosts on the LAN may not use them. rp_filter is not enough: IPv6 has none, and
/// the host may force loose mode. The chain also clears the marks of [`crate::endpoint::guard`].
///
/// If a veth's filters have verified the source, only the first packet of a flow is checked, in the
/// NAT chain. That stops a container whose address is now routed elsewhere.
pub(super) const ANTISPOOF: &str = r#"
  chain antispoof {
    type filter hook prerouting priority raw; policy accept;
    UNTRACK_AUTH_HEADER
    meta mark VERIFIED_MARK iifname "VETHS" meta mark set 0 accept
    meta mark and UNFILTERED_MASK == UNFILTERED_MARK meta mark set meta mark and HOST_BITS
    iifname "VETHS" goto rpf_check
    UNTRACK_VXLAN_IN
    PEER_ZONES
    iifname != "OVERLAY_DEVICE" FAMILY saddr @subnets goto rpf_check
    CHECK_NODE_SOURCE
  }
  chain rpf_check {
    NO_ADDRESSfib saddr . iif oif missing drop
  }
"#;
/// Disables tracking of packets with an IPv6 Authentication Header (RFC 4302). Conntrack parses
/// past the header but rules do not, so such a packet could create an unchecked flow. Packets
/// decapsulated by the host's IPsec are still tracked.
pub(super) const UNTRACK_AUTH_HEADER: &str = "    meta l4proto ah iifname \"VETHS\" notrack
    meta l4proto ah fib daddr type local notrack\n";
/// Disables tracking of VXLAN packets from peers, addressed to the advertised address or, behind
/// NAT, to any local one. Packets with IP options are dropped: nodes never send them, but a
/// container can add them by aiming checksum offload at the header length, after its node's rules
/// have checked different ports.
pub(super) const UNTRACK_VXLAN_IN: &str = "    udp dport OVERLAY_PORT ip hdrlength != 5 drop
    udp dport OVERLAY_PORT FAMILY saddr @peers FAMILY daddr OWN_ADDRESS notrack accept
    udp dport OVERLAY_PORT FAMILY saddr @peers fib daddr type local notrack\n";
/// Drops sources in 0.0.0.0/8. They pass the reverse path check for the sake of DHCP, match no
/// network, and have their replies delivered to the host's loopback.
pub(super) const UNSPECIFIED: &str = "ip saddr 0.0.0.0/8 drop\n    ";
/// Exempts link-local and unspecified sources from the reverse path check.
pub(super) const NOT_LINK_LOCAL: &str = "ip6 saddr != { ::, fe80::/10 } ";

/// Lets the HTTP ingress proxy connect only to routed ports. Open connections are unaffected.
pub(super) const INGRESS_PROXY: &str = r#"  chain ingress_proxy {
    type filter hook output priority filter - 1; policy accept;
    tcp flags & (syn | ack) == syn meta skgid PROXY_GROUP FAMILY daddr . tcp dport != @http_backends reject with tcp reset
  }
"#;
