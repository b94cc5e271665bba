//! From a [`View`] to the rules of one family of addresses: chains by table. They do what those of
//! nftables do, in the same order; what is a map there is a chain of comparisons here, reached only by
//! the packets that it is about.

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

    /// Without a network there is only what guards the node, and other nodes from who is on this one.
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

/// A packet that has no socket has no owner either.
const SENT_BY_A_PROGRAM: &str = "-m owner --uid-owner 0-4294967294";

struct Writer<'a> {
    chains: &'a Chains,
    names: &'a Names,
    view: &'a View,
    rules: Rules,
}

impl Writer<'_> {
    /// One more rule at the end of a chain.
    fn add(&mut self, table: Table, chain: &str, rule: String) {
        let chains = self.rules.tables.entry(table).or_default();
        chains.entry(self.chains.named(chain)).or_default().push(rule);
    }

    /// In a chain for a thing; its name.
    fn add_of(&mut self, table: Table, what: &str, rule: String) -> String {
        let chain = self.chains.of(what);
        let chains = self.rules.tables.entry(table).or_default();
        chains.entry(chain.clone()).or_default().push(rule);
        chain
    }

    /// A rule for each network.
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
