//! Populates new volumes from the image, as Docker does, preserving owners, modes, times, links,
//! devices and xattrs. Unlike in Docker, files that allow privilege escalation are copied only to
//! volumes that are private to containers.
//!
//! Population is all or nothing: files are copied to a [`staging`] directory in the volume and then
//! moved into place. After a crash, the next user of the volume restarts an incomplete copy or
//! finishes the move.
//!
//! Another container or a host user may modify the volume concurrently. All paths are therefore
//! opened beneath the volume, existing files are never written to, and no lock is used that they
//! could hold. The image is read from a private read-only mount.

mod copy;
mod staging;

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{Dir, FlockOperation, flock};
use shoal_files::Folder;
use shoal_files::free_space::Room;

use crate::error::{Context, SetupError};
use crate::init::mounts::mount_layers;
use crate::init_config::Rootfs;
use crate::rootfs::upperdir_lock::{self, Mounted};
use crate::sys::restrict_mount;
use copy::copy;
use staging::Staging;

/// When to populate a volume from the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filling {
    /// Populate the volume if it is empty. Used for new containers.
    New,
    /// Populate the volume only if an earlier attempt was interrupted.
    Begun,
    /// Never copy from the image.
    Never,
}

/// A volume to populate and its mount point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeFiles {
    /// The volume's data directory, which untrusted processes may write to.
    pub files: PathBuf,
    /// The volume's metadata directory, accessible only to the agent. It records population
    /// progress and is locked meanwhile.
    pub notes: PathBuf,
    /// The mount point in the container.
    pub target: PathBuf,
    /// When to populate the volume.
    pub filling: Filling,
    /// Whether only containers can access the volume. If not, setuid and setgid bits, file
    /// capabilities and devices are not copied.
    pub is_private: bool,
}

/// A function that safely removes an untrusted directory tree.
pub(crate) type Remove = fn(&Path) -> io::Result<()>;

/// The next action for a volume.
#[derive(Debug)]
enum Step<'a> {
    Copy,
    Finish(Staging<'a>),
    Nothing,
}

/// How long to wait for file copies that have the container's layer mounted.
const LAYER_PATIENCE: Duration = Duration::from_secs(10);

impl<'a> Step<'a> {
    fn next(volume: &'a VolumeFiles, files: &'a Folder, remove: Remove) -> io::Result<Self> {
        let is_begun = staging::is_begun(&volume.notes);
        match Staging::find(&volume.notes, files)? {
            Some(staging) if staging.is_whole() => return Ok(Self::Finish(staging)),
            // A partial copy may be from another image.
            Some(staging) => staging.remove(remove)?,
            None => {}
        }
        let is_wanted = match volume.filling {
            Filling::New => true,
            Filling::Begun => is_begun,
            Filling::Never => false,
        };
        Ok(if is_wanted && is_empty(files)? { Self::Copy } else { Self::Nothing })
    }
}

impl VolumeFiles {
    /// Returns whether the volume may need to be populated.
    fn is_due(&self) -> io::Result<bool> {
        let is_new = self.filling == Filling::New;
        Ok(staging::is_begun(&self.notes) || is_new && is_empty(&Folder::at(&self.files)?)?)
    }
}

fn is_empty(folder: &Folder) -> io::Result<bool> {
    for entry in Dir::read_from(folder)? {
        if !matches!(entry?.file_name().to_bytes(), b"." | b"..") {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Populates `volumes` from the container's image. `at` is any directory on which to mount the
/// image in a private mount namespace.
pub(crate) fn fill(
    rootfs: &Rootfs,
    volumes: &[VolumeFiles],
    at: &Path,
    remove: Remove,
) -> Result<(), SetupError> {
    let say = |volume: &VolumeFiles| {
        let path = volume.files.clone();
        move |error: io::Error| match error.raw_os_error() {
            Some(libc::ELOOP | libc::ENOENT | libc::ENOTDIR) => SetupError::VolumeModified(path),
            _ => SetupError::during(
                format!("cannot populate volume {} from the image", path.display()),
                error,
            ),
        }
    };
    let mut due = Vec::new();
    for volume in volumes {
        if volume.is_due().map_err(say(volume))? {
            due.push(volume);
        }
    }
    if due.is_empty() {
        return Ok(());
    }
    // Lock the volumes so that concurrently created containers see them fully populated. Locking in
    // sorted order prevents deadlocks.
    let notes: BTreeSet<&Path> = due.iter().map(|volume| volume.notes.as_path()).collect();
    let locks = notes
        .into_iter()
        .map(|notes| lock(notes).with_context(|| format!("lock {}", notes.display())));
    let _locks = locks.collect::<Result<Vec<_>, _>>()?;
    apart(|| {
        let (mut image, mut room) = (None, Room::lenient());
        for volume in due {
            let files = Folder::at(&volume.files).map_err(say(volume))?;
            // Another container may have populated the volume before the lock was acquired.
            let copied = match Step::next(volume, &files, remove).map_err(say(volume))? {
                Step::Nothing => None,
                Step::Finish(staging) => Some(staging),
                Step::Copy => {
                    let mounted = match image.take() {
                        Some(mounted) => mounted,
                        None => Image::mount(rootfs, at)?,
                    };
                    let image = image.insert(mounted);
                    copy_whole(&image.root, volume, &files, remove, &mut room)
                        .map_err(say(volume))?
                }
            };
            if let Some(staging) = copied {
                staging.finish(remove).map_err(say(volume))?;
            }
        }
        Ok(())
    })
}

/// Runs `work` on a dedicated thread, so that it can unshare its mount namespace.
pub(crate) fn apart<T: Send>(
    work: impl FnOnce() -> Result<T, SetupError> + Send,
) -> Result<T, SetupError> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("image".to_owned()).spawn_scoped(scope, work);
        let thread = thread.context("start a thread")?;
        thread.join().unwrap_or_else(|_| Err(SetupError::WorkerPanicked))
    })
}

fn lock(notes: &Path) -> io::Result<Folder> {
    let folder = Folder::at(notes)?;
    flock(&folder, FlockOperation::LockExclusive)?;
    Ok(folder)
}

/// A container's filesystem, mounted read-only in this thread's mount namespace.
pub(crate) struct Image {
    root: Folder,
    at: PathBuf,
    _mounted: Mounted,
}

impl Image {
    /// Mounts the filesystem. Must be called on a dedicated thread (see [`apart`]).
    pub(crate) fn mount(rootfs: &Rootfs, at: &Path) -> Result<Self, SetupError> {
        let none = None::<&str>;
        let say = |error: nix::Error| SetupError::during("mount the image", error);
        unshare(CloneFlags::CLONE_NEWNS).map_err(say)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).map_err(say)?;
        // Create files with exactly the requested mode. After unshare, the umask is private to this
        // thread.
        nix::sys::stat::umask(nix::sys::stat::Mode::empty());
        let Rootfs::Overlay { lower, upper, .. } = rootfs;
        let mounted = upperdir_lock::claim(upper, LAYER_PATIENCE)
            .with_context(|| format!("lock {}", upper.display()))?;
        let layers: Vec<PathBuf> = std::iter::once(upper).chain(lower).cloned().collect();
        mount_layers(at, &layers, "")?;
        let open = || -> io::Result<_> {
            let root = Folder::at(at)?;
            // Device nodes in the image must not open host devices.
            restrict_mount(root.as_fd(), MsFlags::MS_NODEV, false)?;
            Ok(root)
        };
        let root = open().context("open the image")?;
        Ok(Self { root, at: at.to_owned(), _mounted: mounted })
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // Unmount explicitly, because the namespace is torn down only some time after the thread
        // exits.
        let _ = umount2(&self.at, MntFlags::MNT_DETACH);
    }
}

/// Copies the image's files to a staging directory in the volume. Returns `None` if there are no
/// files to move.
fn copy_whole<'a>(
    image: &Folder,
    volume: &'a VolumeFiles,
    files: &'a Folder,
    remove: Remove,
    room: &mut Room,
) -> io::Result<Option<Staging<'a>>> {
    let from = match image.folder(&volume.target) {
        Ok(from) => from,
        Err(error) => match error.raw_os_error() {
            // The image has no directory at the mount point.
            Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP) => return Ok(None),
            _ => return Err(error),
        },
    };
    // Enforce the free space reserve only on the agent's own disk.
    let is_agents = files.stat()?.st_dev == rustix::fs::stat(&volume.notes)?.st_dev;
    let room = is_agents.then_some(room);
    // An empty directory, typical for databases, needs only its owner and mode. Skip staging, which
    // requires an fsync.
    if is_empty(&from)? {
        return copy(&from, files, volume.is_private, room).map(|_| None);
    }
    let mut staging = Staging::make(&volume.notes, files)?;
    let copied = staging.files().and_then(|to| copy(&from, &to, volume.is_private, room));
    match copied.and_then(|names| staging.mark_whole(names)) {
        Ok(()) => Ok(Some(staging)),
        Err(error) => {
            // Report the original error rather than a cleanup error.
            let _ = staging.remove(remove);
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::sync::atomic::{AtomicBool, Ordering};

    use rustix::fs::mkdirat;

    use super::*;

    const REMOVE: Remove = |path| fs::remove_dir_all(path);

    /// An image with a `data` directory, and an empty volume.
    struct Fixture {
        dir: tempfile::TempDir,
        image: Folder,
        files: Folder,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            for folder in ["image/data/sub", "volume", "notes"] {
                fs::create_dir_all(dir.path().join(folder)).unwrap();
            }
            fs::write(dir.path().join("image/data/sub/late"), "image").unwrap();
            fs::write(dir.path().join("image/data/early"), "image").unwrap();
            let open = |name: &str| Folder::at(&dir.path().join(name)).unwrap();
            let (image, files) = (open("image"), open("volume"));
            Self { dir, image, files }
        }

        fn path(&self, path: &str) -> PathBuf {
            self.dir.path().join(path)
        }

        fn volume(&self, filling: Filling) -> VolumeFiles {
            let (files, notes) = (self.path("volume"), self.path("notes"));
            VolumeFiles { files, notes, target: "/data".into(), filling, is_private: true }
        }

        fn names(&self) -> Vec<String> {
            let entries = fs::read_dir(self.path("volume")).unwrap();
            let mut names: Vec<String> =
                entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            names
        }

        /// Starts a copy and abandons it as a crash would. Returns the staging directory.
        fn interrupt(&self) -> PathBuf {
            drop(Staging::make(&self.path("notes"), &self.files).unwrap());
            self.path("volume").join(self.names().remove(0))
        }
    }

    #[test]
    fn failed_copy_cleans_up_and_keeps_other_files() {
        let fixture = Fixture::new();
        // Exceed PATH_MAX by creating each directory relative to its parent.
        let mut folder = Folder::at(&fixture.path("image/data")).unwrap();
        let name = "z".repeat(200);
        for _ in 0..25 {
            mkdirat(&folder, &name, rustix::fs::Mode::RWXU).unwrap();
            folder = folder.plain(Path::new(&name)).unwrap();
        }
        fs::write(fixture.path("volume/other"), "own").unwrap();
        let volume = fixture.volume(Filling::New);
        let error =
            copy_whole(&fixture.image, &volume, &fixture.files, REMOVE, &mut Room::lenient());
        assert!(error.unwrap_err().to_string().contains("deeper"));
        assert_eq!(fixture.names(), ["other"]);
        assert!(!staging::is_begun(&volume.notes));
    }

    /// Covers a crash at each stage of population.
    #[test]
    fn interrupted_population_is_all_or_nothing() {
        let fixture = Fixture::new();
        let mode = fs::Permissions::from_mode(0o700);
        fs::set_permissions(fixture.path("image/data/sub"), mode).unwrap();
        let [new, begun, never] = [Filling::New, Filling::Begun, Filling::Never];
        let [new, begun, never] = [new, begun, never].map(|filling| fixture.volume(filling));
        let next = |volume| Step::next(volume, &fixture.files, REMOVE).unwrap();

        // A crash while copying from another image.
        for (volume, is_copied) in [(&begun, true), (&never, false)] {
            fs::write(fixture.interrupt().join("files/other"), "").unwrap();
            assert_eq!(matches!(next(volume), Step::Copy), is_copied, "{volume:?}");
            assert!(fixture.names().is_empty());
        }
        // Without an interrupted attempt, an existing container does not populate the volume.
        assert!(matches!(next(&begun), Step::Nothing));

        // A crash during the move, after which some files are already in use.
        drop(
            copy_whole(&fixture.image, &new, &fixture.files, REMOVE, &mut Room::lenient())
                .unwrap()
                .unwrap(),
        );
        fs::write(fixture.path("volume/early"), "changed").unwrap();
        let Step::Finish(staging) = next(&never) else {
            panic!("the staged copy should be complete")
        };
        staging.finish(REMOVE).unwrap();
        assert_eq!(fixture.names(), ["early", "sub"]);
        let text = |path| fs::read_to_string(fixture.path(path)).unwrap();
        assert_eq!([text("volume/early"), text("volume/sub/late")], ["changed", "image"]);
        let sub = fs::metadata(fixture.path("volume/sub")).unwrap();
        assert_eq!(sub.mode() & 0o777, 0o700);
        assert!(matches!(next(&new), Step::Nothing));
    }

    #[test]
    fn user_files_are_not_mistaken_for_staging() {
        let fixture = Fixture::new();
        let [new, begun, never] = [Filling::New, Filling::Begun, Filling::Never];
        let volumes = [new, begun, never].map(|filling| fixture.volume(filling));
        let look = |what: &str| {
            for volume in &volumes {
                let next = Step::next(volume, &fixture.files, REMOVE).unwrap();
                assert!(matches!(next, Step::Nothing), "{what}: {next:?}");
            }
        };
        let names = [".shoal-filled", ".shoal-filling"];
        for name in names {
            fs::create_dir_all(fixture.path("volume").join(name).join("files/db")).unwrap();
        }
        look("similar names");
        assert_eq!(fixture.names(), names);
        for name in names {
            fs::remove_dir_all(fixture.path("volume").join(name)).unwrap();
        }

        // A user's directory has taken the staging directory's name.
        let staging = fixture.interrupt();
        fs::create_dir_all(fixture.path("volume/db/files")).unwrap();
        fs::write(fixture.path("volume/db/files/row"), "kept").unwrap();
        fs::rename(&staging, fixture.path("volume/own")).unwrap();
        fs::rename(fixture.path("volume/db"), &staging).unwrap();
        look("swapped directory");
        assert_eq!(fs::read_to_string(staging.join("files/row")).unwrap(), "kept");
    }

    #[test]
    fn moving_files_back_cannot_block_population() {
        let fixture = Fixture::new();
        let volume = fixture.volume(Filling::New);
        let staging =
            copy_whole(&fixture.image, &volume, &fixture.files, REMOVE, &mut Room::lenient())
                .unwrap()
                .unwrap();
        let folder = fixture.path("volume").join(fixture.names().remove(0)).join("files");
        let is_over = AtomicBool::new(false);
        let finished = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    for name in ["early", "sub"] {
                        let _ = fs::rename(fixture.path("volume").join(name), folder.join(name));
                    }
                }
            });
            let finished = staging.finish(REMOVE);
            is_over.store(true, Ordering::Relaxed);
            finished
        });
        // The outcome depends on which thread wins the race.
        if let Err(error) = finished {
            let words = error.to_string();
            assert!(words.contains("as fast as") || words.contains("not empty"), "{words}");
        }
    }
}
