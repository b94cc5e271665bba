//! Selects a volume's snapshot, in the same way on clients, managers and nodes.
//!
//! A snapshot's owner is a cluster instance and a history. A history is named after the copy with
//! which the data began, so a reset, an adoption, an import or a restore begins a new history.

use std::collections::BTreeSet;

use super::copy_id::generation;
pub use super::recovery_key::CLUSTER_REPOSITORY;
use crate::Timestamp;
use crate::v1::{SnapshotDoubt, VolumeSnapshot};

/// Maximum number of histories that an error describes.
const MAX_CHOICES: usize = 4;

/// Why no snapshot was selected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum SelectError {
    #[error("the repository has no snapshots")]
    Empty,
    #[error(
        "{count} snapshots match {prefix:?}; choose one from the list (\"ctl volume snapshots\")"
    )]
    NoUniqueMatch { prefix: String, count: usize },
    #[error(
        "the latest snapshot is ambiguous, because the data was replaced or another cluster also \
         saves it; select a snapshot by its ID (\"ctl volume snapshots\"); the histories end with \
         {0}"
    )]
    Ambiguous(String),
    #[error(
        "every snapshot is dated in the future, or this cluster has no record of it; to restore \
         one anyway, select it by its ID (\"ctl volume snapshots\")"
    )]
    NoneTrusted,
}

impl SnapshotDoubt {
    /// Returns the word that marks a snapshot in a listing, or `None` if the snapshot is trusted.
    #[must_use]
    pub fn mark(self) -> Option<&'static str> {
        match self {
            Self::Unspecified => None,
            Self::Unrecorded => Some("unrecorded"),
            Self::Future => Some("future"),
        }
    }
}

impl VolumeSnapshot {
    /// Returns whether the snapshot may be the default, and counts for the retention rules.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.doubt() == SnapshotDoubt::Unspecified
    }

    /// Returns whether release 0.1 wrote this snapshot, and reported it with the short ID `id`.
    #[must_use]
    pub fn is_untagged(&self, id: &str) -> bool {
        self.history.is_empty() && !id.is_empty() && self.id.starts_with(id)
    }
}

/// Returns the snapshot whose ID starts with `prefix`, or else the latest that is trusted.
/// `snapshots` are sorted by age, oldest first, and `instance` is that of the cluster that asks.
///
/// # Errors
///
/// Fails unless exactly one snapshot matches. The newest snapshot does not count as the latest if
/// several clusters have snapshots and it is not this cluster's, or if its data took the place of
/// saved data other than by a restore.
pub fn select<'a>(
    snapshots: &'a [VolumeSnapshot],
    prefix: &str,
    instance: &str,
) -> Result<&'a VolumeSnapshot, SelectError> {
    if !prefix.is_empty() {
        let found =
            Vec::from_iter(snapshots.iter().filter(|snapshot| snapshot.id.starts_with(prefix)));
        return match found[..] {
            [snapshot] => Ok(snapshot),
            _ => Err(SelectError::NoUniqueMatch { prefix: prefix.to_owned(), count: found.len() }),
        };
    }

    if snapshots.is_empty() {
        return Err(SelectError::Empty);
    }
    let latest = snapshots.iter().rfind(|snapshot| snapshot.is_trusted());
    let latest = latest.ok_or(SelectError::NoneTrusted)?;

    // Another cluster's snapshots are not recorded, but they can still make the choice ambiguous.
    let is_of_another_cluster = |snapshot: &VolumeSnapshot| {
        snapshot.doubt() == SnapshotDoubt::Unrecorded
            && !["", instance, latest.instance.as_str()].contains(&snapshot.instance.as_str())
    };
    let relevant = snapshots
        .iter()
        .filter(|snapshot| snapshot.is_trusted() || is_of_another_cluster(snapshot));
    let heads = heads(relevant);
    let (&newest, others) = heads.split_first().ok_or(SelectError::Empty)?;
    let is_rival = |other: &&VolumeSnapshot| {
        let is_foreign = newest.instance != instance
            && newest.instance != other.instance
            && !other.instance.is_empty();
        let began_earlier = !newest.restored && began_at(other) < began_at(newest);
        is_foreign || began_earlier
    };
    if newest.is_trusted() && !others.iter().any(is_rival) {
        return Ok(newest);
    }

    let choices = heads.iter().take(MAX_CHOICES).map(|snapshot| describe(snapshot, instance));
    Err(SelectError::Ambiguous(Vec::from_iter(choices).join(", ")))
}

/// Returns a warning if a snapshot after `chosen` was passed over, because it is not trusted.
#[must_use]
pub fn skipped_warning(snapshots: &[VolumeSnapshot], chosen: &VolumeSnapshot) -> Option<String> {
    let mut later = snapshots.iter().rev().take_while(|snapshot| snapshot.id != chosen.id);
    later.find_map(|snapshot| {
        let mark = snapshot.doubt().mark()?;
        Some(format!("skipping the {mark} snapshot {:.8}, which may be forged", snapshot.id))
    })
}

/// Returns the last snapshot of each owner, newest first.
fn heads<'a>(
    snapshots: impl DoubleEndedIterator<Item = &'a VolumeSnapshot>,
) -> Vec<&'a VolumeSnapshot> {
    let mut seen = BTreeSet::new();
    snapshots
        .rev()
        .filter(|&snapshot| seen.insert((&snapshot.instance, &snapshot.history)))
        .collect()
}

/// Returns the Unix time in milliseconds by which the snapshot's data existed.
fn began_at(snapshot: &VolumeSnapshot) -> u64 {
    if !snapshot.history.is_empty() {
        return generation(&snapshot.history);
    }
    let time = snapshot.created_at.unwrap_or_default();
    let millis =
        time.seconds.saturating_mul(1000).saturating_add(i64::from(time.nanos / 1_000_000));
    u64::try_from(millis).unwrap_or(0)
}

fn describe(snapshot: &VolumeSnapshot, instance: &str) -> String {
    let time = Timestamp { nanos: 0, ..snapshot.created_at.unwrap_or_default() };
    let size = snapshot.size_bytes.map(|size| format!(", {size} bytes")).unwrap_or_default();
    let owner = match snapshot.instance.as_str() {
        "" => "unknown",
        owner if owner == instance => "this",
        _ => "another",
    };
    format!("{:.8} ({time}{size}, {owner} cluster)", snapshot.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a snapshot from second `at` of data that began at second `began`.
    fn taken(at: i64, instance: &str, began: u64) -> VolumeSnapshot {
        VolumeSnapshot {
            id: at.to_string(),
            created_at: Some(Timestamp { seconds: at, nanos: 0 }),
            instance: instance.into(),
            history: if instance.is_empty() { String::new() } else { format!("v.{began}000.r") },
            ..VolumeSnapshot::default()
        }
    }

    fn restored(at: i64, instance: &str, began: u64) -> VolumeSnapshot {
        VolumeSnapshot { restored: true, ..taken(at, instance, began) }
    }

    fn has_latest(all: &[VolumeSnapshot], instance: &str) -> bool {
        select(all, "", instance)
            .inspect(|snapshot| assert_eq!(Some(*snapshot), all.last()))
            .is_ok()
    }

    #[test]
    fn prefix_must_be_unique() {
        let all = [taken(10, "a", 1), taken(11, "b", 2)];
        assert_eq!(select(&all, "10", "a"), Ok(&all[0]));
        assert!(select(&all, "1", "a").is_err() && select(&all, "2", "a").is_err());
        assert_eq!(select(&[], "", "a"), Err(SelectError::Empty));
    }

    #[test]
    fn untrusted_snapshot_is_selected_only_by_its_id() {
        use SnapshotDoubt::{Future, Unrecorded};

        for (doubt, owner, is_skipped) in [
            (Future, "a", true),
            (Future, "other", true),
            (Unrecorded, "a", true),
            (Unrecorded, "", true),
            (Unrecorded, "other", false),
        ] {
            let forged = VolumeSnapshot { doubt: doubt.into(), ..restored(20, owner, 15) };
            let all = [taken(10, "a", 1), forged];
            assert_eq!(select(&all, "", "a").ok(), is_skipped.then_some(&all[0]), "{owner}");
            assert_eq!(select(&all, "20", "a"), Ok(&all[1]));
            assert_eq!(select(&all[1..], "", "a"), Err(SelectError::NoneTrusted));
            assert!(skipped_warning(&all, &all[0]).is_some_and(|text| text.contains("20")));
        }
    }

    #[test]
    fn latest_is_never_the_snapshot_of_a_drill() {
        let all = [taken(10, "live", 1), restored(20, "drill", 15), taken(30, "live", 1)];
        assert!(has_latest(&all[..1], "new") && has_latest(&all, "live"));
        assert!(!has_latest(&all[..2], "live") && !has_latest(&all[..2], "new"));
    }

    #[test]
    fn latest_follows_a_restore_but_not_a_reset_or_an_empty_start() {
        let all = [taken(10, "a", 1), taken(20, "a", 15), restored(30, "a", 25)];
        assert!(!has_latest(&all[..2], "a") && has_latest(&all, "a"));
        assert!(!has_latest(&[taken(10, "a", 1), taken(20, "new", 15)], "new"));
    }

    #[test]
    fn untagged_snapshots_belong_to_the_data_that_existed_at_their_time() {
        assert!(has_latest(&[taken(10, "", 0), taken(20, "a", 1)], "a"));
        assert!(!has_latest(&[taken(10, "", 0), taken(20, "a", 15)], "a"));
    }
}
