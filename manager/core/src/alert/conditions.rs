//! The rule and the wording of each alert condition.
//!
//! A changed summary costs a Raft write, so summaries contain no counters or times.

mod backup;
mod backup_causes;
mod bypass;
mod canary;
mod continuous_backup;
mod disk;
mod edge;
mod effects;
mod encryption;
mod git_source;
mod host;
mod image;
mod mirror;
mod oom;
mod operation;
mod project_file;
mod recovery;
mod service;
mod stack;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time, timestamp};
use shoal_proto::v1::AlertCondition::{
    self, AddressDown, BackupDamaged, BackupLost, CertificateFailed, CrashLoop, DiskFull,
    DiskNearlyFull, EdgeDown, HostError, HostWarning, IngressFailed, LogShippingFailed,
    ManagerUnreachable, MirrorDegraded, MirrorDifferent, MirrorFilesystem, MirrorWaiting,
    NetworkPathBroken, NodeDown, QuorumLost, RouteFailing, ServiceDown, ServiceUnhealthy,
    ServiceUnschedulable, VolumeOperationSlow,
};
use shoal_proto::v1::{
    AlertFact, AlertFactKind, AlertSeverity, AlertSubject, NodeAvailability, NodeState, RemedyKind,
};
use shoal_proto::{Advice, AlertId, Timestamp, advice};

pub(super) use host::{finding_fact, is_urgent};
pub(super) use recovery::FailedChecks;

use super::cause::Cause;
use super::planned::Interruptions;
use super::{ProblemKey, key};
use crate::ingress::health::Reports;
use crate::orchestrator::finished_work;
use crate::rules::lockout::{Lockout, lockout};
use crate::rules::network_path;
use crate::rules::node_shutdown::RETURN_TIMEOUT;
use crate::rules::settings::Settings;
use crate::store::text::truncate;
use crate::store::{Alert, Certificate, Meta, Node, Service, Store};

/// Maximum length of a summary or detail in bytes. Both quote errors from nodes and containers.
const MAX_SUMMARY_LEN: usize = 400;
/// How long an alert lasts for a failure that no later event would clear.
const PAST_FAILURE_PERIOD: Duration = Duration::from_secs(3600);

fn severity(condition: AlertCondition) -> AlertSeverity {
    match condition {
        QuorumLost | NodeDown | CrashLoop | ServiceUnhealthy | ServiceUnschedulable
        | IngressFailed | NetworkPathBroken | RouteFailing | ServiceDown | DiskFull
        | BackupDamaged | BackupLost | EdgeDown | AddressDown | HostError | MirrorWaiting
        | MirrorDifferent | MirrorFilesystem | VolumeOperationSlow => AlertSeverity::Critical,
        _ => AlertSeverity::Warning,
    }
}

/// Returns how long a problem must last before it raises an alert.
fn grace_period(store: &Store, condition: AlertCondition) -> Duration {
    Duration::from_secs(match condition {
        ServiceUnschedulable | IngressFailed | HostError | HostWarning | EdgeDown | AddressDown => {
            10
        }
        MirrorDegraded | MirrorWaiting => 10,
        ManagerUnreachable | LogShippingFailed => 30,
        // Nodes report one burst of errors as recent for slightly more than a minute.
        RouteFailing => 75,
        ServiceDown => 90,
        // A host that has failed is marked down first.
        NetworkPathBroken => Settings::from_store(store).node_down_after.as_secs() + 15,
        _ => 0,
    })
}

/// Something that raises an alert if it lasts.
pub(super) struct Problem {
    /// The alert, without an ID.
    pub(super) alert: Alert,
    /// How long the problem must last.
    pub(super) grace_period: Duration,
    /// Whether a planned operation explains the problem at present, which pauses the grace period.
    pub(super) is_expected: bool,
    /// The problems that explain this problem if they exist. Causes must not form a cycle.
    causes: Vec<ProblemKey>,
}

impl Problem {
    /// Returns whether the problem has a fact that its active alert lacks, and that is announced.
    pub(super) fn has_news(&self, active: &Alert) -> bool {
        let mut added = self.alert.facts.iter().filter(|fact| !active.facts.contains(fact));
        added.any(|fact| fact.kind() != AlertFactKind::Effects)
    }

    fn add_fact(&mut self, kind: AlertFactKind) {
        self.alert.facts.push(AlertFact { kind: kind.into(), key: String::new() });
    }
}

/// Returns the cluster's current problems.
pub(super) fn scan(
    store: &Store,
    active: &BTreeMap<ProblemKey, &Arc<Alert>>,
    unreachable: &BTreeSet<u64>,
    interruptions: &Interruptions,
    failed_checks: &FailedChecks,
    now: SystemTime,
) -> BTreeMap<ProblemKey, Problem> {
    if store.holds_tasks() {
        return BTreeMap::new();
    }

    let routes = Reports::new(store);
    let mut scan = Scan { store, active, now, problems: BTreeMap::new() };
    scan.nodes(unreachable);
    scan.edge_nodes();
    scan.floating_addresses();
    scan.bypassed_routes();
    scan.encryption();
    for service in store.services() {
        if service.removing || finished_work::is_canceled(store, service) {
            continue;
        }
        if !service.is_stopped() {
            scan.service(service, &routes, interruptions);
        }
        scan.await_recovery(service, failed_checks);
    }
    store.stacks().for_each(|stack| scan.stack(stack));
    store.restores().for_each(|restore| scan.restore(restore));
    store.git_sources().for_each(|source| scan.git_source(source));
    store.volumes().for_each(|volume| scan.volume(volume));
    scan.cluster_backups();
    scan.backup_causes();
    store.snapshot_records().for_each(|record| scan.snapshot_record(record));
    store.certificates().for_each(|certificate| scan.certificate(certificate));
    scan.finish()
}

/// Returns the current problems of the nodes, and assumes that all other active alerts still apply.
pub(super) fn scan_nodes(
    store: &Store,
    active: &BTreeMap<ProblemKey, &Arc<Alert>>,
    unreachable: &BTreeSet<u64>,
    now: SystemTime,
) -> BTreeMap<ProblemKey, Problem> {
    let mut scan = Scan { store, active, now, problems: BTreeMap::new() };
    scan.nodes(unreachable);
    for alert in active.values().filter(|alert| alert.subject.kind != "node") {
        scan.add(Alert::clone(alert));
    }
    scan.finish()
}

/// Returns the alert of a manager that has no leader. It cannot be stored.
#[must_use]
pub fn quorum_lost(id: AlertId, manager: &Node, next_step: &str, since: SystemTime) -> Alert {
    let subject = subject("node", manager.id, &manager.spec.name);
    let text = "has lost quorum: containers keep running, but it cannot deploy or replace any";
    let meta = Meta { created_at: timestamp(since), ..Meta::default() };
    Alert { id, meta, ..problem(QuorumLost, subject, text, next_step) }
}

fn subject(kind: &str, id: impl ToString, name: &str) -> AlertSubject {
    let kind = kind.to_owned();
    let name = name.to_owned();
    AlertSubject { kind, id: id.to_string(), name, stack: String::new() }
}

/// Builds an alert whose summary is the subject followed by `text`.
fn problem(
    condition: AlertCondition,
    subject: AlertSubject,
    text: &str,
    step: impl Into<Advice>,
) -> Alert {
    let Advice { text: next_step, remedies } = step.into();
    let summary = format!("{} {} {}", subject.kind, subject.name, text.trim_end());
    Alert {
        id: AlertId::from_bits(0),
        meta: Meta::default(),
        condition,
        severity: severity(condition),
        subject,
        summary: one_line(&summary),
        detail: String::new(),
        next_step,
        remedies,
        silenced: false,
        facts: Vec::new(),
    }
}

fn one_line(text: &str) -> String {
    truncate(text, MAX_SUMMARY_LEN).replace(char::is_control, " ")
}

struct Scan<'a> {
    store: &'a Store,
    active: &'a BTreeMap<ProblemKey, &'a Arc<Alert>>,
    now: SystemTime,
    problems: BTreeMap<ProblemKey, Problem>,
}

impl Scan<'_> {
    /// Returns the problems that were found.
    fn finish(mut self) -> BTreeMap<ProblemKey, Problem> {
        self.fold_effects();
        self.problems
    }

    /// Records a problem, replacing any earlier problem with the same condition and subject.
    fn add(&mut self, alert: Alert) -> &mut Problem {
        let key = key(&alert);
        let grace_period = grace_period(self.store, alert.condition);
        self.problems.remove(&key);
        let problem = Problem { alert, grace_period, is_expected: false, causes: Vec::new() };
        self.problems.entry(key).or_insert(problem)
    }

    fn report(
        &mut self,
        condition: AlertCondition,
        subject: AlertSubject,
        text: &str,
        step: impl Into<Advice>,
    ) -> &mut Problem {
        self.add(problem(condition, subject, text, step))
    }

    /// Reports a failure whose cause may involve the output of a command in a container.
    fn report_failure(
        &mut self,
        condition: AlertCondition,
        subject: AlertSubject,
        text: &str,
        cause: &Cause<'_>,
        step: impl Into<Advice>,
    ) -> &mut Problem {
        let separator = if cause.summary.is_empty() { "" } else { ": " };
        let text = format!("{text}{separator}{}", cause.summary);
        let mut alert = problem(condition, subject, &text, step);
        alert.detail = one_line(cause.detail);
        self.add(alert)
    }

    /// Keeps an alert, if it is active, while it is unknown whether its problem has ended.
    fn keep(&mut self, condition: AlertCondition, subject_id: impl ToString) {
        if let Some(alert) = self.active.get(&(condition, subject_id.to_string())) {
            self.add(Alert::clone(alert));
        }
    }

    fn is_recent(&self, time: Option<Timestamp>) -> bool {
        time.is_some_and(|time| abs_diff(self.now, system_time(&time)) < PAST_FAILURE_PERIOD)
    }

    fn nodes(&mut self, unreachable: &BTreeSet<u64>) {
        let store = self.store;
        for node in store.nodes().filter(|node| !store.is_isolated_from(node.id)) {
            self.node(node, unreachable);
        }
        self.network_paths();
    }

    fn node(&mut self, node: &Node, unreachable: &BTreeSet<u64>) {
        if !node.is_connected() {
            return self.disconnected_node(node);
        }

        let subject = || subject("node", node.id, &node.spec.name);
        let status = &node.status;
        if node.raft_id.is_some_and(|id| unreachable.contains(&id.get())) {
            let step = format!("Check that the other managers can connect to {}.", status.address);
            let text = "is a manager that the leader cannot reach";
            self.report(ManagerUnreachable, subject(), text, step);
        }

        let warnings = status.warnings.clone().unwrap_or_default();
        self.disk(node, &warnings);
        self.host(node);
        self.container_oom_kills(node, &warnings);
        if !warnings.log_shipping.is_empty() {
            let text = format!("cannot ship logs: {}", warnings.log_shipping);
            let step = "Check the collector and the log options. Shipping resumes automatically.";
            self.report(LogShippingFailed, subject(), &text, step);
        }
        self.ingress(node, &warnings.ingress);
    }

    fn disconnected_node(&mut self, node: &Node) {
        // Draining a worker announces maintenance. A drained manager still has a vote.
        if node.spec.availability() == NodeAvailability::Drain && node.raft_id.is_none() {
            return;
        }

        // The node sends no reports, so it is unknown whether these problems have ended.
        let unverifiable = [
            NodeDown,
            ManagerUnreachable,
            DiskFull,
            DiskNearlyFull,
            LogShippingFailed,
            IngressFailed,
            HostError,
            HostWarning,
        ];
        unverifiable.into_iter().for_each(|condition| self.keep(condition, node.id));

        let subject = || subject("node", node.id, &node.spec.name);
        if let Some(cause) = lockout(node, self.now) {
            let name = node.shell_safe_name();
            let step = advice!(
                "Check the managers' clocks, start the host, and readmit it with its data: `ctl node \
                 reclaim {name}`. If it was lost or stolen, run `{remove}` instead.",
                remove = RemedyKind::RemoveNode.of(&name)
            );
            let text = format!(
                "is down, and cannot reconnect because {cause}; unless the host was lost or stolen, \
                 run `ctl node reclaim {name}`"
            );
            self.report(NodeDown, subject(), &text, step).add_fact(match cause {
                Lockout::Expired => AlertFactKind::CertificateExpired,
                Lockout::NotYetValid => AlertFactKind::CertificateNotYetValid,
            });
            return;
        }

        if node.is_shutting_down() {
            // The node may also hang while it is still connected.
            let text = "has not returned from its shutdown";
            self.report(NodeDown, subject(), text, "Check the host.").grace_period = RETURN_TIMEOUT;
            return;
        }

        // A joining node is down and has no description until its first session.
        if node.status.state() == NodeState::Down && node.description.resources.is_some() {
            let name = node.shell_safe_name();
            let (text, demote) = match node.raft_id {
                Some(_) => (
                    "(a manager) is down",
                    advice!("`{demote}` and ", demote = RemedyKind::DemoteNode.of(&name)),
                ),
                None => ("is down", Advice::default()),
            };
            let step = advice!(
                "Check the host and its agent. If it is permanently lost, run {demote}`{remove}`.",
                demote = demote,
                remove = RemedyKind::RemoveNode.of(&name)
            );
            self.report(NodeDown, subject(), text, step);
        }
    }

    fn ingress(&mut self, node: &Node, warning: &str) {
        let subject = || subject("node", node.id, &node.spec.name);
        if !warning.is_empty() {
            let text = format!("cannot serve HTTP routes: {warning}");
            let step = "If another process has the port, stop it or change the ports with `ctl \
                        ingress update`. Otherwise, read the agent's log on that node.";
            self.report(IngressFailed, subject(), &text, step);
        }
    }

    fn network_paths(&mut self) {
        let store = self.store;
        for (id, paths) in network_path::broken(store) {
            let Some(node) = store.node(id) else { continue };
            let port = paths.udp_port;
            let peers = Vec::from_iter(paths.peers).join(", ");
            let text = format!("cannot exchange container traffic with {peers}");
            let step = advice!(
                "Open UDP port {port} between these nodes, then run `{check}`.",
                check = RemedyKind::CheckPaths.of(&node.shell_safe_name())
            );
            self.report(NetworkPathBroken, subject("node", id, &node.spec.name), &text, step);
        }
    }

    fn stack_name(&self, service: &Service) -> String {
        let stack = service.stack.and_then(|stack| self.store.stack(stack));
        stack.map(|stack| stack.spec.name.clone()).unwrap_or_default()
    }

    fn certificate(&mut self, certificate: &Certificate) {
        let host = &certificate.status.host;
        let error = &certificate.status.error;
        if !certificate.unused && !error.is_empty() {
            let is_routed =
                |service: &&Arc<Service>| service.routes().iter().any(|route| route.host == *host);
            let service = self.store.routed_services().find(is_routed);
            let stack = service.map(|service| self.stack_name(service)).unwrap_or_default();
            let subject = AlertSubject { stack, ..subject("certificate", certificate.id, host) };
            let text = format!("cannot be issued or renewed: {error}");
            let step = advice!(
                "See `{routes}`, then retry with `{renew}`.",
                routes = RemedyKind::Ingress.of(""),
                renew = RemedyKind::RenewCertificate.of(host)
            );
            self.report(CertificateFailed, subject, &text, step);
        }
    }
}
