//! Converts between the description of a backup and the tags of its snapshot.

use std::collections::BTreeMap;

use shoal_proto::v1::{BackupSummary, VolumeSnapshot};

const SCOPE: &str = "stack";
const VOLUMES: &str = "volumes";
const VOLUME_BYTES: &str = "volume-bytes";
/// Prefix of the key of each stack in the backup.
const STACK_PREFIX: &str = "stack.";
const COMPLETE: &str = "complete";

/// Returns the tags for the fields that not every snapshot has.
pub(super) fn of(backup: &BackupSummary) -> BTreeMap<String, String> {
    let stacks = backup.stacks.iter().map(|name| {
        let state = if backup.lacks_part_of(name) { "incomplete" } else { COMPLETE };
        (format!("{STACK_PREFIX}{name}"), state.to_owned())
    });
    let fields = [
        (SCOPE, backup.stack.clone()),
        (VOLUMES, backup.volumes.to_string()),
        (VOLUME_BYTES, backup.size_bytes.to_string()),
    ];
    let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
    fields.map(|(key, value)| (key.to_owned(), value)).chain(stacks).collect()
}

/// Describes the backups in `snapshots`, without the snapshots that belong to no run.
pub(super) fn backups(snapshots: Vec<VolumeSnapshot>) -> Vec<BackupSummary> {
    snapshots.into_iter().filter(|snapshot| !snapshot.run_id.is_empty()).map(summary).collect()
}

fn summary(snapshot: VolumeSnapshot) -> BackupSummary {
    let labels = &snapshot.labels;
    let label = |key: &str| labels.get(key).cloned().unwrap_or_default();
    let stacks = labels.iter().filter_map(|(key, state)| {
        Some((key.strip_prefix(STACK_PREFIX)?.to_owned(), state == COMPLETE))
    });
    let incomplete = stacks.clone().filter(|(_, is_complete)| !is_complete);

    BackupSummary {
        stack: label(SCOPE),
        stacks: stacks.map(|(name, _)| name).collect(),
        incomplete_stacks: incomplete.map(|(name, _)| name).collect(),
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
