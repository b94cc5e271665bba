//! Alerts about the findings that a node reports.

use std::time::Duration;

use shoal_proto::advice;
use shoal_proto::v1::AlertCondition::{HostError, HostWarning};
use shoal_proto::v1::{AlertFact, AlertFactKind, Finding, FindingSeverity, HostCheck, RemedyKind};

use super::{Scan, subject};
use crate::store::Node;

/// Maximum number of findings that an alert quotes.
const MAX_QUOTED: usize = 3;

/// Returns whether a finding needs no grace period. A manager reports a stall or crashes only once
/// they have lasted, and a leader that keeps crashing would not outlive the grace period.
pub(in crate::alert) fn is_urgent(finding: &Finding) -> bool {
    finding.is_error() && finding.check() == HostCheck::Agent
}

pub(in crate::alert) fn finding_fact(finding: &Finding) -> AlertFact {
    AlertFact { kind: AlertFactKind::Finding.into(), key: finding.problem.clone() }
}

impl Scan<'_> {
    pub(super) fn host(&mut self, node: &Node) {
        for (condition, severity) in
            [(HostError, FindingSeverity::Error), (HostWarning, FindingSeverity::Warning)]
        {
            let all = node.status.findings().iter();
            let mut quoted: Vec<_> = all.filter(|finding| finding.severity() == severity).collect();
            // No standing problem of the host may hide a stalled, crashing or paused manager.
            quoted.sort_by_key(|finding| finding.check() != HostCheck::Agent);
            quoted.truncate(MAX_QUOTED);
            let (problems, fixes): (Vec<&str>, Vec<&str>) =
                quoted.iter().map(|finding| (&*finding.problem, &*finding.fix)).unzip();
            if problems.is_empty() {
                continue;
            }

            let text = format!("reports: {}", problems.join(". Also: "));
            // The node has written the fixes, so they must not be applied anywhere else.
            let (name, fixes) = (node.shell_safe_name(), fixes.join(". Also: "));
            let step = advice!(
                "See `{checks}`. On that node: {fixes}",
                checks = RemedyKind::NodeChecks.of(&name)
            );
            let subject = subject("node", node.id, &node.spec.name);
            let problem = self.report(condition, subject, &text, step);

            if quoted.iter().any(|finding| is_urgent(finding)) {
                problem.grace_period = Duration::ZERO;
            }
            // A worker could otherwise send any number of notifications.
            if node.raft_id.is_some() {
                quoted.retain(|finding| finding.check() == HostCheck::Agent);
                problem.alert.facts = quoted.into_iter().map(finding_fact).collect();
            }
        }
    }
}
