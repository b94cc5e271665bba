//! Sees that a layer's files are nobody else's before it is one: they stay as they are then, whatever is hashed later.
//!
//! The container that has written them is gone, and yet somebody may have one of them open, or mapped, or a folder:
//! he got it through a socket in a shared cache mount or an ssh agent's, or from /proc, being the same user on the host.
//! All of that holds on to the overlay that the files were written through, and the kernel lends an overlay's work
//! folder to no second one (`index=on`; overlayfs.rst, "Sharing and copying layers"). So a second one is tried. Where it
//! is refused, for whatever reason, the layer is a copy.
//!
//! A page of a file can outlast all of that: a system call pins it first and writes to it when it likes (process_vm_writev(2),
//! direct I/O). No trial shows it, so the layer is a copy wherever the command could hand a descriptor to another.
//!
//! It is a copy as well where its archive would not tell all of it. A layer is known by its archive, also to others'
//! images: a socket in its folder would hide a file of theirs.

use std::fs::DirBuilder;
use std::io::{self, BufReader, BufWriter};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::mount::{FsOpenFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsopen};
use shoal_files::{Folder, is_packed_whole, remove_tree};

use super::{Command, CommandMount, MountSource, NetworkMode};
use crate::error::{ImageError, is_full};
use crate::layer::{Archive, Bound, LayerError, extract_layer, pack_as};
use crate::store::{Inner, Snapshot, Staging};
use crate::task::cancel::Stop;

/// Bytes on their way from one folder to the other.
const PIECE: usize = 256 << 10;
/// The kernel takes a mount apart soon after the last process that has seen it.
const PATIENCE: Duration = Duration::from_millis(300);
/// What is in the work folder of an overlay whose files the kernel need not write to the disk. It lends none that has
/// that (overlayfs.rst, "Volatile mount").
const MARK: &str = "work/incompat";

/// Files of a command's that nobody else can reach.
pub(in crate::build) struct Own {
    path: PathBuf,
    /// Where they are if they had to be copied.
    _copy: Option<Staging>,
}

impl Own {
    /// Those that were written to a snapshot, whose container is gone. `exposure`: as [`exposure`] has told of its command.
    pub(in crate::build) fn of(
        store: &Inner,
        snapshot: &Snapshot,
        exposure: Option<&str>,
        stop: &Stop,
    ) -> Result<Self, ImageError> {
        let is_whole = || {
            let is_whole = Folder::at(&snapshot.upper).and_then(|top| is_packed_whole(&top));
            is_whole.map_err(|error| ImageError::io("read", &snapshot.upper, error))
        };
        let why = if let Some(why) = exposure {
            why
        } else if !is_free(snapshot, &store.content.layout().empty()) {
            "somebody has its files open"
        } else if !is_whole()? {
            "it has left what no archive holds"
        } else {
            return Ok(Self { path: snapshot.upper.clone(), _copy: None });
        };
        tracing::info!(path = %snapshot.upper.display(), why, "what a command has written is copied");
        let staging = store.content.staging()?;
        let path = staging.path().join("fs");
        copy(&snapshot.upper, &path, stop)?;
        Ok(Self { path, _copy: Some(staging) })
    }

    pub(in crate::build) fn path(&self) -> &Path {
        &self.path
    }
}

/// Why a command's files can't be taken as they are, whatever is found there.
pub(in crate::build) fn exposure(command: &Command) -> Option<&'static str> {
    let is_shared = |mount: &CommandMount| match mount.source {
        MountSource::Folder { .. } | MountSource::Socket { .. } => true,
        MountSource::Layers { .. } | MountSource::Memory { .. } | MountSource::File { .. } => false,
    };
    if command.is_insecure {
        // It could make any device, and none of the host's is in a layer.
        Some("it had all rights")
    } else if command.network == NetworkMode::Host || command.mounts.iter().any(is_shared) {
        Some("it could reach another's socket")
    } else {
        None
    }
}

/// Whether nobody has the overlay any more that a snapshot was mounted as.
fn is_free(snapshot: &Snapshot, empty: &Path) -> bool {
    let other = snapshot.upper.with_file_name("other");
    let made = match remove_tree(&snapshot.work.join(MARK)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => DirBuilder::new().mode(0o700).create(&other),
    };
    if let Err(error) = made {
        tracing::warn!(path = %other.display(), %error, "it is not known who has a layer open");
        return false;
    }
    let (until, mut pause) = (Instant::now() + PATIENCE, Duration::from_millis(1));
    loop {
        match claim(&snapshot.work, &other, empty) {
            Ok(()) => return true,
            Err(error)
                if Errno::from_io_error(&error) == Some(Errno::BUSY) && Instant::now() < until =>
            {
                thread::sleep(pause);
                pause *= 2;
            }
            Err(error) => {
                tracing::debug!(path = %snapshot.work.display(), %error, "not lent");
                return false;
            }
        }
    }
}

/// Makes an overlay that nobody sees, and lets go of it.
fn claim(work: &Path, upper: &Path, lower: &Path) -> io::Result<()> {
    let system = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let mut held = Vec::new();
    for (option, path) in [("lowerdir", lower), ("upperdir", upper), ("workdir", work)] {
        // Its options are a list, in which a path could mean something else.
        let folder = Folder::at(path)?;
        let handle = format!("/proc/self/fd/{}", folder.as_fd().as_raw_fd());
        fsconfig_set_string(&system, option, handle)?;
        held.push(folder);
    }
    fsconfig_set_string(&system, "index", "on")?;
    // One that is writable has the whole disk written when it goes.
    fsconfig_set_flag(&system, "ro")?;
    Ok(fsconfig_create(&system)?)
}

/// Copies a layer's files by way of an archive, as they would come from elsewhere. What is written to them meanwhile is
/// in the copy or not.
fn copy(from: &Path, to: &Path, stop: &Stop) -> Result<(), ImageError> {
    let io = |error| ImageError::io("copy", from, error);
    DirBuilder::new().mode(0o755).create(to).map_err(io)?;
    let (reader, writer) = io::pipe().map_err(io)?;
    let (packed, extracted) = thread::scope(|scope| {
        let packing = scope.spawn(move || {
            let bound = Bound::of(from, || stop.check().is_ok());
            let bound = bound.map_err(|error| ImageError::io("read", from, error))?;
            let output = BufWriter::with_capacity(PIECE, bound.around(writer));
            let packed = pack_as(from, &[], output, |found| bound.see(found));
            packed.map(drop).map_err(ImageError::from)
        });
        let mut archive = Archive::new(BufReader::with_capacity(PIECE, reader));
        let extracted = extract_layer(&mut archive, to).map_err(LayerError::from);
        // Else the other side would wait for whoever reads on.
        drop(archive);
        (packing.join(), extracted)
    });
    match (packed, extracted) {
        (Ok(Ok(())), Ok(_)) => Ok(()),
        (_, Err(source)) if source.local().is_some() => match source.local().is_some_and(is_full) {
            true => Err(ImageError::DiskFull { path: to.to_owned() }),
            false => Err(ImageError::Commit { source }),
        },
        (Ok(Err(error)), _) => Err(error),
        (_, Err(source)) => Err(ImageError::Commit { source }),
        (Err(_), _) => Err(ImageError::Interrupted(from.display().to_string())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::{FileExt, MetadataExt};
    use std::process::Command;

    use super::*;
    use crate::registry::RegistryConfig;
    use crate::store::{ImageStore, Parents};

    /// The agent's containers are in its own crate: here somebody who has a file of an overlay's open is enough.
    #[tokio::test]
    async fn what_somebody_has_open_or_no_archive_holds_is_copied() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
        let parents = Parents { layers: Vec::new(), image: None };
        let snapshot = store.inner.content.prepare_snapshot("a", &parents).unwrap();
        let root = dir.path().join("root");
        fs::create_dir(&root).unwrap();
        let options = format!(
            "lowerdir={},upperdir={},workdir={},volatile",
            snapshot.lower[0].display(),
            snapshot.upper.display(),
            snapshot.work.display()
        );
        let mut mount = Command::new("mount");
        mount.args(["-t", "overlay", "overlay", "-o", &options]).arg(&root);
        if !mount.status().is_ok_and(|status| status.success()) {
            // No overlay on this file system: then all is copied.
            assert!(!is_free(&snapshot, &store.inner.content.layout().empty()));
            return;
        }
        fs::write(root.join("file"), "GOOD program").unwrap();
        fs::hard_link(root.join("file"), root.join("name")).unwrap();
        let held = File::options().write(true).open(root.join("file")).unwrap();
        assert!(Command::new("umount").arg("-l").arg(&root).status().unwrap().success());

        let own = || Own::of(&store.inner, &snapshot, None, &Stop::default()).unwrap();
        let copied = own();
        assert_ne!(copied.path(), snapshot.upper);
        held.write_all_at(b"EVIL", 0).unwrap();
        assert_eq!(fs::read_to_string(copied.path().join("name")).unwrap(), "GOOD program");
        assert_eq!(fs::metadata(copied.path().join("file")).unwrap().nlink(), 2);
        fs::remove_dir(snapshot.upper.with_file_name("other")).unwrap();
        drop(held);
        assert_eq!(own().path(), snapshot.upper, "nobody has it any more");

        fs::remove_dir(snapshot.upper.with_file_name("other")).unwrap();
        let (socket, mode) = (rustix::fs::FileType::Socket, rustix::fs::Mode::RWXU);
        rustix::fs::mknodat(rustix::fs::CWD, snapshot.upper.join("socket"), socket, mode, 0)
            .unwrap();
        let copied = own();
        assert!(copied.path().join("file").exists() && !copied.path().join("socket").exists());
    }
}
