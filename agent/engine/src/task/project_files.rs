//! Writes a task's private copy of its Compose project files, before any container can access it.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use shoal_files::{remove_file, remove_tree};
use shoal_proto::api::time::system_time;
use shoal_proto::v1::file_entry::Content;
use shoal_proto::v1::{FileEntry, FileTree};
use shoal_runtime::IdRange;

/// Writes the tree at `at`, replacing anything left by an earlier attempt.
pub(super) fn write(tree: &FileTree, at: &Path, range: Option<IdRange>) -> io::Result<()> {
    check_structure(tree)?;
    match fs::symlink_metadata(at) {
        Ok(found) if found.is_dir() => remove_tree(at)?,
        Ok(_) => remove_file(at)?,
        Err(_) => {}
    }
    if let Some(dir) = at.parent() {
        DirBuilder::new().recursive(true).mode(0o711).create(dir)?;
    }
    // Create symlinks after all other entries, so that nothing is written through one. Set
    // directory modes and times last.
    let is_link = |entry: &&FileEntry| matches!(entry.content, Some(Content::Link(_)));
    let (links, others): (Vec<_>, Vec<_>) = tree.entries.iter().partition(is_link);
    for entry in &others {
        let path = entry_path(at, entry)?;
        match &entry.content {
            Some(Content::Data(data)) => {
                let mut options = OpenOptions::new();
                let mut file = options.write(true).create_new(true).mode(0o600).open(&path)?;
                file.write_all(data)?;
            }
            _ => DirBuilder::new().mode(0o700).create(&path)?,
        }
    }
    for entry in links {
        let Some(Content::Link(target)) = &entry.content else { continue };
        let path = entry_path(at, entry)?;
        symlink(OsStr::from_bytes(target), &path)?;
        set_owner(&path, entry, range)?;
    }
    for entry in others.iter().rev() {
        let path = entry_path(at, entry)?;
        set_owner(&path, entry, range)?;
        let modified = entry.modified_at.as_ref().map(system_time);
        if let Some(time) = modified {
            File::open(&path)?.set_modified(time)?;
        }
        fs::set_permissions(&path, Permissions::from_mode(entry.mode & 0o7777))?;
    }
    Ok(())
}

/// Rejects a tree that is a symlink or has an entry below one. Either would reach the host's files.
fn check_structure(tree: &FileTree) -> io::Result<()> {
    let mut dirs = BTreeSet::new();
    for entry in &tree.entries {
        let path = Path::new(OsStr::from_bytes(&entry.path));
        let is_link = matches!(entry.content, Some(Content::Link(_)));
        let is_valid = match path.parent() {
            Some(parent) => dirs.contains(parent),
            // The root of the tree.
            None => !is_link,
        };
        if !is_valid {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "an entry has no parent directory",
            ));
        }
        if entry.content.is_none() {
            dirs.insert(path);
        }
    }
    Ok(())
}

/// Returns an entry's path under `at`, rejecting path traversal.
fn entry_path(at: &Path, entry: &FileEntry) -> io::Result<PathBuf> {
    let path = Path::new(OsStr::from_bytes(&entry.path));
    match path.components().all(|part| matches!(part, Component::Normal(_))) {
        // `join` would add a trailing slash, which is invalid for a file.
        true if entry.path.is_empty() => Ok(at.to_owned()),
        true => Ok(at.join(path)),
        false => {
            Err(io::Error::new(io::ErrorKind::InvalidData, "a path escapes the project directory"))
        }
    }
}

/// Sets an entry's owner so that the container sees the original IDs. IDs outside its user
/// namespace map to its root.
fn set_owner(path: &Path, entry: &FileEntry, range: Option<IdRange>) -> io::Result<()> {
    let (uid, gid) = match range {
        None => (entry.uid, entry.gid),
        Some(IdRange { uid, gid, count }) => {
            let within = |id: u32| if id < count { id } else { 0 };
            (uid.saturating_add(within(entry.uid)), gid.saturating_add(within(entry.gid)))
        }
    };
    lchown(path, Some(uid), Some(gid))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use shoal_proto::Timestamp;

    use super::*;

    fn entry(path: &str, mode: u32, content: Option<Content>) -> FileEntry {
        FileEntry {
            path: path.into(),
            mode,
            uid: nix::unistd::geteuid().as_raw(),
            gid: nix::unistd::getegid().as_raw(),
            modified_at: Some(Timestamp { seconds: 1_000_000, nanos: 0 }),
            content,
        }
    }

    #[test]
    fn preserves_modes_times_and_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path().join("task/0");
        let data = |text: &str| Some(Content::Data(text.into()));
        let entries = vec![
            entry("", 0o755, None),
            entry("a", 0o777, Some(Content::Link(b"b".to_vec()))),
            entry("b", 0o711, None),
            entry("b/run", 0o750, data("#!/bin/sh\n")),
        ];
        let tree = FileTree { entries };
        // The second write replaces the first.
        for _ in 0..2 {
            write(&tree, &at, None).unwrap();
        }
        let run = fs::metadata(at.join("a/run")).unwrap();
        assert_eq!((run.mode() & 0o7777, run.mtime()), (0o750, 1_000_000));
        let inner = fs::metadata(at.join("b")).unwrap();
        assert_eq!((inner.mode() & 0o7777, inner.mtime()), (0o711, 1_000_000));
        let single = FileTree { entries: vec![entry("", 0o644, data("x"))] };
        write(&single, &at, None).unwrap();
        assert_eq!(fs::read_to_string(&at).unwrap(), "x");
    }

    #[test]
    fn replaces_arbitrarily_deep_tree() {
        use rustix::fs::{Mode, OFlags, mkdirat, openat};
        let dir = tempfile::tempdir().unwrap();
        let (at, tree) = (dir.path().join("t"), FileTree { entries: vec![entry("", 0o755, None)] });
        write(&tree, &at, None).unwrap();
        let mut deepest = std::os::fd::OwnedFd::from(File::open(&at).unwrap());
        for _ in 0..30_000 {
            mkdirat(&deepest, "d", Mode::RWXU).unwrap();
            deepest = openat(&deepest, "d", OFlags::DIRECTORY, Mode::empty()).unwrap();
        }
        drop(deepest);
        write(&tree, &at, None).unwrap();
        assert_eq!(fs::read_dir(&at).unwrap().count(), 0);
    }

    #[test]
    fn rejects_symlink_as_root_or_parent() {
        let dir = tempfile::tempdir().unwrap();
        let link = |path| entry(path, 0o777, Some(Content::Link(b"..".to_vec())));
        for entries in [vec![link("")], vec![entry("", 0o755, None), link("a"), link("a/b")]] {
            assert!(write(&FileTree { entries }, &dir.path().join("t"), None).is_err());
        }
    }

    #[test]
    fn rejects_path_traversal() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["../x", "/x", "a/../../x"] {
            let tree = FileTree { entries: vec![entry("", 0o755, None), entry(path, 0o644, None)] };
            assert!(write(&tree, &dir.path().join("t"), None).is_err(), "{path}");
        }
    }
}
