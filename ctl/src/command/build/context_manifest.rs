//! The context manifest, which lets a remote agent report the files it has cached from earlier
//! builds.

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, SystemTime};

use rustix::fs::FileType;
use shoal_deploy::build::is_cached;
use shoal_files::{Entry, has_reliable_ctime, kind};
use shoal_proto::v1::{CachedFiles, ListedFile};

/// Minimum age for a file's ctime to be trusted. File timestamps are coarse, so two quick changes
/// can share one.
const MIN_CTIME_AGE: Duration = Duration::from_secs(2);

/// Builds a file's manifest entry. Users cannot set the ctime, so an equal version implies equal
/// content, owner and mode.
pub(super) fn manifest_entry(entry: &Entry) -> ListedFile {
    let found = &entry.stat;
    let changed = Duration::from_secs(u64::try_from(found.st_ctime).unwrap_or(0));
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let is_settled = kind(found) == FileType::RegularFile
        && now.saturating_sub(changed) > MIN_CTIME_AGE
        && has_reliable_ctime(&*entry.dir).unwrap_or(false);
    let version = || {
        let (modified, changed, nanos) = (found.st_mtime, found.st_ctime, found.st_ctime_nsec);
        format!("{} {} {modified} {changed}.{nanos}", inode(entry), found.st_size).into_bytes()
    };
    ListedFile {
        path: entry.path.as_os_str().as_bytes().to_vec(),
        version: is_settled.then(version).unwrap_or_default(),
        is_dir: kind(found) == FileType::Directory,
    }
}

/// Returns the device and inode numbers that prefix a version.
fn inode(entry: &Entry) -> String {
    format!("{:?}", (entry.stat.st_dev, entry.stat.st_ino))
}

/// Maps the path of each versioned file to its version and whether the agent has it cached.
pub(super) struct CachedVersions(HashMap<Vec<u8>, (Vec<u8>, bool)>);

impl CachedVersions {
    pub(super) fn new(list: &[ListedFile], response: &CachedFiles) -> Self {
        // Send all hard links of a file together, or the agent would create separate files.
        let missing = list.iter().enumerate().filter(|(number, _)| !is_cached(response, *number));
        let missing: HashSet<_> = missing.map(|(_, file)| &file.version).collect();
        let known = list.iter().filter(|file| !file.version.is_empty()).map(|file| {
            (file.path.clone(), (file.version.clone(), !missing.contains(&file.version)))
        });
        Self(known.collect())
    }

    /// Returns whether the agent has `entry` cached. A file modified since it was listed may be
    /// built in either state, which is safe because that version never recurs.
    ///
    /// # Errors
    ///
    /// Returns an error if a different inode is now at the path. The agent would cache it under the
    /// version of the original, which could be moved back with its directory.
    pub(super) fn has(&self, entry: &Entry) -> io::Result<bool> {
        match self.0.get(entry.path.as_os_str().as_bytes()) {
            Some((_, true)) if kind(&entry.stat) == FileType::RegularFile => Ok(true),
            Some((version, _)) if !version.starts_with(inode(entry).as_bytes()) => {
                Err(io::Error::other(
                    "the file was replaced while the context was being uploaded; retry the build",
                ))
            }
            Some(_) | None => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_files::{SafeDir, Walk};

    use super::*;

    #[test]
    fn rejects_file_replaced_after_listing() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "").unwrap();
        let entry = Walk::new(&SafeDir::from_path(dir.path()).unwrap()).next().unwrap().unwrap();
        let has = |file| CachedVersions::new(&[file], &CachedFiles::default()).has(&entry);
        assert!(!has(manifest_entry(&entry)).unwrap());
        assert!(
            has(ListedFile { version: b"another".to_vec(), ..manifest_entry(&entry) }).is_err()
        );
        let older = format!("{} 0 0 0.0", inode(&entry)).into_bytes();
        assert!(!has(ListedFile { version: older, ..manifest_entry(&entry) }).unwrap());
    }
}
