//! Writes what was beside a compose file for a task: it is the task's own, and nobody has it yet.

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

/// Makes the tree at a path, in the place of what an attempt before has left there.
pub(super) fn write(tree: &FileTree, at: &Path, range: Option<IdRange>) -> io::Result<()> {
    match fs::symlink_metadata(at) {
        Ok(found) if found.is_dir() => remove_tree(at)?,
        Ok(_) => remove_file(at)?,
        Err(_) => {}
    }
    if let Some(folder) = at.parent() {
        DirBuilder::new().recursive(true).mode(0o711).create(folder)?;
    }
    // Nothing is written by way of a link: those are made when all else is there. Folders get their rights and
    // times last.
    let is_link = |entry: &&FileEntry| matches!(entry.content, Some(Content::Link(_)));
    let (links, others): (Vec<_>, Vec<_>) = tree.entries.iter().partition(is_link);
    for entry in &others {
        let path = place(at, entry)?;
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
        let path = place(at, entry)?;
        symlink(OsStr::from_bytes(target), &path)?;
        own(&path, entry, range)?;
    }
    for entry in others.iter().rev() {
        let path = place(at, entry)?;
        own(&path, entry, range)?;
        let modified = entry.modified_at.as_ref().map(system_time);
        modified.map_or(Ok(()), |at| File::open(&path)?.set_modified(at))?;
        fs::set_permissions(&path, Permissions::from_mode(entry.mode & 0o7777))?;
    }
    Ok(())
}

/// No path leads out of the tree.
fn place(at: &Path, entry: &FileEntry) -> io::Result<PathBuf> {
    let path = Path::new(OsStr::from_bytes(&entry.path));
    match path.components().all(|part| matches!(part, Component::Normal(_))) {
        // `join` would add a slash, which a file's path can't have.
        true if entry.path.is_empty() => Ok(at.to_owned()),
        true => Ok(at.join(path)),
        false => Err(io::Error::new(io::ErrorKind::InvalidData, "a path leads out of the files")),
    }
}

/// As the host has them, so the container: the numbers are its own. One that it lacks is its root's.
fn own(path: &Path, entry: &FileEntry, range: Option<IdRange>) -> io::Result<()> {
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
    fn a_tree_is_written_as_it_was() {
        let folder = tempfile::tempdir().unwrap();
        let at = folder.path().join("task/0");
        let data = |text: &str| Some(Content::Data(text.into()));
        let entries = vec![
            entry("", 0o755, None),
            entry("a", 0o777, Some(Content::Link(b"b".to_vec()))),
            entry("b", 0o555, None),
            entry("b/run", 0o750, data("#!/bin/sh\n")),
        ];
        let tree = FileTree { entries };
        // The second time there is something already.
        for _ in 0..2 {
            write(&tree, &at, None).unwrap();
        }
        let run = fs::metadata(at.join("a/run")).unwrap();
        assert_eq!((run.mode() & 0o7777, run.mtime()), (0o750, 1_000_000));
        let inner = fs::metadata(at.join("b")).unwrap();
        assert_eq!((inner.mode() & 0o7777, inner.mtime()), (0o555, 1_000_000));
        let single = FileTree { entries: vec![entry("", 0o644, data("x"))] };
        write(&single, &at, None).unwrap();
        assert_eq!(fs::read_to_string(&at).unwrap(), "x");
    }

    #[test]
    fn what_a_container_has_left_may_be_of_any_depth() {
        use rustix::fs::{Mode, OFlags, mkdirat, openat};
        let folder = tempfile::tempdir().unwrap();
        let (at, tree) =
            (folder.path().join("t"), FileTree { entries: vec![entry("", 0o755, None)] });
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
    fn no_path_leads_out_of_a_tree() {
        let folder = tempfile::tempdir().unwrap();
        for path in ["../x", "/x", "a/../../x"] {
            let tree = FileTree { entries: vec![entry("", 0o755, None), entry(path, 0o644, None)] };
            assert!(write(&tree, &folder.path().join("t"), None).is_err(), "{path}");
        }
    }
}
