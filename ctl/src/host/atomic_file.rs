//! Atomic file output. Data goes to a temporary file that is renamed into place when complete. On
//! an error or a termination signal, the temporary file is removed and any existing file is
//! untouched.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Context;
use rustix::fs::FileType;
use shoal_files::kind;
use shoal_files::platform::mode_bits;
use shoal_lock::{Mutex, MutexGuard};
use tokio::signal::unix::{SignalKind, signal};
use tonic::Streaming;

use crate::host::untrusted_path::{ResolveMode, ResolvedPath, UntrustedDirs, planted_error};

/// Paths of all current temporary files, for cleanup on a signal.
static TEMP_PATHS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

fn temp_paths() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    TEMP_PATHS.lock()
}

/// Installs SIGHUP, SIGINT and SIGTERM handlers that remove temporary files and exit. Use it in
/// commands that do not handle signals themselves.
///
/// # Errors
///
/// Returns an error if a handler cannot be registered.
pub(crate) fn clean_up_on_signal() -> io::Result<()> {
    for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::terminate()] {
        let mut signals = signal(kind)?;
        // Use a separate task, because the command may be blocked on a disk or pipe.
        tokio::spawn(async move {
            if signals.recv().await.is_some() {
                // Hold the lock until exit so that no new temporary file is created.
                let parts = temp_paths();
                parts.iter().for_each(|part| drop(fs::remove_file(part)));
                std::process::exit(128 + kind.as_raw_value())
            }
        });
    }
    Ok(())
}

/// A temporary path next to the destination. The file is removed on drop.
#[derive(Debug)]
pub(crate) struct TempPath(PathBuf);

impl TempPath {
    pub(crate) fn next_to(path: &Path) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        // Do not derive the name from the destination, which may already be `NAME_MAX` long.
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let part = path.with_file_name(format!(".ctl-{}-{count}.part", std::process::id()));
        temp_paths().insert(part.clone());
        Self(part)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Renames the temporary file to `path`, replacing any existing file.
    ///
    /// # Errors
    ///
    /// Returns an error if `path` is a directory or its parent is not writable.
    pub(crate) fn finish(self, path: &Path) -> io::Result<()> {
        fs::rename(&self.0, path)
    }
}

impl Drop for TempPath {
    fn drop(&mut self) {
        // Usually the file has already been renamed.
        let _ = fs::remove_file(&self.0);
        temp_paths().remove(&self.0);
    }
}

/// An output file that is replaced atomically. Pipes and devices are written directly.
#[derive(Debug)]
pub(crate) struct AtomicFile {
    file: File,
    /// Destination as specified by the user, for messages.
    path: PathBuf,
    /// Temporary path and resolved destination, or `None` when writing directly.
    part: Option<(TempPath, ResolvedPath)>,
}

impl AtomicFile {
    /// Creates an output file that inherits the owner and mode of any file it replaces.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be created.
    pub(crate) fn new(path: &Path, untrusted: &UntrustedDirs) -> anyhow::Result<Self> {
        Self::begin(path, untrusted, 0o666, true)
            .with_context(|| format!("cannot create {}", path.display()))
    }

    /// Creates an output file with mode 0600, regardless of any file it replaces.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be created.
    pub(crate) fn private(path: &Path, untrusted: &UntrustedDirs) -> anyhow::Result<Self> {
        Self::begin(path, untrusted, 0o600, false)
            .with_context(|| format!("cannot create {}", path.display()))
    }

    /// Creates an output file with mode 0600, or with the owner and mode of a file it replaces.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be created.
    pub(crate) fn private_if_new(path: &Path, untrusted: &UntrustedDirs) -> anyhow::Result<Self> {
        Self::begin(path, untrusted, 0o600, true)
            .with_context(|| format!("cannot create {}", path.display()))
    }

    /// Opens the output. `mode` applies to a new file; `inherits` copies the owner and mode of an
    /// existing file.
    fn begin(
        path: &Path,
        untrusted: &UntrustedDirs,
        mode: u32,
        inherits: bool,
    ) -> io::Result<Self> {
        let resolved = untrusted.resolve(path, ResolveMode::Follow)?;
        if is_special(&resolved)? {
            return Ok(Self {
                file: File::create(resolved.fd_path()?)?,
                path: path.to_owned(),
                part: None,
            });
        }
        if resolved.stat().is_some_and(|found| kind(found) == FileType::Directory) {
            return Err(io::ErrorKind::IsADirectory.into());
        }

        // Never inherit the owner or mode of a file that another user has planted.
        let replaced = resolved.stat().filter(|_| !resolved.is_planted);
        let part = TempPath::next_to(&resolved.entry_path());
        // Keep the file private until its final mode is set.
        let initial_mode = if replaced.is_some() { 0o600 } else { mode };
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(initial_mode);
        let file = options.open(part.path())?;
        if let Some(replaced) = replaced.filter(|_| inherits) {
            // Ignore errors: only root can change the owner.
            let _ = fchown(&file, Some(replaced.st_uid), Some(replaced.st_gid));
            file.set_permissions(Permissions::from_mode(mode_bits(replaced) & 0o777))?;
        }
        Ok(Self { file, path: path.to_owned(), part: Some((part, resolved)) })
    }

    /// Appends `bytes` to the file.
    ///
    /// # Errors
    ///
    /// Returns an error if the write fails, for example on a full disk or broken pipe.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.file.write_all(bytes).with_context(|| format!("cannot write {}", self.path.display()))
    }

    /// Syncs the file and renames it into place.
    ///
    /// # Errors
    ///
    /// Returns an error if the fsync or rename fails.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
        let Self { file, path, part } = self;
        let Some((part, resolved)) = part else { return Ok(()) };
        // Sync first, or a power failure could leave the renamed file without its data.
        let finished = file.sync_all().and_then(|()| part.finish(&resolved.entry_path()));
        finished.with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Returns whether the destination must be written in place: a FIFO, a device, or an open
/// descriptor such as /dev/stdout.
///
/// # Errors
///
/// Returns an error if another user planted it, or if it is a device in an untrusted directory,
/// which could refer to the host's disk.
pub(crate) fn is_special(resolved: &ResolvedPath) -> io::Result<bool> {
    if resolved.is_descriptor {
        return Ok(true);
    }
    match resolved.stat().map(kind) {
        None | Some(FileType::RegularFile | FileType::Directory) => Ok(false),
        Some(_) if resolved.is_planted => Err(planted_error(&resolved.real)),
        Some(FileType::BlockDevice | FileType::CharacterDevice) if resolved.is_untrusted => {
            Err(io::Error::other(
                "refusing to write to a device in a directory that a container or build may have \
                 modified",
            ))
        }
        Some(_) => Ok(true),
    }
}

/// Writes a streamed archive to a file or stdout. Waits for the first chunk before creating the
/// file, so that a failed request creates nothing.
///
/// # Errors
///
/// Returns an error if the stream or a write fails.
pub(crate) async fn write_archive<T>(
    output: Option<&Path>,
    mut chunks: Streaming<T>,
    data: impl Fn(&T) -> &[u8],
) -> anyhow::Result<()> {
    let first = chunks.message().await?;
    let Some(path) = output else {
        // `Stdout` would search each chunk for its last newline, and write it in two parts.
        io::stdout().flush()?;
        let mut stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        return for_each_chunk(first, chunks, |chunk| Ok(stdout.write_all(data(chunk))?)).await;
    };

    clean_up_on_signal()?;
    // Private by default, as in Docker, because the archive may contain files that only root can
    // read.
    let mut file = AtomicFile::private_if_new(path, &UntrustedDirs::default())?;
    for_each_chunk(first, chunks, |chunk| file.write(data(chunk))).await?;
    file.finish()
}

/// Calls `write` with `next` and with each of the remaining `chunks`.
async fn for_each_chunk<T>(
    mut next: Option<T>,
    mut chunks: Streaming<T>,
    mut write: impl FnMut(&T) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    while let Some(chunk) = next {
        write(&chunk)?;
        // The decoder reuses its buffer only if no chunk refers to it.
        drop(chunk);
        next = chunks.message().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap().flatten();
        let mut names: Vec<String> =
            entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn keeps_old_file_until_new_file_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("a"), dir.path().join("link"));
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        symlink("a", &link).unwrap();

        let mut broken = AtomicFile::new(&path, &UntrustedDirs::default()).unwrap();
        broken.write(b"half").unwrap();
        assert_eq!(names(dir.path()).len(), 3);
        drop(broken);
        assert_eq!(
            (fs::read_to_string(&path).unwrap(), names(dir.path()).len()),
            ("old".into(), 2)
        );

        let mut whole = AtomicFile::new(&link, &UntrustedDirs::default()).unwrap();
        whole.write(b"new").unwrap();
        whole.finish().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(names(dir.path()), ["a", "link"]);

        let mut private = AtomicFile::private(&path, &UntrustedDirs::default()).unwrap();
        private.write(b"key").unwrap();
        private.finish().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn planted_files_are_neither_followed_nor_inherited_from() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o1777)).unwrap();
        let [victim, link, attacker_file] =
            ["victim", "link", "attacker"].map(|name| dir.path().join(name));
        symlink(&victim, &link).unwrap();
        fs::write(&attacker_file, "").unwrap();
        if shoal_prereq::lacks_root() {
            return;
        }
        for path in [&link, &attacker_file] {
            std::os::unix::fs::lchown(path, Some(4242), None).unwrap();
        }
        assert!(AtomicFile::new(&link, &UntrustedDirs::default()).is_err() && !victim.exists());
        AtomicFile::private_if_new(&attacker_file, &UntrustedDirs::default())
            .unwrap()
            .finish()
            .unwrap();
        let metadata = fs::metadata(&attacker_file).unwrap();
        assert_eq!((metadata.uid(), metadata.mode() & 0o777), (0, 0o600));
    }

    #[test]
    fn detects_planted_file_under_race() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o1777)).unwrap();
        let [name, attacker_file] = ["name", "attacker"].map(|name| dir.path().join(name));
        fs::write(&attacker_file, "").unwrap();
        if shoal_prereq::lacks_root() {
            return;
        }
        std::os::unix::fs::chown(&attacker_file, Some(4242), None).unwrap();
        std::thread::scope(|scope| {
            let swapping = scope.spawn(|| {
                for _ in 0..10_000 {
                    fs::hard_link(&attacker_file, &name)
                        .and_then(|()| fs::remove_file(&name))
                        .unwrap();
                }
            });
            while !swapping.is_finished() {
                let resolved =
                    UntrustedDirs::default().resolve(&name, ResolveMode::Follow).unwrap();
                assert!(resolved.stat().is_none() || resolved.is_planted);
            }
        });
    }

    #[test]
    fn open_descriptor_is_written_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let open = File::create(dir.path().join("open")).unwrap();
        let number = open.as_raw_fd();
        // Mimic /dev/stdout.
        let link = dir.path().join("stdout");
        symlink(format!("/proc/self/fd/{number}"), &link).unwrap();
        let mut file = AtomicFile::new(&link, &UntrustedDirs::default()).unwrap();
        file.write(b"x").unwrap();
        file.finish().unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("open")).unwrap(), "x");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert!(
            AtomicFile::new(Path::new("/dev/null"), &UntrustedDirs::default())
                .unwrap()
                .part
                .is_none()
        );
        assert!(AtomicFile::new(&dir.path().join("none/a"), &UntrustedDirs::default()).is_err());
    }
}
