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
//! The engine also registers with firewalld. Other nftables tables, and the policy for the agent's
//! own ports, are never modified. Traffic that they block is reported as a finding. Published
//! ports obey the host's input rules through [`InputRules`].

mod blocks;
mod diagnosis;
mod firewalld;
mod host_iptables;
mod input_rules;
mod iptables_parser;
mod nft_parser;
mod ruleset;
mod survey;
#[cfg(test)]
mod tests;

use std::time::Duration;

use shoal_findings::{Finding, FindingSeverity, HostCheck};
use shoal_proto::v1::FirewallBlock;
use tokio::time::Instant;

use crate::error::NetworkError;
use crate::firewall::{Firewall, FirewallKind, nft};
use crate::kernel::link;
use crate::model::firewall::Family;
use crate::model::name::InstanceNames;
use crate::model::traffic::Traffic;

use blocks::Blocks;
use diagnosis::Diagnosis;
use firewalld::Zones;
pub(crate) use input_rules::InputRules;
pub use input_rules::keep_published_ports_open;
use ruleset::Ruleset;
use survey::Survey;
pub(crate) use survey::has_nat_rules;

/// Ratio of the pause after a check to the time that listing the rules took.
const PAUSE_FACTOR: u32 = 20;
/// Maximum pause after a check. It is also the pause after a repeated failure.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Keeps other firewalls on the host from blocking the node's traffic.
pub(crate) struct Coexist {
    names: InstanceNames,
    backend: FirewallKind,
    connection: nft::Connection,
    /// The other firewalls' rules, and the foreign generation before they were listed.
    survey: Option<(u32, Survey)>,
    /// The foreign generation and the traffic at the last check that left nothing to do.
    verified: Option<(u32, Traffic)>,
    /// firewalld's rules and the traffic when its zones last needed no change.
    registered: Option<(Ruleset, Traffic)>,
    zones: Zones,
    blocks: Blocks,
    next_check: Instant,
    /// The findings of the last check, which may not be reported yet.
    findings: Vec<Finding>,
    /// The reported warnings and errors.
    confirmed: Vec<Finding>,
}

impl Coexist {
    pub(crate) fn new(names: &InstanceNames, backend: &Firewall) -> Self {
        Self {
            names: names.clone(),
            backend: backend.kind(),
            connection: backend.connection(),
            survey: None,
            verified: None,
            registered: None,
            zones: Zones::default(),
            blocks: Blocks::default(),
            next_check: Instant::now(),
            findings: Vec::new(),
            confirmed: Vec::new(),
        }
    }

    /// Reconciles if other programs' rules or the traffic have changed. Otherwise, this costs one system
    /// call and two small file reads.
    pub(crate) async fn check(&mut self, traffic: &Traffic) {
        let current = self.connection.foreign_generation();
        let is_verified = self.verified.as_ref().is_some_and(|(generation, verified_traffic)| {
            let is_idle = *traffic == Traffic::default();
            // The generation counts only changes to nftables, so legacy rules are always rechecked.
            let are_rules_unchanged =
                || Some(*generation) == current && !survey::has_legacy_rules();
            verified_traffic == traffic && (is_idle || are_rules_unchanged())
        });
        if !is_verified && self.next_check <= Instant::now() {
            self.reconcile_cached(traffic).await;
        }
    }

    /// Returns the ports that were closed to all clients at the last check.
    pub(crate) fn blocks(&self) -> &[FirewallBlock] {
        self.blocks.get()
    }

    /// Makes the next check run without a pause.
    pub(crate) fn end_pause(&mut self) {
        self.next_check = Instant::now();
    }

    /// Admits `traffic` where the engine may do so, and withdraws what it admitted for any other.
    ///
    /// Findings are reported once two calls in a row agree, because a firewall that is loading its
    /// rules blocks everything. Returns whether they agreed.
    pub(crate) async fn reconcile(&mut self, traffic: &Traffic) -> bool {
        self.survey = None;
        self.reconcile_cached(traffic).await
    }

    /// Like [`Self::reconcile`], but lists nftables rules only if another program has changed any.
    async fn reconcile_cached(&mut self, traffic: &Traffic) -> bool {
        let begin = Instant::now();
        let generation = self.connection.foreign_generation();
        let mut survey = match self.survey.take() {
            Some((listed, survey)) if Some(listed) == generation => {
                survey.with_legacy_rules().await
            }
            _ => Survey::take().await,
        };
        let pause = (begin.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);

        let results = [
            (self.sync_iptables(&survey, traffic).await, "iptables", "iptables-save"),
            (self.sync_firewalld(&survey, traffic).await, "firewalld", "firewall-cmd --state"),
        ];
        let has_changed = results.iter().any(|(result, ..)| matches!(result, Ok(true)));
        if has_changed {
            survey = Survey::take().await;
        }

        let diagnosis =
            Diagnosis { names: &self.names, traffic, zones: &self.zones, route_to: link::route_to };
        self.blocks.update(&diagnosis, &survey);
        let mut findings = diagnosis.findings(&survey);
        let has_failed = results.iter().any(|(result, ..)| result.is_err());
        findings.extend(results.into_iter().filter_map(|(result, name, command)| {
            let problem = format!("cannot update Shoal's rules in {name}: {}", result.err()?);
            Some(HostCheck::Firewall.warning(problem, format!("check that `{command}` works")))
        }));

        let problems = || findings.iter().filter(|finding| !is_note(finding));
        let is_stable = problems().all(|finding| self.findings.contains(finding));
        if is_stable {
            self.confirmed = problems().cloned().collect();
        }
        self.report(&findings);
        self.findings = findings;

        self.survey = generation.filter(|_| !has_failed).map(|generation| (generation, survey));
        self.verified = generation
            .filter(|_| is_stable && !has_failed)
            .map(|generation| (generation, traffic.clone()));
        self.next_check =
            if has_failed && is_stable { Instant::now() + MAX_PAUSE } else { begin + pause };
        is_stable
    }

    /// Reports the confirmed problems, and the notes among `findings`. Notes need no confirmation,
    /// because they raise no alert.
    fn report(&self, findings: &[Finding]) {
        let notes = findings.iter().filter(|finding| is_note(finding));
        shoal_findings::set("host-firewall", self.confirmed.iter().chain(notes).cloned());
    }

    /// Reconciles the accept rules in the host's iptables chains. Returns whether any changed.
    async fn sync_iptables(
        &self,
        survey: &Survey,
        traffic: &Traffic,
    ) -> Result<bool, NetworkError> {
        let mut result = Ok(false);
        // The iptables backend manages the host's chains itself.
        if matches!(self.backend, FirewallKind::Iptables) {
            return result;
        }

        for table in &survey.iptables {
            let family = table.variant.family;
            let is_wanted = traffic.families.contains(&family);
            let mirror_ports: &[u16] =
                if family == Family::V4 { &traffic.mirror_ports } else { &[] };
            let additions = host_iptables::accept_chains(&self.names, mirror_ports);
            let change = host_iptables::change(&additions, &table.listing, is_wanted);
            if !change.is_empty() {
                tracing::info!(?family, "updating the accept rules in the host's iptables chains");
                result = result.and(table.variant.restore(&change).await.map(|()| true));
            }
        }
        result
    }

    /// Reconciles firewalld's zones. Returns whether any changed.
    async fn sync_firewalld(
        &mut self,
        survey: &Survey,
        traffic: &Traffic,
    ) -> Result<bool, NetworkError> {
        // Each call of `firewall-cmd` takes a few hundred milliseconds.
        let state = survey.firewalld().map(|rules| (rules.clone(), firewalld::relevant(traffic)));
        if state.is_none() || state == self.registered {
            return Ok(false);
        }

        self.registered = None;
        self.zones = Zones::list().await?;
        let calls = self.zones.changes(&self.names, traffic);
        for call in &calls {
            firewalld::run(&Vec::from_iter(call.iter().map(String::as_str))).await?;
            tracing::info!("ran firewall-cmd {}", call.join(" "));
        }

        // New entries are saved by the next check, for which no container start waits.
        if (calls.is_empty() || traffic.families.is_empty())
            && let Err(error) = firewalld::save(&self.names, traffic).await
        {
            tracing::info!(%error, "cannot update firewalld's permanent configuration");
        }
        self.registered = state.filter(|_| calls.is_empty());
        Ok(!calls.is_empty())
    }
}

/// Returns the findings that would remain if an engine admitted `traffic`. Changes nothing.
pub(crate) async fn preview(names: &InstanceNames, traffic: &Traffic) -> Vec<Finding> {
    let mut survey = Survey::take().await;
    let zones = match survey.firewalld() {
        Some(_) => Zones::list().await.unwrap_or_default(),
        None => Zones::default(),
    };
    for table in &mut survey.nftables {
        // The engine would register its interfaces with firewalld, so only the input chains matter.
        table.chains.retain(|chain| chain.table != "firewalld" || chain.hook == "input");
    }
    Diagnosis { names, traffic, zones: &zones, route_to: link::route_to }.findings(&survey)
}

fn is_note(finding: &Finding) -> bool {
    finding.severity() == FindingSeverity::Note
}
