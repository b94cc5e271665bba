//! Atomic file replacement for the state of agents and managers, in directories that they own.
//!
//! Data is written to a sibling with the extension `.partial` and renamed into place, so callers
//! must serialize writes to one path. Unless a function says otherwise, files get mode 0600 and
//! survive a power failure.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Extension of the temporary files that a crash can leave behind.
pub const PARTIAL_EXTENSION: &str = "partial";

/// An I/O error with the path that caused it.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct FileError {
    path: PathBuf,
    source: io::Error,
}

fn error(path: &Path) -> impl FnOnce(io::Error) -> FileError + '_ {
    move |source| FileError { path: path.to_owned(), source }
}

/// Returns the file's contents, or `None` if it does not exist.
///
/// # Errors
///
/// Fails if the file exists but cannot be read as UTF-8.
pub fn read(path: &Path) -> Result<Option<String>, FileError> {
    match fs::read_to_string(path) {
        Err(source) if source.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(error(path)),
    }
}

/// Writes a file atomically and durably, creating its directory if necessary.
///
/// # Errors
///
/// Returns an error if the directory cannot be created or the file cannot be written. An existing
/// file is then kept.
pub fn write(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), FileError> {
    create_dir(parent(path))
        .and_then(|()| replace(path, |file| file.write_all(contents.as_ref())))
        .map_err(error(path))
}

/// Atomically replaces `path` with the output of `fill`. Both the file and its directory are
/// fsynced, so that the rename survives a crash.
///
/// # Errors
///
/// Returns an error if the file cannot be written or its directory is missing. An existing file is
/// then kept.
pub fn replace(path: &Path, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    write_and_rename(path, |partial| {
        ignore_missing(fs::remove_file(partial))?;
        write_new(partial, fill)
    })?;
    sync_dir(parent(path))
}

/// Replaces the file at `path` without calling fsync. The file's mode follows the umask.
///
/// A process crash leaves the old or the new contents. A power failure can leave an empty file.
///
/// # Errors
///
/// Fails if the file cannot be written or renamed. The old contents are kept in that case.
pub fn replace_unsynced(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    write_and_rename(path, |partial| fs::write(partial, contents))
}

/// Acts like [`replace_unsynced`] for a file that is not needed after a reboot. It avoids the disk
/// write that ext4 and Btrfs start when a file is renamed over another.
///
/// # Errors
///
/// Fails if the file cannot be written or renamed. The old contents are kept in that case.
#[cfg(target_os = "linux")]
pub fn replace_transient(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let partial = path.with_extension(PARTIAL_EXTENSION);
    let replaced = fs::write(&partial, contents).and_then(|()| {
        // The file may not exist yet, and not every filesystem can exchange names.
        renameat_with(CWD, &partial, CWD, path, RenameFlags::EXCHANGE)
            .or_else(|_| fs::rename(&partial, path))
    });
    // The next call overwrites a leftover.
    let _ = fs::remove_file(&partial);
    replaced
}

fn write_and_rename(path: &Path, write: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let partial = path.with_extension(PARTIAL_EXTENSION);
    write(&partial).and_then(|()| fs::rename(&partial, path)).inspect_err(|_| {
        // Cleanup is best effort: the caller needs the original error.
        let _ = fs::remove_file(&partial);
    })
}

/// Atomically creates `dir` with `files` in it. `dir` must be missing or empty.
pub fn create_dir_with_files(dir: &Path, files: [(&str, &str); 2]) -> Result<(), FileError> {
    let partial = dir.with_extension(PARTIAL_EXTENSION);
    let create = || {
        ignore_missing(fs::remove_dir_all(&partial))?;
        create_dir(&partial)?;
        for (name, text) in files {
            write_new(&partial.join(name), |file| file.write_all(text.as_bytes()))?;
        }
        sync_dir(&partial)?;
        fs::rename(&partial, dir)?;
        sync_dir(parent(dir))
    };
    create().map_err(error(dir))
}

/// Returns whether the directory has any entries.
///
/// # Errors
///
/// Fails if `dir` exists but cannot be listed.
pub fn is_non_empty(dir: &Path) -> Result<bool, FileError> {
    match fs::read_dir(dir) {
        Ok(mut files) => Ok(files.next().is_some()),
        Err(source) if source.kind() == ErrorKind::NotFound => Ok(false),
        Err(source) => Err(error(dir)(source)),
    }
}

fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

fn write_new(path: &Path, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    fill(&mut file)?;
    file.sync_all()
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns the parent directory, which is `.` for a bare file name.
fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}
