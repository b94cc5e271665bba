//! iptables rules for packet filtering and network isolation.

use shoal_proto::net::NODE_SUBNET;

use super::{FROM_LOCAL_PROCESS, RuleBuilder};
use crate::firewall::iptables::bytecode;
use crate::firewall::iptables::chains::Table;
use crate::model::conntrack_marks;
use crate::model::desired::Protocol;
use crate::model::firewall::{Device, Family, OverlayPeers, Subnet};
use crate::model::masquerade::SYN_ACK_LABEL;
use crate::model::name::node_mac;
use crate::model::port_range::PortRange;
use crate::overlay;

/// Matches TCP segments with neither SYN nor RST set.
const NO_HANDSHAKE: &str = "-p tcp -m tcp --tcp-flags SYN,RST NONE";

impl RuleBuilder<'_> {
    /// Drops all IPv6 from containers and the overlay when no network uses IPv6. The host would
    /// otherwise be reachable through link-local addresses.
    pub(super) fn drop_ipv6(&mut self) {
        for device in [self.veths(), self.names.overlay()] {
            self.add(Table::Raw, "PREROUTING", format!("-i {device} -j DROP"));
        }
    }

    /// Lets the HTTP ingress proxy connect only to routed ports. Open connections are unaffected.
    pub(super) fn confine_ingress_proxy(&mut self) {
        let Some(backends) = &self.view.http_backends else { return };
        let group = shoal_proxy_process::INGRESS_PROXY_ID;
        let chain = self.chains.named("HTTP-PROXY");
        let connects =
            format!("-p tcp -m tcp --tcp-flags SYN,ACK SYN -m owner --gid-owner {group}");
        self.add(Table::Filter, "OUTPUT", format!("{connects} -j {chain}"));
        for backend in backends {
            let rule =
                format!("-d {} -p tcp -m tcp --dport {} -j RETURN", backend.ip(), backend.port());
            self.add(Table::Filter, "HTTP-PROXY", rule);
        }
        self.add(
            Table::Filter,
            "HTTP-PROXY",
            "-p tcp -j REJECT --reject-with tcp-reset".to_owned(),
        );
    }

    /// Lets a container send ICMP errors only about its own connections. Conntrack treats such
    /// errors as RELATED, so forged ones could leak data from internal networks, or reset or slow
    /// down other connections.
    pub(super) fn drop_forged_icmp_errors(&mut self) {
        let veths = self.veths();
        let errors = self.chains.named("ICMP-ERRORS");
        // Do not match on the ICMP protocol: `-p` stops at an Authentication Header, but conntrack
        // does not.
        for protocol in ["tcp", "udp"] {
            self.add(Table::Filter, "ICMP-ERRORS", format!("-p {protocol} -j RETURN"));
        }
        for chain in ["INPUT", "FORWARD"] {
            let rule = format!("-i {veths} -m conntrack --ctstate RELATED -j {errors}");
            self.add(Table::Filter, chain, rule);
        }
        let is_own_error = bytecode::is_own_error(self.view.family);
        self.add(
            Table::Filter,
            "ICMP-ERRORS",
            format!("-m bpf --bytecode \"{is_own_error}\" -j RETURN"),
        );
        self.add(Table::Filter, "ICMP-ERRORS", "-j DROP".to_owned());
    }

    /// Adds the INPUT rules. A gateway is reachable only from its own network, and internal
    /// networks can use only DNS and ping on the node.
    pub(super) fn input(&mut self) {
        if self.view.family == Family::V4 {
            self.block_container_vxlan();
            if let Some(peers) = &self.view.peers {
                self.restrict_vxlan_to_peers(peers);
            }
        }
        if self.view.peers.is_some() {
            self.reject_overlay_to_host();
        }

        self.drop_container_errors_and_broadcasts();
        self.drop_untranslated();
        self.drop_remapped_ports();
        if self.view.family == Family::V6 {
            self.restrict_link_local();
        }
        for address in &self.view.throttled {
            let rule = format!("-s {address} -m conntrack --ctstate NEW -j DROP");
            self.add(Table::Filter, "INPUT", rule);
        }

        let gateways = self.chains.named("GATEWAYS");
        self.add_per_network(Table::Filter, "INPUT", |network| {
            format!("-d {} -j {gateways}", network.gateway)
        });
        self.confine_internal_networks();

        self.add(Table::Filter, "GATEWAYS", "-i lo -j RETURN".to_owned());
        self.add_per_network(Table::Filter, "GATEWAYS", |Subnet { subnet, gateway, .. }| {
            format!("! -s {subnet} -d {gateway} -j DROP")
        });
        self.dns_access();
    }

    /// The overlay is for container traffic. Nodes only probe it, with ICMP echo and with TCP
    /// connections that may be reset. They connect to each other's overlay address.
    fn reject_overlay_to_host(&mut self) {
        let not_to_node =
            self.overlay_address().map(|address| format!("! -d {address} ")).unwrap_or_default();
        let device = self.names.overlay();
        let icmp = self.icmp();
        let is_new = "-m conntrack ! --ctstate RELATED,ESTABLISHED";

        let reset =
            format!("{not_to_node}-i {device} -p tcp {is_new} -j REJECT --reject-with tcp-reset");
        self.add(Table::Filter, "INPUT", reset);
        self.add(
            Table::Filter,
            "INPUT",
            format!("{not_to_node}-i {device} ! -p {icmp} {is_new} -j DROP"),
        );
    }

    fn drop_container_errors_and_broadcasts(&mut self) {
        let veths = self.veths();
        // Destination unreachable and redirect for IPv4, and packet too big for IPv6.
        let icmp_errors: &[&str] = match self.view.family {
            Family::V4 => &["-p icmp -m icmp --icmp-type 3", "-p icmp -m icmp --icmp-type 5"],
            Family::V6 => &["-p ipv6-icmp -m icmp6 --icmpv6-type 2"],
        };
        for icmp_error in icmp_errors {
            // ICMP errors without a tracked connection could target the overlay's untracked outer
            // packets.
            let state = "-m conntrack --ctstate INVALID,UNTRACKED -j DROP";
            self.add(Table::Filter, "INPUT", format!("-i {veths} {icmp_error} {state}"));
        }

        // A broadcast would bypass DNAT, and the proxy would relay it with the node's source
        // address.
        let broadcast = format!("-i {veths} -p udp -m addrtype ! --dst-type LOCAL -j DROP");
        self.add(Table::Filter, "INPUT", broadcast);
    }

    fn restrict_link_local(&mut self) {
        // Allow router solicitations and neighbor discovery, which use multicast (RFC 4861).
        for kind in [133, 135, 136] {
            let rule = format!("-p ipv6-icmp -m icmp6 --icmpv6-type {kind} -j RETURN");
            self.add(Table::Filter, "INPUT", rule);
        }

        // Containers need no other link-local traffic.
        let veths = self.veths();
        for source in ["::/128", "fe80::/10"] {
            self.add(Table::Filter, "INPUT", format!("-s {source} -i {veths} -j DROP"));
        }
    }

    /// Allows internal networks only ping and established connections on the node.
    fn confine_internal_networks(&mut self) {
        let internal = self.chains.named("INTERNAL");
        let view = self.view;
        for Subnet { subnet, .. } in view.networks.iter().filter(|network| network.internal) {
            self.add(Table::Filter, "INPUT", format!("-s {subnet} -j {internal}"));
        }

        if view.networks.iter().any(|network| network.internal) {
            let echo = match view.family {
                Family::V4 => "-p icmp -m icmp --icmp-type 8",
                Family::V6 => "-p ipv6-icmp -m icmp6 --icmpv6-type 128",
            };
            let established = "-m conntrack --ctstate RELATED,ESTABLISHED";
            for rule in [established, echo].map(|what| format!("{what} -j RETURN")) {
                self.add(Table::Filter, "INTERNAL", rule);
            }
            self.add(Table::Filter, "INTERNAL", "-j DROP".to_owned());
        }
    }

    /// Drops INVALID packets to published ports. They bypass NAT and would reach the proxy.
    fn drop_untranslated(&mut self) {
        let invalid =
            format!("! -i lo -m conntrack --ctstate INVALID -j {}", self.chains.named("INVALID"));
        self.add(Table::Filter, "INPUT", invalid);
        self.add(
            Table::Filter,
            "INVALID",
            "-p tcp -m tcp --tcp-flags SYN NONE -j RETURN".to_owned(),
        );
        for (protocol, port) in PortRange::join(self.view.forwarded_ports.clone()) {
            let port = port.iptables();
            self.add(
                Table::Filter,
                "INVALID",
                format!("-p {protocol} -m {protocol} --dport {port} -j DROP"),
            );
        }
    }

    /// Drops replies to host flows whose source port was remapped to a published port after a
    /// conntrack clash. Such flows would intercept client traffic.
    fn drop_remapped_ports(&mut self) {
        let ports = self.view.forwarded_ports.clone();
        let remapped = self.chains.named("REMAPPED");
        if !ports.is_empty() {
            let reply = "-m conntrack --ctstate SNAT --ctdir REPLY";
            self.add(Table::Filter, "INPUT", format!("{reply} -j {remapped}"));
        }
        for (protocol, port) in PortRange::join(ports) {
            let port = port.iptables();
            let rule = format!("-p {protocol} -m conntrack --ctrepldstport {port} -j DROP");
            self.add(Table::Filter, "REMAPPED", rule);
        }
    }

    /// Disables tracking of packets with an IPv6 Authentication Header (RFC 4302). Conntrack parses
    /// past the header but rules do not, so such a packet could create an unchecked flow.
    pub(super) fn untrack_auth_header(&mut self) {
        for packets in
            [format!("-i {} -p 51", self.veths()), "-p 51 -m addrtype --dst-type LOCAL".into()]
        {
            self.add(Table::Raw, "PREROUTING", format!("{packets} -j CT --notrack"));
        }
    }

    /// Accepts redirected DNS queries regardless of the host's rules, and rejects port 53 on
    /// gateways where the embedded DNS server is not listening.
    fn dns_access(&mut self) {
        let dnat = "-m conntrack --ctstate DNAT -j ACCEPT";
        self.add(Table::Filter, "GATEWAYS", dnat.to_owned());
        let view = self.view;
        let refusal = match view.family {
            Family::V4 => "icmp-port-unreachable",
            Family::V6 => "icmp6-port-unreachable",
        };
        for Subnet { gateway, .. } in view.networks.iter().filter(|network| network.dns.is_none()) {
            for protocol in ["udp", "tcp"] {
                let query = format!("-d {gateway} -p {protocol} -m {protocol} --dport 53");
                let rule = format!("{query} -j REJECT --reject-with {refusal}");
                self.add(Table::Filter, "GATEWAYS", rule);
            }
        }
    }

    /// Rejects new connections to published ports without endpoints, which the proxy keeps bound to
    /// reserve them. Established TCP connections are unaffected.
    pub(super) fn idle_ports(&mut self) {
        let view = self.view;
        let unreachable = match view.family {
            Family::V4 => "icmp-port-unreachable",
            Family::V6 => "icmp6-port-unreachable",
        };

        let refused =
            view.refused.iter().map(|(protocol, port, address)| ((protocol, address), *port));
        for ((protocol, address), port) in PortRange::join(refused) {
            let port = port.iptables();
            let address = address.map(|address| format!("-d {address} ")).unwrap_or_default();
            let (only_syn, refusal) = match protocol {
                Protocol::Tcp => ("--tcp-flags FIN,SYN,RST,ACK SYN ", "tcp-reset"),
                Protocol::Udp | Protocol::Sctp => ("", unreachable),
            };
            let matches = format!("{address}-p {protocol} -m {protocol} --dport {port} {only_syn}");
            let rule = format!("{matches}-j REJECT --reject-with {refusal}");
            self.add(Table::Filter, "INPUT", rule);
        }
    }

    /// Blocks containers from sending forged overlay packets. Peers trust encapsulated traffic from
    /// this node on any of their addresses, so only the kernel may generate it.
    fn block_container_vxlan(&mut self) {
        let veths = self.veths();
        let subnet_only = self.chains.named("SUBNET-ONLY");
        let vxlan = format!("-p udp -m udp --dport {}", overlay::PORT);
        // Replies from remote containers leave with this node's address, and NAT on this node may
        // give them the overlay port.
        let overlay_device = self.view.peers.as_ref().map(|_| self.names.overlay());

        // Also match the VXLAN header, because checksum offload can overwrite the port after
        // filtering.
        let [flags, vni] = overlay::HEADER;
        // In u32 syntax, this reads the length of the IP header and skips to the UDP header.
        let udp = "0x0>>0x16&0x3c@";
        let vxlan_header =
            format!("-p udp -m u32 --u32 \"{udp}0x8={flags:#x}&&{udp}0xc={vni:#x}\"");
        for from in [veths].into_iter().chain(overlay_device) {
            for signature in [&vxlan, &vxlan_header] {
                self.add(
                    Table::Filter,
                    "FORWARD",
                    format!("-i {from} {signature} -j {subnet_only}"),
                );
            }
        }
        self.block_host_vxlan();
    }

    /// Blocks host processes from sending forged overlay packets.
    fn block_host_vxlan(&mut self) {
        let vxlan = format!("-p udp -m udp --dport {}", overlay::PORT);
        let forged = format!(
            "{FROM_LOCAL_PROCESS} -m mark ! --mark {:#x} -j DROP",
            conntrack_marks::ENCAPSULATED_MARK
        );
        self.add(Table::Raw, "OUTPUT", format!("! -o lo {vxlan} {forged}"));
    }

    /// Accepts overlay packets only from peer nodes.
    fn restrict_vxlan_to_peers(&mut self, peers: &OverlayPeers) {
        let vxlan_in = self.chains.named("VXLAN-IN");
        let rule = format!("-p udp -m udp --dport {} -j {vxlan_in}", overlay::PORT);
        // The table that vouches for packets from the overlay must also check their sender.
        self.add(Table::Mangle, "INPUT", rule);
        for (peer, _) in peers.marks.iter().filter(|_| peers.accept_vxlan) {
            self.add(Table::Mangle, "VXLAN-IN", format!("-s {peer} -j RETURN"));
        }
        self.add(Table::Mangle, "VXLAN-IN", "-j DROP".to_owned());

        if peers.marks.is_empty() {
            return;
        }

        // Track only the inner packets, not the encapsulating ones.
        let vxlan = self.chains.named("VXLAN-OUT");
        let rule = format!("-p udp -m udp --dport {}", overlay::PORT);
        // Nodes never send IP options. A container can add them by aiming checksum offload at the
        // header length, after its node's rules have checked different ports.
        let options = format!("{rule} -m bpf --bytecode \"{}\" -j DROP", bytecode::has_options());
        self.add(Table::Raw, "PREROUTING", options);
        let inbound = format!("{rule} -m addrtype --dst-type LOCAL -j CT --notrack");
        self.add(Table::Raw, "PREROUTING", inbound);
        self.add(Table::Raw, "OUTPUT", format!("{rule} -j {vxlan}"));
        for (peer, _) in &peers.marks {
            self.add(Table::Raw, "VXLAN-OUT", format!("-d {peer} -j CT --notrack"));
        }

        // Forward overlay packets to a peer only if they come from another peer.
        let relayed = self.chains.named("VXLAN-FWD");
        self.add(Table::Filter, "FORWARD", format!("{rule} -j {relayed}"));
        for (peer, _) in &peers.marks {
            self.add(Table::Filter, "VXLAN-FWD", format!("-s {peer} -j RETURN"));
        }
        for (peer, _) in &peers.marks {
            self.add(Table::Filter, "VXLAN-FWD", format!("-d {peer} -j DROP"));
        }
    }

    /// Adds the FORWARD rules, which allow outbound traffic and traffic within a network, and
    /// isolate networks from each other.
    pub(super) fn forward(&mut self) {
        self.jump_to_networks();
        self.accept_established();
        self.refuse_invalid_paths();
        self.isolate_networks();
        self.accept_outbound();
    }

    /// Sends the traffic from and to containers to the NETWORKS chain.
    fn jump_to_networks(&mut self) {
        let networks = self.chains.named("NETWORKS");
        if self.view.peers.is_some() {
            // Route traffic from peers only to containers.
            let device = self.names.overlay();
            let is_new = "-m conntrack ! --ctstate RELATED,ESTABLISHED";
            let subnet_only = self.chains.named("SUBNET-ONLY");
            self.add(Table::Filter, "FORWARD", format!("-i {device} {is_new} -j {subnet_only}"));
        }
        self.add_per_network(Table::Filter, "SUBNET-ONLY", |network| {
            format!("-d {} -j RETURN", network.subnet)
        });
        self.add(Table::Filter, "SUBNET-ONLY", "-j DROP".to_owned());

        self.add_per_network(Table::Filter, "FORWARD", |network| {
            format!("-s {} -j {networks}", network.subnet)
        });
        self.add_per_network(Table::Filter, "FORWARD", |network| {
            format!("-d {} -j {networks}", network.subnet)
        });
    }

    fn accept_established(&mut self) {
        // Replies pass every firewall, so a spoofed first packet must not let a container open a
        // connection in the reply direction.
        let reply = "-m conntrack --ctstate DNAT --ctdir REPLY";
        let reply_syn = format!("-p tcp -m tcp --tcp-flags SYN,ACK SYN {reply} -j DROP");
        self.add(Table::Filter, "NETWORKS", reply_syn);

        self.require_handshake();
        let established = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT";
        self.add(Table::Filter, "NETWORKS", established.to_owned());
    }

    /// Refuses new connections that have a forbidden source or no valid destination.
    fn refuse_invalid_paths(&mut self) {
        let anchor = self.names.anchor();
        let device = self.names.overlay();
        let unreachable = match self.view.family {
            Family::V4 => "icmp-host-unreachable",
            Family::V6 => "icmp6-addr-unreachable",
        };

        // Block new connections of the containers that are exhausting the conntrack table.
        for address in &self.view.throttled {
            self.add(Table::Filter, "NETWORKS", format!("-s {address} -j DROP"));
            self.add(Table::Filter, "NETWORKS", format!("-d {address} -j DROP"));
        }

        self.add(Table::Filter, "NETWORKS", "-m addrtype --src-type LOCAL -j DROP".to_owned());
        if let Some(peers) = &self.view.peers {
            self.add(Table::Filter, "NETWORKS", format!("-i {device} -o {device} -j DROP"));
            self.overlay_ingress(peers);
        }

        let reset = format!("-o {anchor} -p tcp -j REJECT --reject-with tcp-reset");
        self.add(Table::Filter, "NETWORKS", reset);
        let refusal = format!("-o {anchor} -j REJECT --reject-with {unreachable}");
        self.add(Table::Filter, "NETWORKS", refusal);
    }

    /// Lets connections reach a network only from within it or through a published port.
    fn isolate_networks(&mut self) {
        for Subnet { subnet, .. } in self.view.networks.iter().filter(|network| network.internal) {
            self.add(Table::Filter, "NETWORKS", format!("-s {subnet} ! -d {subnet} -j DROP"));
        }

        // Reset segments that reach a port in the masquerade range by DNAT without a handshake.
        let (first, last) = self.view.source_ports.possible.clone().into_inner();
        let dnat = format!("-m conntrack --ctstate DNAT --ctorigdstport {first}:{last}");
        self.add(
            Table::Filter,
            "NETWORKS",
            format!("{NO_HANDSHAKE} {dnat} -j REJECT --reject-with tcp-reset"),
        );

        let rules: [fn(&Subnet) -> String; 3] = [
            |network| format!("-d {} -m conntrack --ctstate DNAT -j ACCEPT", network.subnet),
            |network| format!("-s {} -d {} -j ACCEPT", network.subnet, network.subnet),
            |network| format!("-d {} -j DROP", network.subnet),
        ];
        rules.iter().for_each(|rule| self.add_per_network(Table::Filter, "NETWORKS", rule));

        // A network's overlay routes are installed before its rules.
        let device = self.names.overlay();
        self.add(Table::Filter, "NETWORKS", format!("-o {device} -j DROP"));
    }

    fn accept_outbound(&mut self) {
        // Only outbound container traffic reaches this point.
        self.add(
            Table::Filter,
            "NETWORKS",
            "-m conntrack --ctstate INVALID,UNTRACKED -j DROP".to_owned(),
        );
        let without_handshake =
            format!("{NO_HANDSHAKE} -m conntrack --ctstate NEW -j REJECT --reject-with tcp-reset");
        self.add(Table::Filter, "NETWORKS", without_handshake);

        // Masquerading a protocol without ports would capture all traffic of that protocol from the
        // peer to the node.
        for protocol in ["tcp", "udp", "sctp", self.icmp()] {
            self.add(Table::Filter, "NETWORKS", format!("-p {protocol} -j ACCEPT"));
        }
        self.add(Table::Filter, "NETWORKS", "-j DROP".to_owned());
    }

    /// Blocks data on an outbound TCP connection until the server's SYN-ACK sets a conntrack label.
    /// The server could otherwise take the data as part of another client's connection.
    fn require_handshake(&mut self) {
        let early = "-m conntrack --ctstate SNAT ! --ctstatus ASSURED";
        let rule = format!("-p tcp {early} -j {}", self.chains.named("HANDSHAKE"));
        self.add(Table::Filter, "NETWORKS", rule);
        self.add_per_network(Table::Filter, "HANDSHAKE", |network| {
            format!("-m conntrack --ctreplsrc {} -j RETURN", network.subnet)
        });

        let syn_ack_seen = format!("-m connlabel --label {SYN_ACK_LABEL}");
        let reply = "-p tcp -m tcp --tcp-flags SYN,ACK SYN,ACK -m conntrack --ctdir REPLY";
        for rule in [
            &format!("{reply} {syn_ack_seen} --set"),
            &syn_ack_seen,
            "-p tcp -m tcp ! --tcp-flags SYN,RST NONE",
        ] {
            self.add(Table::Filter, "HANDSHAKE", format!("{rule} -j RETURN"));
        }

        // Allow short replies without FIN, PSH or URG, such as bare ACKs.
        let bare = "-p tcp -m tcp --tcp-flags FIN,PSH,URG NONE -m length --length 0:100";
        self.add(
            Table::Filter,
            "HANDSHAKE",
            format!("{bare} -m conntrack --ctdir REPLY -j RETURN"),
        );
        self.add(Table::Filter, "HANDSHAKE", "-j DROP".to_owned());
    }

    /// Accepts only the overlay traffic that a peer may legitimately forward: within one network,
    /// from the peer's host, or to the target of a published port.
    fn overlay_ingress(&mut self, peers: &OverlayPeers) {
        let device = self.names.overlay();
        let anchor = self.names.anchor();
        let overlay_in = self.chains.named("OVERLAY-IN");
        self.add(Table::Filter, "NETWORKS", format!("-i {device} ! -o {anchor} -j {overlay_in}"));
        // An unresponsive node may still forward to an address that now belongs to another service.
        for (node, reassigned) in &peers.stale_endpoints {
            let rule = format!("-d {reassigned} -m mac --mac-source {} -j DROP", node_mac(*node));
            self.add(Table::Filter, "OVERLAY-IN", rule);
        }

        let view = self.view;
        for Subnet { subnet, .. } in
            view.networks.iter().filter(|network| !network.policy.disable_icc)
        {
            self.add(Table::Filter, "OVERLAY-IN", format!("-s {subnet} -d {subnet} -j ACCEPT"));
        }
        for (address, protocol, port) in &view.targets {
            let port = port.iptables();
            let rule = format!("-d {address} -p {protocol} -m {protocol} --dport {port} -j ACCEPT");
            self.add(Table::Filter, "OVERLAY-IN", rule);
        }

        if view.family == Family::V4 {
            self.add(Table::Filter, "OVERLAY-IN", format!("-s {NODE_SUBNET} -j ACCEPT"));
            for (peer, _) in &peers.marks {
                self.add(Table::Filter, "OVERLAY-IN", format!("-s {peer} -j ACCEPT"));
            }
        }
        self.add(Table::Filter, "OVERLAY-IN", "-j DROP".to_owned());
    }

    /// Drops new connections from host interfaces that had forwarding disabled before the engine
    /// enabled it, unless they are DNATed, like the published ports of other engines. Traffic within
    /// a bridge is exempt, because br_netfilter also sends it through FORWARD.
    pub(super) fn restrict_host_forwarding(&mut self) {
        let is_new = "-m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT";
        let view = self.view;
        for Device { name, .. } in view.restricted_devices.iter().filter(|device| device.is_bridge)
        {
            self.add(Table::Filter, "FORWARD", format!("-i {name} -o {name} -j RETURN"));
        }
        for Device { name, .. } in &view.restricted_devices {
            self.add(Table::Filter, "FORWARD", format!("-i {name} {is_new} -j DROP"));
        }
    }

    /// Drops container packets with spoofed source addresses. rp_filter is not enough: IPv6 has
    /// none, and the host may force loose mode.
    pub(super) fn antispoof(&mut self) {
        let rpf_check = self.chains.named("RPF-CHECK");
        let veths = self.veths();
        self.add(Table::Raw, "PREROUTING", format!("-i {veths} -j {rpf_check}"));
        let link_rules: &[&str] = match self.view.family {
            // The kernel's reverse path check accepts these sources for the sake of DHCP.
            Family::V4 => &["-s 0.0.0.0/8 -j DROP"],
            Family::V6 => &["-s ::/128 -j RETURN", "-s fe80::/10 -j RETURN"],
        };
        for rule in link_rules.iter().chain(&["-m rpfilter --invert -j DROP"]) {
            self.add(Table::Raw, "RPF-CHECK", (*rule).to_owned());
        }

        // Also stop hosts on the LAN from spoofing container addresses.
        let forged = self.chains.named("ANTISPOOF");
        self.add(Table::Raw, "PREROUTING", format!("! -i {veths} -j {forged}"));
        self.add(Table::Raw, "ANTISPOOF", format!("-i {} -j RETURN", self.names.overlay()));
        self.add_per_network(Table::Raw, "ANTISPOOF", |network| {
            format!("-s {} -j {rpf_check}", network.subnet)
        });
        if self.overlay_address().is_some() {
            self.add(Table::Raw, "ANTISPOOF", format!("-s {NODE_SUBNET} -j {rpf_check}"));
        }
    }
}
