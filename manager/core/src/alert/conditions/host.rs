//! Alerts about the findings that a node reports.

use std::time::Duration;

use shoal_proto::v1::AlertCondition::{HostError, HostWarning};
use shoal_proto::v1::{Finding, FindingSeverity, HostCheck};

use super::{Scan, subject};
use crate::store::Node;

/// Maximum number of findings that an alert quotes.
const MAX_QUOTED: usize = 3;

/// Returns whether a finding needs no grace period. A manager reports a stall or crashes only once
/// they have lasted, and a leader that keeps crashing would not outlive the grace period.
fn is_urgent(finding: &Finding) -> bool {
    finding.is_error() && finding.check() == HostCheck::Agent
}

impl Scan<'_> {
    pub(super) fn host(&mut self, node: &Node) {
        for (condition, severity) in
            [(HostError, FindingSeverity::Error), (HostWarning, FindingSeverity::Warning)]
        {
            let findings = node.status.findings().iter().filter(|one| one.severity() == severity);
            let (problems, fixes): (Vec<&str>, Vec<&str>) =
                findings.take(MAX_QUOTED).map(|one| (&*one.problem, &*one.fix)).unzip();
            if problems.is_empty() {
                continue;
            }
            let text = format!("reports: {}", problems.join(". Also: "));
            // The node has written the fixes, so they must not be applied anywhere else.
            let (name, fixes) = (node.shell_safe_name(), fixes.join(". Also: "));
            let step = format!("See `ctl node check {name}`. On that node: {fixes}");
            let subject = subject("node", node.id, &node.spec.name);
            let problem = self.report(condition, subject, &text, &step);
            if condition == HostError && node.status.findings().iter().any(is_urgent) {
                problem.grace_period = Duration::ZERO;
            }
        }
    }
}
