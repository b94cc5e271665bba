//! The driver for nftables: what is in force, and how it changes.

use crate::error::NetworkError;
use crate::firewall::nft::ruleset::{self, Rules};
use crate::model::firewall::{Family, View};
use crate::model::name::Names;

use super::drift::Seal;
use super::{Connection, Set, apply, check, delete_tables};

/// The tables of one engine.
pub(crate) struct Nft {
    names: Names,
    /// None until this engine has put its first state in force: a table may be there from before.
    rules: Option<Rules>,
    elements: Connection,
    seal: Seal,
}

impl Nft {
    pub(crate) async fn open(names: Names) -> Result<Self, NetworkError> {
        check().await?;
        let (elements, seal) = (Connection::default(), Seal::default());
        Ok(Self { names, rules: None, elements, seal })
    }

    pub(crate) async fn apply(&mut self, views: &[View]) -> Result<(), NetworkError> {
        let rules = Rules::new(&self.names, views);
        if self.rules.as_ref() == Some(&rules) {
            return Ok(());
        }
        self.put_in_force(&rules).await?;
        self.rules = Some(rules);
        self.seal.renew();
        Ok(())
    }

    /// Containers and endpoints come and go by themselves; everything else replaces the tables.
    async fn put_in_force(&mut self, rules: &Rules) -> Result<(), NetworkError> {
        if let Some(before) = self.rules.clone()
            && let Some(change) = rules.change_from(&before)
        {
            match self.change(&before, rules, &change).await {
                Ok(()) => return Ok(()),
                // Somebody has changed the table: it is made anew.
                Err(error) => tracing::info!(%error, "the table is not as it was left"),
            }
        }
        apply(&rules.script()).await?;
        let has_six = |rules: &Rules| rules.tables.iter().any(|t| t.family == Family::V6);
        if !has_six(rules) && self.rules.as_ref().is_none_or(has_six) {
            // A kernel without IPv6 has none, and refuses to be asked.
            let gone = delete_tables(&self.names.table(), &[Family::V6]).await;
            if self.rules.is_some() {
                gone?;
            }
        }
        Ok(())
    }

    async fn change(
        &mut self,
        before: &Rules,
        rules: &Rules,
        change: &str,
    ) -> Result<(), NetworkError> {
        let table = &self.names.table();
        for (before, now) in before.tables.iter().zip(&rules.tables) {
            let keys = |from: &ruleset::Table, without: &ruleset::Table| -> Vec<Vec<u8>> {
                from.own.difference(&without.own).map(|own| ruleset::own_key(*own)).collect()
            };
            let set = Set { table, name: ruleset::OWN, family: now.family };
            let (out, into) = (keys(before, now), keys(now, before));
            if !out.is_empty() || !into.is_empty() {
                let changed = self.elements.change(set, &out, &into);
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
        // Without IPv6 in the kernel there is none of that.
        let six = delete_tables(&table, &[Family::V6]).await;
        if let Err(error) = six {
            tracing::debug!(%error, "no table of IPv6 to take away");
        }
        delete_tables(&table, &[Family::V4]).await
    }

    pub(crate) async fn restore(&mut self) -> Result<bool, NetworkError> {
        let Some(rules) = &self.rules else { return Ok(false) };
        let (table, families) = (self.names.table(), rules.families());
        let mut restored = Ok(false);
        if self.seal.is_broken(&table, &families).await {
            let before = Seal::now();
            restored = apply(&rules.script()).await.map(|()| true);
            self.seal.renew_since(before);
            // Now, so that others who change their own rules all the time don't hide how it looks.
            if restored.is_ok() && self.seal.is_broken(&table, &families).await {
                tracing::debug!(table, "the rules change all the time");
            }
        }
        restored
    }
}
