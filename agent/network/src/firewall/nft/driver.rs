//! Tracks the applied nftables ruleset and updates it.

use crate::error::NetworkError;
use crate::firewall::nft::ruleset::{self, Rules};
use crate::kernel::netlink::NetfilterConnection;
use crate::model::firewall::{Family, FirewallModel};
use crate::model::name::InstanceNames;

use super::drift::DriftDetector;
use super::set_elements::{self, Set};
use super::{apply, check, delete_tables};

/// The nftables firewall backend.
pub(crate) struct Nft {
    names: InstanceNames,
    /// The applied rules. `None` until the first apply, although a table from a previous run may
    /// exist.
    rules: Option<Rules>,
    elements: NetfilterConnection,
    drift: DriftDetector,
}

impl Nft {
    pub(crate) async fn open(names: InstanceNames) -> Result<Self, NetworkError> {
        check().await?;
        let (elements, drift) = (NetfilterConnection::default(), DriftDetector::default());
        Ok(Self { names, rules: None, elements, drift })
    }

    pub(crate) async fn apply(&mut self, views: &[FirewallModel]) -> Result<(), NetworkError> {
        let rules = Rules::new(&self.names, views);
        if self.rules.as_ref() == Some(&rules) {
            return Ok(());
        }
        self.apply_rules(&rules).await?;
        self.rules = Some(rules);
        self.drift.reset();
        Ok(())
    }

    /// Applies container and endpoint changes incrementally. Any other change replaces the tables.
    async fn apply_rules(&mut self, rules: &Rules) -> Result<(), NetworkError> {
        if let Some(before) = self.rules.clone()
            && let Some(change) = rules.change_from(&before)
        {
            match self.apply_incremental(&before, rules, &change).await {
                Ok(()) => return Ok(()),
                // The table was modified externally. Fall back to replacing it.
                Err(error) => {
                    tracing::info!(%error, "incremental nftables update failed; replacing the table")
                }
            }
        }
        apply(&rules.script()).await?;
        let has_ipv6 = |rules: &Rules| rules.tables.iter().any(|t| t.family == Family::V6);
        if !has_ipv6(rules) && self.rules.as_ref().is_none_or(has_ipv6) {
            // This fails on a kernel without IPv6, where no such table can exist.
            let gone = delete_tables(&self.names.table(), &[Family::V6]).await;
            if self.rules.is_some() {
                gone?;
            }
        }
        Ok(())
    }

    async fn apply_incremental(
        &mut self,
        before: &Rules,
        rules: &Rules,
        change: &str,
    ) -> Result<(), NetworkError> {
        let table = &self.names.table();
        for (before, now) in before.tables.iter().zip(&rules.tables) {
            let keys = |from: &ruleset::Table, without: &ruleset::Table| -> Vec<Vec<u8>> {
                from.own.difference(&without.own).map(|own| ruleset::hairpin_key(*own)).collect()
            };
            let set = Set { table, name: ruleset::HAIRPIN_SET, family: now.family };
            let (out, into) = (keys(before, now), keys(now, before));
            if !out.is_empty() || !into.is_empty() {
                let changed = self
                    .elements
                    .with_socket(|socket| set_elements::change(socket, set, &out, &into));
                changed.map_err(|error| NetworkError::Nft(error.to_string()))?;
            }
        }
        match change {
            "" => Ok(()),
            change => apply(change).await,
        }
    }

    pub(crate) async fn clear(&mut self) -> Result<(), NetworkError> {
        self.rules = None;
        let table = self.names.table();
        // A kernel without IPv6 has no IPv6 table.
        let v6 = delete_tables(&table, &[Family::V6]).await;
        if let Err(error) = v6 {
            tracing::debug!(%error, "no IPv6 table to remove");
        }
        delete_tables(&table, &[Family::V4]).await
    }

    pub(crate) async fn restore(&mut self) -> Result<bool, NetworkError> {
        let Some(rules) = &self.rules else { return Ok(false) };
        let (table, families) = (self.names.table(), rules.families());
        let mut restored = Ok(false);
        if self.drift.has_drifted(&table, &families).await {
            let before = self.drift.current_generation();
            restored = apply(&rules.script()).await.map(|()| true);
            // After a failure, a new generation can only be another process's transaction.
            self.drift.reset_since(before.filter(|_| restored.is_ok()));
            // Capture the baseline now, before frequent changes to other tables prevent it.
            if restored.is_ok() && self.drift.has_drifted(&table, &families).await {
                tracing::debug!(
                    table,
                    "nftables ruleset changed again right after it was restored"
                );
            }
        }
        restored
    }
}
