//! The chains that are the same on every host. Words in capitals are filled in by who puts them together.

/// Where no network has IPv6, containers and other nodes send none: not by the addresses that each link has for itself
/// either, which the host answers at. Clients of published ports may.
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

/// The proxy has published ports open, so that nobody takes them. Where one leads nowhere, clients are told so as by a
/// port that is closed, and not let in and dropped. What they have open already goes on.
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

/// What is neither from nor to containers, and was not forwarded before there were any. What stays on a bridge
/// comes by here too, where the host has its frames filtered (br_netfilter).
pub(super) const STRANGERS: &str = "    iifname . oifname @bridges accept
    iifname @closed oifname @closed drop\n";

/// What every table has. Established flows keep the translation that they began with. An internal network
/// has nothing of the node's but names: of what is translated, only questions for them lead to a gateway. What comes in is
/// looked at before other firewalls drop what they do not know: a port that leads nowhere is to say so beside them too.
/// Routes to a network's containers elsewhere are there before the rules know it: what takes one then would pass as the node's own.
/// What has no ports does not leave: all that its peer sends of that protocol to the node would be the container's.
/// A container's broadcast would be led by no rule, and be passed on by the proxy as the node's own.
///
/// Answers pass every firewall, so nobody may choose whom he answers by a first packet that he has forged: none is from the node's
/// own addresses, which IPv6 does not see to, and no answer begins a connection (RFC 9293, section 3.5: simultaneous open).
///
/// A server may have a connection with the node's address that is not tracked: the host's from before the rules, or that of a
/// container which has gone. So one that leaves begins with a handshake, and carries nothing until the server has agreed, which
/// a label notes: `assured` comes later, or never. A published port among those that connections leave by takes none midway either. A bare
/// acknowledgment comes in before, by which a client ends what is left of an old one (RFC 9293, section 3.5.1).
/// What is invalid or untracked (ICMPv6 of the link) is not translated: it would leave under the container's address, or come to the proxy as a broadcast does.
///
/// Where two flows would look the same, the kernel moves the second to any port, a published one too, whose clients it then gets.
/// So no program of the node's is masqueraded, by which it could meet its own flows at will, and none is moved to a published port.
/// By a service's address it still can: those flows, and all that they can meet, stay among the ports that connections leave by.
pub(super) const CHAINS: &str = r#"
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
    FAMILY saddr @subnets FAMILY daddr != @subnets goto leaving
    oifname "VETHS" SENT_BY_A_PROGRAM goto from_programs
  }
  chain from_programs {
    meta l4proto { tcp, udp, sctp } ct status dnat snat to :EPHEMERAL
    meta l4proto { tcp, udp, sctp } th sport EPHEMERAL snat to :EPHEMERAL
  }
  chain moved_ports {
    type filter hook postrouting priority srcnat + 1; policy accept;
    ct status & (snat | confirmed) == snat SENT_BY_A_PROGRAM meta l4proto . th sport @led drop
  }
  chain leaving {
    SENT_BY_A_PROGRAM return
    FAMILY saddr . udp sport @own_ports masquerade to :udp sport
    jump source_ports
    masquerade
  }
  chain input {
    type filter hook input priority filter - 1; policy accept;
    BETWEEN_NODES
    NOT_FOR_THE_HOST
    STRANGE_ERRORS
    iifname "VETHS" TROUBLE ct state != { established, related } drop
    iifname "VETHS" meta l4proto udp fib daddr type != local drop
    ct state invalid iifname != "lo" meta l4proto . th dport @led jump not_led
    NEIGHBOURS
    ct state new FAMILY saddr @crowding drop
    FAMILY daddr @gateways iifname "lo" goto idle_ports
    FAMILY daddr @gateways FAMILY saddr . FAMILY daddr != @same_network drop
    WITHOUT_NAMES
    FAMILY saddr @internal goto from_internal
    goto idle_ports
  }
  chain not_led {
    tcp flags & syn == 0 return
    drop
  }
  chain handshake {
    ct direction reply tcp flags & (syn | ack) == syn | ack ct label set AGREED
    ct label AGREED return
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
  chain forward {
    type filter hook forward priority filter; policy accept;
    WRAPPED_BY_CONTAINERS
    WRAPPED_BY_OTHERS
    tcp flags & (syn | ack) == syn ct direction reply ct status dnat FAMILY saddr @subnets drop
    ct status & (snat | assured) == snat meta l4proto tcp jump handshake
    ct state established accept
    STRANGE_ERRORS
    ct state related accept
    FAMILY saddr @crowding drop
    FAMILY daddr @crowding drop
    FAMILY daddr @subnets fib saddr type local drop
    BACK_TO_NODES
    FROM_HOSTS
    FROM_NODES
    oifname "ANCHOR" meta l4proto tcp reject with tcp reset
    oifname "ANCHOR" reject with UNREACHABLE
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
    STRANGERS
  }
"#;

/// Where there are other nodes. Connections from where this node has no way to by itself are marked with the one that
/// they came by, and their replies go back by it: clients outside, and containers that only that node knows. What
/// has come by none that is known is dropped: it would be answered to whatever host it names; so are replies by another node, which would get there too. The mark
/// must not go on to the outer packet, which would follow it too. Each packet comes by here, most of them in vain: what
/// they differ in comes first.
pub(super) const OVERLAY: &str = r#"
  chain mark_connections {
    type filter hook prerouting priority mangle; policy accept;
    ct state new iifname "OVERLAY_DEVICE" fib saddr . iif oif missing jump from_afar
    ct mark and MASK == MARKED ct direction reply goto way_back
  }
  chain way_back {
    iifname "OVERLAY_DEVICE" drop
    meta mark set ct mark
  }
  chain from_afar {
    ct mark set ether saddr map @senders return
    drop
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
pub(super) const TOLD_APART: &str = "    iifname \"OVERLAY_DEVICE\" FAMILY saddr != @shared \
     ct original zone set ether saddr map @zones\n";

/// There is no such user; a packet without a socket has none at all, and matches nothing.
pub(super) const SENT_BY_A_PROGRAM: &str = "meta skuid != 4294967295";

/// What is sent between nodes is IPv4, whatever it holds. A node that asks this one for what runs there
/// itself would take the reply as its own: it sees this one as its caller. Of its addresses others know one:
/// its programs are seen by that, also where a service's address has led them to a gateway's. So are the containers of its own
/// network: another has each of their addresses there, and would get the errors about their packets, and have his fragments joined with
/// theirs. A node that tries the way is answered by the same.
pub(super) const OVERLAY_V4: &str = r#"  chain by_a_detour {
    type nat hook postrouting priority srcnat; policy accept;
    oifname "OVERLAY_DEVICE" FAMILY saddr . FAMILY daddr @at_home snat FAMILY to OWN_ADDRESS
    oifname "OVERLAY_DEVICE" fib saddr type local snat FAMILY to OWN_ADDRESS
    oifname "OVERLAY_DEVICE" FAMILY saddr @subnets FAMILY saddr != @shared goto as_the_node
  }
  chain as_the_node {
    meta l4proto { tcp, udp, sctp } snat FAMILY to OWN_ADDRESS:EPHEMERAL
    snat FAMILY to OWN_ADDRESS
  }
  chain answer_back {
    type route hook output priority mangle; policy accept;
    icmp type echo-reply ct direction reply ct mark and MASK == MARKED meta mark set ct mark
  }
"#;

/// What is between nodes comes from them alone; there is much of it, so it comes first.
pub(super) const BETWEEN_NODES: &str = "    udp dport OVERLAY_PORT FAMILY saddr @peers accept
    udp dport OVERLAY_PORT drop\n";
pub(super) const NOT_HEARD: &str = "    udp dport OVERLAY_PORT drop\n";

/// What is wrapped for another node is believed there, at each of its addresses and whether this one has anything
/// to send it or not: only the kernel of a node wraps, never who sends by it. The port alone does not tell: with
/// `NET_RAW` a container says where its packet's checksum is to be put, which happens after all rules (`PACKET_VNET_HDR`).
pub(super) const WRAPPED_BY_CONTAINERS: &str =
    "    udp dport OVERLAY_PORT iifname \"VETHS\" FAMILY daddr != @subnets drop
    meta l4proto udp @th,64,64 OVERLAY_HEADER FAMILY saddr @subnets FAMILY daddr != @subnets drop\n";
pub(super) const WRAPPED_BY_PROGRAMS: &str = r#"
  chain not_wrapped {
    type filter hook output priority raw; policy accept;
    udp dport OVERLAY_PORT oifname != "lo" SENT_BY_A_PROGRAM meta mark != WRAPPED drop
    WRAPPED_OUT
  }
"#;
/// Packets that hold others are not tracked: those in them are.
pub(super) const WRAPPED_OUT: &str = "    udp dport OVERLAY_PORT FAMILY daddr @peers notrack\n";

/// An ICMP error speaks of a connection, and is taken for a part of it: a container's only of one that it has
/// itself. Others would carry data out of internal networks, and end or slow down what is not theirs.
pub(super) const STRANGE_ERRORS: &str = "    iifname \"VETHS\" ct state related \
     FAMILY saddr . ct original FAMILY saddr != @own FAMILY saddr . ct reply FAMILY saddr != @own drop\n";

/// The same by hosts that this one relays for, and by containers elsewhere: their answers leave under this node's address,
/// and may get that port only here.
pub(super) const WRAPPED_BY_OTHERS: &str =
    "    udp dport OVERLAY_PORT FAMILY daddr @peers FAMILY saddr != @peers drop
    udp dport OVERLAY_PORT iifname \"OVERLAY_DEVICE\" FAMILY daddr != @subnets drop\n";

/// The way between nodes is for containers: the host's programs are reached by its links, where firewalls know who sends.
/// Nodes try the way by echoes, and by connections that may be refused.
pub(super) const NOT_FOR_THE_HOST: &str = "    iifname \"OVERLAY_DEVICE\" meta l4proto != { icmp, icmpv6 } ct state != { established, related } goto refuse\n";

/// What another node may have let pass: what is of one network, and what a published port leads to. This one is not its
/// router to anywhere else.
pub(super) const FROM_NODES: &str = r#"    iifname "OVERLAY_DEVICE" oifname != "ANCHOR" FAMILY saddr . FAMILY daddr @same_network accept
    iifname "OVERLAY_DEVICE" FAMILY daddr . meta l4proto . th dport @targets accept
    iifname "OVERLAY_DEVICE" oifname != "ANCHOR" drop
"#;

/// No node has a reason to begin something by this one with a third, or with himself: he would answer it to any host.
/// Nor with a container that it takes for an earlier one.
pub(super) const BACK_TO_NODES: &str = r#"    iifname "OVERLAY_DEVICE" oifname "OVERLAY_DEVICE" drop
    iifname "OVERLAY_DEVICE" ether saddr . FAMILY daddr @unheard drop
"#;

/// Their own programs reach all containers, by IPv4.
pub(super) const FROM_HOSTS: &str = "    iifname \"OVERLAY_DEVICE\" oifname != \"ANCHOR\" FAMILY saddr @peers FAMILY daddr @subnets accept\n";

/// IPv6 asks with multicast packets from the containers' own addresses who has one (RFC 4861). There is
/// nothing else on the link to a container: by that address it would pass as nobody's.
pub(super) const NEIGHBOURS: &str = "    \
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-solicit } accept
    iifname \"VETHS\" ip6 saddr { ::, fe80::/10 } drop\n";

/// Before connections are tracked. A container sends from its own addresses alone: IPv6 has no rp_filter, and a host may
/// have a loose one for all of its devices. Nor does a neighbour of the node send from a container's.
pub(super) const ARRIVING: &str = r#"
  chain arriving {
    type filter hook prerouting priority raw; policy accept;
    AUTHENTICATED
    iifname "VETHS" goto own_senders
    WRAPPED_IN
    TOLD_APART
    FAMILY saddr @subnets iifname != "OVERLAY_DEVICE" goto own_senders
  }
  chain own_senders {
    NO_ADDRESSfib saddr . iif oif missing drop
  }
"#;
/// Conntrack reads past IPv6's Authentication Header (RFC 4302), and rules do not: such a packet would begin a flow that none has seen.
/// What the host's own IPsec unpacks is tracked then.
pub(super) const AUTHENTICATED: &str = "    meta l4proto ah iifname \"VETHS\" notrack
    meta l4proto ah fib daddr type local notrack\n";
/// What other nodes have wrapped. They send it to the address that they know this one by; behind a translation it comes
/// to another. No node sends IPv4's options: a container has had its checksum put on the header's length then, after the rules there,
/// which have seen other bytes as its ports.
pub(super) const WRAPPED_IN: &str = "    udp dport OVERLAY_PORT ip hdrlength != 5 drop
    udp dport OVERLAY_PORT FAMILY saddr @peers FAMILY daddr OWN_ADDRESS notrack accept
    udp dport OVERLAY_PORT FAMILY saddr @peers fib daddr type local notrack\n";
/// For DHCP the kernel finds a way to such a sender. It is on no network, and what answers it reaches the host's loopback.
pub(super) const UNSPECIFIED: &str = "ip saddr 0.0.0.0/8 drop\n    ";
/// What each link has for itself.
pub(super) const NOT_LINK_LOCAL: &str = "ip6 saddr != { ::, fe80::/10 } ";
