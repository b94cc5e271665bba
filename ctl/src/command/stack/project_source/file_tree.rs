//! Reads a file or directory tree into memory so that it can be copied to the nodes.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{Dir, FileType, Stat, fstat};
use shoal_deploy::{MAX_TREE_SIZE, TREE_ENTRY_OVERHEAD, TreeError};
use shoal_files::{SafeDir, kind, regular_at};
use shoal_proto::Timestamp;
use shoal_proto::v1::file_entry::Content;
use shoal_proto::v1::{FileEntry, FileTree};

use crate::host::untrusted_path::ResolvedPath;

/// Reads a file or directory, preserving the symlinks inside it.
///
/// A container may modify the directory concurrently. Symlinks swapped in are never followed, and
/// devices are never opened.
pub(super) fn read(found: &ResolvedPath) -> Result<FileTree, TreeError> {
    let mut reader = Reader { entries: Vec::new(), remaining: MAX_TREE_SIZE };
    let failed = |error: io::Error| unreadable(&found.real, &error);
    let itself = found.fd_path().map_err(failed)?;
    match SafeDir::from_path(&itself) {
        Ok(dir) => reader.add_dir(&dir, &found.real, Path::new(""))?,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            reader.add_file(regular_at(&itself), &found.real, Path::new(""))?;
        }
        Err(error) => return Err(failed(error)),
    }
    Ok(FileTree { entries: reader.entries })
}

fn unreadable(path: &Path, error: &io::Error) -> TreeError {
    TreeError::Unreadable { why: format!("cannot read {}: {error}", path.display()) }
}

struct Reader {
    entries: Vec<FileEntry>,
    /// Remaining size budget in bytes.
    remaining: usize,
}

impl Reader {
    /// Adds a directory recursively. `name` is its path within the tree.
    fn add_dir(&mut self, dir: &SafeDir, path: &Path, name: &Path) -> Result<(), TreeError> {
        let failed = |error: io::Error| unreadable(path, &error);
        self.push(&dir.stat().map_err(failed)?, name, None)?;
        let mut names = Vec::new();
        for entry in Dir::read_from(dir).map_err(|error| failed(error.into()))? {
            let entry = entry.map_err(|error| failed(error.into()))?;
            let file_name = OsStr::from_bytes(entry.file_name().to_bytes());
            if file_name != "." && file_name != ".." {
                names.push(file_name.to_owned());
            }
        }
        // Sort so that the tree does not depend on directory order.
        names.sort();
        names.iter().try_for_each(|file_name| {
            self.add(dir, file_name, &path.join(file_name), &name.join(file_name))
        })
    }

    /// Adds the entry `file_name` of `dir`. `path` is for messages, and `name` is its path within
    /// the tree.
    fn add(
        &mut self,
        dir: &SafeDir,
        file_name: &OsStr,
        path: &Path,
        name: &Path,
    ) -> Result<(), TreeError> {
        let failed = |error: io::Error| unreadable(path, &error);
        let found = dir.lstat(file_name).map_err(failed)?;
        match kind(&found) {
            FileType::Directory => {
                let inner = dir.open_dir_nofollow(Path::new(file_name)).map_err(failed)?;
                self.add_dir(&inner, path, name)
            }
            FileType::Symlink => {
                let target = dir.read_link(file_name).map_err(failed)?;
                let target = target.as_os_str().as_bytes().to_vec();
                self.push(&found, name, Some(Content::Link(target)))
            }
            _ => self.add_file(dir.open_file_checked(file_name), path, name),
        }
    }

    /// Adds an opened file. `Ok(None)` means that it is not a regular file.
    fn add_file(
        &mut self,
        opened: io::Result<Option<File>>,
        path: &Path,
        name: &Path,
    ) -> Result<(), TreeError> {
        let failed = |error: io::Error| unreadable(path, &error);
        let special = || TreeError::Special { special: path.display().to_string() };
        let file = opened.map_err(failed)?.ok_or_else(special)?;
        let found = fstat(&file).map_err(|error| failed(error.into()))?;
        if u64::try_from(found.st_size).unwrap_or(0) > self.remaining as u64 {
            return Err(TreeError::TooLarge);
        }
        let mut data = Vec::new();
        // The file may grow while it is being read.
        file.take(self.remaining as u64 + 1).read_to_end(&mut data).map_err(failed)?;
        self.push(&found, name, Some(Content::Data(data)))
    }

    /// Appends an entry and deducts its size from the budget. `content` is `None` for a directory.
    #[allow(clippy::unnecessary_cast)] // the field types vary by architecture
    fn push(
        &mut self,
        found: &Stat,
        name: &Path,
        content: Option<Content>,
    ) -> Result<(), TreeError> {
        let size = match &content {
            Some(Content::Data(bytes) | Content::Link(bytes)) => bytes.len(),
            None => 0,
        };
        let name_size = name.as_os_str().len();
        self.remaining = self
            .remaining
            .checked_sub(size + name_size + TREE_ENTRY_OVERHEAD)
            .ok_or(TreeError::TooLarge)?;

        let modified_at =
            Timestamp { seconds: found.st_mtime as i64, nanos: found.st_mtime_nsec as i32 };
        self.entries.push(FileEntry {
            path: name.as_os_str().as_bytes().to_vec(),
            mode: shoal_files::platform::mode_bits(found),
            uid: found.st_uid,
            gid: found.st_gid,
            modified_at: Some(modified_at),
            content,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::time::{Duration, UNIX_EPOCH};

    use shoal_deploy::tree_digest;

    use super::*;
    use crate::host::untrusted_path::{ResolveMode, UntrustedDirs};

    fn read(path: &Path) -> Result<FileTree, TreeError> {
        super::read(&UntrustedDirs::default().resolve(path, ResolveMode::Follow).unwrap())
    }

    #[test]
    fn digest_depends_on_content_not_timestamps() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("b")).unwrap();
        fs::write(path("b/one"), "1").unwrap();
        symlink("/etc/passwd", path("a")).unwrap();
        let tree = read(dir.path()).unwrap();
        let names = tree.entries.iter().map(|entry| String::from_utf8_lossy(&entry.path));
        assert_eq!(names.collect::<Vec<_>>(), ["", "a", "b", "b/one"]);
        assert_eq!(tree.entries[1].content, Some(Content::Link(b"/etc/passwd".to_vec())));
        let file = File::options().write(true).open(path("b/one")).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(1)).unwrap();
        assert_eq!(
            tree_digest(&read(dir.path()).unwrap()),
            tree_digest(&tree),
            "a new mtime must not change the digest"
        );
        fs::write(path("b/one"), "2").unwrap();
        assert_ne!(
            tree_digest(&read(dir.path()).unwrap()),
            tree_digest(&tree),
            "new data must change the digest"
        );
    }

    #[test]
    fn rejects_oversized_trees_and_special_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("most"), vec![0; MAX_TREE_SIZE - TREE_ENTRY_OVERHEAD]).unwrap();
        assert!(read(&path("most")).is_ok());
        assert_eq!(read(dir.path()), Err(TreeError::TooLarge));
        fs::remove_file(path("most")).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
        assert!(matches!(read(dir.path()), Err(TreeError::Special { .. })));
    }

    #[test]
    fn symlink_swap_cannot_expose_outside_files() {
        use std::sync::atomic::{AtomicBool, Ordering};

        use rustix::fs::{CWD, RenameFlags, renameat_with};

        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        for dir in ["app/sub", "outside"] {
            fs::create_dir_all(at(dir)).unwrap();
            fs::write(at(dir).join("file"), dir).unwrap();
        }
        symlink(at("outside"), at("link")).unwrap();
        let (sub, link) = (at("app/sub"), at("link"));
        let (is_over, mut shown) = (AtomicBool::new(false), 0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    renameat_with(CWD, &sub, CWD, &link, RenameFlags::EXCHANGE).unwrap();
                }
            });
            for _ in 0..5000 {
                // The read may fail when it hits the symlink.
                let entries = read(&at("app")).map_or(Vec::new(), |tree| tree.entries);
                let outside = Some(Content::Data(b"outside".to_vec()));
                shown += entries.iter().filter(|entry| entry.content == outside).count();
            }
            is_over.store(true, Ordering::Relaxed);
        });
        assert_eq!(shown, 0);
    }
}
