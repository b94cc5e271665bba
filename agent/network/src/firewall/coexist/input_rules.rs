//! Applies the host's input rules to published ports.
//!
//! DNAT forwards a published port before the input hook, so the host's firewall never sees its
//! clients. The engine therefore loads a copy of the input rules into the prerouting hook, ahead of
//! DNAT, and sends only new connections to forwarded ports through it. The kernel evaluates the
//! copy, so rules are not interpreted. A host whose rules drop nothing gets no copy.
//!
//! A port is covered before it is forwarded, and the copy is restored before the engine's rules.

mod iptables_copy;
mod kept_ports;
mod nft_copy;
mod nft_kept;
mod reload;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_findings::{Finding, HostCheck};
use tokio::time::Instant;

use super::survey::{self, Survey, Variant};
use super::{MAX_PAUSE, PAUSE_FACTOR};
use crate::error::NetworkError;
use crate::firewall::iptables::Chains;
use crate::firewall::{Firewall, nft};
use crate::model::collections::{OrdMap, OrdSet, map_changes};
use crate::model::desired::Desired;
use crate::model::firewall::{Family, FirewallModel, Frontend, LoadBalancer};
use crate::model::name::InstanceNames;
use crate::model::traffic::{Listener, Purpose};

use kept_ports::KeptPorts;
pub use kept_ports::keep_published_ports_open;
use reload::{ReloadDetector, Revision};

/// Maximum number of rules that findings name.
const MAX_NAMED_RULES: usize = 8;

/// The rules that apply to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// Only rules that name the port or a source can drop a packet. See [`KeptPorts`].
    Kept,
    /// All rules, and the policy.
    All,
}

/// The handling of rules that may be in the middle of a [`reload`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reload {
    Await,
    Ignore,
}

/// The result of looking for changes of the host's rules.
#[derive(PartialEq, Eq)]
enum Refresh {
    Unchanged,
    Changed,
    /// The copies stay as they are until a reload has ended.
    Deferred,
}

/// Forwarded ports. Each has an address, which is unspecified for a whole family.
type Ports = BTreeSet<(Scope, Listener)>;

/// The copy of one table.
#[derive(Debug, Default, PartialEq)]
struct TableCopy {
    /// The rules in the notation of the table's program. Empty if no copy is needed.
    text: String,
    /// The rules that do not apply to published ports as they do to the host.
    findings: Vec<Finding>,
}

/// A copy that this process has loaded.
struct Loaded {
    text: String,
    /// How the kernel listed the copy afterwards.
    listing: String,
}

/// Keeps the copies of the host's input rules up to date.
pub(crate) struct InputRules {
    names: InstanceNames,
    connection: nft::Connection,
    balancers: BTreeMap<Family, OrdMap<Frontend, Arc<LoadBalancer>>>,
    forwarded: OrdSet<Listener>,
    kept: KeptPorts,
    survey: Survey,
    /// The foreign generation for which `survey` is current.
    generation: Option<u32>,
    reload: ReloadDetector,
    /// Whether the copies may differ from `survey` and `forwarded`.
    is_outdated: bool,
    /// The copies, by the description of their table.
    loaded: BTreeMap<String, Loaded>,
    next_check: Instant,
}

impl InputRules {
    pub(crate) fn new(names: &InstanceNames, backend: &Firewall, kept: Option<PathBuf>) -> Self {
        Self {
            names: names.clone(),
            connection: backend.connection(),
            balancers: BTreeMap::new(),
            forwarded: OrdSet::new(),
            kept: KeptPorts::open(kept),
            survey: Survey::default(),
            generation: None,
            reload: ReloadDetector::default(),
            is_outdated: true,
            loaded: BTreeMap::new(),
            next_check: Instant::now(),
        }
    }

    /// Returns the ports to which the host's default policy does not apply.
    pub(crate) fn kept(&self) -> &KeptPorts {
        &self.kept
    }

    /// Applies the host's rules to the ports that `views` are about to forward. Ports that they no
    /// longer forward stay covered until the next check.
    pub(crate) async fn cover(&mut self, desired: &Desired, views: &[FirewallModel]) {
        let before = self.forwarded.clone();
        let has_new_port = self.track_forwarded(views);
        // After a flush, this update can be the first to forward the ports again.
        let may_lack_copy =
            !self.loaded.is_empty() && self.connection.foreign_generation() != self.generation;
        let mut has_new_rules = false;
        if has_new_port || may_lack_copy || self.kept.is_adopting(desired) {
            has_new_rules = self.refresh_survey(Reload::Await).await == Refresh::Changed;
        }

        let has_ipv6_ports = views.iter().any(|view| view.family == Family::V6 && view.has_ports());
        let has_kept_changed = self.kept.update(desired, &self.survey, has_ipv6_ports);
        if !self.survey.may_drop_input() {
            return;
        }
        if has_new_port || has_new_rules || has_kept_changed {
            self.load(&before.clone().union(self.forwarded.clone())).await;
        }
        self.is_outdated |= before != self.forwarded;
    }

    /// Follows changes of the host's rules, in a limited share of the time. If there are none, this
    /// costs one system call and two small file reads.
    pub(crate) async fn check(&mut self) {
        if self.next_check <= Instant::now() {
            self.follow(Reload::Await).await;
        }
    }

    /// Brings back the copies that a flush has deleted. A reload that has removed only the engine's
    /// rules leaves the copies as they are.
    pub(crate) async fn restore(&mut self) {
        self.follow(Reload::Await).await;
    }

    /// Copies the rules that the host has now.
    pub(crate) async fn check_now(&mut self) {
        self.follow(Reload::Ignore).await;
    }

    async fn follow(&mut self, reload: Reload) {
        if self.forwarded.is_empty() && self.loaded.is_empty() && !self.is_outdated {
            return;
        }

        let begin = Instant::now();
        let mut has_failed = false;
        if self.refresh_survey(reload).await != Refresh::Deferred && self.is_outdated {
            self.load(&self.forwarded.clone()).await;
            has_failed = self.is_outdated;
        }
        self.next_check = if has_failed {
            Instant::now() + MAX_PAUSE
        } else {
            begin + (begin.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE)
        };
    }

    /// Removes all copies, including those of previous runs.
    pub(crate) async fn clear(&mut self) {
        self.balancers.clear();
        self.forwarded.clear();
        self.survey = Survey::take().await;
        self.load(&OrdSet::new()).await;
    }

    /// Updates the forwarded ports. Returns whether any is new.
    fn track_forwarded(&mut self, views: &[FirewallModel]) -> bool {
        let mut has_new_port = false;
        for family in [Family::V4, Family::V6] {
            let view = views.iter().find(|view| view.family == family);
            let now = view.map(|view| view.balancers.clone()).unwrap_or_default();
            let before = self.balancers.insert(family, now.clone()).unwrap_or_default();

            for (frontend, _, balancer) in map_changes(&before, &now) {
                let Frontend::Port { address, protocol, published, .. } = *frontend else {
                    continue;
                };
                let address = address.or(Some(family.unspecified()));
                let port =
                    Listener { purpose: Purpose::Published, protocol, ports: published, address };
                if balancer.is_some() {
                    has_new_port |= self.forwarded.insert(port).is_none();
                } else {
                    self.forwarded.remove(&port);
                }
            }
        }
        has_new_port
    }

    /// Lists the host's rules again if they may have changed.
    async fn refresh_survey(&mut self, reload: Reload) -> Refresh {
        let generation = self.connection.foreign_generation();
        let is_current = generation.is_some() && generation == self.generation;
        // The generation counts only changes to nftables.
        if is_current && !survey::has_legacy_rules() {
            return Refresh::Unchanged;
        }

        let survey = if is_current {
            self.survey.clone().with_legacy_rules().await
        } else {
            Survey::take().await
        };
        let found = Revision { rule_count: survey.count_input_rules(), generation };
        if reload == Reload::Await
            && self.has_copy_in(&survey)
            && self.reload.may_be_reloading(self.survey.count_input_rules(), found, Instant::now())
        {
            return Refresh::Deferred;
        }

        self.reload.reset();
        self.survey = survey;
        self.generation = generation;
        self.is_outdated = true;
        self.kept.release_opened(&self.survey);
        Refresh::Changed
    }

    /// Returns whether a loaded copy still protects the ports. `nft flush ruleset` deletes copies
    /// together with the host's rules.
    fn has_copy_in(&self, survey: &Survey) -> bool {
        let prefixes = [nft_copy::name(&self.names, ""), Chains::new(&self.names).copy_prefix()];
        let is_listed = prefixes.iter().any(|prefix| survey.chain_listing.contains(prefix));
        let is_unlistable = survey.lacks_nft || survey::has_legacy_rules();
        !self.loaded.is_empty() && (is_listed || is_unlistable)
    }

    /// Makes the copies cover `forwarded`, and reports what they cannot honor. A copy that cannot
    /// be replaced stays as it is.
    async fn load(&mut self, forwarded: &OrdSet<Listener>) {
        let scoped = |port: &Listener| match port.is_among(self.kept.published()) {
            true => (Scope::Kept, *port),
            false => (Scope::All, *port),
        };
        let ports: Ports = forwarded.iter().map(scoped).collect();

        let mut results = Vec::new();
        for (family, table) in self.nft_tables() {
            let source = format!("the nftables table {family} {table}");
            results.push((self.load_nft(&source, &family, &table, &ports).await, source));
        }
        for variant in Variant::ALL {
            let source = variant.program().to_owned();
            results.push((self.load_iptables(variant, &ports).await, source));
        }

        self.is_outdated = results.iter().any(|(result, _)| result.is_err());
        let findings = results.into_iter().flat_map(|(result, source)| {
            result.unwrap_or_else(|error| {
                vec![HostCheck::Firewall.warning(
                    format!("cannot apply the input rules of {source} to published ports: {error}"),
                    "change the rule that the error names, or close the ports in a prerouting chain",
                )]
            })
        });
        shoal_findings::set("input-rules", findings.take(MAX_NAMED_RULES));
    }

    /// Returns the family and name of each nftables table that needs a copy or has one.
    fn nft_tables(&self) -> BTreeSet<(String, String)> {
        let prefix = nft_copy::name(&self.names, "");
        let chains = self.survey.nftables.iter().flat_map(|table| &table.chains);
        let sources = chains.filter(|chain| chain.hook == "input");
        let mut tables: BTreeSet<(String, String)> =
            sources.map(|chain| (chain.family.clone(), chain.table.clone())).collect();

        for line in self.survey.chain_listing.lines() {
            if let ["table", family, name, ..] = Vec::from_iter(line.split_whitespace())[..] {
                let source = name.strip_prefix(&prefix);
                tables.extend(source.map(|source| (family.to_owned(), source.to_owned())));
            }
        }

        // firewalld empties its table during a reload, and protects the host with another one.
        if self.survey.chain_listing.contains(" firewalld_policy_drop ") {
            tables.retain(|(_, table)| table != "firewalld");
        }
        tables
    }

    async fn load_nft(
        &mut self,
        source: &str,
        family: &str,
        table: &str,
        ports: &Ports,
    ) -> Result<Vec<Finding>, NetworkError> {
        let name = nft_copy::name(&self.names, table);
        let mut chains = self.survey.nftables.iter().flat_map(|table| &table.chains);
        let exists = chains.any(|chain| chain.family == family && chain.table == table);
        let names = self.names.clone();
        let copy_of = |listing: &str| nft_copy::copy(&names, listing, ports);
        let copy = match exists && !ports.is_empty() {
            true => copy_of(&nft::list_source(family, table, nft::Detail::Elements).await?),
            false => TableCopy::default(),
        };

        let list_copy = async || nft::list_source(family, &name, nft::Detail::Rules).await;
        if self.is_loaded(source, &copy, &list_copy().await.unwrap_or_default()) {
            return Ok(copy.findings);
        }

        let mut script = format!("table {family} {name} {{}}\ndelete table {family} {name}\n");
        if !copy.text.is_empty() {
            // Elements must expire when those of the host do.
            script += &copy_of(&nft::list_source(family, table, nft::Detail::State).await?).text;
        }
        nft::apply(&script).await?;
        let listing = list_copy().await.unwrap_or_default();
        self.count_own_transaction();
        Ok(self.record(source, copy, listing))
    }

    async fn load_iptables(
        &mut self,
        variant: Variant,
        ports: &Ports,
    ) -> Result<Vec<Finding>, NetworkError> {
        let chains = Chains::new(&self.names);
        let prefix = chains.copy_prefix();
        let filter = self.survey.iptables.iter().find(|table| table.variant == variant);
        let listing = filter.map_or("", |table| &table.listing);
        let mut copy = iptables_copy::copy(&self.names, variant, listing, ports);

        // Listing a legacy table would create it.
        let has_mangle = if variant.is_legacy {
            survey::has_legacy_table(variant.family, "mangle")
        } else if self.survey.lacks_nft {
            filter.is_some()
        } else {
            self.survey.chain_listing.contains(&variant.family.expand("table FAMILY mangle "))
        };
        let source = variant.program();
        if copy.text.is_empty() && !has_mangle && !self.loaded.contains_key(source) {
            return Ok(copy.findings);
        }

        let mangle = variant.save("mangle").await?;
        if !ports.is_empty() {
            copy.findings.extend(iptables_copy::mangle_drops(variant, &mangle));
        }
        if !copy.text.is_empty() {
            copy.findings.extend(iptables_copy::bypasses(variant, &mangle, &prefix));
        }
        if self.is_loaded(source, &copy, &iptables_copy::own_lines(&mangle, &prefix)) {
            return Ok(copy.findings);
        }

        variant.restore(&iptables_copy::replacement(&mangle, &prefix, &copy.text)).await?;
        if !variant.is_legacy {
            self.count_own_transaction();
        }
        let listing = iptables_copy::own_lines(&variant.save("mangle").await?, &prefix);
        Ok(self.record(source, copy, listing))
    }

    /// Returns whether the kernel, which lists the present copy as `listing`, has `copy`.
    fn is_loaded(&mut self, source: &str, copy: &TableCopy, listing: &str) -> bool {
        if listing.is_empty() {
            self.loaded.remove(source);
            return copy.text.is_empty();
        }
        let loaded = self.loaded.get(source);
        loaded.is_some_and(|loaded| loaded.text == copy.text && loaded.listing == listing)
    }

    fn record(&mut self, source: &str, copy: TableCopy, listing: String) -> Vec<Finding> {
        tracing::info!(source, "updated the input rules for published ports");
        if copy.text.is_empty() {
            self.loaded.remove(source);
        } else {
            self.loaded.insert(source.to_owned(), Loaded { text: copy.text, listing });
        }
        copy.findings
    }

    /// Keeps a load from looking like a change of the host's rules. A table with a set that packets
    /// fill differs in every listing, and would be copied without end.
    fn count_own_transaction(&mut self) {
        self.generation = self.generation.map(|generation| generation.wrapping_add(1));
    }
}

/// Returns the address that a port is restricted to, or `None` if it covers its whole family.
fn destination(port: &Listener) -> Option<IpAddr> {
    port.address.filter(|address| !address.is_unspecified())
}

/// Returns the finding for a rule of `source` that has no effect on published ports.
fn ignored_rule(source: &str, rule: &str) -> Finding {
    HostCheck::Firewall.warning(
        format!("published ports ignore this rule of {source}: {rule}"),
        "filter them by address, interface or port, in a chain of the type filter for input",
    )
}
