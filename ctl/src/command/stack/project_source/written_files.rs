//! Compares a writable project path with the same path in an earlier checkout. Reads only metadata.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

/// Names of the files that keep an empty directory in a repository.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];

/// Returns whether `path` is a readable directory that has at most placeholders.
pub(super) fn is_empty_dir(path: &Path) -> bool {
    let is_placeholder = |entry: io::Result<fs::DirEntry>| {
        entry.is_ok_and(|entry| PLACEHOLDERS.iter().any(|name| entry.file_name() == *name))
    };
    fs::read_dir(path).is_ok_and(|mut entries| entries.all(is_placeholder))
}

/// Returns whether `path` lacks a regular file that was written at or below `earlier` after `time`,
/// or has another version of it. Symlinks below `earlier` are not followed.
pub(super) fn lacks_writes(path: &Path, earlier: &Path, time: SystemTime) -> io::Result<bool> {
    let mut pending = vec![(path.to_owned(), earlier.to_owned(), fs::metadata(earlier)?)];
    while let Some((new_path, old_path, old)) = pending.pop() {
        let new = fs::metadata(&new_path).ok();
        if new.as_ref().is_some_and(|new| is_same(new, &old)) {
            continue;
        }

        if old.is_dir() {
            for entry in fs::read_dir(old_path)? {
                let entry = entry?;
                pending.push((new_path.join(entry.file_name()), entry.path(), entry.metadata()?));
            }
        } else if old.is_file() && old.modified()? > time {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether both are one file or directory, or are copies by the quick check of `rsync`.
fn is_same(new: &Metadata, old: &Metadata) -> bool {
    let is_identical = (new.dev(), new.ino()) == (old.dev(), old.ino());
    let is_copy = old.is_file() && new.len() == old.len() && new.mtime() == old.mtime();
    is_identical || is_copy
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    /// Creates a directory with a file for each name and modification time.
    fn directory(files: &[(&str, u64)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, seconds) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            File::create(path).unwrap().set_modified(at(*seconds)).unwrap();
        }
        root
    }

    #[test]
    fn only_files_that_were_written_while_mounted_can_be_lacking() {
        let earlier = directory(&[("index.php", 10), ("uploads/photo", 30)]);
        for (files, expected) in [
            (&[("index.php", 40)][..], true),
            (&[("uploads/photo", 25)], true),
            (&[("uploads/photo", 40)], true),
            (&[("index.php", 40), ("uploads/photo", 30)], false),
        ] {
            let found = lacks_writes(directory(files).path(), earlier.path(), at(20));
            assert_eq!(found.unwrap(), expected, "{files:?}");
        }
    }

    #[test]
    fn placeholder_is_not_data() {
        assert!(is_empty_dir(directory(&[(".gitkeep", 0)]).path()));
        assert!(!is_empty_dir(directory(&[(".gitkeep", 0), (".env", 0)]).path()));
    }
}
