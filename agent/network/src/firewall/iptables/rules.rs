//! Generates the iptables chains for one address family from a [`FirewallModel`]. The rules mirror
//! the nftables ruleset in the same order. Each nftables map becomes a chain of comparisons that
//! only relevant packets traverse.

mod cloud_metadata;
mod filter;
mod guard;
mod mirrors;
mod nat;
mod offline;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::chains::{Chains, Table};
use crate::model::firewall::{Family, FirewallModel, Subnet};
use crate::model::name::InstanceNames;

/// Chains and their rules, by table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) family: Family,
    pub(super) tables: BTreeMap<Table, BTreeMap<String, Vec<String>>>,
}

impl Rules {
    pub(super) fn empty(family: Family) -> Self {
        Self { family, tables: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Builds the rules for `view`. A family that is not in use gets only those that protect the host.
    pub(super) fn new(chains: &Chains, names: &InstanceNames, view: &FirewallModel) -> Self {
        let rules = Self::empty(view.family);
        let mut builder = RuleBuilder { chains, names, view, rules };
        builder.confine_ingress_proxy();
        if !view.is_in_use() {
            if view.family == Family::V6 {
                builder.drop_ipv6();
                builder.idle_ports();
            }
            builder.restrict_host_forwarding();
            return builder.rules;
        }
        if view.family == Family::V6 {
            builder.untrack_auth_header();
        }
        builder.block_cloud_metadata();
        builder.confine_offline_containers();
        builder.vouch();
        builder.protect_overlay_address();
        builder.confine_mirrors();
        builder.drop_forged_icmp_errors();
        builder.input();
        builder.idle_ports();
        builder.forward();
        builder.restrict_host_forwarding();
        builder.antispoof();
        if view.peers.is_some() {
            builder.marks();
        }
        builder.dns_and_vips();
        builder.ports();
        builder.snat();
        builder.rules
    }
}

/// Matches packets sent by a local process. Packets without a socket have no owner.
const FROM_LOCAL_PROCESS: &str = "-m owner --uid-owner 0-4294967294";

struct RuleBuilder<'a> {
    chains: &'a Chains,
    names: &'a InstanceNames,
    view: &'a FirewallModel,
    rules: Rules,
}

impl RuleBuilder<'_> {
    /// Appends a rule to a named chain.
    fn add(&mut self, table: Table, chain: &str, rule: String) {
        let chains = self.rules.tables.entry(table).or_default();
        chains.entry(self.chains.named(chain)).or_default().push(rule);
    }

    /// Appends a rule to the chain whose name is hashed from `key`, and returns that name.
    fn add_hashed(&mut self, table: Table, key: &str, rule: String) -> String {
        let chain = self.chains.hashed(key);
        let chains = self.rules.tables.entry(table).or_default();
        chains.entry(chain.clone()).or_default().push(rule);
        chain
    }

    /// Appends one rule per network.
    fn add_per_network(&mut self, table: Table, chain: &str, rule: impl Fn(&Subnet) -> String) {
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

    fn overlay_address(&self) -> Option<Ipv4Addr> {
        self.view.peers.as_ref()?.overlay_address
    }

    fn veths(&self) -> String {
        self.names.veths().replace('*', "+")
    }
}

#[cfg(test)]
mod tests;
