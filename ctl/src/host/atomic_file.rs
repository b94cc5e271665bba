//! Files that get their names when all is in them. Until then what was there under that name stays, and what there is
//! of the new one goes again when the rest does not come, or when somebody ends this process.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use rustix::fs::FileType;
use shoal_files::kind;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Streaming;

use crate::host::untrusted_path::{Foreign, Found, How, planted};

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
    part: Option<(Part, Found)>,
}

impl Unfinished {
    /// One that takes the place of another gets that one's owner and rights.
    ///
    /// # Errors
    /// There can't be such a file.
    pub(crate) fn new(path: &Path, foreign: &Foreign) -> anyhow::Result<Self> {
        Self::begin(path, foreign, 0o666, true)
            .with_context(|| format!("can't make {}", path.display()))
    }

    /// For its owner alone, whatever it was before.
    ///
    /// # Errors
    /// There can't be such a file.
    pub(crate) fn private(path: &Path, foreign: &Foreign) -> anyhow::Result<Self> {
        Self::begin(path, foreign, 0o600, false)
            .with_context(|| format!("can't make {}", path.display()))
    }

    /// For its owner alone, unless it takes the place of one of his.
    ///
    /// # Errors
    /// There can't be such a file.
    pub(crate) fn discreet(path: &Path, foreign: &Foreign) -> anyhow::Result<Self> {
        Self::begin(path, foreign, 0o600, true)
            .with_context(|| format!("can't make {}", path.display()))
    }

    /// `mode`: its rights, where it `inherits` none.
    fn begin(path: &Path, foreign: &Foreign, mode: u32, inherits: bool) -> io::Result<Self> {
        let place = foreign.find(path, How::Follow)?;
        if is_special(&place)? {
            return Ok(Self {
                file: File::create(place.itself()?)?,
                path: path.to_owned(),
                part: None,
            });
        }
        if place.stat().is_some_and(|found| kind(found) == FileType::Directory) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let found = place.stat().filter(|_| !place.is_planted);
        let part = Part::beside(&place.place());
        // Its owner's alone until it has the rights that it is to have.
        let first = if found.is_some() { 0o600 } else { mode };
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(first);
        let file = options.open(part.path())?;
        if let Some(found) = found.filter(|_| inherits) {
            // Only root gives files away.
            let _ = fchown(&file, Some(found.st_uid), Some(found.st_gid));
            file.set_permissions(Permissions::from_mode(found.st_mode & 0o777))?;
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
        let finished = file.sync_all().and_then(|()| part.finish(&place.place()));
        finished.with_context(|| format!("can't write {}", path.display()))
    }
}

/// Whether what is to be written stays what it is: a pipe, a device, or what is open in a process, as /dev/stdout is.
///
/// # Errors
/// A stranger has put it there, or it is a device that may be a container's, and the host's disk.
pub(crate) fn is_special(place: &Found) -> io::Result<bool> {
    match place.stat().map(kind) {
        _ if place.is_descriptor => Ok(true),
        None | Some(FileType::RegularFile | FileType::Directory) => Ok(false),
        Some(_) if place.is_planted => Err(planted(&place.real)),
        Some(FileType::BlockDevice | FileType::CharacterDevice) if place.is_foreign => {
            Err(io::Error::other("it is a device in a folder that a container or a build has had"))
        }
        Some(_) => Ok(true),
    }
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
    let mut file = Unfinished::discreet(path, &Foreign::default())?;
    while let Some(piece) = next {
        file.write(data(&piece))?;
        next = pieces.message().await?;
    }
    file.finish()
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{MetadataExt, symlink};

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

        let mut broken = Unfinished::new(&path, &Foreign::default()).unwrap();
        broken.write(b"half").unwrap();
        assert_eq!(names(folder.path()).len(), 3);
        drop(broken);
        assert_eq!(
            (fs::read_to_string(&path).unwrap(), names(folder.path()).len()),
            ("old".into(), 2)
        );

        let mut whole = Unfinished::new(&link, &Foreign::default()).unwrap();
        whole.write(b"new").unwrap();
        whole.finish().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(names(folder.path()), ["a", "link"]);

        let mut private = Unfinished::private(&path, &Foreign::default()).unwrap();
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
        assert!(Unfinished::new(&link, &Foreign::default()).is_err() && !victim.exists());
        Unfinished::discreet(&his, &Foreign::default()).unwrap().finish().unwrap();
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
                let place = Foreign::default().find(&name, How::Follow).unwrap();
                assert!(place.stat().is_none() || place.is_planted);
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
        let mut file = Unfinished::new(&link, &Foreign::default()).unwrap();
        file.write(b"x").unwrap();
        file.finish().unwrap();
        assert_eq!(fs::read_to_string(folder.path().join("open")).unwrap(), "x");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert!(
            Unfinished::new(Path::new("/dev/null"), &Foreign::default()).unwrap().part.is_none()
        );
        assert!(Unfinished::new(&folder.path().join("none/a"), &Foreign::default()).is_err());
    }
}
