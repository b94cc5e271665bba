//! Decides which snapshots expire. The rules count like the `--keep-*` options of `restic forget`.

use std::collections::BTreeSet;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use shoal_proto::v1::{BackupPolicy, VolumeSnapshot};

/// Returns the IDs of the snapshots to delete now that `new` exists. `listed` is sorted by age,
/// oldest first, has only trusted snapshots, and may include `new`.
///
/// Only snapshots with the instance and the retention group of `new` expire. The last snapshot of
/// each history stays, and an inconsistent snapshot never takes the place of a consistent snapshot.
pub(super) fn expired(
    listed: &[VolumeSnapshot],
    new: &VolumeSnapshot,
    policy: &BackupPolicy,
    keep_runs: &[String],
) -> Vec<String> {
    if policy.keep.is_empty() {
        return Vec::new();
    }

    let older = listed.iter().rev().filter(|snapshot| {
        snapshot.instance == new.instance
            && snapshot.retention_group == new.retention_group
            && !snapshot.id.starts_with(&new.id)
    });
    // The new snapshot comes first even if the clock was set back.
    let candidates: Vec<&VolumeSnapshot> = [new].into_iter().chain(older).collect();
    let consistent: Vec<_> =
        candidates.iter().copied().filter(|snapshot| !snapshot.inconsistent).collect();

    let zone = TimeZone::get(&policy.time_zone).unwrap_or(TimeZone::UTC);
    let mut kept = BTreeSet::new();
    for snapshots in [&candidates, &consistent] {
        kept.extend(newest_by(snapshots, |snapshot| snapshot.history.clone()));
        for (rule, count) in &policy.keep {
            let newest = newest_by(snapshots, |snapshot| period(rule, snapshot, &zone));
            kept.extend(newest.into_iter().take(*count as usize));
        }
    }

    let expired = candidates.iter().rev().filter(|snapshot| {
        !kept.contains(snapshot.id.as_str()) && !keep_runs.contains(&snapshot.run_id)
    });
    expired.map(|snapshot| snapshot.id.clone()).collect()
}

/// Returns the ID of the first snapshot for each value of `key`.
fn newest_by<'a>(
    snapshots: &[&'a VolumeSnapshot],
    key: impl Fn(&VolumeSnapshot) -> String,
) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    snapshots
        .iter()
        .copied()
        .filter(|snapshot| seen.insert(key(snapshot)))
        .map(|snapshot| snapshot.id.as_str())
        .collect()
}

/// Names the period of which `rule` keeps one snapshot. For `last`, each snapshot has its own.
fn period(rule: &str, snapshot: &VolumeSnapshot, zone: &TimeZone) -> String {
    let format = match rule {
        "hourly" => "%F %H",
        "daily" => "%F",
        "weekly" => "%G %V",
        "monthly" => "%Y %m",
        "yearly" => "%Y",
        _ => return snapshot.id.clone(),
    };
    let time = Timestamp::from_second(snapshot.created_at.unwrap_or_default().seconds);
    time.unwrap_or_default().to_zoned(zone.clone()).strftime(format).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns snapshots with the IDs a, b, c and so on. Each time is the day and hour in January.
    fn at(times: &[&str]) -> Vec<VolumeSnapshot> {
        let snapshot = |(id, time): (char, &&str)| VolumeSnapshot {
            id: id.to_string(),
            created_at: Some(format!("2026-01-{time}:00:00Z").parse().unwrap()),
            instance: "production".into(),
            ..VolumeSnapshot::default()
        };
        ('a'..).zip(times).map(snapshot).collect()
    }

    fn policy(rules: &[(&str, u32)]) -> BackupPolicy {
        let keep = rules.iter().map(|&(rule, count)| (rule.to_owned(), count)).collect();
        BackupPolicy { keep, ..BackupPolicy::default() }
    }

    fn deleted(all: &[VolumeSnapshot], rules: &[(&str, u32)]) -> String {
        expired(all, all.last().unwrap(), &policy(rules), &["pinned".into()]).concat()
    }

    #[test]
    fn rules_keep_the_newest_snapshot_of_each_period() {
        let all = at(&["03T01", "04T01", "05T01", "05T23", "06T01", "06T02"]);
        assert_eq!(deleted(&all, &[]), "");
        assert_eq!(deleted(&all, &[("last", 2)]), "abcd");
        assert_eq!(deleted(&all, &[("daily", 2)]), "abce");
        assert_eq!(deleted(&all, &[("hourly", 2), ("weekly", 9)]), "acd");
        assert_eq!(deleted(&all, &[("monthly", 2), ("yearly", 2)]), "abcde");
        let berlin = BackupPolicy { time_zone: "Europe/Berlin".into(), ..policy(&[("daily", 2)]) };
        assert_eq!(expired(&all, &all[5], &berlin, &[]).concat(), "abde");
    }

    #[test]
    fn snapshots_of_other_owners_groups_and_kept_runs_never_expire() {
        let mut all = at(&["01T01"; 6]);
        all[0].instance.clear();
        all[1].instance = "drill".into();
        all[2].retention_group = "cluster".into();
        all[3].run_id = "pinned".into();
        assert_eq!(deleted(&all, &[("last", 1)]), "e");
    }

    #[test]
    fn last_snapshot_of_replaced_data_never_expires() {
        let mut all = at(&["01T01"; 4]);
        all[3].history = "after the reset".into();
        assert_eq!(deleted(&all, &[("daily", 7)]), "ab");
        all[2].inconsistent = true;
        assert_eq!(deleted(&all, &[("daily", 7)]), "a");
    }

    #[test]
    fn inconsistent_snapshots_expire_only_each_other() {
        let mut all = at(&["01T01"; 5]);
        all[2..].iter_mut().for_each(|snapshot| snapshot.inconsistent = true);
        assert_eq!(deleted(&all, &[("last", 2)]), "c");
    }

    #[test]
    fn new_snapshot_stays_after_the_clock_was_set_back() {
        let all = at(&["01T01", "09T01"]);
        assert_eq!(expired(&all, &all[0], &policy(&[("last", 1)]), &[]), ["b"]);
    }
}
