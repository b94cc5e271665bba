//! Adds up the traffic reports of the nodes, for the services that the leader watches.
//!
//! Reports are untrusted. A node takes constant memory per watched service, a report is read only up
//! to the sizes that an honest node sends, and no count can overflow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::std_duration;
use shoal_proto::traffic::{MAX_VERSIONS, VOTE_SLOTS};
use shoal_proto::v1::{
    AnswerCounts, AnswerTotals, ServiceTraffic, TrafficReport, TrafficWatch, VersionTraffic,
};
use shoal_proto::{NodeId, ServiceId};

/// Number of the old version's last answers that show whether it still worked.
const LAST_ANSWERS: usize = 3;
/// Number of those answers that must have been served.
const MIN_LAST_SERVED: usize = 2;

/// The update of a service whose answers the leader watches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subject {
    /// The new version. The other versions count as the old version, except `failed_versions`.
    pub spec_version: u64,
    /// The earlier versions that have failed, whose errors must not excuse those of the new version.
    pub failed_versions: BTreeSet<u64>,
    /// When the update started, which tells it from other updates to the same version.
    pub started_at: Option<SystemTime>,
    /// Whether a task of the new version has begun to serve. Earlier answers of that version belong
    /// to an earlier deploy.
    pub has_new_task: bool,
    /// The ID of the open trial, or 0.
    pub trial: u64,
}

/// The combined reports of all nodes about an update.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Evidence {
    /// The new version's answers in this update.
    pub new: AnswerTotals,
    /// The old version's answers in the last 10 minutes, or all of them if none is that recent.
    pub old: AnswerTotals,
    /// The old version's answers since the new version began to serve.
    pub old_beside_new: AnswerTotals,
    /// Whether the old version has served at least two of its last three requests.
    pub was_old_working: bool,
    /// The trial that the remaining fields belong to, or 0.
    pub trial: u64,
    /// The clients whose first request in the trial went to the new version.
    pub new_votes: AnswerTotals,
    /// The clients whose first request in the trial went to the old version.
    pub old_votes: AnswerTotals,
    /// The new version's failures of requests that the old version has served.
    pub failed_repeats: u64,
}

/// The watched services, and what the nodes have reported about them.
#[derive(Debug, Default)]
pub struct Reports {
    services: BTreeMap<ServiceId, ServiceReports>,
}

#[derive(Debug)]
struct ServiceReports {
    subject: Subject,
    nodes: BTreeMap<NodeId, NodeReport>,
    // These sums grow by the differences between reports, so they survive the restart of a proxy.
    new: AnswerTotals,
    old_beside_new: AnswerTotals,
    votes: Votes,
}

/// The votes of one trial. A client that reaches several nodes has the same slot on each of them.
#[derive(Debug, Default)]
struct Votes {
    used_slots: BTreeSet<u32>,
    new: AnswerTotals,
    old: AnswerTotals,
}

/// The latest report of one node.
#[derive(Debug, Default)]
struct NodeReport {
    received_at: Duration,
    new_total: AnswerTotals,
    new_recent: AnswerTotals,
    old_total: AnswerTotals,
    old_recent: AnswerTotals,
    /// The age of the old version's last answers at `received_at`, and whether they failed.
    old_last: Vec<(Duration, bool)>,
    failed_repeats: u64,
}

impl Reports {
    /// Replaces the watched updates. The reports about an update that remains are kept.
    pub fn watch(&mut self, subjects: impl IntoIterator<Item = (ServiceId, Subject)>) {
        let mut previous = std::mem::take(&mut self.services);
        for (id, subject) in subjects {
            let kept = previous.remove(&id).filter(|service| service.is_about(&subject));
            let mut service = kept.unwrap_or_else(|| ServiceReports::new(subject.clone()));
            service.set_subject(subject);
            self.services.insert(id, service);
        }
    }

    /// Returns the message that asks a node for its reports.
    #[must_use]
    pub fn request(&self) -> TrafficWatch {
        let services = self.services.iter();
        let trials = services.map(|(id, service)| (id.to_string(), service.subject.trial));
        TrafficWatch { trials: trials.collect() }
    }

    /// Records a report of `node` that has arrived at `uptime`. Ignores the services that are not
    /// watched.
    pub fn record(&mut self, node: NodeId, report: &TrafficReport, uptime: Duration) {
        for (id, service) in &mut self.services {
            if let Some(traffic) = report.services.get(&id.to_string()) {
                service.record(node, traffic, uptime);
            }
        }
    }

    /// Returns the evidence about the update `subject` of the service `id`. It is empty if no node has
    /// reported on that update.
    #[must_use]
    pub fn evidence(&self, id: ServiceId, subject: &Subject, uptime: Duration) -> Evidence {
        let service = self.services.get(&id).filter(|service| service.is_about(subject));
        service.map(|service| service.evidence(uptime)).unwrap_or_default()
    }
}

impl ServiceReports {
    fn new(subject: Subject) -> Self {
        Self {
            subject,
            nodes: BTreeMap::new(),
            new: AnswerTotals::default(),
            old_beside_new: AnswerTotals::default(),
            votes: Votes::default(),
        }
    }

    fn is_about(&self, subject: &Subject) -> bool {
        self.subject.spec_version == subject.spec_version
            && self.subject.started_at == subject.started_at
    }

    fn set_subject(&mut self, subject: Subject) {
        if subject.trial != self.subject.trial {
            self.votes = Votes::default();
            for node in self.nodes.values_mut() {
                node.failed_repeats = 0;
            }
        }
        self.subject = subject;
    }

    fn record(&mut self, node: NodeId, traffic: &ServiceTraffic, uptime: Duration) {
        let is_in_trial = self.subject.trial != 0 && traffic.trial == self.subject.trial;
        let mut report = NodeReport { received_at: uptime, ..NodeReport::default() };
        for version in traffic.versions.iter().take(MAX_VERSIONS) {
            if self.subject.failed_versions.contains(&version.spec_version) {
                continue;
            }
            let is_new = version.spec_version == self.subject.spec_version;
            if is_new {
                report.new_total = checked(version.total);
                report.new_recent = checked(version.recent);
                report.failed_repeats = if is_in_trial { version.repeats_failed } else { 0 };
            } else {
                report.add_old(version);
            }
            if is_in_trial {
                self.votes.add(version, is_new);
            }
        }

        if self.subject.has_new_task {
            match self.nodes.get(&node) {
                Some(previous) => {
                    add(&mut self.new, increase(previous.new_total, report.new_total));
                    add(&mut self.old_beside_new, increase(previous.old_total, report.old_total));
                }
                // The node has counted without this leader, as before an election.
                None => add(&mut self.new, report.new_recent),
            }
        }
        self.nodes.insert(node, report);
    }

    fn evidence(&self, uptime: Duration) -> Evidence {
        let mut evidence = Evidence {
            new: self.new,
            old_beside_new: self.old_beside_new,
            trial: self.subject.trial,
            new_votes: self.votes.new,
            old_votes: self.votes.old,
            ..Evidence::default()
        };

        let mut old_total = AnswerTotals::default();
        let mut old_last = Vec::new();
        for node in self.nodes.values() {
            add(&mut evidence.old, node.old_recent);
            add(&mut old_total, node.old_total);
            evidence.failed_repeats = evidence.failed_repeats.saturating_add(node.failed_repeats);
            let delay = uptime.saturating_sub(node.received_at);
            let answers = node.old_last.iter();
            old_last.extend(answers.map(|(age, failed)| (age.saturating_add(delay), *failed)));
            keep_last(&mut old_last);
        }
        // A failed version may have had all requests since the last working version.
        if evidence.old.requests == 0 {
            evidence.old = old_total;
        }

        let served = old_last.iter().filter(|(_, failed)| !failed).count();
        Evidence { was_old_working: served >= MIN_LAST_SERVED, ..evidence }
    }
}

impl NodeReport {
    fn add_old(&mut self, version: &VersionTraffic) {
        add(&mut self.old_total, checked(version.total));
        add(&mut self.old_recent, checked(version.recent));
        for answer in version.last_answers.iter().take(LAST_ANSWERS) {
            let age = answer.age.as_ref().map_or(Duration::ZERO, std_duration);
            self.old_last.push((age, answer.failed));
        }
        keep_last(&mut self.old_last);
    }
}

impl Votes {
    /// Counts the votes for `version` whose slots are still unused.
    fn add(&mut self, version: &VersionTraffic, is_new: bool) {
        let totals = if is_new { &mut self.new } else { &mut self.old };
        let served = version.served_votes.iter().map(|slot| (*slot, false));
        let failed = version.failed_votes.iter().map(|slot| (*slot, true));
        for (slot, has_failed) in served.chain(failed).take(VOTE_SLOTS as usize) {
            if slot < VOTE_SLOTS && self.used_slots.insert(slot) {
                totals.requests += 1;
                totals.failed += u64::from(has_failed);
            }
        }
    }
}

/// Keeps the most recent of `answers`, which begin with their age.
fn keep_last(answers: &mut Vec<(Duration, bool)>) {
    answers.sort_unstable();
    answers.truncate(LAST_ANSWERS);
}

/// Converts reported counts, and limits the failures to the answers.
fn checked(counts: Option<AnswerCounts>) -> AnswerTotals {
    let AnswerCounts { answered, failed } = counts.unwrap_or_default();
    AnswerTotals { requests: answered, failed: failed.min(answered) }
}

/// Returns the answers between two reports, or none if the node has restarted its counts.
fn increase(before: AnswerTotals, after: AnswerTotals) -> AnswerTotals {
    let requests = after.requests.saturating_sub(before.requests);
    AnswerTotals { requests, failed: after.failed.saturating_sub(before.failed).min(requests) }
}

fn add(sum: &mut AnswerTotals, more: AnswerTotals) {
    sum.requests = sum.requests.saturating_add(more.requests);
    sum.failed = sum.failed.saturating_add(more.failed);
}
