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
use shoal_files::SafeDir;
use shoal_files::free_space::FreeSpaceGuard;

use crate::error::{Context, SetupError};
use crate::init::mounts::root::mount_layers;
use crate::init_config::Rootfs;
use crate::rootfs::upperdir_lock::{self, UpperdirLock};
use crate::sys::restrict_mount;
use copy::copy;
use staging::Staging;

/// When to populate a volume from the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PopulateMode {
    /// Populate the volume if it is empty. Used for new containers.
    IfEmpty,
    /// Populate the volume only if an earlier attempt was interrupted.
    IfInterrupted,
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
    pub state_dir: PathBuf,
    /// The mount point in the container.
    pub target: PathBuf,
    /// When to populate the volume.
    pub populate: PopulateMode,
    /// Whether only containers can access the volume. If not, setuid and setgid bits, file
    /// capabilities and devices are not copied.
    pub is_private: bool,
}

/// The file in a volume's metadata directory that [`keep_volume_owner`] creates.
const KEEP_OWNER_FILE: &str = "keep-owner";

/// Keeps an empty directory in an image from replacing the owner and mode of the volume whose metadata
/// directory is `state_dir`. An image that has files there still populates an empty volume.
///
/// # Errors
///
/// Returns an error if `state_dir` cannot be written to.
pub fn keep_volume_owner(state_dir: &Path) -> io::Result<()> {
    std::fs::write(state_dir.join(KEEP_OWNER_FILE), "")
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
const LAYER_TIMEOUT: Duration = Duration::from_secs(10);

impl<'a> Step<'a> {
    /// Removes an incomplete staging directory, if there is one, and decides what remains to be
    /// done.
    fn next(volume: &'a VolumeFiles, files: &'a SafeDir, remove: Remove) -> io::Result<Self> {
        let was_interrupted = staging::is_in_progress(&volume.state_dir);
        match Staging::find(&volume.state_dir, files)? {
            Some(staging) if staging.is_complete() => return Ok(Self::Finish(staging)),
            // A partial copy may be from another image.
            Some(staging) => staging.remove(remove)?,
            None => {}
        }
        let is_wanted = match volume.populate {
            PopulateMode::IfEmpty => true,
            PopulateMode::IfInterrupted => was_interrupted,
            PopulateMode::Never => false,
        };
        Ok(if is_wanted && is_empty(files)? { Self::Copy } else { Self::Nothing })
    }
}

impl VolumeFiles {
    /// Returns whether the volume may need to be populated.
    fn is_due(&self) -> io::Result<bool> {
        if staging::is_in_progress(&self.state_dir) {
            return Ok(true);
        }
        Ok(self.populate == PopulateMode::IfEmpty && is_empty(&SafeDir::from_path(&self.files)?)?)
    }
}

fn is_empty(dir: &SafeDir) -> io::Result<bool> {
    for entry in Dir::read_from(dir)? {
        if !matches!(entry?.file_name().to_bytes(), b"." | b"..") {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Populates `volumes` from the container's image. `at` is any directory on which to mount the
/// image in a private mount namespace.
pub(crate) fn populate_volumes(
    rootfs: &Rootfs,
    volumes: &[VolumeFiles],
    at: &Path,
    remove: Remove,
) -> Result<(), SetupError> {
    let volume_error = |volume: &VolumeFiles| {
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
        if volume.is_due().map_err(volume_error(volume))? {
            due.push(volume);
        }
    }
    if due.is_empty() {
        return Ok(());
    }

    // Lock the volumes so that concurrently created containers see them fully populated. Locking in
    // sorted order prevents deadlocks.
    let state_dirs: BTreeSet<&Path> = due.iter().map(|volume| volume.state_dir.as_path()).collect();
    let locks = state_dirs
        .into_iter()
        .map(|state_dir| lock(state_dir).with_context(|| format!("lock {}", state_dir.display())));
    let _locks = locks.collect::<Result<Vec<_>, _>>()?;

    on_dedicated_thread(|| {
        let mut image = None;
        let mut space = FreeSpaceGuard::lenient();

        for volume in due {
            let files = SafeDir::from_path(&volume.files).map_err(volume_error(volume))?;
            // Another container may have populated the volume before the lock was acquired.
            let copied = match Step::next(volume, &files, remove).map_err(volume_error(volume))? {
                Step::Nothing => None,
                Step::Finish(staging) => Some(staging),
                Step::Copy => {
                    // Mount the image at most once, for the first volume that needs it.
                    let mounted = match image.take() {
                        Some(mounted) => mounted,
                        None => Image::mount(rootfs, at)?,
                    };
                    let image = image.insert(mounted);
                    stage_copy(&image.root, volume, &files, remove, &mut space)
                        .map_err(volume_error(volume))?
                }
            };

            if let Some(staging) = copied {
                staging.finish(remove).map_err(volume_error(volume))?;
            }
        }
        Ok(())
    })
}

/// Runs `work` on a dedicated thread, so that it can unshare its mount namespace.
pub(crate) fn on_dedicated_thread<T: Send>(
    work: impl FnOnce() -> Result<T, SetupError> + Send,
) -> Result<T, SetupError> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("image".to_owned()).spawn_scoped(scope, work);
        let thread = thread.context("start a thread")?;
        thread.join().unwrap_or_else(|_| Err(SetupError::WorkerPanicked))
    })
}

fn lock(state_dir: &Path) -> io::Result<SafeDir> {
    let dir = SafeDir::from_path(state_dir)?;
    flock(&dir, FlockOperation::LockExclusive)?;
    Ok(dir)
}

/// A container's filesystem, mounted read-only in this thread's mount namespace.
pub(crate) struct Image {
    root: SafeDir,
    at: PathBuf,
    _layer_lock: UpperdirLock,
}

impl Image {
    /// Mounts the filesystem. Must be called on a dedicated thread (see [`on_dedicated_thread`]).
    pub(crate) fn mount(rootfs: &Rootfs, at: &Path) -> Result<Self, SetupError> {
        let none = None::<&str>;
        let describe = |error: nix::Error| SetupError::during("mount the image", error);
        unshare(CloneFlags::CLONE_NEWNS).map_err(describe)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).map_err(describe)?;
        // Create files with exactly the requested mode. After unshare, the umask is private to this
        // thread.
        nix::sys::stat::umask(nix::sys::stat::Mode::empty());

        let Rootfs::Overlay { lower, upper, .. } = rootfs;
        let layer_lock = upperdir_lock::claim(upper, LAYER_TIMEOUT)
            .with_context(|| format!("lock {}", upper.display()))?;
        // With the writable layer as the topmost lower layer, the overlay is read-only.
        let layers: Vec<PathBuf> = std::iter::once(upper).chain(lower).cloned().collect();
        mount_layers(at, &layers, "")?;

        let open = || -> io::Result<_> {
            let root = SafeDir::from_path(at)?;
            // Device nodes in the image must not open host devices.
            restrict_mount(root.as_fd(), MsFlags::MS_NODEV, false)?;
            Ok(root)
        };
        let root = open().context("open the image")?;
        Ok(Self { root, at: at.to_owned(), _layer_lock: layer_lock })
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
fn stage_copy<'a>(
    image: &SafeDir,
    volume: &'a VolumeFiles,
    files: &'a SafeDir,
    remove: Remove,
    space: &mut FreeSpaceGuard,
) -> io::Result<Option<Staging<'a>>> {
    let from = match image.open_dir(&volume.target) {
        Ok(from) => from,
        Err(error) => match error.raw_os_error() {
            // The image has no directory at the mount point.
            Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP) => return Ok(None),
            _ => return Err(error),
        },
    };

    // Enforce the free space reserve only on the agent's own disk.
    let is_agent_disk = files.stat()?.st_dev == rustix::fs::stat(&volume.state_dir)?.st_dev;
    let space = is_agent_disk.then_some(space);
    // An empty directory, typical for databases, needs only its owner and mode. Skip staging, which
    // requires an fsync.
    if is_empty(&from)? {
        if volume.state_dir.join(KEEP_OWNER_FILE).exists() {
            return Ok(None);
        }
        return copy(&from, files, volume.is_private, space).map(|_| None);
    }

    let mut staging = Staging::create(&volume.state_dir, files)?;
    let copied = staging.files().and_then(|to| copy(&from, &to, volume.is_private, space));
    match copied.and_then(|names| staging.mark_complete(names)) {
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

    #[test]
    fn empty_directory_sets_the_mode_unless_it_is_kept() {
        for (is_kept, expected) in [(false, 0o750), (true, 0o707)] {
            let fixture = Fixture::new();
            for (path, mode) in [("image/empty", 0o750), ("volume", 0o707)] {
                fs::create_dir_all(fixture.path(path)).unwrap();
                fs::set_permissions(fixture.path(path), fs::Permissions::from_mode(mode)).unwrap();
            }
            let volume =
                VolumeFiles { target: "/empty".into(), ..fixture.volume(PopulateMode::IfEmpty) };
            if is_kept {
                keep_volume_owner(&volume.state_dir).unwrap();
            }

            let mut space = FreeSpaceGuard::lenient();
            stage_copy(&fixture.image, &volume, &fixture.files, REMOVE, &mut space).unwrap();
            assert_eq!(fs::metadata(&volume.files).unwrap().mode() & 0o777, expected);
        }
    }

    /// An image with a `data` directory, and an empty volume.
    struct Fixture {
        dir: tempfile::TempDir,
        image: SafeDir,
        files: SafeDir,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            for directory in ["image/data/sub", "volume", "notes"] {
                fs::create_dir_all(dir.path().join(directory)).unwrap();
            }
            fs::write(dir.path().join("image/data/sub/late"), "image").unwrap();
            fs::write(dir.path().join("image/data/early"), "image").unwrap();
            let open = |name: &str| SafeDir::from_path(&dir.path().join(name)).unwrap();
            let (image, files) = (open("image"), open("volume"));
            Self { dir, image, files }
        }

        fn path(&self, path: &str) -> PathBuf {
            self.dir.path().join(path)
        }

        fn volume(&self, populate: PopulateMode) -> VolumeFiles {
            let (files, state_dir) = (self.path("volume"), self.path("notes"));
            VolumeFiles { files, state_dir, target: "/data".into(), populate, is_private: true }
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
            drop(Staging::create(&self.path("notes"), &self.files).unwrap());
            self.path("volume").join(self.names().remove(0))
        }
    }

    #[test]
    fn failed_copy_cleans_up_and_keeps_other_files() {
        let fixture = Fixture::new();
        // Exceed PATH_MAX by creating each directory relative to its parent.
        let mut dir = SafeDir::from_path(&fixture.path("image/data")).unwrap();
        let name = "z".repeat(200);
        for _ in 0..25 {
            mkdirat(&dir, &name, rustix::fs::Mode::RWXU).unwrap();
            dir = dir.open_dir_nofollow(Path::new(&name)).unwrap();
        }
        fs::write(fixture.path("volume/other"), "own").unwrap();
        let volume = fixture.volume(PopulateMode::IfEmpty);
        let error = stage_copy(
            &fixture.image,
            &volume,
            &fixture.files,
            REMOVE,
            &mut FreeSpaceGuard::lenient(),
        );
        assert!(error.unwrap_err().to_string().contains("deeper"));
        assert_eq!(fixture.names(), ["other"]);
        assert!(!staging::is_in_progress(&volume.state_dir));
    }

    /// Covers a crash at each stage of population.
    #[test]
    fn interrupted_population_is_all_or_nothing() {
        let fixture = Fixture::new();
        let mode = fs::Permissions::from_mode(0o700);
        fs::set_permissions(fixture.path("image/data/sub"), mode).unwrap();
        let [new, begun, never] =
            [PopulateMode::IfEmpty, PopulateMode::IfInterrupted, PopulateMode::Never];
        let [new, begun, never] = [new, begun, never].map(|populate| fixture.volume(populate));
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
            stage_copy(
                &fixture.image,
                &new,
                &fixture.files,
                REMOVE,
                &mut FreeSpaceGuard::lenient(),
            )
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
        let [new, begun, never] =
            [PopulateMode::IfEmpty, PopulateMode::IfInterrupted, PopulateMode::Never];
        let volumes = [new, begun, never].map(|populate| fixture.volume(populate));
        let check = |what: &str| {
            for volume in &volumes {
                let next = Step::next(volume, &fixture.files, REMOVE).unwrap();
                assert!(matches!(next, Step::Nothing), "{what}: {next:?}");
            }
        };
        let names = [".shoal-filled", ".shoal-filling"];
        for name in names {
            fs::create_dir_all(fixture.path("volume").join(name).join("files/db")).unwrap();
        }
        check("similar names");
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
        check("swapped directory");
        assert_eq!(fs::read_to_string(staging.join("files/row")).unwrap(), "kept");
    }

    #[test]
    fn moving_files_back_cannot_block_population() {
        let fixture = Fixture::new();
        let volume = fixture.volume(PopulateMode::IfEmpty);
        let staging = stage_copy(
            &fixture.image,
            &volume,
            &fixture.files,
            REMOVE,
            &mut FreeSpaceGuard::lenient(),
        )
        .unwrap()
        .unwrap();
        let dir = fixture.path("volume").join(fixture.names().remove(0)).join("files");
        let is_over = AtomicBool::new(false);
        let finished = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    for name in ["early", "sub"] {
                        let _ = fs::rename(fixture.path("volume").join(name), dir.join(name));
                    }
                }
            });
            let finished = staging.finish(REMOVE);
            is_over.store(true, Ordering::Relaxed);
            finished
        });
        // The outcome depends on which thread wins the race.
        if let Err(error) = finished {
            let message = error.to_string();
            assert!(message.contains("as fast as") || message.contains("not empty"), "{message}");
        }
    }
}
