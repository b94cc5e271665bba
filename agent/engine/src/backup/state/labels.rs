//! Converts between the description of a backup and the tags of its snapshot.

use std::collections::BTreeMap;

use shoal_proto::v1::{BackupSummary, VolumeSnapshot};

const SCOPE: &str = "stack";
const VOLUMES: &str = "volumes";
const VOLUME_BYTES: &str = "volume-bytes";
/// Prefix of the key of each stack in the backup.
const STACK_PREFIX: &str = "stack.";
/// Prefix of the key of each stack's reasons.
const REASON_PREFIX: &str = "lacks.";
const COMPLETE: &str = "complete";
const UNDECIDED: &str = "undecided";

/// Returns the tags for the fields that not every snapshot has.
pub(super) fn of(backup: &BackupSummary) -> BTreeMap<String, String> {
    let stacks = backup.stacks.iter().map(|name| {
        let state = if backup.has_failed_for(name) {
            "incomplete"
        } else if backup.lacks_part_of(name) {
            UNDECIDED
        } else {
            COMPLETE
        };
        (format!("{STACK_PREFIX}{name}"), state.to_owned())
    });
    let reasons = backup.reasons.iter().map(|(stack, reason)| {
        // A comma would start another tag.
        let text = reason.replace(',', "").replace(|letter: char| letter.is_control(), " ");
        (format!("{REASON_PREFIX}{stack}"), text)
    });
    let fields = [
        (SCOPE, backup.stack.clone()),
        (VOLUMES, backup.volumes.to_string()),
        (VOLUME_BYTES, backup.size_bytes.to_string()),
    ];
    let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
    fields.map(|(key, value)| (key.to_owned(), value)).chain(stacks).chain(reasons).collect()
}

/// Describes the backups in `snapshots`, without the snapshots that belong to no run.
pub(super) fn backups(snapshots: Vec<VolumeSnapshot>) -> Vec<BackupSummary> {
    snapshots.into_iter().filter(|snapshot| !snapshot.run_id.is_empty()).map(summary).collect()
}

fn summary(snapshot: VolumeSnapshot) -> BackupSummary {
    let labels = &snapshot.labels;
    let label = |key: &str| labels.get(key).cloned().unwrap_or_default();
    let with_prefix = |prefix: &'static str| {
        labels.iter().filter_map(move |(key, value)| {
            Some((key.strip_prefix(prefix)?.to_owned(), value.clone()))
        })
    };
    let stacks = |is_wanted: fn(&str) -> bool| {
        let wanted = with_prefix(STACK_PREFIX).filter(|(_, state)| is_wanted(state));
        wanted.map(|(name, _)| name).collect()
    };

    BackupSummary {
        stack: label(SCOPE),
        stacks: stacks(|_| true),
        incomplete_stacks: stacks(|state| state != COMPLETE),
        undecided_stacks: stacks(|state| state == UNDECIDED),
        reasons: with_prefix(REASON_PREFIX).collect(),
        incomplete: snapshot.inconsistent,
        size_bytes: snapshot.size_bytes().saturating_add(label(VOLUME_BYTES).parse().unwrap_or(0)),
        volumes: label(VOLUMES).parse().unwrap_or(0),
        created_at: snapshot.created_at,
        id: snapshot.run_id,
        snapshot_id: snapshot.id,
        instance: snapshot.instance,
        ..BackupSummary::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_tell_failures_from_omissions_and_keep_the_reasons() {
        let stacks = ["blog", "shop", "wiki"].map(str::to_owned).into();
        let mut backup = BackupSummary { stacks, ..BackupSummary::default() };
        backup.add_omission("blog", "path /srv/media is too large");
        backup.add_omission("shop", "volume nfs is undecided");
        backup.add_failure("shop", "cannot save image web");
        backup.add_failure("", "cannot back up data");

        let labels = of(&backup);
        let listed = summary(VolumeSnapshot { labels, inconsistent: true, ..Default::default() });
        assert_eq!(listed, backup);
        assert_eq!(listed.incomplete_stacks, ["blog", "shop"]);
        assert_eq!(listed.undecided_stacks, ["blog"]);
        assert_eq!(listed.reasons["shop"], "volume nfs is undecided; cannot save image web");
    }
}
