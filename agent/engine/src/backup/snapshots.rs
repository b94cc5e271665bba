//! Reads and selects snapshots from restic's JSON output.

use serde::Deserialize;
use shoal_proto::v1::VolumeSnapshot;

use super::restic::Restic;
use super::{BackupError, DUMP_DIR, FILES_DIR};

/// Prefix of the tag that names the node that created a snapshot.
pub(super) const NODE_TAG: &str = "node=";

#[derive(Deserialize)]
struct Listed {
    id: String,
    time: String,
    paths: Vec<String>,
    #[serde(default)]
    tags: Vec<String>,
}

#[derive(Deserialize)]
struct Summary {
    snapshot_id: String,
}

/// Returns the ID of the snapshot that `restic backup --json` created.
pub(super) fn created_id(output: &str) -> Option<String> {
    let summary = output.lines().rev().find_map(|line| serde_json::from_str::<Summary>(line).ok());
    Some(summary?.snapshot_id)
}

/// Lists the snapshots of a volume, oldest first. Takes no lock, so that read access is enough.
pub(super) async fn list(restic: &Restic<'_>) -> Result<Vec<VolumeSnapshot>, BackupError> {
    restic.check_exists().await?;
    let done = restic.output(&["snapshots", "--no-lock", "--json"], None, None).await?;
    parse(&done.success()?)
}

fn parse(output: &str) -> Result<Vec<VolumeSnapshot>, BackupError> {
    let listed: Option<Vec<Listed>> = serde_json::from_str(output)?;
    // Restoring a snapshot of other paths would produce an empty volume.
    let own = listed
        .into_iter()
        .flatten()
        .filter(|one| one.paths == [FILES_DIR] || one.paths == [DUMP_DIR]);
    let convert = |one: Listed| VolumeSnapshot {
        created_at: one.time.parse().ok(),
        dump: one.paths == [DUMP_DIR],
        node: one
            .tags
            .iter()
            .find_map(|tag| tag.strip_prefix(NODE_TAG))
            .unwrap_or_default()
            .to_owned(),
        id: one.id,
    };
    let mut snapshots: Vec<_> = own.map(convert).collect();
    snapshots.sort_by_key(|one| one.created_at.map(|time| (time.seconds, time.nanos)));
    Ok(snapshots)
}

/// Returns the snapshot whose ID starts with `prefix`, or the latest if `prefix` is empty.
pub(super) fn select(
    mut snapshots: Vec<VolumeSnapshot>,
    prefix: &str,
) -> Result<VolumeSnapshot, BackupError> {
    snapshots.retain(|one| one.id.starts_with(prefix));
    if !prefix.is_empty() && snapshots.len() != 1 {
        return Err(BackupError::NoUniqueMatch {
            prefix: prefix.to_owned(),
            count: snapshots.len(),
        });
    }
    snapshots.pop().ok_or(BackupError::Empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_latest_snapshot_or_a_unique_prefix() {
        let output = r#"[
            {"id": "aa", "time": "2026-01-01T11:00:00.5Z", "paths": ["/dump"], "tags": ["node=n1"]},
            {"id": "ab", "time": "2026-01-01T12:00:00+02:00", "paths": ["/data"]},
            {"id": "cc", "time": "2026-01-02T00:00:00Z", "paths": ["/home"]}
        ]"#;
        let find = |prefix| select(parse(output).unwrap(), prefix).ok();
        let latest = find("").unwrap();
        assert_eq!((&*latest.id, latest.dump, &*latest.node), ("aa", true, "n1"));
        assert_eq!(find("ab").unwrap().id, "ab");
        assert_eq!((find("a"), find("cc")), (None, None));
        assert!(matches!(select(parse("null").unwrap(), ""), Err(BackupError::Empty)));
    }
}
