//! Generates the iptables chains for one address family from a [`View`]. The rules mirror the
//! nftables ruleset in the same order. Each nftables map becomes a chain of comparisons that only
//! relevant packets traverse.

mod filter;
mod nat;

use std::collections::BTreeMap;

use super::chains::{Chains, Table};
use crate::model::firewall::{Family, Range, View};
use crate::model::name::Names;

/// Chains and their rules, by table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) family: Family,
    pub(super) tables: BTreeMap<Table, BTreeMap<String, Vec<String>>>,
}

impl Rules {
    pub(super) fn none(family: Family) -> Self {
        Self { family, tables: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Builds the rules for `view`. Without networks, only the rules that protect this node and its
    /// peers are generated.
    pub(super) fn new(chains: &Chains, names: &Names, view: &View) -> Self {
        let rules = Self::none(view.family);
        let mut writer = Writer { chains, names, view, rules };
        if view.networks.is_empty() {
            match view.family {
                Family::V6 => {
                    writer.no_ipv6();
                    writer.idle_ports();
                }
                Family::V4 if view.has_peers() => writer.forges_nothing(),
                Family::V4 => {}
            }
            writer.strangers();
            return writer.rules;
        }
        if view.family == Family::V6 {
            writer.authenticated();
        }
        writer.strange_errors();
        writer.input();
        writer.idle_ports();
        writer.forward();
        writer.strangers();
        writer.own_senders();
        if view.others.is_some() {
            writer.marks();
        }
        writer.names_and_services();
        writer.ports();
        writer.senders();
        writer.rules
    }
}

/// Matches packets sent by a local process. Packets without a socket have no owner.
const SENT_BY_A_PROGRAM: &str = "-m owner --uid-owner 0-4294967294";

struct Writer<'a> {
    chains: &'a Chains,
    names: &'a Names,
    view: &'a View,
    rules: Rules,
}

impl Writer<'_> {
    /// Appends a rule to a named chain.
    fn add(&mut self, table: Table, chain: &str, rule: String) {
        let chains = self.rules.tables.entry(table).or_default();
        chains.entry(self.chains.named(chain)).or_default().push(rule);
    }

    /// Appends a rule to the chain whose name is hashed from `what`, and returns that name.
    fn add_of(&mut self, table: Table, what: &str, rule: String) -> String {
        let chain = self.chains.of(what);
        let chains = self.rules.tables.entry(table).or_default();
        chains.entry(chain.clone()).or_default().push(rule);
        chain
    }

    /// Appends one rule per network.
    fn each(&mut self, table: Table, chain: &str, rule: impl Fn(&Range) -> String) {
        for network in &self.view.networks {
            self.add(table, chain, rule(network));
        }
    }

    fn icmp(&self) -> &'static str {
        match self.view.family {
            Family::V4 => "icmp",
            Family::V6 => "ipv6-icmp",
        }
    }

    fn veths(&self) -> String {
        self.names.veths().replace('*', "+")
    }
}

#[cfg(test)]
mod tests;
