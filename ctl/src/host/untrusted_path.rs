//! Opens the host files that `ctl` reads or writes for containers, images and builds.
//!
//! A path may pass through an untrusted directory: a volume, a build context, a build's output, or
//! a writable bind source of the container or stack that the command names. A symlink in such a
//! directory is followed only while it stays inside. Otherwise its author could choose
//! which host file is accessed.

mod walk;

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use shoal_files::SafeDir;
use shoal_files::shared_dirs::is_system_dir;

use walk::{FileId, Rules};
pub(crate) use walk::{ResolveMode, ResolvedPath, is_symlink_escape, planted_error};

/// Maximum size of a text file in bytes, since an attacker may control its length.
const MAX_TEXT_BYTES: u64 = 10 << 20;

/// The untrusted directories: all volumes, plus the directories that a command adds.
#[derive(Debug, Default, Clone)]
pub(crate) struct UntrustedDirs {
    /// Directories added by the command. They may not exist yet.
    extra: Vec<PathBuf>,
    /// Directories of the compose file. They and their ancestors are exempt, because write access
    /// to them already controls the deployment.
    trusted: Vec<PathBuf>,
}

impl UntrustedDirs {
    /// Returns a copy with additional untrusted directories.
    pub(crate) fn with<P: Into<PathBuf>>(&self, dirs: impl IntoIterator<Item = P>) -> Self {
        let extra = self.extra.iter().cloned().chain(dirs.into_iter().map(Into::into));
        Self { extra: extra.collect(), trusted: self.trusted.clone() }
    }

    /// Creates the set for files referenced by a compose file. `compose_file` is an absolute path,
    /// or `None` for stdin.
    pub(crate) fn for_project(compose_file: Option<PathBuf>) -> Self {
        let real = compose_file.as_ref().and_then(|file| file.canonicalize().ok());
        let dirs = compose_file.iter().chain(&real).filter_map(|file| file.parent());
        Self { extra: Vec::new(), trusted: dirs.map(Path::to_owned).collect() }
    }

    /// Resolves `path` to open handles. The last component need not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if a symlink escapes an untrusted directory ([`is_symlink_escape`]) or an
    /// ancestor cannot be entered.
    pub(crate) fn resolve(&self, path: &Path, mode: ResolveMode) -> io::Result<ResolvedPath> {
        let around = self.trusted.iter().flat_map(|dir| dir.ancestors());
        let known = TrustRules {
            extra: self.extra.iter().filter_map(|dir| identity(dir)).collect(),
            trusted: around.filter_map(identity).collect(),
        };
        walk::walk(path, mode, &known)
    }

    /// Checks `path` for a symlink escape in advance, ignoring other errors.
    ///
    /// # Errors
    ///
    /// Returns an error if a symlink escapes an untrusted directory.
    pub(crate) fn check(&self, path: &Path) -> io::Result<()> {
        self.resolve(path, ResolveMode::Follow).err().filter(is_symlink_escape).map_or(Ok(()), Err)
    }

    /// Opens a file for reading. Special files in untrusted directories are rejected, because
    /// opening them can have side effects.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::resolve`] fails or the file cannot be opened.
    pub(crate) fn open_file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.resolve(path.as_ref(), ResolveMode::Follow)?.read()
    }

    /// Opens a file that was discovered automatically rather than named by the user.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::open_file`], and also if the file belongs to another user in a shared
    /// directory such as /tmp.
    pub(crate) fn open_implicit_file(&self, path: &Path) -> io::Result<File> {
        let found = self.resolve(path, ResolveMode::Follow)?;
        if found.is_planted { Err(planted_error(path)) } else { found.read() }
    }

    /// Reads a file as a string.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::open_file`], and also if the file is too large or is not text.
    pub(crate) fn read_to_string(&self, path: impl AsRef<Path>) -> io::Result<String> {
        read_decoded(self.open_file(path)?)
    }

    /// Opens a directory.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::resolve`] fails or `path` is not a directory.
    pub(crate) fn open_dir(&self, path: &Path) -> io::Result<SafeDir> {
        SafeDir::from_path(&self.resolve(path, ResolveMode::Follow)?.fd_path()?)
    }
}

/// Reads to EOF, or returns `None` after more than `limit` bytes. The input may be an endless pipe
/// or device.
pub(crate) fn read_all(file: impl Read, limit: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    file.take(limit + 1).read_to_end(&mut bytes)?;
    Ok(Some(bytes).filter(|bytes| bytes.len() as u64 <= limit))
}

/// Reads the raw bytes of a text file, failing if it exceeds the size limit.
pub(crate) fn read_text(file: impl Read) -> io::Result<Vec<u8>> {
    let too_large =
        || io::Error::other(format!("the file is larger than {} MiB", MAX_TEXT_BYTES >> 20));
    read_all(file, MAX_TEXT_BYTES)?.ok_or_else(too_large)
}

/// Reads and decodes a text file. The caller must name the file in an error.
pub(crate) fn read_decoded(file: impl Read) -> io::Result<String> {
    shoal_compose::text::decode(&read_text(file)?)
}

fn identity(dir: &Path) -> Option<FileId> {
    fs::metadata(dir).ok().map(|found| (found.dev(), found.ino()))
}

/// A snapshot of the trust rules for one path resolution.
struct TrustRules {
    extra: Vec<FileId>,
    trusted: Vec<FileId>,
}

impl Rules for TrustRules {
    fn is_untrusted(&self, dir: &Path, identity: FileId) -> bool {
        let is_written = self.extra.contains(&identity)
            || is_volume(dir)
            // Containers with `--ipc host` can write here without a mount.
            || dir == Path::new("/dev/shm");
        let is_hosts =
            || dir.starts_with("/proc") || dir == Path::new("/dev/pts") || is_system_dir(dir);
        is_written && !self.trusted.contains(&identity) && !is_hosts()
    }
}

/// Returns whether the canonical `path` is inside a volume.
pub(crate) fn is_in_volume(path: &Path) -> bool {
    path.ancestors().any(is_volume)
}

/// Returns whether the path is the data directory of a Shoal or Docker volume.
fn is_volume(dir: &Path) -> bool {
    dir.ends_with("_data") && dir.ancestors().nth(2).is_some_and(|all| all.ends_with("volumes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_unicode_and_refuses_other_encodings() {
        let rows: [(&[u8], Result<&str, &str>); 5] = [
            (b"\xc3\xbc\r\n", Ok("ü\r\n")),
            (b"\xef\xbb\xbf\xc3\xbc", Ok("ü")),
            (b"\xff\xfe\xfc\0", Ok("ü")),
            (b"\xfe\xff\0\xfc", Ok("ü")),
            (b"a\r\n\xfc", Err("line 2 is not valid UTF-8; save the file as UTF-8")),
        ];
        for (bytes, expected) in rows {
            let text = read_decoded(bytes).map_err(|error| error.to_string());
            assert_eq!(text.as_deref().map_err(String::as_str), expected);
        }
    }

    #[test]
    fn rejects_endless_text_file() {
        let error = UntrustedDirs::default().read_to_string("/dev/zero").unwrap_err();
        assert_eq!(error.to_string(), "the file is larger than 10 MiB");
    }
}
