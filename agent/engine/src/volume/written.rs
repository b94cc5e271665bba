//! Decides whether a volume holds data: files other than those that an image has put there.
//!
//! Directories, sockets and owners are not data. A check ends at the first file too many, so its cost
//! does not depend on how much was written.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::{fs, io};

use rustix::fs::{Dir, FileType};
use serde::{Deserialize, Serialize};
use shoal_files::{SafeDir, kind};
use shoal_proto::stable_hash;
use shoal_spawn::sync::Modify as _;

use super::Volumes;

/// File with the [`Summary`] of the files from the image. Without it, there were none.
const IMAGE_FILES: &str = "image-files.json";
/// Number of directories above which a volume counts as written. Each needs an inotify watch.
const MAX_DIRS: usize = 4096;
/// Number of entries above which a volume counts as written.
const MAX_ENTRIES: u64 = 100_000;

/// Identifies the files of a tree by their paths, sizes and modification times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Summary {
    files: u64,
    checksum: u64,
}

/// Summarizes the tree at `root`, or returns `None` if it has more than `max_files` files or is too
/// large. Calls `on_dir` before it reads each directory.
fn summarize(
    root: &SafeDir,
    max_files: u64,
    mut on_dir: impl FnMut(&SafeDir) -> io::Result<()>,
) -> io::Result<Option<Summary>> {
    let mut summary = Summary::default();
    let mut pending = vec![PathBuf::new()];
    let (mut dirs, mut entries) = (1, 0);

    while let Some(path) = pending.pop() {
        let dir = root.open_dir_nofollow(&path)?;
        on_dir(&dir)?;
        for entry in Dir::read_from(&dir)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }

            let stat = dir.lstat(name)?;
            let path = path.join(name);
            match kind(&stat) {
                FileType::Directory => {
                    dirs += 1;
                    pending.push(path);
                }
                FileType::RegularFile | FileType::Symlink => {
                    let (size, seconds, nanos) = (stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
                    let hash = stable_hash(format!("{} {size} {seconds} {nanos}", path.display()));
                    summary.files += 1;
                    summary.checksum = summary.checksum.wrapping_add(hash);
                }
                _ => {}
            }

            entries += 1;
            if summary.files > max_files || dirs > MAX_DIRS || entries > MAX_ENTRIES {
                return Ok(None);
            }
        }
    }
    Ok(Some(summary))
}

impl Volumes {
    /// Returns whether a plain volume holds data. Unreadable files count as data.
    pub(crate) fn holds_data(&self, name: &str) -> bool {
        self.holds_data_with(name, |_| Ok(()))
    }

    /// Works like [`Self::holds_data`], and calls `on_dir` before it reads each directory.
    pub(super) fn holds_data_with(
        &self,
        name: &str,
        on_dir: impl FnMut(&SafeDir) -> io::Result<()>,
    ) -> bool {
        let text = fs::read(self.dir(name).join(IMAGE_FILES)).unwrap_or_default();
        let from_image: Summary = serde_json::from_slice(&text).unwrap_or_default();
        let found = SafeDir::from_path(&self.path(name))
            .and_then(|root| summarize(&root, from_image.files, on_dir));
        !found.is_ok_and(|found| found == Some(from_image))
    }

    /// Returns whether a plain volume has no entries, so that an image will fill it.
    pub(crate) fn is_blank(&self, name: &str) -> bool {
        self.device(name).is_none()
            && fs::read_dir(self.path(name)).is_ok_and(|mut entries| entries.next().is_none())
    }

    /// Records that the files of a volume that was blank come from the image of `holder`.
    pub(crate) fn record_image_files(&self, name: &str, holder: &str) {
        let found = SafeDir::from_path(&self.path(name))
            .and_then(|root| summarize(&root, MAX_ENTRIES, |_| Ok(())));
        // Another container may have written some of the files.
        let is_alone = self.dir_holders.get(name).iter().all(|other| other == holder);

        // Without the record, the volume counts as written, which is safe.
        self.forget_image_files(name);
        if let Ok(Some(summary)) = found
            && summary.files > 0
            && is_alone
            && self.write(name, IMAGE_FILES, &summary).is_ok()
        {
            self.examine_again(name);
        }
    }

    pub(super) fn forget_image_files(&self, name: &str) {
        if fs::remove_file(self.dir(name).join(IMAGE_FILES)).is_ok() {
            self.examine_again(name);
        }
    }

    /// Makes [`super::write_watch`] examine a volume again, even if it has counted as written.
    pub(super) fn examine_again(&self, name: &str) {
        self.populated.modify_if(|names| names.insert(name.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;
    use std::path::Path;

    use shoal_proto::v1::Mount;

    use super::*;

    #[test]
    fn only_changes_to_files_are_data() {
        type Change = fn(&Path);
        let cases: [(&str, Change, bool); 8] = [
            ("nothing", |_| {}, false),
            ("directory", |dir| fs::create_dir(dir.join("new")).unwrap(), false),
            ("socket", |dir| drop(UnixListener::bind(dir.join("s")).unwrap()), false),
            ("new file", |dir| fs::write(dir.join("etc/rows"), "").unwrap(), true),
            ("symlink", |dir| symlink("/", dir.join("link")).unwrap(), true),
            ("edit", |dir| fs::write(dir.join("etc/seed"), "22").unwrap(), true),
            ("deletion", |dir| fs::remove_file(dir.join("etc/seed")).unwrap(), true),
            ("rename", |dir| fs::rename(dir.join("etc"), dir.join("old")).unwrap(), true),
        ];
        for (case, change, expected) in cases {
            let dir = tempfile::tempdir().unwrap();
            let volumes = Volumes::open(dir.path().join("v")).unwrap();
            let data = volumes.acquire("data", &Mount::default(), "task").unwrap();
            fs::create_dir(data.join("etc")).unwrap();
            fs::write(data.join("etc/seed"), "1").unwrap();
            volumes.record_image_files("data", "task");

            change(&data);
            assert_eq!(volumes.holds_data("data"), expected, "{case}");
        }
    }

    #[test]
    fn files_are_data_if_another_container_may_have_written_them() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("v")).unwrap();
        let data = volumes.acquire("data", &Mount::default(), "first").unwrap();
        volumes.acquire("data", &Mount::default(), "second").unwrap();
        fs::write(data.join("rows"), "1").unwrap();

        volumes.record_image_files("data", "second");
        assert!(volumes.holds_data("data"));
    }
}
