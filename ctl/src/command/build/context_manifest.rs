//! A folder's list, by which an agent on another host tells what it has of it from earlier builds.

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, SystemTime};

use rustix::fs::FileType;
use shoal_files::{Entry, kind, tells_changes};
use shoal_proto::v1::{KeptFiles, ListedFile};

/// A change soon after another may have the same time: the kernel's clock for files goes by ticks.
const RECENT: Duration = Duration::from_secs(2);

/// What the list says of an entry. No user can set the time of a change, so a file with the same version has the same
/// content, owner and rights.
pub(super) fn listed(entry: &Entry) -> ListedFile {
    let found = &entry.found;
    let changed = Duration::from_secs(u64::try_from(found.st_ctime).unwrap_or(0));
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let is_settled = kind(found) == FileType::RegularFile
        && now.saturating_sub(changed) > RECENT
        && tells_changes(&*entry.folder).unwrap_or(false);
    let version = || {
        let (modified, changed, nanos) = (found.st_mtime, found.st_ctime, found.st_ctime_nsec);
        format!("{} {} {modified} {changed}.{nanos}", inode(entry), found.st_size).into_bytes()
    };
    ListedFile {
        path: entry.path.as_os_str().as_bytes().to_vec(),
        version: is_settled.then(version).unwrap_or_default(),
        is_folder: kind(found) == FileType::Directory,
    }
}

/// What a version begins with.
fn inode(entry: &Entry) -> String {
    format!("{:?}", (entry.found.st_dev, entry.found.st_ino))
}

/// The files that were listed with a version, by their paths: that, and whether the agent has them.
pub(super) struct Kept(HashMap<Vec<u8>, (Vec<u8>, bool)>);

impl Kept {
    pub(super) fn of(list: &[ListedFile], answer: &KeptFiles) -> Self {
        let is_kept = |number: usize| {
            answer.bits.get(number / 8).is_some_and(|bits| bits & (1 << (number % 8)) != 0)
        };
        // All names of a file go together, or they would be several files there.
        let missing = list.iter().enumerate().filter(|(number, _)| !is_kept(*number));
        let missing: HashSet<_> = missing.map(|(_, file)| &file.version).collect();
        let known = list.iter().filter(|file| !file.version.is_empty()).map(|file| {
            (file.path.clone(), (file.version.clone(), !missing.contains(&file.version)))
        });
        Self(known.collect())
    }

    /// Whether an entry need not be sent. What was written to since it was listed is built as it was then or as it is now:
    /// it never has that version again.
    ///
    /// # Errors
    /// Another file is in its place: the agent would keep it by the version of one that may come back with its folder.
    pub(super) fn has(&self, entry: &Entry) -> io::Result<bool> {
        match self.0.get(entry.path.as_os_str().as_bytes()) {
            Some((_, true)) if kind(&entry.found) == FileType::RegularFile => Ok(true),
            Some((version, _)) if !version.starts_with(inode(entry).as_bytes()) => {
                Err(io::Error::other("it was replaced while the context was sent; build again"))
            }
            Some(_) | None => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_files::{Folder, Walk};

    use super::*;

    #[test]
    fn nothing_is_sent_in_the_place_of_what_was_listed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "").unwrap();
        let entry = Walk::new(&Folder::at(dir.path()).unwrap()).next().unwrap().unwrap();
        let has = |file| Kept::of(&[file], &KeptFiles::default()).has(&entry);
        assert!(!has(listed(&entry)).unwrap());
        assert!(has(ListedFile { version: b"another".to_vec(), ..listed(&entry) }).is_err());
        let older = format!("{} 0 0 0.0", inode(&entry)).into_bytes();
        assert!(!has(ListedFile { version: older, ..listed(&entry) }).unwrap());
    }
}
