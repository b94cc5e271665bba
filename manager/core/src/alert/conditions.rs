//! The rule and the wording of each alert condition.
//!
//! A changed summary costs a Raft write, so summaries contain no counters or times.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time, timestamp};
use shoal_proto::v1::AlertCondition::{
    self, BackupFailed, CertificateFailed, CrashLoop, DeployFailed, DiskNearlyFull, IngressFailed,
    JobFailed, LogShippingFailed, ManagerUnreachable, NetworkPathBroken, NodeDown, OomKill,
    QuorumLost, ServiceUnhealthy, ServiceUnschedulable,
};
use shoal_proto::v1::{AlertSeverity, AlertSubject, NodeAvailability, NodeState, UpdateState};
use shoal_proto::{AlertId, Feature, Timestamp};

use super::cause::Cause;
use super::{ProblemKey, key};
use crate::network_path;
use crate::orchestrator::diagnosis::diagnose;
use crate::settings::Settings;
use crate::store::{Alert, Certificate, Meta, Node, Service, Store, Volume};
use crate::text::truncate;
use crate::upgrade::cluster_protocol;
use crate::volume_operation::backup::has_policy;

/// Maximum length of a summary or detail in bytes. Both quote errors from nodes and containers.
const MAX_SUMMARY_LEN: usize = 400;
/// How long an alert lasts for a failure that no later event would clear.
const PAST_FAILURE_PERIOD: Duration = Duration::from_secs(3600);

fn severity(condition: AlertCondition) -> AlertSeverity {
    match condition {
        QuorumLost | NodeDown | CrashLoop | ServiceUnhealthy | ServiceUnschedulable
        | IngressFailed | NetworkPathBroken => AlertSeverity::Critical,
        _ => AlertSeverity::Warning,
    }
}

/// Returns how long a problem must last before it raises an alert.
pub(super) fn grace_period(store: &Store, condition: AlertCondition) -> Duration {
    Duration::from_secs(match condition {
        ServiceUnschedulable | IngressFailed => 10,
        ManagerUnreachable | LogShippingFailed => 30,
        // A host that has failed is marked down first.
        NetworkPathBroken => Settings::from_store(store).node_down_after.as_secs() + 15,
        _ => 0,
    })
}

/// Returns the cluster's current problems, as alerts that have no ID yet.
pub(super) fn scan(
    store: &Store,
    active: &BTreeMap<ProblemKey, &Arc<Alert>>,
    unreachable: &BTreeSet<u64>,
    now: SystemTime,
) -> BTreeMap<ProblemKey, Alert> {
    let mut scan = Scan { store, active, now, problems: BTreeMap::new() };
    store.nodes().for_each(|node| scan.node(node, unreachable));
    scan.network_paths();
    for service in store.services().filter(|service| !service.removing && !service.is_stopped()) {
        scan.tasks(service);
        scan.update(service);
    }
    store.volumes().for_each(|volume| scan.volume(volume));
    store.certificates().for_each(|certificate| scan.certificate(certificate));
    scan.problems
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
    let (kind, name) = (kind.to_owned(), name.to_owned());
    AlertSubject { kind, id: id.to_string(), name, stack: String::new() }
}

/// Builds an alert whose summary is the subject followed by `text`.
fn problem(condition: AlertCondition, subject: AlertSubject, text: &str, step: &str) -> Alert {
    let summary = format!("{} {} {}", subject.kind, subject.name, text.trim_end());
    Alert {
        id: AlertId::from_bits(0),
        meta: Meta::default(),
        condition,
        severity: severity(condition),
        subject,
        summary: one_line(&summary),
        detail: String::new(),
        next_step: step.to_owned(),
        silenced: false,
    }
}

fn one_line(text: &str) -> String {
    truncate(text, MAX_SUMMARY_LEN).replace(char::is_control, " ")
}

struct Scan<'a> {
    store: &'a Store,
    active: &'a BTreeMap<ProblemKey, &'a Arc<Alert>>,
    now: SystemTime,
    problems: BTreeMap<ProblemKey, Alert>,
}

impl Scan<'_> {
    fn report(&mut self, condition: AlertCondition, subject: AlertSubject, text: &str, step: &str) {
        let alert = problem(condition, subject, text, step);
        self.problems.insert(key(&alert), alert);
    }

    /// Reports a failure whose cause may involve the output of a command in a container.
    fn report_failure(
        &mut self,
        condition: AlertCondition,
        subject: AlertSubject,
        text: &str,
        cause: &Cause<'_>,
        step: &str,
    ) {
        let separator = if cause.summary.is_empty() { "" } else { ": " };
        let text = format!("{text}{separator}{}", cause.summary);
        let mut alert = problem(condition, subject, &text, step);
        if Feature::AlertDetails.is_in(cluster_protocol(self.store)) {
            alert.detail = one_line(cause.detail);
        }
        self.problems.insert(key(&alert), alert);
    }

    /// Keeps an alert, if it is active, while it is unknown whether its problem has ended.
    fn keep(&mut self, condition: AlertCondition, subject_id: impl ToString) {
        if let Some(alert) = self.active.get(&(condition, subject_id.to_string())) {
            self.problems.insert(key(alert), Alert::clone(alert));
        }
    }

    fn is_recent(&self, time: Option<Timestamp>) -> bool {
        time.is_some_and(|time| abs_diff(self.now, system_time(&time)) < PAST_FAILURE_PERIOD)
    }

    fn node(&mut self, node: &Node, unreachable: &BTreeSet<u64>) {
        let subject = || subject("node", node.id, &node.spec.name);
        let status = &node.status;
        if !node.is_connected() {
            // Draining a worker announces maintenance. A drained manager still has a vote.
            if node.spec.availability() == NodeAvailability::Drain && node.raft_id.is_none() {
                return;
            }
            let unknown =
                [NodeDown, ManagerUnreachable, DiskNearlyFull, LogShippingFailed, IngressFailed];
            unknown.into_iter().for_each(|condition| self.keep(condition, node.id));
            // A joining node is down and has no description until its first session.
            if status.state() == NodeState::Down && node.description.resources.is_some() {
                let name = node.shell_safe_name();
                let (text, demote) = match node.raft_id {
                    Some(_) => ("(a manager) is down", format!("`ctl node demote {name}` and ")),
                    None => ("is down", String::new()),
                };
                let step = format!(
                    "Check the host and its agent. If it is permanently lost, run {demote}`ctl \
                     node rm {name}`."
                );
                self.report(NodeDown, subject(), text, &step);
            }
            return;
        }
        if node.raft_id.is_some_and(|id| unreachable.contains(&id.get())) {
            let step = format!("Check that the other managers can connect to {}.", status.address);
            let text = "is a manager that the leader cannot reach";
            self.report(ManagerUnreachable, subject(), text, &step);
        }
        let warnings = status.warnings.clone().unwrap_or_default();
        let disk = status.unschedulable_reason.as_ref().map_or(warnings.disk, ToString::to_string);
        if !disk.is_empty() {
            let step = "Run `ctl system df` and `ctl system prune` on that node.";
            self.report(DiskNearlyFull, subject(), &format!("needs disk space: {disk}"), step);
        }
        if !warnings.log_shipping.is_empty() {
            let text = format!("cannot ship logs: {}", warnings.log_shipping);
            let step = "Check the collector and the log options. Shipping resumes automatically.";
            self.report(LogShippingFailed, subject(), &text, step);
        }
        if !warnings.ingress.is_empty() {
            let text = format!("cannot serve HTTP routes: {}", warnings.ingress);
            self.report(IngressFailed, subject(), &text, "Run `ctl ingress ls`.");
        }
    }

    fn network_paths(&mut self) {
        let store = self.store;
        for (id, paths) in network_path::broken(store) {
            let Some(node) = store.node(id) else { continue };
            let peers = Vec::from_iter(paths.peers).join(", ");
            let text = format!("cannot exchange container traffic with {peers}");
            let step = format!(
                "Open UDP port {} between these nodes, then run `ctl network check {}`.",
                paths.udp_port,
                node.shell_safe_name()
            );
            self.report(NetworkPathBroken, subject("node", id, &node.spec.name), &text, &step);
        }
    }

    fn report_service(&mut self, kind: AlertCondition, service: &Service, text: &str, step: &str) {
        self.report(kind, self.service_subject(service), text, step);
    }

    fn service_subject(&self, service: &Service) -> AlertSubject {
        let stack = self.stack_name(service);
        AlertSubject { stack, ..subject("service", service.id, &service.spec.name) }
    }

    fn stack_name(&self, service: &Service) -> String {
        let stack = service.stack.and_then(|stack| self.store.stack(stack));
        stack.map(|stack| stack.spec.name.clone()).unwrap_or_default()
    }

    fn tasks(&mut self, service: &Service) {
        let name = &service.spec.name;
        let found = diagnose(self.store, service, self.now);
        let inspect = || format!("Run `ctl service ps {name}` and `ctl service logs {name}`.");
        if let Some(task) = found.crash_loop {
            let (subject, cause) = (self.service_subject(service), Cause::of_task(task));
            self.report_failure(CrashLoop, subject, "keeps failing", &cause, &inspect());
        }
        if let Some(task) = found.not_restarted {
            let (subject, cause) = (self.service_subject(service), Cause::of_task(task));
            let text = "has a failed task that is not restarted";
            self.report_failure(ServiceUnhealthy, subject, text, &cause, &inspect());
        } else if found.is_unhealthy {
            self.report_service(ServiceUnhealthy, service, "fails its health check", &inspect());
        }
        if found.was_oom_killed {
            let step = format!("Raise the limit: `ctl service update --limit-memory SIZE {name}`.");
            self.report_service(OomKill, service, "ran out of memory and was killed", &step);
        }
        if let Some(reason) = found.unschedulable {
            let text = format!("cannot be scheduled: {reason}");
            let step = "Check `ctl node ls`, or change the service's constraints or reservations.";
            self.report_service(ServiceUnschedulable, service, &text, step);
        }
        if found.has_failed_run {
            let (subject, cause) =
                (self.service_subject(service), Cause::withheld(&service.job.message));
            let step = format!(
                "Read `ctl service logs {name}`, then rerun the job with `ctl service update \
                 --force {name}`."
            );
            self.report_failure(JobFailed, subject, "failed its last run", &cause, &step);
        } else if service.is_job() && service.job.ended_at.is_none() {
            self.keep(JobFailed, service.id);
        }
    }

    fn update(&mut self, service: &Service) {
        let (name, update) = (&service.spec.name, &service.update);
        let outcome = match update.state() {
            UpdateState::Paused => "failed to update and is paused",
            UpdateState::RollbackPaused => "failed to roll back and is paused",
            _ if update.after_failure && self.is_recent(update.started_at) => {
                "failed to update and was rolled back"
            }
            UpdateState::Updating | UpdateState::RollingBack => {
                return self.keep(DeployFailed, service.id);
            }
            _ => return,
        };
        let step = format!("Find the cause with `ctl service ps {name}`, then deploy a fix.");
        let (subject, cause) = (self.service_subject(service), Cause::withheld(&update.message));
        self.report_failure(DeployFailed, subject, outcome, &cause, &step);
    }

    fn volume(&mut self, volume: &Volume) {
        let backup = &volume.backup;
        let is_current =
            || has_policy(self.store, &volume.source) || self.is_recent(backup.attempted_at);
        if backup.error.is_empty() || !is_current() {
            return;
        }
        let user = volume.services().find_map(|name| self.store.service_by_name(name));
        let stack = user.map(|service| self.stack_name(service)).unwrap_or_default();
        let subject = AlertSubject { stack, ..subject("volume", volume.id, &volume.name) };
        let step = format!("Fix the cause, then run `ctl volume backup {}`.", volume.unique_name());
        self.report_failure(
            BackupFailed,
            subject,
            "was not backed up",
            &Cause::of_backup(volume),
            &step,
        );
    }

    fn certificate(&mut self, certificate: &Certificate) {
        let (host, error) = (&certificate.status.host, &certificate.status.error);
        if !certificate.unused && !error.is_empty() {
            let subject = subject("certificate", certificate.id, host);
            let text = format!("cannot be issued or renewed: {error}");
            let step = format!("See `ctl ingress ls`, then retry with `ctl ingress renew {host}`.");
            self.report(CertificateFailed, subject, &text, &step);
        }
    }
}
