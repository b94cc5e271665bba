//! Tracks the applied nftables ruleset and updates it.

use crate::error::NetworkError;
use crate::model::firewall::{Family, FirewallModel};
use crate::model::name::InstanceNames;

use super::drift::DriftDetector;
use super::fingerprint::Fingerprint;
use super::ruleset::Rules;
use super::{Connection, apply, check, delete_tables};

/// The nftables firewall backend.
pub(crate) struct Nft {
    names: InstanceNames,
    /// The last applied models. Empty until the first apply, although a table from a previous run
    /// may exist.
    views: Vec<FirewallModel>,
    /// The loaded rules for `views`. `None` if the kernel is known to have different ones.
    rules: Option<Rules>,
    connection: Connection,
    drift: DriftDetector,
}

impl Nft {
    pub(crate) async fn open(names: InstanceNames) -> Result<Self, NetworkError> {
        check().await?;
        let connection = Connection::default();
        let drift = DriftDetector::default();
        Ok(Self { names, views: Vec::new(), rules: None, connection, drift })
    }

    pub(crate) fn connection(&self) -> Connection {
        self.connection.clone()
    }

    pub(crate) async fn apply(&mut self, views: &[FirewallModel]) -> Result<(), NetworkError> {
        if self.update(views) { Ok(()) } else { self.load(views.to_vec()).await }
    }

    /// Applies the models in one netlink transaction. Returns false if the tables must be reloaded.
    fn update(&mut self, views: &[FirewallModel]) -> bool {
        let changes = self.rules.as_mut().and_then(|rules| rules.update(&self.names, views));
        let Some(changes) = changes else { return false };
        let table = self.names.table();
        let tables = changes.iter().zip(views);
        let requests = tables.flat_map(|(change, view)| change.requests(view.family, &table));
        if let Err(error) = self.connection.commit(requests.collect()) {
            tracing::info!(%error, "incremental nftables update failed; reloading the table");
            self.rules = None;
            return false;
        }
        self.drift.record(&changes);
        self.views = views.to_vec();
        true
    }

    /// Loads the complete tables with `nft`, in one transaction. Refills the existing tables where
    /// possible, because replacing them drops packets.
    async fn load(&mut self, views: Vec<FirewallModel>) -> Result<(), NetworkError> {
        let rules = Rules::new(&self.names, &views);
        let name = self.names.table();

        let mut script = String::new();
        let mut is_refill = false;
        let mut fingerprints = Vec::new();
        let mut rule_count = 0;
        for table in &rules.tables {
            let contents = table.contents();
            let layout = self.connection.layout(table.family(), &name);
            let refill = layout.and_then(|layout| table.refill_script(&contents, &layout));
            is_refill |= refill.is_some();
            script += &refill.unwrap_or_else(|| table.script(&contents));

            rule_count += table.rule_count(&contents);
            let mut fingerprint = Fingerprint::new(table.family(), &name, table.set_names());
            fingerprint.count_elements(&contents);
            fingerprints.push(fingerprint);
        }

        let generation = self.connection.foreign_generation();
        // If this call is cancelled, it is unknown which rules the kernel has.
        let previous = self.rules.take();
        let mut loaded = apply(&script).await;
        if is_refill && let Err(error) = &loaded {
            // For example, another version gave a base chain a different priority.
            tracing::info!(%error, "cannot refill the nftables tables; replacing them");
            loaded = apply(&rules.script()).await;
        }
        if let Err(error) = loaded {
            self.rules = previous;
            return Err(error);
        }
        self.drift.reset(fingerprints, rule_count, generation).await;

        let has_ipv6 = |views: &[FirewallModel]| views.iter().any(|view| view.family == Family::V6);
        let is_first_load = self.views.is_empty();
        let may_have_ipv6_table = is_first_load || has_ipv6(&self.views);
        if may_have_ipv6_table && !has_ipv6(&views) {
            // This fails on a kernel without IPv6, where no such table can exist.
            let deleted = delete_tables(&name, &[Family::V6]).await;
            if !is_first_load {
                deleted?;
            }
        }
        self.views = views;
        self.rules = Some(rules);
        Ok(())
    }

    pub(crate) async fn clear(&mut self) -> Result<(), NetworkError> {
        self.views = Vec::new();
        self.rules = None;
        let table = self.names.table();
        // A kernel without IPv6 has no IPv6 table.
        let v6 = delete_tables(&table, &[Family::V6]).await;
        if let Err(error) = v6 {
            tracing::debug!(%error, "no IPv6 table to remove");
        }
        delete_tables(&table, &[Family::V4]).await
    }

    /// Reloads the tables if they differ from the applied models. Returns whether it did.
    pub(crate) async fn restore(
        &mut self,
        prepare: impl Future<Output = ()>,
    ) -> Result<bool, NetworkError> {
        if self.views.is_empty() {
            return Ok(false);
        }
        let generation = self.connection.foreign_generation();
        if self.rules.is_some() && !self.drift.has_drifted(generation).await {
            return Ok(false);
        }
        self.rules = None;
        prepare.await;
        self.load(self.views.clone()).await.map(|()| true)
    }
}

#[cfg(test)]
mod random_states;
#[cfg(test)]
mod tests;
