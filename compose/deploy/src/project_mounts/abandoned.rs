//! Finds the data that a fresh checkout on the same node leaves behind.
//!
//! The leader sees only paths, which are the same if a project directory has moved with its data.
//! It decides what follows from the findings.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::SystemTime;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::SourceMount;

use super::Cluster;
use super::changes::MountChanges;
use crate::ProjectSource;

/// Returns the host paths that services write to, and whose data the `delivered` paths lack.
pub(super) fn abandoned_paths(
    source: &impl ProjectSource,
    cluster: &Cluster<'_>,
    changes: &MountChanges,
    delivered: &[SourceMount],
) -> Vec<String> {
    let Some(home) = cluster.project_node.as_ref().filter(|_| !cluster.relocates) else {
        return Vec::new();
    };

    let mut abandoned = BTreeSet::new();
    for old in cluster.previous.iter().filter(|old| !old.read_only) {
        let mut records = cluster.volumes.iter();
        let record =
            records.find(|record| record.name == old.host_path && record.node_id == home.id);
        let successor = delivered.iter().find(|new| {
            new.service == old.service && new.target == old.target && !new.host_path.is_empty()
        });
        let Some((record, new)) = record.zip(successor) else { continue };

        let is_abandoned = if changes.is_replaced(old) {
            // The earlier path no longer has the data, so there is nothing to compare with.
            let is_missing = source.is_dir(&new.host_path).is_err();
            let has_moved = new.host_path != old.host_path;
            source.is_empty_dir(&new.host_path) || (has_moved && is_missing)
        } else if new.host_path == old.host_path {
            false
        } else {
            let mounted_at = record.meta.and_then(|meta| meta.created_at).unwrap_or_default();
            lacks_data(source, &new.host_path, &old.host_path, system_time(&mounted_at))
        };
        if is_abandoned {
            abandoned.insert(old.host_path.clone());
        }
    }
    abandoned.into_iter().collect()
}

/// Returns whether `path` lacks the data of `earlier`, which tasks have had since `mounted_at`.
fn lacks_data(
    source: &impl ProjectSource,
    path: &str,
    earlier: &str,
    mounted_at: SystemTime,
) -> bool {
    let is_missing =
        |path: &str| source.is_dir(path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    if is_missing(path) || source.is_empty_dir(path) {
        return !source.is_empty_dir(earlier);
    }

    // Files that differ between two releases are not data, unless they changed while mounted.
    !is_missing(earlier) && source.lacks_writes(path, earlier, mounted_at)
}
