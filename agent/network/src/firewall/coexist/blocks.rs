//! Finds all ports that other firewalls close, so that a deploy can be told before it publishes any.
//!
//! The port numbers in the rules divide the ports into intervals whose members are treated alike. One
//! packet per interval is evaluated.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use shoal_proto::v1::{FirewallBlock, PortInterval};

use super::diagnosis::{Diagnosis, Route, Tool};
use super::ruleset::{Closure, EXTERNAL_CLIENT, Packet, Ruleset};
use super::survey::Survey;
use crate::model::desired::Protocol;
use crate::model::firewall::Family;
use crate::model::traffic::{Listener, Purpose};

/// Maximum number of intervals that are evaluated per chain. Each takes a pass over the rules.
const MAX_INTERVALS: usize = 512;

/// The closed ports, and the inputs for which they were computed.
#[derive(Default)]
pub(super) struct Blocks {
    inputs: Inputs,
    blocks: Vec<FirewallBlock>,
}

#[derive(Default, PartialEq)]
struct Inputs {
    rules: Vec<Ruleset>,
    /// Where the clients of each host address arrive. The first is for ports without an address.
    arrivals: Vec<(Ipv4Addr, Route)>,
    /// firewalld's zone for each arrival.
    zones: Vec<Option<String>>,
}

impl Blocks {
    pub(super) fn get(&self) -> &[FirewallBlock] {
        &self.blocks
    }

    /// Evaluates the input chains of `survey`, unless nothing has changed.
    pub(super) fn update(&mut self, diagnosis: &Diagnosis<'_>, survey: &Survey) {
        if !survey.may_drop_input() {
            *self = Self::default();
            return;
        }

        let chains = input_chains(survey);
        let arrivals = arrivals(diagnosis);
        let zone_of = |(_, (device, _)): &(Ipv4Addr, Route)| {
            diagnosis.zones.of_interface(device).map(str::to_owned)
        };
        let inputs = Inputs {
            rules: chains
                .iter()
                .map(|(_, rules, _)| rules.for_client(EXTERNAL_CLIENT.into()))
                .collect(),
            zones: arrivals.iter().map(zone_of).collect(),
            arrivals,
        };
        if inputs == self.inputs {
            return;
        }

        self.blocks.clear();
        for ((tool, _, chain), rules) in chains.into_iter().zip(&inputs.rules) {
            for (address, route) in &inputs.arrivals {
                for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
                    for (closure, ports) in closed_intervals(rules, chain, route, protocol) {
                        let block = diagnosis.empty_block(tool, &route.0, protocol, closure);
                        self.add(*address, FirewallBlock { ports, ..block });
                    }
                }
            }
        }
        self.inputs = inputs;
    }

    /// Adds a block for `address`, or the address to an equal block.
    fn add(&mut self, address: Ipv4Addr, block: FirewallBlock) {
        // The fix names the protocol.
        let is_equal =
            |other: &&mut FirewallBlock| other.fix == block.fix && other.ports == block.ports;
        match self.blocks.iter_mut().find(is_equal) {
            Some(equal) => equal.host_ips.push(address.to_string()),
            None => {
                self.blocks.push(FirewallBlock { host_ips: vec![address.to_string()], ..block })
            }
        }
    }
}

/// Returns the chains that incoming IPv4 packets traverse, each with its program and its table.
fn input_chains(survey: &Survey) -> Vec<(Tool<'_>, &Ruleset, &str)> {
    let iptables = survey.iptables.iter().filter(|table| table.variant.family == Family::V4);
    let mut chains =
        Vec::from_iter(iptables.map(|table| (Tool::of_iptables(table), &table.rules, "INPUT")));
    for table in &survey.nftables {
        let input =
            table.chains.iter().filter(|chain| chain.hook == "input" && chain.family != "ip6");
        chains.extend(
            input.map(|chain| (Tool::of_nftables(chain), &table.rules, chain.name.as_str())),
        );
    }
    chains
}

fn arrivals(diagnosis: &Diagnosis<'_>) -> Vec<(Ipv4Addr, Route)> {
    let any = Listener::new(Purpose::Published, Protocol::Tcp, 0);
    let arrival = |address: Ipv4Addr| {
        Some((address, diagnosis.arrival(&Listener { address: Some(address.into()), ..any })?))
    };
    let addresses = diagnosis.traffic.addresses.iter().copied();
    [Ipv4Addr::UNSPECIFIED].into_iter().chain(addresses).filter_map(arrival).collect()
}

/// Returns the ports that `chain` closes to all clients that arrive by a route.
fn closed_intervals(
    rules: &Ruleset,
    chain: &str,
    (device, local): &Route,
    protocol: Protocol,
) -> BTreeMap<Closure, Vec<PortInterval>> {
    let mut closed: BTreeMap<Closure, Vec<PortInterval>> = BTreeMap::new();
    for ports in rules.port_intervals().into_iter().take(MAX_INTERVALS) {
        let packet = Packet {
            input_device: Some(device),
            source: Some(EXTERNAL_CLIENT.into()),
            destination: Some((*local).into()),
            protocol,
            port: Some(ports.first),
            ..Packet::ANY
        };
        let Some(closure) = rules.closure(chain, &packet) else { continue };

        let (first, last) = (ports.first.into(), ports.last.into());
        let intervals = closed.entry(closure).or_default();
        match intervals.last_mut().filter(|previous| previous.last + 1 == first) {
            Some(previous) => previous.last = last,
            None => intervals.push(PortInterval { first, last }),
        }
    }
    closed
}
