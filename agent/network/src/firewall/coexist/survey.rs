//! Lists the rules of the other firewalls on the host.

use std::collections::BTreeMap;
use std::{fs, io};

use super::iptables_parser;
use super::nft_parser::{self, BaseChain};
use super::ruleset::{Packet, Ruleset};
use crate::error::NetworkError;
use crate::firewall::{iptables, nft};
use crate::model::firewall::Family;

const FAMILIES: [Family; 2] = [Family::V4, Family::V6];

/// The filter rules of other programs.
#[derive(Debug, Clone, Default)]
pub(super) struct Survey {
    pub(super) nftables: Vec<NftTable>,
    pub(super) iptables: Vec<FilterTable>,
    /// The output of `nft list chains`.
    pub(super) chain_listing: String,
    pub(super) lacks_nft: bool,
}

/// An nftables table with its input and forward chains.
#[derive(Debug, Clone)]
pub(super) struct NftTable {
    pub(super) chains: Vec<BaseChain>,
    pub(super) rules: Ruleset,
}

/// The `filter` table of iptables.
#[derive(Debug, Clone)]
pub(super) struct FilterTable {
    pub(super) variant: Variant,
    pub(super) listing: String,
    pub(super) rules: Ruleset,
}

/// One of the four sets of iptables rules that a host can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Variant {
    pub(super) family: Family,
    pub(super) is_legacy: bool,
}

impl Survey {
    /// Lists the rules. Tables that no installed program can list are left out.
    pub(super) async fn take() -> Self {
        let listing = nft::list_chains().await;
        let lacks_nft = listing.is_err();
        let chain_listing = listing.unwrap_or_default();
        let mut survey = Self { chain_listing, lacks_nft, ..Self::default() };
        let mut chains = nft_parser::base_chains(&survey.chain_listing);
        chains.retain(is_relevant);

        for family in FAMILIES {
            let is_filter = |chain: &BaseChain| {
                chain.family == family.expand("FAMILY")
                    && chain.table == "filter"
                    && is_iptables(chain)
            };
            let may_have_table = lacks_nft || chains.iter().any(is_filter);
            if may_have_table
                && let Some(table) = (Variant { family, is_legacy: false }).filter_table().await
            {
                chains.retain(|chain| !is_filter(chain));
                survey.iptables.push(table);
            }
        }

        let mut tables: BTreeMap<(String, String), Vec<BaseChain>> = BTreeMap::new();
        for chain in chains {
            tables.entry((chain.family.clone(), chain.table.clone())).or_default().push(chain);
        }
        for ((family, table), chains) in tables {
            let mut listing = nft::list_table(&family, &table).await.unwrap_or_default();
            for (kind, name) in nft_parser::inlined_objects(&listing) {
                let elements = nft::list_elements(kind, &family, &table, &name).await;
                listing =
                    nft_parser::inline(&listing, &elements.unwrap_or_default()).unwrap_or(listing);
            }
            survey.nftables.push(NftTable { chains, rules: nft_parser::parse(&listing) });
        }
        survey.with_legacy_rules().await
    }

    /// Lists the legacy iptables rules, which have no generation, and keeps all others.
    pub(super) async fn with_legacy_rules(mut self) -> Self {
        self.iptables.retain(|table| !table.variant.is_legacy);
        for family in FAMILIES {
            if has_legacy_table(family, "filter") {
                self.iptables.extend(Variant { family, is_legacy: true }.filter_table().await);
            }
        }
        self.iptables.sort_by_key(|table| (table.variant.family, !table.variant.is_legacy));
        self
    }

    /// Returns the input chains that packets of `family` traverse, each with its table.
    pub(super) fn input_chains(&self, family: Family) -> impl Iterator<Item = (&Ruleset, &str)> {
        let iptables = self.iptables.iter().filter(move |table| table.variant.family == family);
        let nftables = self.nftables.iter().flat_map(move |table| {
            let chains = table.chains.iter().filter(move |chain| {
                let sees_family = chain.family == "inet" || chain.family == family.expand("FAMILY");
                chain.hook == "input" && sees_family
            });
            chains.map(|chain| (&table.rules, chain.name.as_str()))
        });
        iptables.map(|table| (&table.rules, "INPUT")).chain(nftables)
    }

    /// Counts the rules that input of either family can pass.
    pub(super) fn count_input_rules(&self) -> usize {
        let chains = FAMILIES.into_iter().flat_map(|family| self.input_chains(family));
        chains.map(|(rules, chain)| rules.count_rules(chain)).sum()
    }

    /// Returns whether the host has an input chain with a policy or rules of its own.
    pub(super) fn may_drop_input(&self) -> bool {
        let has_rules = |table: &FilterTable| {
            let is_foreign =
                |line: &str| line.starts_with("-A INPUT ") && !line.contains("-j SHOAL");
            table.listing.lines().any(|line| line.starts_with(":INPUT DROP") || is_foreign(line))
        };
        let mut chains = self.nftables.iter().flat_map(|table| &table.chains);
        self.iptables.iter().any(has_rules) || chains.any(|chain| chain.hook == "input")
    }

    /// Returns whether any input chain [drops the packet by default](Ruleset::drops_by_default).
    pub(super) fn drops_by_default(&self, packet: &Packet<'_>) -> bool {
        self.input_chains(packet.family).any(|(rules, chain)| rules.drops_by_default(chain, packet))
    }

    /// Returns firewalld's rules, if it manages this network namespace.
    pub(super) fn firewalld(&self) -> Option<&Ruleset> {
        let is_firewalld =
            |table: &&NftTable| table.chains.iter().any(|chain| chain.table == "firewalld");
        let native = self.nftables.iter().find(is_firewalld).map(|table| &table.rules);
        native.or_else(|| Some(&self.iptables.iter().find(|table| table.is_firewalld())?.rules))
    }
}

impl FilterTable {
    pub(super) fn is_firewalld(&self) -> bool {
        self.rules.0.contains_key("INPUT_direct")
            && self.rules.0.keys().any(|chain| chain.starts_with("IN_"))
    }
}

fn is_iptables(chain: &BaseChain) -> bool {
    ["INPUT", "FORWARD"].contains(&chain.name.as_str())
}

/// Returns whether the chain belongs to another program and may filter the node's traffic.
fn is_relevant(chain: &BaseChain) -> bool {
    let is_skipped = match chain.table.as_str() {
        // This table exists only during a reload.
        "firewalld_policy_drop" => true,
        "mangle" | "security" => is_iptables(chain),
        table => table == "shoal" || table.starts_with("shoal_"),
    };
    !is_skipped
        && ["input", "forward"].contains(&chain.hook.as_str())
        && ["ip", "ip6", "inet"].contains(&chain.family.as_str())
}

/// Returns whether the host has legacy iptables rules, whose changes cannot be detected cheaply.
pub(super) fn has_legacy_rules() -> bool {
    FAMILIES.into_iter().any(|family| has_legacy_table(family, "filter"))
}

/// Returns whether a legacy table exists. Reads /proc because running iptables would create it.
pub(super) fn has_legacy_table(family: Family, table: &str) -> bool {
    let file = family.expand("/proc/thread-self/net/FAMILY_tables_names");
    fs::read_to_string(file).unwrap_or_default().lines().any(|name| name == table)
}

/// Returns whether any rule translates addresses. Call this after removing the engine's rules.
pub(crate) async fn has_nat_rules() -> bool {
    let native = nft::list_ruleset().await;
    let mut variants = Vec::new();
    for family in FAMILIES {
        variants
            .extend(has_legacy_table(family, "nat").then_some(Variant { family, is_legacy: true }));
        variants.extend(native.is_err().then_some(Variant { family, is_legacy: false }));
    }
    let mut listing = native.unwrap_or_default();
    for variant in variants {
        listing += &variant.save("nat").await.unwrap_or_default();
    }
    translates_addresses(&listing)
}

/// Returns whether a listing of nftables or iptables has a NAT statement, and not merely a match.
pub(super) fn translates_addresses(listing: &str) -> bool {
    let words: Vec<&str> = listing.split_whitespace().map(|word| word.trim_matches('"')).collect();
    words.windows(3).any(|words| {
        matches!(
            words,
            [_, "masquerade", _]
                | ["snat" | "dnat", "to", _]
                | ["snat" | "dnat", "ip" | "ip6", "to" | "prefix" | "addr"]
                | ["-j" | "target", "MASQUERADE" | "SNAT" | "DNAT", _]
        )
    })
}

impl Variant {
    pub(super) const ALL: [Self; 4] = [
        Self { family: Family::V4, is_legacy: false },
        Self { family: Family::V4, is_legacy: true },
        Self { family: Family::V6, is_legacy: false },
        Self { family: Family::V6, is_legacy: true },
    ];

    /// Returns the program with which the operator changes these rules.
    pub(super) fn program(self) -> &'static str {
        match (self.family, self.is_legacy) {
            (Family::V4, false) => "iptables",
            (Family::V4, true) => "iptables-legacy",
            (Family::V6, false) => "ip6tables",
            (Family::V6, true) => "ip6tables-legacy",
        }
    }

    async fn filter_table(self) -> Option<FilterTable> {
        let listing = self.save("filter").await.ok()?;
        let rules = iptables_parser::parse(&listing);
        // The listing has no chains if `nft` has added rules that iptables cannot express.
        (!rules.0.is_empty()).then_some(FilterTable { variant: self, listing, rules })
    }

    pub(super) async fn save(self, table: &str) -> Result<String, NetworkError> {
        let programs = match self.family {
            Family::V4 => ["iptables-nft-save", "iptables-legacy-save", "iptables-save"],
            Family::V6 => ["ip6tables-nft-save", "ip6tables-legacy-save", "ip6tables-save"],
        };
        self.run(programs, &["-t", table], "").await
    }

    /// Applies `iptables-restore` input without flushing other rules.
    pub(super) async fn restore(self, input: &str) -> Result<(), NetworkError> {
        let programs = match self.family {
            Family::V4 => ["iptables-nft-restore", "iptables-legacy-restore", "iptables-restore"],
            Family::V6 => {
                ["ip6tables-nft-restore", "ip6tables-legacy-restore", "ip6tables-restore"]
            }
        };
        self.run(programs, &["--noflush", iptables::WAIT], input).await.map(drop)
    }

    async fn run(
        self,
        [nft, legacy, generic]: [&'static str; 3],
        args: &[&str],
        input: &str,
    ) -> Result<String, NetworkError> {
        match iptables::run(if self.is_legacy { legacy } else { nft }, args, input).await {
            Err(NetworkError::NoProgram { source, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                iptables::run(generic, args, input).await
            }
            other => other,
        }
    }
}
