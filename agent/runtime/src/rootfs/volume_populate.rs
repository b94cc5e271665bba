//! Gives a container's new volumes what its image has at their places, as Docker does when it makes a
//! container: contents, owners, modes, times, links, devices and extended attributes. Unlike there, nothing that raises
//! whoever finds it comes to a volume that is not containers' alone.
//!
//! A volume gets all of it or nothing: it is copied to a folder in the volume, and moved to its place when it is
//! whole ([`staging`]). What an end has interrupted, whoever uses the volume next begins anew or, when it was whole,
//! finishes.
//!
//! Another container may have the volume already and change it meanwhile, as may whoever has the host's folder that
//! it is made of: everything is opened beneath the volume, nothing that was there is written to, and no lock is taken
//! that they could hold. Nobody else can reach the image's side: it is mounted read-only, for this alone.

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

use crate::init::mounts::mount_layers;
use crate::init_config::Rootfs;
use crate::rootfs::upperdir_lock::{self, Mounted};
use crate::sys::restrict_mount;
use copy::copy;
use staging::Staging;

/// What a container does for one of its volumes before it has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filling {
    /// Gives it what the image has, when it is empty: the container is new.
    New,
    /// The same when somebody before it has not come to the end of that.
    Begun,
    /// Takes it without anything of the image's.
    Never,
}

/// A volume, and its place in the container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeFiles {
    /// Where its files are. Others may write there.
    pub files: PathBuf,
    /// A folder of the volume's that nobody comes to but the agent. It is locked while the volume is filled, and
    /// has what is known of that.
    pub notes: PathBuf,
    /// In the container.
    pub target: PathBuf,
    /// What it gets.
    pub filling: Filling,
    /// Only containers come to it. Where others may, of the host or elsewhere, nothing that it gets gives them rights:
    /// no set-user-id or set-group-id bits, no file capabilities, no devices.
    pub is_private: bool,
}

/// Removes a tree that a container may have changed.
pub(crate) type Remove = fn(&Path) -> io::Result<()>;

/// What is to be done for a volume next.
#[derive(Debug)]
enum Step<'a> {
    Copy,
    Finish(Staging<'a>),
    Nothing,
}

/// For those who copy the new container's files already.
const LAYER_PATIENCE: Duration = Duration::from_secs(10);

impl<'a> Step<'a> {
    fn next(volume: &'a VolumeFiles, files: &'a Folder, remove: Remove) -> io::Result<Self> {
        let is_begun = staging::is_begun(&volume.notes);
        match Staging::find(&volume.notes, files)? {
            Some(staging) if staging.is_whole() => return Ok(Self::Finish(staging)),
            // It may be of another image.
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
    /// Whether there may be something to do.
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

/// Does for each volume what its container is to do. `at` is any folder: the image is mounted there, where
/// nobody else sees it.
pub(crate) fn fill(
    rootfs: &Rootfs,
    volumes: &[VolumeFiles],
    at: &Path,
    remove: Remove,
) -> Result<(), String> {
    let say = |volume: &VolumeFiles| {
        let path = volume.files.display().to_string();
        move |error: io::Error| match error.raw_os_error() {
            Some(libc::ELOOP | libc::ENOENT | libc::ENOTDIR) => {
                format!(
                    "fill {path} with what the image has: another container changes it meanwhile"
                )
            }
            _ => format!("fill {path} with what the image has: {error}"),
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
    // Two containers that are made at once both have them whole. In order, so that neither waits for the
    // other; let go of at the end.
    let notes: BTreeSet<&Path> = due.iter().map(|volume| volume.notes.as_path()).collect();
    let locks = notes
        .into_iter()
        .map(|notes| lock(notes).map_err(|error| format!("lock {}: {error}", notes.display())));
    let _locks = locks.collect::<Result<Vec<_>, _>>()?;
    apart(|| {
        let (mut image, mut room) = (None, Room::lenient());
        for volume in due {
            let files = Folder::at(&volume.files).map_err(say(volume))?;
            // Another container may have done it meanwhile.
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

/// Does it in a thread of its own, which may have a mount namespace of its own from then on.
pub(crate) fn apart<T: Send>(work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("image".to_owned()).spawn_scoped(scope, work);
        let thread = thread.map_err(|error| format!("start a thread: {error}"))?;
        thread.join().unwrap_or_else(|_| Err("the work on the image ended early".to_owned()))
    })
}

fn lock(notes: &Path) -> io::Result<Folder> {
    let folder = Folder::at(notes)?;
    flock(&folder, FlockOperation::LockExclusive)?;
    Ok(folder)
}

/// A container's files as they are, in this thread's mount namespace.
pub(crate) struct Image {
    root: Folder,
    at: PathBuf,
    _mounted: Mounted,
}

impl Image {
    /// For a thread that nobody else uses ([`apart`]).
    pub(crate) fn mount(rootfs: &Rootfs, at: &Path) -> Result<Self, String> {
        let none = None::<&str>;
        let say = |error: nix::Error| format!("mount the image: {error}");
        unshare(CloneFlags::CLONE_NEWNS).map_err(say)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).map_err(say)?;
        // Files get the rights that they are made with; the thread shares this with no other by now.
        nix::sys::stat::umask(nix::sys::stat::Mode::empty());
        let Rootfs::Overlay { lower, upper, .. } = rootfs;
        let mounted = upperdir_lock::claim(upper, LAYER_PATIENCE)
            .map_err(|error| format!("lock {}: {error}", upper.display()))?;
        let layers: Vec<PathBuf> = std::iter::once(upper).chain(lower).cloned().collect();
        mount_layers(at, &layers, "")?;
        let open = || {
            let root = Folder::at(at)?;
            // What the image has there is no reason to open a device of the host's.
            restrict_mount(root.as_fd(), MsFlags::MS_NODEV, false)?;
            Ok(root)
        };
        let root = open().map_err(|error: io::Error| format!("open the image: {error}"))?;
        Ok(Self { root, at: at.to_owned(), _mounted: mounted })
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // The namespace goes with the thread, and the mount with it; but a little later.
        let _ = umount2(&self.at, MntFlags::MNT_DETACH);
    }
}

/// Copies what the image has to a folder in the volume. None: it has no files there, and nothing is left to do.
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
            // The image has no folder there.
            Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP) => return Ok(None),
            _ => return Err(error),
        },
    };
    // A disk of the volume's own is its user's to fill.
    let is_agents = files.stat()?.st_dev == rustix::fs::stat(&volume.notes)?.st_dev;
    let room = is_agents.then_some(room);
    // As the folders of databases are: an owner and a mode need no notes, which wait for the disk.
    if is_empty(&from)? {
        return copy(&from, files, volume.is_private, room).map(|_| None);
    }
    let mut staging = Staging::make(&volume.notes, files)?;
    let copied = staging.files().and_then(|to| copy(&from, &to, volume.is_private, room));
    match copied.and_then(|names| staging.mark_whole(names)) {
        Ok(()) => Ok(Some(staging)),
        Err(error) => {
            // The first error tells more.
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

    /// An image with a folder `data`, and an empty volume.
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

        /// Begins a copy, and leaves it as an agent's end does. Returns its folder.
        fn interrupt(&self) -> PathBuf {
            drop(Staging::make(&self.path("notes"), &self.files).unwrap());
            self.path("volume").join(self.names().remove(0))
        }
    }

    #[test]
    fn what_can_not_be_copied_whole_leaves_nothing_but_what_others_have_made() {
        let fixture = Fixture::new();
        // Deeper than a path can say: each is made from the one before.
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

    /// What an agent's end leaves at each point.
    #[test]
    fn a_volume_has_all_of_one_image_or_nothing() {
        let fixture = Fixture::new();
        let mode = fs::Permissions::from_mode(0o700);
        fs::set_permissions(fixture.path("image/data/sub"), mode).unwrap();
        let [new, begun, never] = [Filling::New, Filling::Begun, Filling::Never];
        let [new, begun, never] = [new, begun, never].map(|filling| fixture.volume(filling));
        let next = |volume| Step::next(volume, &fixture.files, REMOVE).unwrap();

        // Of another image, while it was copied.
        for (volume, is_copied) in [(&begun, true), (&never, false)] {
            fs::write(fixture.interrupt().join("files/other"), "").unwrap();
            assert_eq!(matches!(next(volume), Step::Copy), is_copied, "{volume:?}");
            assert!(fixture.names().is_empty());
        }
        // Begun by nobody, it is not for those who are there already.
        assert!(matches!(next(&begun), Step::Nothing));

        // While it was moved: some of it is in use already.
        drop(
            copy_whole(&fixture.image, &new, &fixture.files, REMOVE, &mut Room::lenient())
                .unwrap()
                .unwrap(),
        );
        fs::write(fixture.path("volume/early"), "changed").unwrap();
        let Step::Finish(staging) = next(&never) else { panic!("it is whole") };
        staging.finish(REMOVE).unwrap();
        assert_eq!(fixture.names(), ["early", "sub"]);
        let text = |path| fs::read_to_string(fixture.path(path)).unwrap();
        assert_eq!([text("volume/early"), text("volume/sub/late")], ["changed", "image"]);
        let sub = fs::metadata(fixture.path("volume/sub")).unwrap();
        assert_eq!(sub.mode() & 0o777, 0o700);
        assert!(matches!(next(&new), Step::Nothing));
    }

    #[test]
    fn nothing_in_a_volume_is_taken_for_what_the_agent_has_begun() {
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
        look("by names");
        assert_eq!(fixture.names(), names);
        for name in names {
            fs::remove_dir_all(fixture.path("volume").join(name)).unwrap();
        }

        // Somebody's folder has the name of the one that was begun.
        let staging = fixture.interrupt();
        fs::create_dir_all(fixture.path("volume/db/files")).unwrap();
        fs::write(fixture.path("volume/db/files/row"), "kept").unwrap();
        fs::rename(&staging, fixture.path("volume/own")).unwrap();
        fs::rename(fixture.path("volume/db"), &staging).unwrap();
        look("in its place");
        assert_eq!(fs::read_to_string(staging.join("files/row")).unwrap(), "kept");
    }

    #[test]
    fn who_puts_files_back_does_not_hold_up_others_for_ever() {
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
        // Whoever was quicker.
        if let Err(error) = finished {
            let words = error.to_string();
            assert!(words.contains("as fast as") || words.contains("not empty"), "{words}");
        }
    }
}
