//! Beside other firewalls. In nftables an accept ends one chain alone and a drop ends everything, so what
//! the engine's table lets pass can still be dropped by somebody else's chain at the same hook. Docker and
//! ufw make such a host: the FORWARD chain of iptables drops what no rule is about.
//!
//! iptables has chains that many programs share, and so the engine has a rule there too, where it is
//! needed: at the end of what the host has written, before the policy or a last rule that refuses all the
//! rest. What the host refuses by a rule stays refused. It lets pass what comes from or goes to the
//! engine's own devices; its table decides about that.
//!
//! A table of nftables is its owner's. Where one refuses what is forwarded, its owner is told what it lacks.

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

/// Looking takes no more of the time than one part in as many.
const REST: u32 = 20;
const FAMILIES: [Family; 2] = [Family::V4, Family::V6];

/// The engine's part in what other firewalls let pass.
pub(crate) struct Coexist {
    names: Names,
    additions: Vec<Addition>,
    /// The host's number of changes to nftables when all was in place.
    seen: Option<u32>,
    next_look: Option<Instant>,
    /// What is in the way, as it was told.
    told: BTreeSet<String>,
}

/// The interface of the kernel's by which a host has rules of iptables.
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

    /// Looks at the other firewalls for networks of these families, and adds to them what is needed.
    /// While nobody changes any rules it costs a system call and two short files.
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
        // The next look shows what came of a change.
        self.seen = now.filter(|_| !has_changed);
        self.next_look = Some(Instant::now() + begin.elapsed().min(Duration::from_secs(1)) * REST);
    }

    /// Takes away what an engine has added.
    pub(crate) async fn clear(&mut self) {
        (self.seen, self.next_look) = (None, None);
        self.told.clear();
        let (_, left) = self.follow(&[]).await;
        for words in left {
            tracing::debug!("{words}");
        }
    }

    /// Whether something was added or taken away, and what is in the way still.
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
                    let words = "rules of iptables may refuse what containers send and are sent";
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
        tracing::info!(?family, "the engine's rules among those of iptables have changed");
        Ok(true)
    }
}

/// Where there are rules of iptables.
fn shared_by(chains: &[BaseChain]) -> Vec<(Interface, Family)> {
    let is_there = |family| chains.iter().any(|chain| chain.is_of_iptables(family));
    let nftables = FAMILIES.into_iter().filter(|family| is_there(*family));
    let legacy = FAMILIES.into_iter().filter(|family| has_legacy(*family));
    let nftables = nftables.map(|family| (Interface::Nftables, family));
    nftables.chain(legacy.map(|family| (Interface::Legacy, family))).collect()
}

/// Asking the program would make the table, where there is none.
fn has_legacy(family: Family) -> bool {
    let file = match family {
        Family::V4 => "/proc/thread-self/net/ip_tables_names",
        Family::V6 => "/proc/thread-self/net/ip6_tables_names",
    };
    let names = fs::read_to_string(file).unwrap_or_default();
    names.lines().any(|name| name == "filter")
}

type Program = [&'static str; 2];

/// What reads and what writes, each by its full name and by that of a host with one interface alone.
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
