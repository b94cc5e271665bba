//! Deletes the files of request logs that are too old or do not fit.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::stored_services;

/// How long a file is kept after its last line. The usage history is as long.
pub(super) const MAX_AGE: Duration = Duration::from_secs(30 * 24 * 3600);

struct StoredFile {
    service: String,
    path: PathBuf,
    bytes: u64,
    modified: SystemTime,
}

/// Deletes the files of the `discarded` services, the files that are too old, and the oldest files
/// beyond `max_bytes`. Returns the IDs of the affected services.
pub(super) fn evict(
    root: &Path,
    discarded: &BTreeSet<String>,
    now: SystemTime,
    max_bytes: u64,
) -> BTreeSet<String> {
    let mut files = list(root);
    files.sort_by_key(|file| Reverse(file.modified));

    let mut changed = discarded.clone();
    let mut newer_bytes = 0;
    for file in files {
        let is_expired = now.duration_since(file.modified).is_ok_and(|age| age > MAX_AGE);
        let is_wanted = !is_expired && !discarded.contains(&file.service);
        if is_wanted {
            newer_bytes += file.bytes;
        }
        if !is_wanted || newer_bytes > max_bytes {
            // The next eviction retries.
            let _ = fs::remove_file(&file.path);
            changed.insert(file.service);
        }
    }

    for service in &changed {
        // This fails unless the directory is empty.
        let _ = fs::remove_dir(root.join(service));
    }
    changed
}

fn list(root: &Path) -> Vec<StoredFile> {
    let mut files = Vec::new();
    for service in stored_services(root) {
        for entry in fs::read_dir(root.join(&service)).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            files.push(StoredFile {
                service: service.clone(),
                path: entry.path(),
                bytes: metadata.len(),
                modified: metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH),
            });
        }
    }
    files
}
