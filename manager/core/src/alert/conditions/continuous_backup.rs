//! The alert conditions of a continuous backup: its window has stopped growing, or has got a gap.

use std::time::Duration;

use shoal_proto::advice;
use shoal_proto::v1::AlertCondition::{BackupLogBehind, BackupLogGap};
use shoal_proto::v1::{RemedyKind, RestoreWindowState as State};

use super::Scan;
use crate::backup::continuous::verdict;
use crate::store::Volume;
use crate::volume_operation::reachable_node;

/// Time for a node that has returned, or has received the volume, to upload the log.
const CATCH_UP_PERIOD: Duration = Duration::from_secs(60);

impl Scan<'_> {
    pub(super) fn continuous_backup(&mut self, volume: &Volume) {
        let Some(window) = verdict(self.store, volume, self.now) else { return };
        // A node that is down has an alert of its own.
        if window.state() == State::Inactive || reachable_node(self.store, volume).is_none() {
            return;
        }
        let subject = self.volume_subject(volume);

        let is_behind = matches!(window.state(), State::Behind | State::Unsupported);
        let has_alert = self.active.contains_key(&(BackupLogBehind, subject.id.clone()));
        // An expected problem keeps the scans going, so a node that falls silent is noticed too.
        if is_behind || !has_alert {
            let text = format!("cannot be restored to its latest writes: {}", window.detail);
            let step = "Fix the cause. The database runs on, and its ordinary backups continue.";
            let problem = self.report(BackupLogBehind, subject.clone(), &text, step);
            problem.is_expected = !is_behind;
            if window.state() != State::Unsupported {
                problem.grace_period = CATCH_UP_PERIOD;
            }
        }

        if let Some(status) = volume.backup.wal.as_ref().filter(|wal| self.is_recent(wal.gap_at)) {
            let text = format!("has a gap in its saved log: {}", status.gap_reason);
            let step = advice!(
                "A new base backup reopens the window. `{status}` lists the times that can be restored.",
                status = RemedyKind::Backups.with_command("", "ctl status")
            );
            self.report(BackupLogGap, subject, &text, step);
        }
    }
}
