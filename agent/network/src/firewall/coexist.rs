//! Coexistence with other firewalls on the host.
//!
//! In nftables, accept ends only the current chain while drop is final, so another chain on the
//! same hook can drop traffic that the engine's table accepts. Docker and ufw cause this by setting
//! the iptables FORWARD policy to DROP.
//!
//! The built-in iptables chains are shared, so the engine adds a jump to them when needed: after
//! the host's rules, and before the policy or a catch-all reject rule. The host's specific reject
//! rules still apply. The added rules accept traffic on the engine's interfaces and leave filtering
//! to the engine's table.
//!
//! Foreign nftables tables are never modified. If one blocks container traffic, a warning lists the
//! rules to add.

mod foreign_nft;
mod host_iptables;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::time::Duration;

use tokio::time::Instant;

use crate::error::NetworkError;
use crate::firewall::{iptables, nft};
use crate::model::firewall::Family;
use crate::model::name::Names;

use foreign_nft::BaseChain;
use host_iptables::Addition;

/// Ratio of the pause after a check to the check's duration. Limits the time spent checking.
const REST: u32 = 20;
const FAMILIES: [Family; 2] = [Family::V4, Family::V6];

/// Keeps other firewalls on the host from blocking container traffic.
pub(crate) struct Coexist {
    names: Names,
    additions: Vec<Addition>,
    /// The nftables ruleset generation at the last check that needed no changes.
    seen: Option<u32>,
    next_look: Option<Instant>,
    /// Warnings that have already been logged.
    told: BTreeSet<String>,
}

/// The kernel backend that holds the host's iptables rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Interface {
    Nftables,
    Legacy,
}

impl Coexist {
    pub(crate) fn new(names: &Names) -> Self {
        Self {
            names: names.clone(),
            additions: host_iptables::additions(names),
            seen: None,
            next_look: None,
            told: BTreeSet::new(),
        }
    }

    /// Checks the host's other firewalls for the given address families and adds missing accept
    /// rules. If no rules have changed, this costs one system call and two small file reads.
    pub(crate) async fn look(&mut self, families: &[Family]) {
        let begin = Instant::now();
        let now = nft::generation().ok();
        let is_known = now.is_some() && now == self.seen && !FAMILIES.into_iter().any(has_legacy);
        if is_known || self.next_look.is_some_and(|next| begin < next) {
            return;
        }
        let (has_changed, in_the_way) = self.follow(families).await;
        for words in in_the_way.difference(&self.told) {
            tracing::warn!("{words}");
        }
        self.told = in_the_way;
        // After a change, force the next check to verify the result.
        self.seen = now.filter(|_| !has_changed);
        self.next_look = Some(Instant::now() + begin.elapsed().min(Duration::from_secs(1)) * REST);
    }

    /// Removes the engine's rules from the host's iptables chains.
    pub(crate) async fn clear(&mut self) {
        (self.seen, self.next_look) = (None, None);
        self.told.clear();
        let (_, left) = self.follow(&[]).await;
        for words in left {
            tracing::debug!("{words}");
        }
    }

    /// Reconciles the accept rules for the `wanted` families. Returns whether any rule changed, and
    /// warnings about firewalls that may still block traffic.
    async fn follow(&self, wanted: &[Family]) -> (bool, BTreeSet<String>) {
        let (mut has_changed, mut in_the_way) = (false, BTreeSet::new());
        let chains = match nft::list_chains().await {
            Ok(listing) => foreign_nft::base_chains(&listing),
            Err(error) => {
                in_the_way.insert(error.to_string());
                Vec::new()
            }
        };
        for (interface, family) in shared_by(&chains) {
            match self.add_to(interface, family, wanted.contains(&family)).await {
                Ok(changed) => has_changed |= changed,
                Err(error) => {
                    let words = "iptables rules may block container traffic";
                    in_the_way.insert(format!("{words}: {error}"));
                }
            }
        }
        let suspects = chains.iter().filter(|chain| {
            let is_of = |family: &Family| chain.is_of(*family);
            wanted.iter().any(is_of) && chain.may_refuse(&self.names.table())
        });
        for chain in suspects {
            let table = nft::list_table(&chain.family, &chain.table).await;
            if !table.is_some_and(|text| foreign_nft::knows(&text, &self.names)) {
                in_the_way.insert(chain.lacks(&self.names));
            }
        }
        (has_changed, in_the_way)
    }

    async fn add_to(
        &self,
        interface: Interface,
        family: Family,
        is_wanted: bool,
    ) -> Result<bool, NetworkError> {
        let [save, restore] = programs(interface, family);
        let found = run(save, &["-t", "filter"], "").await?;
        let change = host_iptables::change(&self.additions, &found, is_wanted);
        if change.is_empty() {
            return Ok(false);
        }
        run(restore, &["--noflush", iptables::WAIT], &change).await?;
        tracing::info!(?family, "updated the accept rules in the host's iptables chains");
        Ok(true)
    }
}

/// Returns the backends and address families for which the host has an iptables filter table.
fn shared_by(chains: &[BaseChain]) -> Vec<(Interface, Family)> {
    let is_there = |family| chains.iter().any(|chain| chain.is_of_iptables(family));
    let nftables = FAMILIES.into_iter().filter(|family| is_there(*family));
    let legacy = FAMILIES.into_iter().filter(|family| has_legacy(*family));
    let nftables = nftables.map(|family| (Interface::Nftables, family));
    nftables.chain(legacy.map(|family| (Interface::Legacy, family))).collect()
}

/// Returns whether a legacy filter table exists. Reads /proc because running iptables would create
/// the table.
fn has_legacy(family: Family) -> bool {
    let file = match family {
        Family::V4 => "/proc/thread-self/net/ip_tables_names",
        Family::V6 => "/proc/thread-self/net/ip6_tables_names",
    };
    let names = fs::read_to_string(file).unwrap_or_default();
    names.lines().any(|name| name == "filter")
}

type Program = [&'static str; 2];

/// Returns the save and restore binaries, each as a backend-specific name and a generic fallback
/// name.
fn programs(interface: Interface, family: Family) -> [Program; 2] {
    match (interface, family) {
        (Interface::Nftables, Family::V4) => {
            [["iptables-nft-save", "iptables-save"], ["iptables-nft-restore", "iptables-restore"]]
        }
        (Interface::Nftables, Family::V6) => [
            ["ip6tables-nft-save", "ip6tables-save"],
            ["ip6tables-nft-restore", "ip6tables-restore"],
        ],
        (Interface::Legacy, Family::V4) => [
            ["iptables-legacy-save", "iptables-save"],
            ["iptables-legacy-restore", "iptables-restore"],
        ],
        (Interface::Legacy, Family::V6) => [
            ["ip6tables-legacy-save", "ip6tables-save"],
            ["ip6tables-legacy-restore", "ip6tables-restore"],
        ],
    }
}

async fn run(program: Program, args: &[&str], input: &str) -> Result<String, NetworkError> {
    let [first, second] = program;
    match iptables::run(first, args, input).await {
        Err(NetworkError::NoProgram { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            iptables::run(second, args, input).await
        }
        other => other,
    }
}
