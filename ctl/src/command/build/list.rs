//! A folder's list, by which an agent on another host tells what it has of it from earlier builds.

use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, SystemTime};

use rustix::fs::FileType;
use shoal_files::{Entry, kind};
use shoal_proto::v1::{KeptFiles, ListedFile};

/// A change soon after another may have the same time: the kernel's clock for files goes by ticks.
const RECENT: Duration = Duration::from_secs(2);

/// What the list says of an entry. No user can set the time of a change, so a file with the same version has the same
/// content, owner and rights.
pub(super) fn listed(entry: &Entry) -> ListedFile {
    let found = &entry.found;
    let changed = Duration::from_secs(u64::try_from(found.st_ctime).unwrap_or(0));
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let is_settled = kind(found) == FileType::RegularFile && now.saturating_sub(changed) > RECENT;
    let version = || {
        let (modified, changed) = (found.st_mtime, found.st_ctime);
        let (file, nanos) = ((found.st_dev, found.st_ino), found.st_ctime_nsec);
        format!("{file:?} {} {modified} {changed}.{nanos}", found.st_size).into_bytes()
    };
    ListedFile {
        path: entry.path.as_os_str().as_bytes().to_vec(),
        version: is_settled.then(version).unwrap_or_default(),
        is_folder: kind(found) == FileType::Directory,
    }
}

/// The files that need not be sent, by path and version.
pub(super) struct Kept(HashSet<(Vec<u8>, Vec<u8>)>);

impl Kept {
    pub(super) fn of(list: Vec<ListedFile>, answer: &KeptFiles) -> Self {
        let is_kept = |number: usize| {
            answer.bits.get(number / 8).is_some_and(|bits| bits & (1 << (number % 8)) != 0)
        };
        let (kept, missing): (Vec<_>, Vec<_>) =
            list.into_iter().enumerate().partition(|(number, _)| is_kept(*number));
        // All names of a file go together, or they would be several files there.
        let missing: HashSet<_> = missing.into_iter().map(|(_, file)| file.version).collect();
        let kept = kept.into_iter().filter(|(_, file)| !missing.contains(&file.version));
        Self(kept.map(|(_, file)| (file.path, file.version)).collect())
    }

    /// Not so when it has changed since it was listed.
    pub(super) fn has(&self, entry: &Entry) -> bool {
        let ListedFile { path, version, .. } = listed(entry);
        !version.is_empty() && self.0.contains(&(path, version))
    }
}
