//! The second driver of the firewall, for hosts without `nft`: the same rules by `iptables-restore` and
//! `ip6tables-restore`, whichever kernel interface those are made for.
//!
//! All rules are in chains of the engine's own, whose names begin with the instance's; of the built-in
//! chains it changes nothing but one jump in each, which it puts first. A change is one process a family
//! of addresses, and inside it each table is replaced at once; only the chains that differ are written.
//!
//! What iptables can't do as nftables does:
//! - Tables are atomic each by itself and not together. What isolates goes first.
//! - There are no maps. A new connection is compared with the addresses of its network's services one
//!   by one, or with the published ports; packets between nodes with the nodes, others with the networks.
//! - There is no hash of an address. Sticky services go by its lowest bits: in a cluster with both kinds
//!   of firewalls, a client can have one endpoint by nodes with this one, and another by the rest.
//! - An accept is final for its whole table: a host that forbids forwarding (as Docker makes it) has
//!   to let the containers' packets pass. Rules of the host's own in `filter`'s FORWARD don't see them;
//!   those in `raw` and `mangle` do. A host that forbids INPUT still lets containers ask for names.
//! - Nobody tells when rules change. The look for it reads them all, and so rests the longer, the more
//!   there are.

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
use crate::model::firewall::{Family, View};
use crate::model::name::Names;

pub(crate) use chains::Chains;
pub(crate) use command::{WAIT, run};

use rules::Rules;
use save_parser::Listing;

/// Looking takes no more of the time than one part in as many.
const REST: u32 = 20;

/// The chains of one engine.
pub(crate) struct Iptables {
    names: Names,
    chains: Chains,
    has_ipv6: bool,
    /// None until this engine has put its first state in force: chains may be there from before.
    rules: Option<Vec<Rules>>,
    /// Somebody may have changed them since.
    is_unsure: bool,
    /// What they looked like when nobody had.
    seal: Option<Vec<Listing>>,
    next_look: Option<Instant>,
}

impl Iptables {
    /// # Errors
    /// A program is missing, or the kernel has no such tables.
    pub(crate) async fn open(names: Names) -> Result<Self, NetworkError> {
        command::check().await?;
        let has_ipv6 = command::save(Family::V6).await.is_ok();
        let chains = Chains::new(&names);
        Ok(Self {
            names,
            chains,
            has_ipv6,
            rules: None,
            is_unsure: false,
            seal: None,
            next_look: None,
        })
    }

    /// Whether there was a program for it, and its tables, when this began.
    pub(crate) fn has_ipv6(&self) -> bool {
        self.has_ipv6
    }

    /// # Errors
    /// The kernel refuses. Tables that are replaced by then are put back by [`Self::restore`].
    pub(crate) async fn apply(&mut self, views: &[View]) -> Result<(), NetworkError> {
        let wanted = |view| Rules::new(&self.chains, &self.names, view);
        let wanted: Vec<Rules> =
            views.iter().map(wanted).filter(|rules| !rules.is_empty()).collect();
        if self.rules.as_ref() == Some(&wanted) && !self.is_unsure {
            return Ok(());
        }
        // What the tables look like from now on is not known, whatever comes of it.
        self.seal = None;
        let done = self.put_in_force(&wanted).await;
        self.is_unsure = done.is_err();
        done?;
        self.rules = Some(wanted);
        Ok(())
    }

    async fn put_in_force(&self, wanted: &[Rules]) -> Result<(), NetworkError> {
        for family in [Family::V4, Family::V6] {
            let now = of(wanted, family);
            let before = self.rules.as_ref().map(|before| of(before, family));
            if let Some(before) = before.filter(|_| !self.is_unsure) {
                let change = restore_script::from_known(&self.chains, &before, &now);
                match command::restore(family, &change).await {
                    Ok(()) => continue,
                    // Somebody has changed them: they are made anew.
                    Err(error) => tracing::info!(%error, "the rules are not as they were left"),
                }
            }
            self.make_anew(&now).await?;
        }
        Ok(())
    }

    /// Whatever there is of them.
    async fn make_anew(&self, wanted: &Rules) -> Result<(), NetworkError> {
        let found = match command::save(wanted.family).await {
            // Without IPv6 in the kernel, or the program for it, there is none of that.
            Err(error) if wanted.family == Family::V6 && wanted.is_empty() => {
                tracing::debug!(%error, "no rules of IPv6 to take away");
                return Ok(());
            }
            found => Listing::read(&self.chains, &found?),
        };
        let change = restore_script::from_found(&self.chains, &found, wanted);
        command::restore(wanted.family, &change).await
    }

    /// # Errors
    /// The kernel refuses. The other family's rules are gone all the same.
    pub(crate) async fn clear(&mut self) -> Result<(), NetworkError> {
        (self.rules, self.seal, self.is_unsure) = (None, None, false);
        let six = self.make_anew(&Rules::none(Family::V6)).await;
        self.make_anew(&Rules::none(Family::V4)).await.and(six)
    }

    /// # Errors
    /// They can't be looked at, or are changed and stay so.
    pub(crate) async fn restore(&mut self) -> Result<bool, NetworkError> {
        let Some(rules) = &self.rules else { return Ok(false) };
        let begin = Instant::now();
        if self.next_look.is_some_and(|next| begin < next) {
            return Ok(false);
        }
        let mut listings = Vec::new();
        for rules in rules {
            listings.push(Listing::read(&self.chains, &command::save(rules.family).await?));
        }
        self.next_look = Some(Instant::now() + begin.elapsed().min(Duration::from_secs(1)) * REST);
        let mut pairs = listings.iter().zip(rules);
        let is_whole = match &self.seal {
            Some(seal) => listings.iter().eq(seal),
            None => pairs.all(|(listing, rules)| listing.fits(&self.chains, rules)),
        };
        if is_whole {
            self.seal = Some(listings);
            return Ok(false);
        }
        self.seal = None;
        self.is_unsure = true;
        for (listing, rules) in listings.iter().zip(rules) {
            let change = restore_script::from_found(&self.chains, listing, rules);
            command::restore(rules.family, &change).await?;
        }
        self.is_unsure = false;
        Ok(true)
    }
}

/// Those of a family; none of one that has none.
fn of(all: &[Rules], family: Family) -> Rules {
    let found = all.iter().find(|rules| rules.family == family);
    found.cloned().unwrap_or_else(|| Rules::none(family))
}
