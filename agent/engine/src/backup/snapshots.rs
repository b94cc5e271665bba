//! Parses and deletes snapshots, and keeps their properties in restic tags of the form `KEY=VALUE`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use shoal_proto::v1::{VolumeSnapshot, WalBase};

use super::restic::Restic;
use super::{BackupError, DUMP_DIR, FILES_DIR, locks};

/// How long a deletion waits for this node's restores and checks.
const READER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of IDs on one command line.
pub(super) const MAX_IDS: usize = 1000;

/// A snapshot in the output of `restic snapshots --json`.
#[derive(Deserialize)]
pub(super) struct Listed {
    pub(super) id: String,
    time: String,
    paths: Vec<String>,
    #[serde(default)]
    tags: Vec<String>,
}

#[cfg(test)]
impl Listed {
    pub(super) fn with_id(id: &str) -> Self {
        Self { id: id.to_owned(), time: String::new(), paths: Vec::new(), tags: Vec::new() }
    }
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

/// Returns the options of `restic backup` that record the properties of `snapshot`.
pub(super) fn options(snapshot: &VolumeSnapshot) -> Vec<String> {
    let size = snapshot.size_bytes.map(|size| size.to_string()).unwrap_or_default();
    let flag = |is_set| if is_set { "true" } else { "" };
    let wal_base = snapshot.wal_base.as_ref().map(WalBase::to_tag).unwrap_or_default();
    let known = [
        ("node", snapshot.node.as_str()),
        ("instance", snapshot.instance.as_str()),
        ("history", snapshot.history.as_str()),
        ("restored", flag(snapshot.restored)),
        ("run", snapshot.run_id.as_str()),
        ("attempt", snapshot.attempt.as_str()),
        ("group", snapshot.retention_group.as_str()),
        ("revisions", snapshot.revisions.as_str()),
        ("size", size.as_str()),
        ("inconsistent", flag(snapshot.inconsistent)),
        ("wal", wal_base.as_str()),
    ];

    let labels = snapshot.labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let tags = known.into_iter().chain(labels).filter(|(_, value)| !value.is_empty());
    // A comma would start another tag.
    let tags = tags.map(|(key, value)| format!("--tag={key}={value}").replace(',', "_"));

    // restic compares files with the host's last snapshot.
    let host = match snapshot.instance.as_str() {
        "" => "--host=shoal".to_owned(),
        instance => format!("--host=shoal-{instance}"),
    };
    tags.chain([host]).collect()
}

/// Deletes snapshots in one repository, and frees their space.
pub(super) async fn delete(restic: &Restic<'_>, ids: &[String]) -> Result<(), BackupError> {
    for ids in ids.chunks(MAX_IDS) {
        let exclusive = tokio::time::timeout(READER_TIMEOUT, restic.local.data.write()).await;
        let _exclusive = exclusive.map_err(|_| BackupError::Busy)?;
        let mut args = vec!["forget", "--quiet", "--prune", "--"];
        args.extend(ids.iter().map(String::as_str));
        locks::run_locking(restic, &args, None).await?.success()?;
    }
    Ok(())
}

/// Parses the output of `restic snapshots --json`.
pub(super) fn parse(output: &str) -> Result<Vec<Listed>, BackupError> {
    Ok(serde_json::from_str::<Option<Vec<Listed>>>(output)?.unwrap_or_default())
}

/// Returns the snapshots of volumes, oldest first.
pub(super) fn restorable(listed: Vec<Listed>) -> Vec<VolumeSnapshot> {
    // Restoring a snapshot of other paths would produce an empty volume.
    let restorable = listed.into_iter().filter(|snapshot| {
        snapshot.paths == [FILES_DIR]
            || snapshot.paths == [FILES_DIR, super::METADATA_DIR]
            || snapshot.paths == [DUMP_DIR]
    });
    let mut snapshots: Vec<_> = restorable.map(convert).collect();
    sort(&mut snapshots);
    snapshots
}

/// Sorts snapshots by age, oldest first.
pub(super) fn sort(snapshots: &mut [VolumeSnapshot]) {
    snapshots.sort_by_key(|snapshot| snapshot.created_at.map(|time| (time.seconds, time.nanos)));
}

fn convert(listed: Listed) -> VolumeSnapshot {
    let pairs = listed.tags.iter().filter_map(|tag| tag.split_once('='));
    let mut tags: BTreeMap<_, _> =
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let mut take = |key: &str| tags.remove(key).unwrap_or_default();

    VolumeSnapshot {
        id: listed.id,
        created_at: listed.time.parse().ok(),
        dump: listed.paths == [DUMP_DIR],
        node: take("node"),
        instance: take("instance"),
        history: take("history"),
        restored: take("restored") == "true",
        run_id: take("run"),
        attempt: take("attempt"),
        retention_group: take("group"),
        revisions: take("revisions"),
        size_bytes: take("size").parse().ok(),
        inconsistent: take("inconsistent") == "true",
        wal_base: WalBase::from_tag(&take("wal")),
        labels: tags,
        ..VolumeSnapshot::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_snapshots_of_volumes_by_age() {
        let output = r#"[
            {"id": "aa", "time": "2026-01-01T11:00:00.5Z", "paths": ["/dump"], "tags": ["node=n1"]},
            {"id": "ab", "time": "2026-01-01T12:00:00+02:00", "paths": ["/data"]},
            {"id": "cc", "time": "2026-01-02T00:00:00Z", "paths": ["/home"]}
        ]"#;
        let all = restorable(parse(output).unwrap());
        let found = Vec::from_iter(
            all.iter().map(|snapshot| (&*snapshot.id, snapshot.dump, &*snapshot.node)),
        );
        assert_eq!(found, [("ab", false, ""), ("aa", true, "n1")]);
        assert!(parse("null").unwrap().is_empty());
    }

    #[test]
    fn tags_keep_all_properties_and_the_host_differs_from_that_of_old_nodes() {
        let snapshot = VolumeSnapshot {
            node: "n1".into(),
            instance: "i".into(),
            history: "h".into(),
            restored: true,
            run_id: "r".into(),
            attempt: "o".into(),
            retention_group: "stack:shop".into(),
            revisions: "shop:7 wiki:1".into(),
            size_bytes: Some(0),
            inconsistent: true,
            wal_base: WalBase::from_tag("c:8"),
            labels: [("a".into(), "b=c".into())].into(),
            ..VolumeSnapshot::default()
        };
        let mut options = options(&snapshot);
        assert_eq!(options.pop().unwrap(), "--host=shoal-i");
        let tags = options.iter().map(|option| option.replace("--tag=", "")).collect();
        let listed = Listed { tags, ..Listed::with_id("") };
        assert_eq!(convert(listed), snapshot);
    }
}
