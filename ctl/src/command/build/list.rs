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

    /// Whether an entry need not be sent.
    ///
    /// # Errors
    /// It is another than was listed: the agent would keep it by the version of that one.
    pub(super) fn has(&self, entry: &Entry) -> io::Result<bool> {
        let ListedFile { path, version, .. } = listed(entry);
        match self.0.get(&path) {
            Some((listed, is_kept)) if *listed == version => Ok(*is_kept),
            Some(_) => {
                Err(io::Error::other("it has changed while the context was sent; build again"))
            }
            None => Ok(false),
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
    }
}
