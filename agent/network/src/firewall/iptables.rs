//! Fallback firewall backend for hosts without `nft`. Applies equivalent rules with
//! `iptables-restore` and `ip6tables-restore`, in either their legacy or their nft variant.
//!
//! All rules live in chains prefixed with the instance name. The only change to a built-in chain is
//! one jump at its top. An update runs one process per address family and rewrites only the chains
//! that differ.
//!
//! Differences from the nftables backend:
//! - Updates are atomic per table, not across tables. Isolation rules are applied first.
//! - There are no maps, so VIPs, published ports, nodes and networks are matched linearly.
//! - There is no address hash. Sticky services use the low bits of the client address, so nodes
//!   with different backends can choose different endpoints for the same client.
//! - ACCEPT is final for the whole table. Container traffic bypasses the host's rules and policy in
//!   the `filter` FORWARD chain, but not those in `raw` and `mangle`. Container DNS queries
//!   likewise bypass the host's INPUT rules.
//! - There are no change notifications. Drift detection reads all rules, so it runs less often as
//!   the ruleset grows.

mod bytecode;
mod chains;
mod command;
mod load_balance;
mod restore_script;
mod rules;
mod save_parser;

use std::time::Duration;

use tokio::time::Instant;

use crate::error::NetworkError;
use crate::model::firewall::{Family, FirewallModel};
use crate::model::name::InstanceNames;

pub(crate) use chains::Chains;
pub(crate) use command::{WAIT, run};

use rules::Rules;
use save_parser::Listing;

/// Ratio of the pause after a drift check to the check's duration.
const PAUSE_FACTOR: u32 = 20;

/// The iptables firewall backend.
pub(crate) struct Iptables {
    names: InstanceNames,
    chains: Chains,
    has_ipv6: bool,
    /// The applied rules. `None` until the first apply, although chains from a previous run may
    /// exist.
    rules: Option<Vec<Rules>>,
    /// Whether the kernel's rules may differ from `rules`.
    is_dirty: bool,
    /// Listings of the unmodified rules, for drift detection.
    baseline: Option<Vec<Listing>>,
    next_check: Option<Instant>,
}

impl Iptables {
    /// Checks that iptables works and detects IPv6 support.
    ///
    /// # Errors
    ///
    /// Returns an error if a binary is missing or the kernel lacks the required tables.
    pub(crate) async fn open(names: InstanceNames) -> Result<Self, NetworkError> {
        command::check().await?;
        let has_ipv6 = command::save(Family::V6).await.is_ok();
        let chains = Chains::new(&names);
        Ok(Self {
            names,
            chains,
            has_ipv6,
            rules: None,
            is_dirty: false,
            baseline: None,
            next_check: None,
        })
    }

    /// Returns whether ip6tables was usable at startup.
    pub(crate) fn has_ipv6(&self) -> bool {
        self.has_ipv6
    }

    /// Applies the rules for `views`.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects the rules. [`Self::restore`] reverts any tables that
    /// were already replaced.
    pub(crate) async fn apply(&mut self, views: &[FirewallModel]) -> Result<(), NetworkError> {
        let wanted = |view| Rules::new(&self.chains, &self.names, view);
        let wanted: Vec<Rules> =
            views.iter().map(wanted).filter(|rules| !rules.is_empty()).collect();
        if self.rules.as_ref() == Some(&wanted) && !self.is_dirty {
            return Ok(());
        }
        // The baseline is invalid whether or not the update succeeds.
        self.baseline = None;
        let result = self.apply_rules(&wanted).await;
        self.is_dirty = result.is_err();
        result?;
        self.rules = Some(wanted);
        Ok(())
    }

    /// Updates each address family incrementally if its current rules are known, and otherwise
    /// rewrites all of them.
    async fn apply_rules(&self, wanted: &[Rules]) -> Result<(), NetworkError> {
        for family in [Family::V4, Family::V6] {
            let now = for_family(wanted, family);
            let before = self.rules.as_ref().map(|before| for_family(before, family));
            if let Some(before) = before.filter(|_| !self.is_dirty) {
                let change = restore_script::incremental(&self.chains, &before, &now);
                match command::restore(family, &change).await {
                    Ok(()) => continue,
                    // The rules were modified externally. Fall back to a full rewrite.
                    Err(error) => {
                        tracing::info!(%error, "incremental iptables update failed; rewriting all rules")
                    }
                }
            }
            self.rewrite(&now).await?;
        }
        Ok(())
    }

    /// Replaces all of the engine's rules for one address family, whatever their current state.
    async fn rewrite(&self, wanted: &Rules) -> Result<(), NetworkError> {
        let found = match command::save(wanted.family).await {
            // Without IPv6 support or ip6tables, there are no IPv6 rules to remove.
            Err(error) if wanted.family == Family::V6 && wanted.is_empty() => {
                tracing::debug!(%error, "no IPv6 rules to remove");
                return Ok(());
            }
            found => Listing::parse(&self.chains, &found?),
        };
        let change = restore_script::full_rewrite(&self.chains, &found, wanted);
        command::restore(wanted.family, &change).await
    }

    /// Removes all of the engine's rules.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects the change. Both address families are always
    /// attempted.
    pub(crate) async fn clear(&mut self) -> Result<(), NetworkError> {
        self.rules = None;
        self.baseline = None;
        self.is_dirty = false;
        let v6 = self.rewrite(&Rules::empty(Family::V6)).await;
        self.rewrite(&Rules::empty(Family::V4)).await.and(v6)
    }

    /// Reapplies the rules if they were modified externally, and returns whether they were.
    ///
    /// # Errors
    ///
    /// Returns an error if the rules cannot be listed or restored.
    pub(crate) async fn restore(
        &mut self,
        prepare: impl Future<Output = ()>,
    ) -> Result<bool, NetworkError> {
        let Some(rules) = &self.rules else { return Ok(false) };
        let begin = Instant::now();
        if self.next_check.is_some_and(|next| begin < next) {
            return Ok(false);
        }

        let mut listings = Vec::new();
        for rules in rules {
            listings.push(Listing::parse(&self.chains, &command::save(rules.family).await?));
        }
        self.next_check =
            Some(Instant::now() + begin.elapsed().min(Duration::from_secs(1)) * PAUSE_FACTOR);

        let mut pairs = listings.iter().zip(rules);
        let is_intact = match &self.baseline {
            Some(baseline) => listings.iter().eq(baseline),
            None => pairs.all(|(listing, rules)| listing.matches_shape(&self.chains, rules)),
        };
        if is_intact {
            self.baseline = Some(listings);
            return Ok(false);
        }

        self.baseline = None;
        self.is_dirty = true;
        prepare.await;
        for (listing, rules) in listings.iter().zip(rules) {
            let change = restore_script::full_rewrite(&self.chains, listing, rules);
            command::restore(rules.family, &change).await?;
        }
        self.is_dirty = false;
        Ok(true)
    }
}

/// Returns the rules for `family`, which may be empty.
fn for_family(all: &[Rules], family: Family) -> Rules {
    let found = all.iter().find(|rules| rules.family == family);
    found.cloned().unwrap_or_else(|| Rules::empty(family))
}
