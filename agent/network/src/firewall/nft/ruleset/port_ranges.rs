//! Rules that lead from published port ranges to their slots. Interval maps cannot replace them,
//! because nft 1.0.6 miscompiles such lookups by protocol.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::firewall::nft::change::Change;
use crate::firewall::nft::element::{Class, Element, Field};
use crate::firewall::nft::rule::{Rule, Term};
use crate::model::desired::{HostPort, Protocol};
use crate::model::firewall::Frontend;
use crate::model::port_range::PortRange;

/// A frontend that needs a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Range {
    address: Option<IpAddr>,
    protocol: Protocol,
    published: PortRange,
    target: PortRange,
    is_bound: bool,
    slot: Class,
}

impl Range {
    /// Returns `None` if a map element suffices for the frontend.
    pub(super) fn of(frontend: Frontend, slot: Class) -> Option<Self> {
        let Frontend::Port { address, protocol, published, target, is_bound } = frontend else {
            return None;
        };
        let range = Self { address, protocol, published, target, is_bound, slot };
        (!published.is_single() || !is_bound).then_some(range)
    }

    /// Returns whether the ports are translated by an offset. That takes a map element for each,
    /// because nftables cannot add.
    pub(super) fn is_shifted(&self) -> bool {
        !self.target.is_single() && self.target != self.published
    }

    fn rule(&self, verdict: Term) -> Rule {
        let ports = Term::ToPorts(self.protocol, self.published);
        let address = self.address.map(Term::To);
        address.into_iter().chain([ports, Term::SetClass(self.slot), verdict]).collect()
    }
}

/// A table's ranges, by the key of their frontend.
#[derive(Debug, Default)]
pub(super) struct PortRanges(BTreeMap<Frontend, Range>);

impl PortRanges {
    /// Sets or removes a range, and records the changed elements. Returns whether the chains change.
    pub(super) fn set(&mut self, key: Frontend, new: Option<Range>, change: &mut Change) -> bool {
        let old = self.0.get(&key).copied();
        let (before, after) = (old.filter(Range::is_shifted), new.filter(Range::is_shifted));
        let target = |range: Option<Range>| range.map(|range| range.target);
        let shifted = if target(before) == target(after) { None } else { before.or(after) };

        // Remove the old translations and add the new ones. Those that are equal cancel out.
        change.record(shifted.iter().flat_map(|range| self.shifts(range)), false);
        match new {
            Some(new) => self.0.insert(key, new),
            None => self.0.remove(&key),
        };
        change.record(shifted.iter().flat_map(|range| self.shifts(range)), true);
        old != new
    }

    /// Adds the chains and all elements.
    pub(super) fn add_all(&self, change: &mut Change) {
        self.add_chains(change);
        for range in self.0.values().filter(|range| range.is_shifted()) {
            change.record(self.shifts(range), true);
        }
    }

    /// Adds the chain for all ranges, and that for the ranges that also apply to host processes. The
    /// reverse order puts ranges on a specific address first.
    pub(super) fn add_chains(&self, change: &mut Change) {
        let all = self.0.values().rev();
        let unbound = all.clone().filter(|range| !range.is_bound);
        let unbound = unbound.map(|range| range.rule(Term::Goto("balance")));
        let all = all.map(|range| range.rule(Term::Return));
        change.chains.insert("port_ranges".to_owned(), all.collect());
        change.chains.insert("unbound_ranges".to_owned(), unbound.collect());
    }

    /// Returns the translations of the ports in `scope`. Where ranges overlap, the first rule wins.
    fn shifts(&self, scope: &Range) -> Vec<Element> {
        let overlaps = |range: &&Range| {
            (range.address, range.protocol) == (scope.address, scope.protocol)
                && range.published.overlaps(scope.published)
                && range.is_shifted()
        };
        let ranges: Vec<&Range> = self.0.values().rev().filter(overlaps).collect();
        let shift = |port: u16| {
            let range = ranges.iter().find(|range| range.published.contains(port))?;
            let key = host_port(["shifted", "shifted_at"], (scope.protocol, port, scope.address));
            Some(key.with([Field::Port(range.published.translate(port, range.target))]))
        };
        scope.published.ports().filter_map(shift).collect()
    }
}

/// Returns the element for a port, in the set for all addresses or in that for specific ones.
pub(super) fn host_port(
    [all, at]: [&'static str; 2],
    (protocol, port, address): HostPort,
) -> Element {
    let protocol = Field::Protocol(protocol);
    let port = Field::Port(port);
    match address {
        None => Element::new(all, [protocol, port]),
        Some(address) => Element::new(at, [Field::Address(address), protocol, port]),
    }
}
