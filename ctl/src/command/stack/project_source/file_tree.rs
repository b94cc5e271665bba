//! Reads a file or directory tree into memory so that it can be copied to the nodes.

use shoal_deploy::{MAX_TREE_SIZE, TREE_ENTRY_OVERHEAD, TreeError};
use shoal_files::small_tree::{self, Limit, ReadError};
use shoal_proto::Timestamp;
use shoal_proto::v1::file_entry::Content;
use shoal_proto::v1::{FileEntry, FileTree};

use crate::host::untrusted_path::ResolvedPath;

/// Reads a file or directory, preserving the symlinks inside it.
pub(super) fn read(found: &ResolvedPath) -> Result<FileTree, TreeError> {
    let limit = Limit { bytes: MAX_TREE_SIZE, entry_overhead: TREE_ENTRY_OVERHEAD };
    let unreadable = |source| ReadError::Unreadable { path: found.real.clone(), source };
    let opened = found.fd_path().map_err(unreadable);
    match opened.and_then(|opened| small_tree::read(&opened, &found.real, limit)) {
        Ok(entries) => Ok(FileTree { entries: entries.into_iter().map(file_entry).collect() }),
        Err(ReadError::TooLarge) => Err(TreeError::TooLarge),
        Err(ReadError::Special(path)) => {
            Err(TreeError::Special { special: path.display().to_string() })
        }
        Err(error) => Err(TreeError::Unreadable { why: error.to_string() }),
    }
}

fn file_entry(entry: small_tree::Entry) -> FileEntry {
    let small_tree::Entry { path, mode, uid, gid, modified_at: (seconds, nanos), content } = entry;
    let content = match content {
        small_tree::Content::Dir => None,
        small_tree::Content::Data(data) => Some(Content::Data(data)),
        small_tree::Content::Link(target) => Some(Content::Link(target)),
    };
    FileEntry { path, mode, uid, gid, modified_at: Some(Timestamp { seconds, nanos }), content }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::symlink;
    use std::path::Path;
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
