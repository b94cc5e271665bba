//! Finds the traffic that other firewalls block, and the commands that allow it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use shoal_findings::{Finding, HostCheck};
use shoal_proto::net::NODE_SUBNET;
use shoal_proto::net::firewall::{IPTABLES_PORT_PLACEHOLDER, PORT_PLACEHOLDER};
use shoal_proto::v1::{FirewallBlock, PortInterval, PortProtocol};

use super::firewalld::{self, Zones};
use super::nft_parser::BaseChain;
use super::ruleset::{Closure, EXTERNAL_CLIENT, Field, Packet, Ruleset, subnet};
use super::survey::{FilterTable, Survey};
use crate::model::desired::Protocol;
use crate::model::firewall::Family;
use crate::model::name::InstanceNames;
use crate::model::traffic::{Listener, Purpose, Traffic};

/// Maximum number of peers or clients whose access is checked.
const MAX_SOURCES: usize = 256;
/// Prefixes of the interfaces on which only the host itself and its guests connect.
const LOCAL_DEVICES: [&str; 8] =
    ["lo", "sh", "docker", "br-", "podman", "virbr", "lxdbr", "incusbr"];
/// Maximum number of ports in a finding, so that its command is not truncated.
const MAX_PORTS: usize = 8;
/// Maximum number of published ports that a chain is reported to block. Each has its own finding, so
/// that its command opens nothing else.
const MAX_PUBLISHED_PORTS: usize = 24;

/// The interface and the local address through which the host reaches a destination.
pub(super) type Route = (String, Ipv4Addr);

/// The inputs for judging the host's firewalls.
pub(super) struct Diagnosis<'a> {
    pub(super) names: &'a InstanceNames,
    pub(super) traffic: &'a Traffic,
    pub(super) zones: &'a Zones,
    pub(super) route_to: fn(Ipv4Addr) -> Option<Route>,
}

/// How a chain blocks a port.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Block {
    /// The interface on which the blocked clients arrive.
    device: String,
    /// Whether some clients are allowed on all ports, as a load balancer or a VPN may be.
    has_exceptions: bool,
}

/// The program with which the operator changes a chain.
#[derive(Clone, Copy)]
pub(super) enum Tool<'a> {
    Firewalld,
    Ufw,
    Iptables(&'static str),
    Nft(&'a BaseChain),
}

/// The ports in a command, which may be placeholders.
struct PortText {
    protocol: Protocol,
    /// As in `8000-8010`.
    range: String,
    /// As in `8000:8010`.
    iptables: String,
}

impl From<&Listener> for PortText {
    fn from(Listener { protocol, ports, .. }: &Listener) -> Self {
        Self { protocol: *protocol, range: ports.to_string(), iptables: ports.iptables() }
    }
}

impl<'a> Tool<'a> {
    pub(super) fn of_iptables(table: &FilterTable) -> Self {
        let ufw_chain = table.rules.0.get("ufw-before-input");
        if table.is_firewalld() {
            Self::Firewalld
        } else if ufw_chain.is_some_and(|chain| !chain.rules.is_empty()) {
            Self::Ufw
        } else {
            Self::Iptables(table.variant.program())
        }
    }

    pub(super) fn of_nftables(chain: &'a BaseChain) -> Self {
        if chain.table == "firewalld" { Self::Firewalld } else { Self::Nft(chain) }
    }

    fn name(self) -> String {
        match self {
            Self::Firewalld => "firewalld".to_owned(),
            Self::Ufw => "ufw".to_owned(),
            Self::Iptables(program) => program.to_owned(),
            Self::Nft(BaseChain { family, table, name, .. }) => {
                format!("chain {name} of the nftables table {family} {table}")
            }
        }
    }
}

impl Diagnosis<'_> {
    pub(super) fn findings(&self, survey: &Survey) -> Vec<Finding> {
        let mut findings = Vec::new();
        // Container traffic passes iptables through the engine's own chains.
        for table in survey.iptables.iter().filter(|table| table.variant.family == Family::V4) {
            let tool = Tool::of_iptables(table);
            findings.extend(self.closed_ports(tool, &table.rules, "INPUT"));
            findings.extend(self.closed_published_ports(tool, &table.rules, "INPUT"));
        }

        for table in &survey.nftables {
            for chain in &table.chains {
                let tool = Tool::of_nftables(chain);
                let passes_chain = |family: &&Family| {
                    chain.family == "inet" || chain.family == family.expand("FAMILY")
                };
                let mut families = self.traffic.families.iter().filter(passes_chain);
                findings.extend(families.find_map(|family| {
                    self.blocked_containers(tool, &table.rules, chain, *family)
                }));

                if chain.hook == "input" && chain.family != "ip6" {
                    findings.extend(self.closed_ports(tool, &table.rules, &chain.name));
                    findings.extend(self.closed_published_ports(tool, &table.rules, &chain.name));
                    findings.extend(self.blocked_mirrors(tool, &table.rules, chain));
                }
            }
        }

        if self.traffic.published.contains(&Family::V6)
            && !self.traffic.peers.is_empty()
            && survey.firewalld().is_some_and(Ruleset::has_strict_rp_filter)
        {
            findings.push(HostCheck::Firewall.warning(
                "firewalld drops IPv6 clients that reach a published port through another node",
                "set IPv6_rpfilter=loose (or no, before firewalld 2.2) in \
                 /etc/firewalld/firewalld.conf, and run `firewall-cmd --reload`",
            ));
        }
        findings
    }

    /// Returns a finding if the chain drops traffic from or to containers.
    fn blocked_containers(
        &self,
        tool: Tool<'_>,
        rules: &Ruleset,
        chain: &BaseChain,
        family: Family,
    ) -> Option<Finding> {
        let veths = self.names.veths();
        let overlay = self.names.overlay();
        let uplink = (self.route_to)(EXTERNAL_CLIENT).map(|(device, _)| device).unwrap_or_default();

        let drops = |from: &str, to: &str, protocol: Protocol, states: &[&str]| {
            let (input_device, output_device) = (Some(from), Some(to));
            // A packet without an output interface is for the host itself. Only DNS queries are.
            let port = to.is_empty().then_some(crate::model::DNS_PORT);
            let packet = Packet {
                family,
                input_device,
                output_device,
                protocol,
                port,
                states,
                ..Packet::ANY
            };
            rules.drops(&chain.name, &packet)
        };

        let mut paths = vec![(&veths, &veths), (&veths, &uplink)];
        if !self.traffic.peers.is_empty() {
            paths.extend([(&veths, &overlay), (&overlay, &veths)]);
        }

        let accept = |key: &str| [&veths, &overlay].map(|device| format!("{key} \"{device}\""));
        let mut missing_rules = [accept("iifname"), accept("oifname")].concat();
        let trust = firewalld::interfaces(self.names)
            .map(|interface| format!("--change-interface={interface}"));
        let mut firewalld_fix = firewall_cmd(&format!("--zone=trusted {}", trust.join(" ")));

        let blocked = if chain.hook == "input" {
            missing_rules = vec![format!("iifname \"{veths}\" ct status dnat")];
            let to_host = "";
            drops(&veths, to_host, Protocol::Udp, &["new", "dnat"])
                .then_some("the DNS queries of containers")?
        } else if paths
            .into_iter()
            .any(|(from, to)| !to.is_empty() && drops(from, to, Protocol::Tcp, &["new"]))
        {
            "the traffic of containers"
        } else {
            firewalld_fix = "set StrictForwardPorts=no in /etc/firewalld/firewalld.conf, and run `firewall-cmd --reload`".to_owned();
            let is_used = self.traffic.published.contains(&family);
            (is_used && drops(&uplink, &veths, Protocol::Tcp, &["new", "dnat"]))
                .then_some("all published ports")?
        };

        let fix = if matches!(tool, Tool::Firewalld) {
            firewalld_fix
        } else {
            nft_fix(chain, missing_rules)
        };
        Some(HostCheck::Firewall.error(format!("{} blocks {blocked}", tool.name()), fix))
    }

    /// Returns a finding if an input chain that the engine cannot change blocks mirrored volumes.
    fn blocked_mirrors(
        &self,
        tool: Tool<'_>,
        rules: &Ruleset,
        chain: &BaseChain,
    ) -> Option<Finding> {
        let overlay = self.names.overlay();
        let node = Some(IpAddr::V4(NODE_SUBNET.addr()));
        let is_blocked = |port: &&u16| {
            let packet = Packet {
                input_device: Some(&overlay),
                source: node,
                destination: node,
                protocol: Protocol::Tcp,
                port: Some(**port),
                states: &["new"],
                ..Packet::ANY
            };
            matches!(tool, Tool::Nft(_)) && rules.drops(&chain.name, &packet)
        };

        let blocked = self.traffic.mirror_ports.iter().filter(is_blocked).take(MAX_PORTS);
        let missing_rules =
            Vec::from_iter(blocked.map(|port| format!("iifname \"{overlay}\" tcp dport {port}")));
        let problem = format!("{} blocks the replication of mirrored volumes", tool.name());
        (!missing_rules.is_empty())
            .then(|| HostCheck::Firewall.error(problem, nft_fix(chain, missing_rules)))
    }

    /// Returns one finding for each purpose whose IPv4 ports the input chain blocks.
    fn closed_ports(&self, tool: Tool<'_>, rules: &Ruleset, chain: &str) -> Vec<Finding> {
        let mut closed: BTreeMap<(&str, Block), Vec<&Listener>> = BTreeMap::new();
        for listener in &self.traffic.listeners {
            let purpose = match listener.purpose {
                Purpose::Cluster | Purpose::Vxlan => "other nodes need",
                Purpose::Http => "the HTTP ingress needs",
                Purpose::Published | Purpose::Proxied => continue,
                Purpose::Agent => "the agent listens on",
            };
            if let Some(block) = self.block(rules, chain, listener) {
                closed.entry((purpose, block)).or_default().push(listener);
            }
        }

        let mut findings = Vec::new();
        for ((purpose, Block { device, has_exceptions }), mut listeners) in closed {
            listeners.truncate(MAX_PORTS);
            let blocked_ports: Vec<String> = listeners.iter().map(ToString::to_string).collect();
            let problem =
                format!("{} blocks {}, which {purpose}", tool.name(), blocked_ports.join(", "));
            let ports = Vec::from_iter(listeners.iter().copied().map(PortText::from));
            let fix = self.open_command(tool, &device, &ports);
            if has_exceptions {
                let problem = format!("{problem}, except for the clients that it trusts");
                findings.push(
                    HostCheck::Firewall.note(problem, format!("to admit all clients, {fix}")),
                );
                continue;
            }

            let finding = match listeners[0].purpose {
                // A site can do without plain HTTP. A failed ACME challenge has its own alert.
                Purpose::Http if blocked_ports == ["80/tcp"] => {
                    HostCheck::Firewall.note(problem, fix)
                }
                Purpose::Agent => HostCheck::Firewall.warning(problem, fix),
                _ => HostCheck::Firewall.error(problem, fix),
            };
            findings.push(Finding { blocked_ports, ..finding });
        }
        findings
    }

    /// Returns a note for each published IPv4 port that the input chain blocks, and a warning for
    /// each that is open only because an upgrade has kept it open.
    fn closed_published_ports(&self, tool: Tool<'_>, rules: &Ruleset, chain: &str) -> Vec<Finding> {
        let finding = |listener: &Listener| {
            let (device, local) = self.arrival(listener)?;
            let packet = Packet {
                input_device: Some(&device),
                source: Some(EXTERNAL_CLIENT.into()),
                destination: Some(local.into()),
                protocol: listener.protocol,
                port: Some(listener.ports.first),
                ..Packet::ANY
            };
            let (name, open) = (tool.name(), self.open_command(tool, &device, &[listener.into()]));

            let from_anywhere = Packet { input_device: None, source: None, ..packet };
            if listener.is_among(&self.traffic.kept_ports)
                && rules.drops_by_default(chain, &from_anywhere)
            {
                return Some(HostCheck::Firewall.warning(
                    format!("{name} does not allow {listener}, which stays open because it was published before the upgrade"),
                    format!("to keep it open, {open}; otherwise, add a rule that denies the port by number, or that allows it for some clients"),
                ));
            }

            let closure = rules.closure(chain, &packet)?;
            let (first, last) = (listener.ports.first.into(), listener.ports.last.into());
            let ports = vec![PortInterval { first, last }];
            let block = FirewallBlock {
                ports,
                ..self.empty_block(tool, &device, listener.protocol, closure)
            };
            let blocked = block.closed_parts(first..=last).pop()?;
            let note = HostCheck::Firewall.note(blocked.problem(), blocked.fix);
            Some(Finding { blocked_ports: vec![blocked.port], ..note })
        };

        let listeners = self.traffic.listeners.iter();
        let published = listeners.filter(|listener| listener.purpose == Purpose::Published);
        published.filter_map(finding).take(MAX_PUBLISHED_PORTS).collect()
    }

    /// Returns a block without addresses and ports, with the instruction that opens a published port.
    pub(super) fn empty_block(
        &self,
        tool: Tool<'_>,
        device: &str,
        protocol: Protocol,
        closure: Closure,
    ) -> FirewallBlock {
        let (range, iptables) = (PORT_PLACEHOLDER.to_owned(), IPTABLES_PORT_PLACEHOLDER.to_owned());
        let open = self.open_command(tool, device, &[PortText { protocol, range, iptables }]);
        // ufw appends a new rule, and firewalld puts its reject rules first.
        let fix = match closure {
            Closure::Default => format!("to open it, {open}"),
            Closure::Denied => format!("to open it, delete the rule that denies it, and {open}"),
        };
        FirewallBlock {
            firewall: tool.name(),
            protocol: PortProtocol::from(protocol).into(),
            denied: closure == Closure::Denied,
            fix,
            ..FirewallBlock::default()
        }
    }

    /// Returns the interface and the address at which the listener's IPv4 clients arrive.
    pub(super) fn arrival(&self, listener: &Listener) -> Option<Route> {
        let toward = if listener.is_for_peers() {
            *self.traffic.peers.first()?
        } else {
            match listener.address {
                Some(IpAddr::V6(_)) => return None,
                Some(IpAddr::V4(address)) if !address.is_unspecified() => address,
                _ => EXTERNAL_CLIENT,
            }
        };
        let route =
            (self.route_to)(toward).or_else(|| (self.route_to)(*self.traffic.peers.first()?));
        Some(route.unwrap_or((String::new(), EXTERNAL_CLIENT)))
    }

    /// Returns how the chain blocks the listener's clients, if it does.
    fn block(&self, rules: &Ruleset, chain: &str, listener: &Listener) -> Option<Block> {
        let (device, local) = self.arrival(listener)?;
        let from = |source: Ipv4Addr| Packet {
            input_device: Some(&device),
            source: Some(source.into()),
            destination: Some(local.into()),
            protocol: listener.protocol,
            port: Some(listener.ports.first),
            states: if listener.purpose == Purpose::Vxlan { &["untracked"] } else { &["new"] },
            ..Packet::ANY
        };

        let is_blocked = match listener.is_for_peers() {
            true => self
                .traffic
                .peers
                .iter()
                .take(MAX_SOURCES)
                .any(|peer| rules.drops(chain, &from(*peer))),
            // The operator may restrict a port to the LAN or to certain clients.
            false => rules.drops(chain, &from(local)) && !rules.opens_port(chain, &from(local)),
        };

        let has_exceptions = is_blocked
            && !listener.is_for_peers()
            && self.admits_any_client(rules, chain, from(local));
        is_blocked.then_some(Block { device, has_exceptions })
    }

    /// Returns whether the packet passes from a source or an interface that the rules name. Other
    /// nodes and local guests do not count as clients.
    fn admits_any_client<'a>(&self, rules: &'a Ruleset, chain: &str, packet: Packet<'a>) -> bool {
        let sources = rules.favored(Field::Source).into_iter().filter_map(subnet).filter(|net| {
            let has_peer = self.traffic.peers.iter().any(|peer| net.contains(&IpAddr::V4(*peer)));
            !has_peer && !net.addr().is_loopback()
        });
        let sources = sources.map(|net| Packet { source: Some(net.addr()), ..packet });
        let mut devices = rules.favored(Field::InputDevice);
        devices.retain(|device| !LOCAL_DEVICES.iter().any(|prefix| device.starts_with(*prefix)));
        let devices =
            devices.into_iter().map(|device| Packet { input_device: Some(device), ..packet });
        devices.chain(sources).take(MAX_SOURCES).any(|probe| !rules.drops(chain, &probe))
    }

    /// Returns the instruction that opens `ports` with `tool`.
    fn open_command(&self, tool: Tool<'_>, device: &str, ports: &[PortText]) -> String {
        let per_port = |format: &dyn Fn(&PortText) -> String| -> Vec<String> {
            ports.iter().map(format).collect()
        };

        match tool {
            Tool::Firewalld => {
                let zone = self.zones.of_interface(device).map(|zone| format!("--zone={zone} "));
                let options =
                    per_port(&|port| format!("--add-port={}/{}", port.range, port.protocol));
                firewall_cmd(&(zone.unwrap_or_default() + &options.join(" ")))
            }
            // ufw has no notation for SCTP.
            Tool::Ufw if ports.iter().any(|port| port.protocol == Protocol::Sctp) => {
                let rules = per_port(&|PortText { protocol, iptables, .. }| {
                    format!("-A ufw-before-input -p {protocol} --dport {iptables} -j ACCEPT")
                });
                format!(
                    "add \"{}\" to /etc/ufw/before.rules, and run `ufw reload`",
                    rules.join("\", \"")
                )
            }
            Tool::Ufw => {
                let commands =
                    per_port(&|port| format!("ufw allow {}/{}", port.iptables, port.protocol));
                format!("run `{}`", commands.join(" && "))
            }
            Tool::Iptables(program) => {
                let commands = per_port(&|PortText { protocol, iptables, .. }| {
                    format!("{program} -I INPUT -p {protocol} --dport {iptables} -j ACCEPT")
                });
                format!("run `{}`, and add the same to the saved rules", commands.join(" && "))
            }
            Tool::Nft(chain) => {
                nft_fix(chain, per_port(&|port| format!("{} dport {}", port.protocol, port.range)))
            }
        }
    }
}

/// Returns a fix that changes both configurations, because a reload would discard runtime rules.
fn firewall_cmd(options: &str) -> String {
    format!("run `firewall-cmd {options} && firewall-cmd --permanent {options}`")
}

/// Returns a fix that inserts an accept rule for each match.
fn nft_fix(BaseChain { family, table, name, .. }: &BaseChain, matches: Vec<String>) -> String {
    let rules = matches
        .iter()
        .map(|condition| format!("insert rule {family} {table} {name} {condition} accept"));
    format!("run `nft '{}'`, and add the same to the saved rules", Vec::from_iter(rules).join("; "))
}
