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
use crate::kernel::netlink::NetfilterConnection;
use crate::model::firewall::Family;
use crate::model::name::InstanceNames;

use foreign_nft::BaseChain;
use host_iptables::AcceptChain;

/// Ratio of the pause after a check to the check's duration. Limits the time spent checking.
const PAUSE_FACTOR: u32 = 20;
const FAMILIES: [Family; 2] = [Family::V4, Family::V6];

/// Keeps other firewalls on the host from blocking container traffic.
pub(crate) struct Coexist {
    names: InstanceNames,
    additions: Vec<AcceptChain>,
    connection: NetfilterConnection,
    /// The nftables ruleset generation at the last check that needed no changes.
    generation: Option<u32>,
    next_check: Option<Instant>,
    /// Warnings that have already been logged.
    warned: BTreeSet<String>,
}

/// The kernel backend that holds the host's iptables rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IptablesBackend {
    Nftables,
    Legacy,
}

impl Coexist {
    pub(crate) fn new(names: &InstanceNames) -> Self {
        Self {
            names: names.clone(),
            additions: host_iptables::accept_chains(names),
            connection: NetfilterConnection::default(),
            generation: None,
            next_check: None,
            warned: BTreeSet::new(),
        }
    }

    /// Checks the host's other firewalls for the given address families and adds missing accept
    /// rules. If no rules have changed, this costs one system call and two small file reads.
    pub(crate) async fn check(&mut self, families: &[Family]) {
        let begin = Instant::now();
        let now = self.connection.with_socket(nft::generation).ok();
        let is_known =
            now.is_some() && now == self.generation && !FAMILIES.into_iter().any(has_legacy);
        if is_known || self.next_check.is_some_and(|next| begin < next) {
            return;
        }
        let (has_changed, warnings) = self.reconcile(families).await;
        for message in warnings.difference(&self.warned) {
            tracing::warn!("{message}");
        }
        self.warned = warnings;
        // After a change, force the next check to verify the result.
        self.generation = now.filter(|_| !has_changed);
        self.next_check =
            Some(Instant::now() + begin.elapsed().min(Duration::from_secs(1)) * PAUSE_FACTOR);
    }

    /// Removes the engine's rules from the host's iptables chains.
    pub(crate) async fn clear(&mut self) {
        (self.generation, self.next_check) = (None, None);
        self.warned.clear();
        let (_, left) = self.reconcile(&[]).await;
        for message in left {
            tracing::debug!("{message}");
        }
    }

    /// Reconciles the accept rules for the `wanted` families. Returns whether any rule changed, and
    /// warnings about firewalls that may still block traffic.
    async fn reconcile(&self, wanted: &[Family]) -> (bool, BTreeSet<String>) {
        let (mut has_changed, mut warnings) = (false, BTreeSet::new());
        let chains = match nft::list_chains().await {
            Ok(listing) => foreign_nft::base_chains(&listing),
            Err(error) => {
                warnings.insert(error.to_string());
                Vec::new()
            }
        };
        for (backend, family) in active_backends(&chains) {
            match self.sync_rules(backend, family, wanted.contains(&family)).await {
                Ok(changed) => has_changed |= changed,
                Err(error) => {
                    let message = "iptables rules may block container traffic";
                    warnings.insert(format!("{message}: {error}"));
                }
            }
        }
        let suspects = chains.iter().filter(|chain| {
            let is_of = |family: &Family| chain.handles_family(*family);
            wanted.iter().any(is_of) && chain.may_block(&self.names.table())
        });
        for chain in suspects {
            let table = nft::list_table(&chain.family, &chain.table).await;
            if !table.is_some_and(|text| foreign_nft::mentions_veths(&text, &self.names)) {
                warnings.insert(chain.warning(&self.names));
            }
        }
        (has_changed, warnings)
    }

    async fn sync_rules(
        &self,
        backend: IptablesBackend,
        family: Family,
        is_wanted: bool,
    ) -> Result<bool, NetworkError> {
        let [save, restore] = programs(backend, family);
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
fn active_backends(chains: &[BaseChain]) -> Vec<(IptablesBackend, Family)> {
    let exists = |family| chains.iter().any(|chain| chain.is_iptables(family));
    let nftables = FAMILIES.into_iter().filter(|family| exists(*family));
    let legacy = FAMILIES.into_iter().filter(|family| has_legacy(*family));
    let nftables = nftables.map(|family| (IptablesBackend::Nftables, family));
    nftables.chain(legacy.map(|family| (IptablesBackend::Legacy, family))).collect()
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
fn programs(backend: IptablesBackend, family: Family) -> [Program; 2] {
    match (backend, family) {
        (IptablesBackend::Nftables, Family::V4) => {
            [["iptables-nft-save", "iptables-save"], ["iptables-nft-restore", "iptables-restore"]]
        }
        (IptablesBackend::Nftables, Family::V6) => [
            ["ip6tables-nft-save", "ip6tables-save"],
            ["ip6tables-nft-restore", "ip6tables-restore"],
        ],
        (IptablesBackend::Legacy, Family::V4) => [
            ["iptables-legacy-save", "iptables-save"],
            ["iptables-legacy-restore", "iptables-restore"],
        ],
        (IptablesBackend::Legacy, Family::V6) => [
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
