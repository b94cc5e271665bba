//! Opens the host files that `ctl` reads or writes for containers, images and builds.
//!
//! A path may pass through an untrusted directory: a volume, a build context or a build's output. A symlink in such a
//! directory is followed only while it stays inside. Otherwise its author could choose which host file is accessed.

mod walk;

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use shoal_files::Folder;
use shoal_files::shared_dirs::is_hosts_own;

pub(crate) use walk::{Found, How, leads_out, planted};
use walk::{Identity, Rules};

/// Maximum size of a text file in bytes, since an attacker may control its length.
const MOST_TEXT: u64 = 10 << 20;

/// The untrusted directories: all volumes, plus the directories that a command adds.
#[derive(Debug, Default, Clone)]
pub(crate) struct Foreign {
    /// Directories added by the command. They may not exist yet.
    named: Vec<PathBuf>,
    /// Directories of the compose file. They and their ancestors are exempt, because write access
    /// to them already controls the deployment.
    trusted: Vec<PathBuf>,
}

impl Foreign {
    /// Returns a copy with additional untrusted directories.
    pub(crate) fn and<P: Into<PathBuf>>(&self, folders: impl IntoIterator<Item = P>) -> Self {
        let named = self.named.iter().cloned().chain(folders.into_iter().map(Into::into));
        Self { named: named.collect(), trusted: self.trusted.clone() }
    }

    /// Returns the canonical paths of the added directories that exist. The agent may not have them
    /// in its own list.
    pub(crate) fn named(&self) -> Vec<PathBuf> {
        self.named.iter().filter_map(|folder| folder.canonicalize().ok()).collect()
    }

    /// Creates the set for files referenced by a compose file. `compose_file` is an absolute path,
    /// or `None` for stdin.
    pub(crate) fn of_project(compose_file: Option<PathBuf>) -> Self {
        let real = compose_file.as_ref().and_then(|file| file.canonicalize().ok());
        let folders = compose_file.iter().chain(&real).filter_map(|file| file.parent());
        Self { named: Vec::new(), trusted: folders.map(Path::to_owned).collect() }
    }

    /// Resolves `path` to open handles. The last component need not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if a symlink escapes an untrusted directory ([`leads_out`]) or an ancestor
    /// cannot be entered.
    pub(crate) fn find(&self, path: &Path, how: How) -> io::Result<Found> {
        let around = self.trusted.iter().flat_map(|folder| folder.ancestors());
        let known = Known {
            named: self.named.iter().filter_map(|folder| identity(folder)).collect(),
            trusted: around.filter_map(identity).collect(),
        };
        walk::walk(path, how, &known)
    }

    /// Checks `path` for a symlink escape in advance, ignoring other errors.
    ///
    /// # Errors
    ///
    /// Returns an error if a symlink escapes an untrusted directory.
    pub(crate) fn check(&self, path: &Path) -> io::Result<()> {
        self.find(path, How::Follow).err().filter(leads_out).map_or(Ok(()), Err)
    }

    /// Opens a file for reading. Special files in untrusted directories are rejected, because
    /// opening them can have side effects.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::find`] fails or the file cannot be opened.
    pub(crate) fn file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.find(path.as_ref(), How::Follow)?.read()
    }

    /// Opens a file that was discovered automatically rather than named by the user.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::file`], and also if the file belongs to another user in a shared
    /// directory such as /tmp.
    pub(crate) fn unnamed_file(&self, path: &Path) -> io::Result<File> {
        let found = self.find(path, How::Follow)?;
        if found.is_planted { Err(planted(path)) } else { found.read() }
    }

    /// Reads a file as a string.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::file`], and also if the file is too large or not valid UTF-8.
    pub(crate) fn text(&self, path: impl AsRef<Path>) -> io::Result<String> {
        io::read_to_string(read_text(self.file(path)?)?.as_slice())
    }

    /// Opens a directory.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::find`] fails or `path` is not a directory.
    pub(crate) fn folder(&self, path: &Path) -> io::Result<Folder> {
        Folder::at(&self.find(path, How::Follow)?.itself()?)
    }
}

/// Reads to EOF, or returns `None` after more than `most` bytes. The input may be an endless pipe
/// or device.
pub(crate) fn read_all(file: impl Read, most: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    file.take(most + 1).read_to_end(&mut bytes)?;
    Ok(Some(bytes).filter(|bytes| bytes.len() as u64 <= most))
}

/// Reads the raw bytes of a text file, failing if it exceeds the size limit.
pub(crate) fn read_text(file: impl Read) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other(format!("the file is larger than {} MiB", MOST_TEXT >> 20));
    read_all(file, MOST_TEXT)?.ok_or_else(too_large)
}

fn identity(folder: &Path) -> Option<Identity> {
    fs::metadata(folder).ok().map(|found| (found.dev(), found.ino()))
}

/// A snapshot of the trust rules for one path resolution.
struct Known {
    named: Vec<Identity>,
    trusted: Vec<Identity>,
}

impl Rules for Known {
    fn is_foreign(&self, folder: &Path, identity: Identity) -> bool {
        let is_written = self.named.contains(&identity)
            || is_volume(folder)
            // Containers with `--ipc host` can write here without a mount.
            || folder == Path::new("/dev/shm");
        let is_hosts = || {
            folder.starts_with("/proc") || folder == Path::new("/dev/pts") || is_hosts_own(folder)
        };
        is_written && !self.trusted.contains(&identity) && !is_hosts()
    }
}

/// Returns whether the canonical `path` is inside a volume.
pub(crate) fn is_in_volume(path: &Path) -> bool {
    path.ancestors().any(is_volume)
}

/// Returns whether the path is the data directory of a Shoal or Docker volume.
fn is_volume(folder: &Path) -> bool {
    folder.ends_with("_data")
        && folder.ancestors().nth(2).is_some_and(|all| all.ends_with("volumes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_endless_text_file() {
        let error = Foreign::default().text("/dev/zero").unwrap_err();
        assert_eq!(error.to_string(), "the file is larger than 10 MiB");
    }
}
