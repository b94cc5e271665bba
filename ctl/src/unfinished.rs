//! Files that get their names when all is in them. Until then what was there under that name stays, and what there is
//! of the new one goes again when the rest does not come, or when somebody ends this process.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use rustix::fs::OFlags;
use rustix::io::Errno;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Streaming;

/// Links that lead to a file at the most, as the kernel has it (path_resolution(7)).
const LINKS: usize = 40;

/// All that there are now, for the end that comes from outside.
static PARTS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

fn parts() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    PARTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// From here on a signal that ends this process takes away what is unfinished. For commands that see to no signals
/// themselves.
///
/// # Errors
/// The system has no room for it.
pub(crate) fn mind_signals() -> io::Result<()> {
    for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::terminate()] {
        let mut told = signal(kind)?;
        // Beside the command, which may wait for a disk or for whoever reads a pipe.
        tokio::spawn(async move {
            if told.recv().await.is_some() {
                // Held to the end: no other begins.
                let parts = parts();
                parts.iter().for_each(|part| drop(fs::remove_file(part)));
                std::process::exit(128 + kind.as_raw_value())
            }
        });
    }
    Ok(())
}

/// The name that a file has beside its own until it is whole. What is there under it goes with this.
#[derive(Debug)]
pub(crate) struct Part(PathBuf);

impl Part {
    pub(crate) fn beside(path: &Path) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        // Not made of the file's name, which may be as long as names can be.
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let part = path.with_file_name(format!(".ctl-{}-{count}.part", std::process::id()));
        parts().insert(part.clone());
        Self(part)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Gives it its name, in the place of what had that.
    ///
    /// # Errors
    /// A folder has it, or the folder that both are in can't be written to.
    pub(crate) fn finish(self, path: &Path) -> io::Result<()> {
        fs::rename(&self.0, path)
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // Mostly it has its name by now.
        let _ = fs::remove_file(&self.0);
        parts().remove(&self.0);
    }
}

/// A file that is being written. A pipe or a device is written to as it is.
#[derive(Debug)]
pub(crate) struct Unfinished {
    file: File,
    /// As it was given.
    path: PathBuf,
    /// With the place that it gets; none where there is nothing to wait for.
    part: Option<(Part, PathBuf)>,
}

impl Unfinished {
    /// One that takes the place of another gets that one's owner and rights.
    ///
    /// # Errors
    /// There can't be such a file.
    pub(crate) fn new(path: &Path) -> anyhow::Result<Self> {
        Self::begin(path, 0o666, true).with_context(|| format!("can't make {}", path.display()))
    }

    /// For its owner alone, whatever it was before.
    ///
    /// # Errors
    /// There can't be such a file.
    pub(crate) fn private(path: &Path) -> anyhow::Result<Self> {
        Self::begin(path, 0o600, false).with_context(|| format!("can't make {}", path.display()))
    }

    /// For its owner alone, unless it takes the place of one of his.
    ///
    /// # Errors
    /// There can't be such a file.
    pub(crate) fn discreet(path: &Path) -> anyhow::Result<Self> {
        Self::begin(path, 0o600, true).with_context(|| format!("can't make {}", path.display()))
    }

    /// `mode`: its rights, where it `inherits` none.
    fn begin(path: &Path, mode: u32, inherits: bool) -> io::Result<Self> {
        let Place::File { path: place, found } = place(path)? else {
            return Ok(Self { file: File::create(path)?, path: path.to_owned(), part: None });
        };
        if place.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let part = Part::beside(&place);
        // Its owner's alone until it has the rights that it is to have.
        let first = if found.is_some() { 0o600 } else { mode };
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(first);
        let file = options.open(part.path())?;
        if let Some(found) = found.filter(|_| inherits) {
            // Only root gives files away.
            let _ = fchown(&file, Some(found.uid()), Some(found.gid()));
            file.set_permissions(Permissions::from_mode(found.mode() & 0o777))?;
        }
        Ok(Self { file, path: path.to_owned(), part: Some((part, place)) })
    }

    /// # Errors
    /// There is no room, or nobody reads it any more.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.file.write_all(bytes).with_context(|| format!("can't write {}", self.path.display()))
    }

    /// It is whole.
    ///
    /// # Errors
    /// The disk has not taken it, or there can't be a file of that name.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
        let Self { file, path, part } = self;
        let Some((part, place)) = part else { return Ok(()) };
        // A power cut must not leave the name without the data (rename(2) says nothing about them).
        let finished = file.sync_all().and_then(|()| part.finish(&place));
        finished.with_context(|| format!("can't write {}", path.display()))
    }
}

/// What a path leads to that is to be written.
#[derive(Debug)]
pub(crate) enum Place {
    /// Where a file is or will be, behind all links; and the one that is there, unless that is a stranger's.
    File { path: PathBuf, found: Option<Metadata> },
    /// It stays what it is: a pipe, a device, or what is open in a process, as /dev/stdout is (proc_pid_fd(5)).
    Special,
}

/// Each name is looked at once: a stranger may be swapping it.
///
/// # Errors
/// A stranger has put a link or a pipe on the way.
pub(crate) fn place(path: &Path) -> io::Result<Place> {
    let mut path = path.to_owned();
    for _ in 0..LINKS {
        let folder = match path.parent() {
            Some(folder) if folder.as_os_str().is_empty() => Path::new("."),
            Some(folder) => folder,
            None => return Ok(Place::Special),
        };
        // Without it there is no file, as whoever tries to make one is told.
        let (Ok(folder), Some(name)) = (resolve(folder), path.file_name()) else {
            return Ok(Place::File { path, found: None });
        };
        if folder.starts_with("/proc") {
            return Ok(Place::Special);
        }
        path = folder.join(name);
        let Ok(found) = fs::symlink_metadata(&path) else {
            return Ok(Place::File { path, found: None });
        };
        let is_own = !is_planted(&found, &fs::metadata(&folder)?);
        if found.is_file() {
            return Ok(Place::File { path, found: is_own.then_some(found) });
        }
        if found.is_dir() {
            // No file is made in its place, whatever it is by then.
            return Ok(Place::File { path, found: None });
        }
        if !is_own {
            let why =
                format!("{} is another user's, in a folder that all can write to", path.display());
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        if !found.is_symlink() {
            return Ok(Place::Special);
        }
        path = folder.join(fs::read_link(&path)?);
    }
    Err(Errno::LOOP.into())
}

/// A folder's path without links. The kernel follows them, which has rules for those of strangers that realpath(3) lacks.
fn resolve(folder: &Path) -> io::Result<PathBuf> {
    let opened =
        File::options().read(true).custom_flags(OFlags::PATH.bits().cast_signed()).open(folder)?;
    fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()))
}

/// Whether it is a stranger's in a folder such as /tmp, by the rule of `protected_symlinks` (proc_sys_fs(5)).
fn is_planted(found: &Metadata, folder: &Metadata) -> bool {
    const FOR_ALL: u32 = 0o1002;
    let trusted = [folder.uid(), rustix::process::geteuid().as_raw()];
    folder.mode() & FOR_ALL == FOR_ALL && !trusted.contains(&found.uid())
}

/// Writes an archive that comes in pieces to a file, or to standard output. The first one is there before a file is made:
/// nobody wants an archive of what is not there.
///
/// # Errors
/// The rest does not come, or there is no room for it.
pub(crate) async fn write_archive<T>(
    output: Option<&Path>,
    mut pieces: Streaming<T>,
    data: impl Fn(&T) -> &[u8],
) -> anyhow::Result<()> {
    let mut next = pieces.message().await?;
    let Some(path) = output else {
        while let Some(piece) = next {
            io::stdout().write_all(data(&piece))?;
            next = pieces.message().await?;
        }
        return Ok(io::stdout().flush()?);
    };
    mind_signals()?;
    // As in Docker: it has what only root may read in the image or the container.
    let mut file = Unfinished::discreet(path)?;
    while let Some(piece) = next {
        file.write(data(&piece))?;
        next = pieces.message().await?;
    }
    file.finish()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap().flatten();
        let mut names: Vec<String> =
            entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn what_was_there_stays_until_the_new_one_is_whole() {
        let folder = tempfile::tempdir().unwrap();
        let (path, link) = (folder.path().join("a"), folder.path().join("link"));
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        symlink("a", &link).unwrap();

        let mut broken = Unfinished::new(&path).unwrap();
        broken.write(b"half").unwrap();
        assert_eq!(names(folder.path()).len(), 3);
        drop(broken);
        assert_eq!(
            (fs::read_to_string(&path).unwrap(), names(folder.path()).len()),
            ("old".into(), 2)
        );

        let mut whole = Unfinished::new(&link).unwrap();
        whole.write(b"new").unwrap();
        whole.finish().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(names(folder.path()), ["a", "link"]);

        let mut private = Unfinished::private(&path).unwrap();
        private.write(b"key").unwrap();
        private.finish().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn what_a_stranger_has_put_in_a_folder_for_all_is_not_followed_and_gives_him_nothing() {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(folder.path(), Permissions::from_mode(0o1777)).unwrap();
        let [victim, link, his] = ["victim", "link", "his"].map(|name| folder.path().join(name));
        symlink(&victim, &link).unwrap();
        fs::write(&his, "").unwrap();
        if [&link, &his]
            .iter()
            .any(|path| std::os::unix::fs::lchown(path, Some(4242), None).is_err())
        {
            return;
        }
        assert!(Unfinished::new(&link).is_err() && !victim.exists());
        Unfinished::discreet(&his).unwrap().finish().unwrap();
        let made = fs::metadata(&his).unwrap();
        assert_eq!((made.uid(), made.mode() & 0o777), (0, 0o600));
    }

    #[test]
    fn a_stranger_who_swaps_a_name_gets_nothing_either() {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(folder.path(), Permissions::from_mode(0o1777)).unwrap();
        let [name, his] = ["name", "his"].map(|name| folder.path().join(name));
        fs::write(&his, "").unwrap();
        if std::os::unix::fs::chown(&his, Some(4242), None).is_err() {
            return;
        }
        std::thread::scope(|scope| {
            let swapping = scope.spawn(|| {
                for _ in 0..10_000 {
                    fs::hard_link(&his, &name).and_then(|()| fs::remove_file(&name)).unwrap();
                }
            });
            while !swapping.is_finished() {
                assert!(matches!(place(&name), Ok(Place::File { found: None, .. })));
            }
        });
    }

    #[test]
    fn what_is_open_already_is_written_to_and_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let open = File::create(folder.path().join("open")).unwrap();
        let number = open.as_raw_fd();
        // As /dev/stdout has it.
        let link = folder.path().join("stdout");
        symlink(format!("/proc/self/fd/{number}"), &link).unwrap();
        let mut file = Unfinished::new(&link).unwrap();
        file.write(b"x").unwrap();
        file.finish().unwrap();
        assert_eq!(fs::read_to_string(folder.path().join("open")).unwrap(), "x");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert!(Unfinished::new(Path::new("/dev/null")).unwrap().part.is_none());
        assert!(Unfinished::new(&folder.path().join("none/a")).is_err());
    }
}
