//! iptables rules for NAT and for the marks that route replies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::net::{NODE_SUBNET, WIREGUARD_PORT};

use super::{FROM_LOCAL_PROCESS, RuleBuilder};
use crate::firewall::iptables::chains::Table;
use crate::firewall::iptables::load_balance;
use crate::model::DOCKER_RESOLVER;
use crate::model::conntrack_marks;
use crate::model::desired::Protocol;
use crate::model::firewall::{Family, Frontend, OverlayPeers, Subnet};
use crate::model::masquerade::SourcePorts;
use crate::model::name::node_mac;
use crate::model::relay;

impl RuleBuilder<'_> {
    /// Marks overlay connections that fail the reverse path check with the forwarding node, so that
    /// replies return through it. The mark is cleared before encapsulation, or the outer packet
    /// would follow it too. Each peer has its own conntrack zone, because a client may connect
    /// through two nodes from the same port.
    pub(super) fn marks(&mut self) {
        let Some(others) = &self.view.peers else { return };
        let device = self.names.overlay();
        let mark_peer = self.chains.named("MARK-PEER");

        if !others.marks.is_empty() {
            let unroutable = format!("-i {device} -m conntrack --ctstate NEW -m rpfilter --invert");
            self.add(Table::Mangle, "PREROUTING", format!("{unroutable} -j {mark_peer}"));
            let zones = self.chains.named("PEER-ZONES");
            self.add(Table::Raw, "PREROUTING", format!("-i {device} -j {zones}"));
            for Subnet { subnet, .. } in
                self.view.networks.iter().filter(|network| network.is_shared)
            {
                self.add(Table::Raw, "PEER-ZONES", format!("-s {subnet} -j RETURN"));
            }
        }

        for (peer, mark) in &others.marks {
            let mac = node_mac(*peer);
            let sender = format!("-m mac --mac-source {mac}");
            let rule = format!("{sender} -j CONNMARK --set-mark {mark:#x}");
            self.add(Table::Mangle, "MARK-PEER", rule);
            let zone = format!("{sender} -j CT --zone-orig {}", conntrack_marks::zone(*mark));
            self.add(Table::Raw, "PEER-ZONES", zone);
        }

        let (mark, mask) = (conntrack_marks::MARK, conntrack_marks::MARK_MASK);
        if !others.marks.is_empty() {
            // Drop connections from unknown peers. Replies would go to whichever source address
            // they claim.
            let unknown = format!("-m connmark ! --mark {mark:#x}/{mask:#x} -j DROP");
            self.add(Table::Mangle, "MARK-PEER", unknown);
        }

        let back = format!("-m connmark --mark {mark:#x}/{mask:#x} -j CONNMARK --restore-mark");
        let marked = format!("-m conntrack --ctdir REPLY -m connmark --mark {mark:#x}/{mask:#x}");
        // Replies to a connection forwarded by a peer must originate on this node.
        self.add(Table::Mangle, "PREROUTING", format!("-i {device} {marked} -j DROP"));
        let reply = format!("! -i {device} -m conntrack --ctdir REPLY {back}");
        self.add(Table::Mangle, "PREROUTING", reply);

        if self.view.family == Family::V4 {
            self.route_host_replies(others, &back);
        }

        // A reply whose return route is missing would leave the host unencrypted.
        let stray = format!("! -o shoalvx-+ -m mark --mark {mark:#x}/{mask:#x} -j DROP");
        self.add(Table::Mangle, "POSTROUTING", stray);
        self.add(Table::Mangle, "POSTROUTING", format!("-o {device} -j MARK --set-mark 0x0"));
        let encapsulated = format!(
            "-o {device} {FROM_LOCAL_PROCESS} -j MARK --set-mark {:#x}",
            conntrack_marks::ENCAPSULATED_MARK
        );
        self.add(Table::Mangle, "POSTROUTING", encapsulated);
    }

    /// Adds the IPv4 rules for the host's own replies to peers. `back` restores the mark of a
    /// connection.
    fn route_host_replies(&mut self, others: &OverlayPeers, back: &str) {
        let device = self.names.overlay();
        // Route probe replies and ICMP errors, which quote user data, through the overlay.
        let icmp_reply = format!("-p icmp -m conntrack --ctdir REPLY {back}");
        self.add(Table::Mangle, "OUTPUT", icmp_reply);

        // WireGuard packets would loop if a peer moved its endpoint to a container's address.
        let looped = format!("-o {device} -p udp -m udp --sport {WIREGUARD_PORT} -j DROP");
        self.add(Table::Mangle, "OUTPUT", looped);

        if let Some(private) = others.private_addr {
            let probe = format!("-d {} -i {device}", others.local_addr);
            self.add(
                Table::Nat,
                "PREROUTING",
                format!("{probe} -j DNAT --to-destination {private}"),
            );
            self.add(Table::Mangle, "OUTPUT", format!("-p tcp -m conntrack --ctdir REPLY {back}"));
        }
    }

    /// Adds DNAT rules for DNS and service VIPs. Each network's VIPs have one chain, used by its
    /// containers and by the host.
    pub(super) fn dns_and_vips(&mut self) {
        self.dns_dnat();
        self.vip_dnat();
    }

    fn dns_dnat(&mut self) {
        for Subnet { subnet, gateway, dns, .. } in &self.view.networks {
            let Some(port) = dns else { continue };
            let to = match gateway {
                IpAddr::V4(gateway) => format!("{gateway}:{port}"),
                IpAddr::V6(gateway) => format!("[{gateway}]:{port}"),
            };

            let servers = [*gateway, DOCKER_RESOLVER.into()].into_iter();
            let servers = servers.filter(|server| server.is_ipv4() == gateway.is_ipv4());
            for (server, protocol) in servers.flat_map(|server| [(server, "udp"), (server, "tcp")])
            {
                let matches =
                    format!("-s {subnet} -d {server} -p {protocol} -m {protocol} --dport 53");
                self.add(
                    Table::Nat,
                    "PREROUTING",
                    format!("{matches} -j DNAT --to-destination {to}"),
                );
            }
        }
    }

    fn vip_dnat(&mut self) {
        let mut by_network = BTreeMap::<usize, String>::new();
        let mut elsewhere = Vec::new();
        for balanced in self.view.balancers.values() {
            let Frontend::Vip(vip) = balanced.frontend else { continue };
            let jump = format!("-d {vip} -j {}", self.chains.hashed(&balanced.name));
            match self.view.networks.iter().position(|network| network.subnet.contains(&vip)) {
                Some(index) => {
                    let network = format!("network {}", self.view.networks[index].subnet);
                    by_network.insert(index, self.add_hashed(Table::Nat, &network, jump));
                }
                None => elsewhere.push(jump),
            }
        }

        for (index, chain) in &by_network {
            let subnet = self.view.networks[*index].subnet;
            // A peer has already chosen a task, which may still have its service's former address.
            let rule = format!("-s {subnet} -d {subnet} ! -i {} -j {chain}", self.names.overlay());
            self.add(Table::Nat, "PREROUTING", rule);
            self.add(Table::Nat, "OUTPUT", format!("-d {subnet} -j {chain}"));
        }
        elsewhere.into_iter().for_each(|jump| self.add(Table::Nat, "OUTPUT", jump));

        for balanced in self.view.balancers.values() {
            for rule in load_balance::rules(self.view.family, balanced) {
                self.add_hashed(Table::Nat, &balanced.name, rule);
            }
        }
    }

    /// Adds DNAT rules for published ports. Ports on a specific address take precedence.
    pub(super) fn ports(&mut self) {
        let mut unbound = Vec::new();
        let mut rules = BTreeMap::<bool, Vec<String>>::new();
        for balanced in self.view.balancers.values() {
            let Frontend::Port { address, protocol, published, is_bound, .. } = balanced.frontend
            else {
                continue;
            };
            let at = address.map(|address| format!("-d {address} ")).unwrap_or_default();
            let matches =
                format!("{at}-p {protocol} -m {protocol} --dport {}", published.iptables());
            let rule = format!("{matches} -j {}", self.chains.hashed(&balanced.name));
            if !is_bound {
                unbound.push(rule.clone());
            }
            rules.entry(address.is_none()).or_default().push(rule);
        }

        if !rules.is_empty() {
            let ports = self.chains.named("PORTS");
            let local = format!("-m addrtype --dst-type LOCAL -j {ports}");
            self.add(Table::Nat, "PREROUTING", local);
        }
        rules.into_values().flatten().for_each(|rule| self.add(Table::Nat, "PORTS", rule));

        if !unbound.is_empty() {
            let loopback = self.view.family.loopback();
            let chain = self.chains.named("UNBOUND");
            let local = format!("! -d {loopback} -m addrtype --dst-type LOCAL -j {chain}");
            self.add(Table::Nat, "OUTPUT", local);
        }
        unbound.into_iter().for_each(|rule| self.add(Table::Nat, "UNBOUND", rule));
    }

    /// Adds SNAT rules for outbound and hairpin connections.
    pub(super) fn snat(&mut self) {
        self.relay_snat();
        self.hairpin_snat();

        let view = self.view;
        let outbound = self.chains.named("EGRESS-SNAT");
        self.add_per_network(Table::Nat, "POSTROUTING", |network| {
            format!("-s {} -j {outbound}", network.subnet)
        });
        self.add_per_network(Table::Nat, "EGRESS-SNAT", |network| {
            format!("-d {} -j RETURN", network.subnet)
        });
        for Subnet { subnet, .. } in
            view.networks.iter().filter(|network| network.policy.disable_masquerade)
        {
            self.add(Table::Nat, "EGRESS-SNAT", format!("-s {subnet} -j RETURN"));
        }

        // Do not masquerade host processes, which could provoke a conntrack clash to be remapped to
        // an arbitrary port.
        self.add(Table::Nat, "EGRESS-SNAT", format!("{FROM_LOCAL_PROCESS} -j RETURN"));
        self.source_ports();
        self.host_source_ports();
        if let Some(others) = &view.peers
            && view.family == Family::V4
        {
            self.overlay_snat(others);
        }

        // Docker masquerades the subnet of an idle bridge, which a migrated network shares.
        let within = self.chains.named("NO-SNAT");
        for device in [self.veths(), self.names.overlay()] {
            self.add(Table::Nat, "POSTROUTING", format!("-o {device} -j {within}"));
        }
        self.rules.tables.entry(Table::Nat).or_default().entry(within).or_default();
        self.add_per_network(Table::Nat, "NO-SNAT", |Subnet { subnet, .. }| {
            format!("-s {subnet} -d {subnet} -j ACCEPT")
        });
    }

    /// Translates the source of the proxy's connections for remote clients ([`relay`]).
    fn relay_snat(&mut self) {
        if self.view.family != Family::V4 {
            return;
        }
        // The TTL is the first byte of the word at offset 8. `u32` is required already, `ttl` is not.
        let relayed = format!("-m u32 --u32 \"0x8>>0x18={:#x}\" {FROM_LOCAL_PROCESS}", relay::TTL);
        let chain = self.chains.named("RELAY-SNAT");
        for device in [self.veths(), self.names.overlay()] {
            self.add(Table::Nat, "POSTROUTING", format!("-o {device} {relayed} -j {chain}"));
        }

        let (first, last) = self.view.source_ports.possible.clone().into_inner();
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let source = format!("{}:{first}-{last}", relay::SOURCE);
            self.add(
                Table::Nat,
                "RELAY-SNAT",
                format!("-p {protocol} -j SNAT --to-source {source}"),
            );
        }
    }

    /// Adds hairpin NAT: a container that is load balanced to itself sees the gateway as the
    /// client.
    fn hairpin_snat(&mut self) {
        let hairpin = self.chains.named("HAIRPIN");
        let view = self.view;
        let targets: BTreeSet<&IpAddr> =
            view.balancers.values().flat_map(|balancer| &balancer.targets).collect();
        let own = view.local_addresses.iter().filter(|address| targets.contains(address));
        for address in own {
            let network = view.networks.iter().find(|network| network.subnet.contains(address));
            let Some(Subnet { gateway, .. }) = network else { continue };
            let rule = format!("-s {address} -d {address} -j SNAT --to-source {gateway}");
            self.add(Table::Nat, "HAIRPIN", rule);
        }

        if self.rules.tables.get(&Table::Nat).is_some_and(|nat| nat.contains_key(&hairpin)) {
            self.add_per_network(Table::Nat, "POSTROUTING", |Subnet { subnet, .. }| {
                format!("-s {subnet} -d {subnet} -m conntrack --ctstate DNAT -j {hairpin}")
            });
        }
    }

    /// Restricts source port remapping for host flows to VIPs, and for flows that can clash with
    /// them, so that they never get a port on which the host serves.
    fn host_source_ports(&mut self) {
        let veths = self.veths();
        let host_snat = self.chains.named("HOST-SNAT");
        self.add(
            Table::Nat,
            "POSTROUTING",
            format!("-o {veths} {FROM_LOCAL_PROCESS} -j {host_snat}"),
        );
        let (first, last) = self.view.source_ports.possible.clone().into_inner();
        for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
            let among = format!("-m conntrack --ctorigsrcport {first}:{last}");
            for which in ["-m conntrack --ctstate DNAT", &among] {
                let rule = format!("-p {protocol} {which} -j SNAT --to-source :{first}-{last}");
                self.add(Table::Nat, "HOST-SNAT", rule);
            }
        }
    }

    /// Adds the masquerade rules that select source ports for outbound connections.
    fn source_ports(&mut self) {
        let SourcePorts { range, preserved, .. } = &self.view.source_ports;
        let mut chains = BTreeMap::new();
        for (address, port) in preserved {
            let rule = format!(
                "-p udp -m udp --sport {} -j MASQUERADE --to-ports {port}",
                port.iptables()
            );
            chains.insert(address, self.add_hashed(Table::Nat, &format!("sender {address}"), rule));
        }

        let preserved =
            chains.iter().map(|(address, chain)| format!("-s {address} -p udp -j {chain}"));
        let others = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].map(|protocol| {
            format!("-p {protocol} -j MASQUERADE --to-ports {}-{}", range.start(), range.end())
        });
        for rule in preserved.chain(others).chain(["-j MASQUERADE".to_owned()]) {
            self.add(Table::Nat, "EGRESS-SNAT", rule);
        }
    }

    /// Rewrites the source of overlay traffic to this node's advertised address when replies would
    /// not return otherwise. This covers peers that are forwarded back to their own containers,
    /// host processes, and containers on the node-local network, whose subnet exists on every node.
    /// Host processes get the overlay address instead toward cluster networks and nodes.
    fn overlay_snat(&mut self, others: &OverlayPeers) {
        let mut nodes = BTreeMap::new();
        for (address, node) in &others.container_nodes {
            let rule = format!("-d {address} -j SNAT --to-source {}", others.local_addr);
            nodes.insert(node, self.add_hashed(Table::Nat, &format!("node {node}"), rule));
        }

        let device = self.names.overlay();
        for (node, chain) in nodes {
            self.add(Table::Nat, "POSTROUTING", format!("-s {node} -o {device} -j {chain}"));
        }

        let from_host = |to: String, source: Ipv4Addr| {
            format!("{to}-o {device} -m addrtype --src-type LOCAL -j SNAT --to-source {source}")
        };
        let mut rules = Vec::new();
        if let Some(own) = others.overlay_address {
            let shared = self.view.networks.iter().filter(|network| network.is_shared);
            let subnets = shared.map(|network| network.subnet).chain([NODE_SUBNET.into()]);
            rules.extend(subnets.map(|to| from_host(format!("-d {to} "), own)));
        }
        rules.push(from_host(String::new(), others.local_addr));
        rules.into_iter().for_each(|rule| self.add(Table::Nat, "POSTROUTING", rule));

        let (first, last) = self.view.source_ports.possible.clone().into_inner();
        for Subnet { subnet, .. } in self.view.networks.iter().filter(|network| !network.is_shared)
        {
            let from = format!("-s {subnet} -o {device}");
            let to = others.local_addr;
            for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
                let rule = format!("{from} -p {protocol} -j SNAT --to-source {to}:{first}-{last}");
                self.add(Table::Nat, "POSTROUTING", rule);
            }
            self.add(Table::Nat, "POSTROUTING", format!("{from} -j SNAT --to-source {to}"));
        }
    }
}
