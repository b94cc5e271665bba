//! Finds what leaves the cluster's data or its alerts unprotected. Unlike an alert, a finding is not
//! stored or sent: `ctl status` and the dashboard list it for as long as it applies.

use shoal_proto::v1::{
    BackupCoverage, ProtectionArea as Area, ProtectionFinding, Remedy, RemedyKind, VolumeProtection,
};
use shoal_proto::{Advice, advice};

use crate::mirror;
use crate::store::Store;

/// Number of gaps in the backups that get a finding of their own.
const MAX_GAPS: usize = 10;

/// Returns the findings, and adds the actions that they recommend to `remedies`.
#[must_use]
pub fn findings(
    store: &Store,
    coverage: &BackupCoverage,
    remedies: &mut Vec<Remedy>,
) -> Vec<ProtectionFinding> {
    let mut findings = Findings { list: Vec::new(), remedies };
    if store.is_paused() {
        findings.add(Area::Backups, "backups are paused", "the cluster has not been resumed", "");
    } else {
        findings.policy(coverage);
        findings.gaps(coverage);
    }
    findings.mirrors(store);
    findings.notifiers(store);
    findings.list
}

struct Findings<'a> {
    list: Vec<ProtectionFinding>,
    remedies: &'a mut Vec<Remedy>,
}

impl Findings<'_> {
    fn add(&mut self, area: Area, summary: &str, detail: impl Into<Advice>, volume_id: &str) {
        let detail: Advice = detail.into();
        self.list.push(ProtectionFinding {
            area: area.into(),
            summary: summary.to_owned(),
            detail: detail.into_text(self.remedies),
            volume_id: volume_id.to_owned(),
        });
    }

    fn policy(&mut self, coverage: &BackupCoverage) {
        if coverage.policy.is_none() {
            let detail = advice!(
                "the cluster state and the local images are not backed up; run \"{set}\"",
                set = RemedyKind::SetBackupPolicy.of("")
            );
            self.add(Area::Backups, "no backup policy", detail, "");
        } else if coverage.backed_up_at.is_none() {
            let detail = advice!(
                "the cluster cannot be restored; see \"{list}\"",
                list = RemedyKind::Backups.with_command("", "ctl backup ls")
            );
            self.add(Area::Backups, "no complete backup yet", detail, "");
        }

        let summary = match coverage.pending {
            0 => return,
            1 => "1 volume has no backup yet".to_owned(),
            count => format!("{count} volumes have no backup yet"),
        };
        let detail =
            advice!("wait for the schedule, or run \"{run}\"", run = RemedyKind::Backups.of(""));
        self.add(Area::Backups, &summary, detail, "");
    }

    fn gaps(&mut self, coverage: &BackupCoverage) {
        let mut gaps = coverage.gaps.iter().filter(|gap| !gap.deliberate);
        for gap in gaps.by_ref().take(MAX_GAPS) {
            let summary = format!("not covered by backups: {}", gap.subject);
            self.add(Area::Backups, &summary, &gap.reason, &gap.volume_id);
        }

        let others = gaps.count() + coverage.omitted_gaps as usize;
        if others > 0 {
            let show = RemedyKind::Backups.with_command("", "ctl backup policy show");
            let summary = format!("not covered by backups: {others} more");
            self.add(Area::Backups, &summary, advice!("see \"{show}\"", show = show), "");
        }
    }

    fn mirrors(&mut self, store: &Store) {
        for volume in store.mirror_candidates() {
            let Some(status) = mirror::status(store, volume) else { continue };
            if status.protection() != VolumeProtection::Protected {
                let summary = format!("not protected by its mirror: {volume}");
                self.add(Area::Mirrors, &summary, status.message, &volume.id.to_string());
            }
        }
    }

    fn notifiers(&mut self, store: &Store) {
        let total = store.notifiers().count();
        let failing =
            store.notifiers().filter(|notifier| !notifier.outbox.error.is_empty()).count();
        if total == 0 {
            let detail = advice!(
                "nobody is told about alerts; add one with \"{add}\"",
                add = RemedyKind::Notifiers.with_command("", "ctl notify add")
            );
            self.add(Area::Notifiers, "no notifiers", detail, "");
        } else if failing > 0 {
            let detail = advice!(
                "alerts may not reach you; see \"{list}\"",
                list = RemedyKind::Notifiers.of("")
            );
            self.add(
                Area::Notifiers,
                &format!("{failing} of {total} notifiers failing"),
                detail,
                "",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{BackupGap, BackupPolicy, NotifierKind};
    use shoal_proto::{NotifierId, Timestamp};

    use super::*;
    use crate::store::Notifier;
    use crate::testing::Cluster;

    fn summaries(cluster: &Cluster, coverage: &BackupCoverage, area: Area) -> Vec<String> {
        let all = findings(&cluster.store, coverage, &mut Vec::new()).into_iter();
        all.filter(|finding| finding.area() == area).map(|finding| finding.summary).collect()
    }

    #[test]
    fn backups_are_a_finding_unless_they_are_complete_or_waived() {
        let good = || BackupCoverage {
            policy: Some(BackupPolicy::default()),
            backed_up_at: Some(Timestamp::default()),
            ..BackupCoverage::default()
        };
        let gaps = |count, deliberate| {
            let gap = BackupGap { subject: "volume db".into(), deliberate, ..Default::default() };
            BackupCoverage { gaps: vec![gap; count], ..good() }
        };

        for (coverage, last) in [
            (good(), None),
            (BackupCoverage::default(), Some("no backup policy")),
            (BackupCoverage { backed_up_at: None, ..good() }, Some("no complete backup yet")),
            (BackupCoverage { pending: 2, ..good() }, Some("2 volumes have no backup yet")),
            (gaps(1, false), Some("not covered by backups: volume db")),
            (gaps(MAX_GAPS + 2, false), Some("not covered by backups: 2 more")),
            (gaps(MAX_GAPS + 2, true), None),
        ] {
            let found = summaries(&Cluster::default(), &coverage, Area::Backups);
            assert_eq!(found.last().map(String::as_str), last);
        }
    }

    #[test]
    fn notifiers_are_a_finding_if_there_is_none_or_one_fails() {
        let mut cluster = Cluster::default();
        let coverage = BackupCoverage::default();
        assert_eq!(summaries(&cluster, &coverage, Area::Notifiers), ["no notifiers"]);

        for (number, error, expected) in [(1, "", ""), (2, "refused", "1 of 2 notifiers failing")] {
            let mut notifier = Notifier {
                id: NotifierId::from_bits(number),
                meta: Default::default(),
                name: format!("hook{number}"),
                kind: NotifierKind::Heartbeat,
                url: String::new(),
                include_output: false,
                options: Default::default(),
                outbox: Default::default(),
            };
            notifier.outbox.error = error.to_owned();
            cluster.put(notifier);
            assert_eq!(summaries(&cluster, &coverage, Area::Notifiers).concat(), expected);
        }
    }
}
