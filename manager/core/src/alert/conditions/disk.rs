//! Alerts about a disk that is full or nearly full.

use std::time::Duration;

use shoal_proto::advice;
use shoal_proto::v1::AlertCondition::{DiskFull, DiskNearlyFull};
use shoal_proto::v1::{AlertFactKind, NodeCondition, NodeWarnings};

use super::{Scan, subject};
use crate::alert::next_step::disk::DiskUsers;
use crate::store::Node;

/// How long an alert waits for the node to measure its disk, so that its notification has names.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

impl Scan<'_> {
    pub(super) fn disk(&mut self, node: &Node, warnings: &NodeWarnings) {
        let reason = node.status.unschedulable_reason.clone().unwrap_or_default();
        let (condition, mut text) = match reason.condition() {
            NodeCondition::DiskFull => (DiskFull, format!("has a full disk: {}", reason.message)),
            NodeCondition::RaftLogUnwritable => {
                (DiskFull, format!("cannot store the cluster state: {}", reason.message))
            }
            // A node has only one condition, so an announced stop hides the state of its disk.
            NodeCondition::Restarting | NodeCondition::HostShutdown => {
                self.keep(DiskFull, node.id);
                return self.keep(DiskNearlyFull, node.id);
            }
            NodeCondition::Unspecified if warnings.disk.is_empty() => return,
            NodeCondition::Unspecified => {
                (DiskNearlyFull, format!("needs disk space: {}", warnings.disk))
            }
        };

        let users = DiskUsers::new(self.store, node, warnings.disk_report.as_ref());
        let largest = users.largest();
        if let Some(largest) = &largest {
            text = format!("{text}. Largest: {largest}");
        }
        let mut step = users.next_step(condition);
        let has_space = warnings.disk.is_empty() && warnings.disk_report.is_none();
        if reason.condition() == NodeCondition::RaftLogUnwritable && has_space {
            step = advice!("Look for disk errors on that node with `dmesg`. {step}", step = step);
        }

        // Keep the "nearly full" alert: resolving it would tell operators that the disk recovered.
        // It gets the present advice, because the earlier advice may no longer work.
        let warning = self.active.get(&(DiskNearlyFull, node.id.to_string()));
        if let Some(warning) = warning.filter(|_| condition == DiskFull) {
            let mut warning = crate::store::Alert::clone(warning);
            if !warnings.disk.is_empty() {
                let text = format!("node {} needs disk space: {}", node.spec.name, warnings.disk);
                warning.summary = super::one_line(&text);
                warning.facts.clear();
            }
            warning.next_step = "Follow the advice of the node's `disk_full` alert.".to_owned();
            warning.remedies.clear();
            self.add(warning);
        }

        let problem =
            self.report(condition, subject("node", node.id, &node.spec.name), &text, step);
        if largest.is_some() {
            problem.add_fact(AlertFactKind::LargestUsers);
        }
        if !has_space && warnings.disk_report.is_none() {
            problem.grace_period = REPORT_TIMEOUT;
        }
    }
}
