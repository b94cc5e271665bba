//! Selects a backup from the repository's listing.

use shoal_proto::Timestamp;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{BackupSummary, VolumeSnapshot};

use super::PointError;

/// Selects the backup whose ID starts with `id`, or else the latest trusted by `at`. `backups` are ordered
/// oldest first. An empty `stack` selects among the backups of the whole cluster, and `instance` is
/// that of the asking cluster, if any. Also returns warnings for the user.
///
/// # Errors
///
/// Fails if no backup fits, or if the latest backups of several clusters compete.
pub fn select<'a>(
    backups: &'a [BackupSummary],
    stack: &str,
    at: Option<Timestamp>,
    id: &str,
    instance: &str,
) -> Result<(&'a BackupSummary, Vec<String>), PointError> {
    let subject = if stack.is_empty() { "the cluster".into() } else { format!("stack {stack}") };
    let mut all: Vec<&BackupSummary> =
        backups.iter().filter(|backup| backup.contains(stack)).collect();

    // A host that restores a cluster has no policy yet, so it cannot run "ctl backup ls".
    let missing = || match stack {
        "" => PointError::NoClusterBackup,
        _ => PointError::NoBackup(subject.clone()),
    };
    let oldest = all.first().ok_or_else(missing)?.created_at;

    if !id.is_empty() && at.is_some() {
        return Err(PointError::IdAndTime);
    }
    all.retain(|backup| backup.id.starts_with(id) && is_by(backup.created_at, at));
    if !id.is_empty() && all.len() != 1 {
        let newest = backups.iter().rev().filter(|backup| backup.contains(stack)).take(3);
        let newest = newest.map(describe).collect::<Vec<_>>().join(", ");
        return Err(PointError::NoUniqueMatch {
            subject,
            id: id.to_owned(),
            count: all.len(),
            newest,
        });
    }

    let too_early =
        || PointError::TooEarly { at: describe_time(at), oldest: describe_time(oldest) };
    let newest = *all.last().ok_or_else(too_early)?;
    all.retain(|backup| backup.is_trusted() || !id.is_empty());
    let none_trusted =
        || PointError::NoneTrusted { subject: subject.clone(), newest: describe(newest) };
    let latest = *all.last().ok_or_else(none_trusted)?;
    if let Some(rival) = rival(&all, latest, instance) {
        return Err(PointError::Histories(format!("{} or {}", describe(latest), describe(rival))));
    }

    let is_usable = |backup: &&BackupSummary| {
        backup.instance == latest.instance && !backup.has_failed_for(stack)
    };
    let chosen = all.into_iter().rfind(is_usable).unwrap_or(latest);

    let mut warnings = warnings(chosen, latest, stack, &subject, instance);
    warnings.extend(doubt_warning(newest, chosen));
    Ok((chosen, warnings))
}

/// Returns those of a volume's `snapshots`, which are ordered oldest first, that are not later than `at`.
///
/// # Errors
///
/// Fails if all are later.
pub fn snapshots_by(
    snapshots: &[VolumeSnapshot],
    at: Option<Timestamp>,
) -> Result<&[VolumeSnapshot], PointError> {
    let count = snapshots.partition_point(|snapshot| is_by(snapshot.created_at, at));
    match snapshots.first().filter(|_| count == 0) {
        Some(first) => {
            let oldest = describe_time(first.created_at);
            Err(PointError::TooEarly { at: describe_time(at), oldest })
        }
        None => Ok(&snapshots[..count]),
    }
}

/// Returns a warning if `newest`, the last backup that fits the selection, is not trusted.
fn doubt_warning(newest: &BackupSummary, chosen: &BackupSummary) -> Option<String> {
    let mark = newest.doubt().mark()?;
    let action = if newest.id == chosen.id { "using" } else { "skipping" };
    Some(format!("{action} the {mark} backup {}, which may be forged", describe(newest)))
}

/// Returns the warnings about choosing `chosen`, where `latest` is the newest backup that fits.
fn warnings(
    chosen: &BackupSummary,
    latest: &BackupSummary,
    stack: &str,
    subject: &str,
    instance: &str,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if chosen.id != latest.id {
        let latest = describe(latest);
        warnings.push(format!("skipping the newer backup {latest}, which lacks part of {subject}"));
    }

    let lacks_part_of_cluster = stack.is_empty() && chosen.incomplete;
    if chosen.lacks_part_of(stack) || lacks_part_of_cluster {
        let reasons = chosen.reasons.iter().filter(|(name, _)| stack.is_empty() || *name == stack);
        let reasons: Vec<&str> = reasons.map(|(_, reason)| reason.as_str()).collect();
        let backup = describe(chosen);
        warnings.push(match reasons.is_empty() {
            true => format!("backup {backup} lacks a volume or an image"),
            false => format!("backup {backup} is incomplete: {}", reasons.join("; ")),
        });
    }

    if !instance.is_empty() && chosen.instance != instance {
        warnings.push(format!(
            "backup {} was written by another cluster, or before this cluster was restored",
            describe(chosen)
        ));
    }
    warnings
}

/// Returns a backup of another cluster that may be meant instead of `latest`. A cluster whose
/// backups ended before those of `latest` began is its predecessor, unless it is the asking cluster.
fn rival<'a>(
    all: &[&'a BackupSummary],
    latest: &BackupSummary,
    instance: &str,
) -> Option<&'a BackupSummary> {
    if latest.instance == instance {
        return None;
    }
    let began = all.iter().position(|backup| backup.instance == latest.instance)?;
    let own = all.iter().rfind(|backup| backup.instance == instance);
    own.or_else(|| all[began..].iter().rfind(|backup| backup.instance != latest.instance)).copied()
}

/// Returns whether `time` is not after `limit`. A limit in whole seconds includes that second, so
/// that a time from a listing selects its own backup.
pub(super) fn is_by(time: Option<Timestamp>, limit: Option<Timestamp>) -> bool {
    let time = time.unwrap_or_default();
    limit.is_none_or(|limit| match limit.nanos {
        0 => time.seconds <= limit.seconds,
        nanos => (time.seconds, time.nanos) <= (limit.seconds, nanos),
    })
}

fn describe(backup: &BackupSummary) -> String {
    format!("{:.12} ({})", backup.id, describe_time(backup.created_at))
}

pub(super) fn describe_time(time: Option<Timestamp>) -> String {
    Timestamp { nanos: 0, ..timestamp(system_time(&time.unwrap_or_default())) }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates backups of the stack `app`, one per second. A name starts with the instance, and ends
    /// with `!` if the backup is incomplete.
    fn backups(names: &str) -> Vec<BackupSummary> {
        let backup = |(name, seconds): (&str, i64)| BackupSummary {
            id: name.to_owned(),
            instance: name[..1].to_owned(),
            created_at: Some(Timestamp { seconds, nanos: 500 }),
            stacks: vec!["app".to_owned()],
            incomplete_stacks: Vec::from_iter(name.ends_with('!').then(|| "app".to_owned())),
            ..BackupSummary::default()
        };
        names.split(' ').zip(1..).map(backup).collect()
    }

    #[test]
    fn never_chooses_silently_between_times_or_clusters() {
        for (names, at, id, expected) in [
            ("a1 a2 a3", None, "", Some(("a3", 0))),
            ("a1 a2 a3", Some(2), "", Some(("a2", 0))),
            ("a1 a2", Some(0), "", None),
            ("a1 a2", None, "a", None),
            ("a1 a2!", None, "", Some(("a1", 1))),
            ("a1 a2!", None, "a2", Some(("a2!", 1))),
            ("b1 a2!", None, "", Some(("a2!", 1))),
            ("a1 b2", None, "", None),
            ("a1 b2", None, "b", Some(("b2", 1))),
            ("b1 c2 a3", Some(2), "", Some(("c2", 1))),
            ("b1 c2 b3", None, "", None),
        ] {
            let (all, at) = (backups(names), at.map(|seconds| Timestamp { seconds, nanos: 0 }));
            let found = select(&all, "app", at, id, "a").ok();
            let found = found.map(|(backup, warnings)| (backup.id.as_str(), warnings.len()));
            assert_eq!(found, expected, "{names} at {at:?} with ID {id:?}");
        }
    }

    #[test]
    fn undecided_data_does_not_turn_a_restore_back_to_an_older_backup() {
        let mut all = backups("a1 a2");
        all[1].add_omission("app", "path /srv/media is too large");
        let (chosen, warnings) = select(&all, "app", None, "", "a").unwrap();
        assert!(chosen.id == "a2" && warnings[0].ends_with("is too large"), "{warnings:?}");

        all[1].add_failure("app", "cannot back up app_data");
        assert_eq!(select(&all, "app", None, "", "a").unwrap().0.id, "a1");
    }

    #[test]
    fn untrusted_backup_is_selected_only_by_its_id() {
        let mut all = backups("a1 a2");
        all[1].set_doubt(shoal_proto::v1::SnapshotDoubt::Unrecorded);
        for (id, expected, warning) in [("", "a1", "skipping"), ("a2", "a2", "using")] {
            let (chosen, warnings) = select(&all, "app", None, id, "a").unwrap();
            assert!(chosen.id == expected && warnings[0].starts_with(warning), "{warnings:?}");
        }
        let error = select(&all[1..], "app", None, "", "a").unwrap_err();
        assert!(matches!(error, PointError::NoneTrusted { .. }));
    }

    #[test]
    fn a_cluster_is_not_restored_from_the_backup_of_a_stack() {
        let mut all = backups("a1 a2");
        all[1].stack = "app".to_owned();
        assert_eq!(select(&all, "", None, "", "").unwrap().0.id, "a1");
        assert!(select(&all, "", None, "a2", "").unwrap_err().to_string().contains("are a1 ("));
        assert!(matches!(select(&all[1..], "", None, "", ""), Err(PointError::NoClusterBackup)));
    }
}
