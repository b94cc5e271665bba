//! Ensures that no other process can modify a layer's files after they are hashed.
//!
//! The container that wrote the files has exited, but another process may still have one open or
//! mapped. It could have received a descriptor over a socket in a cache mount or an SSH agent
//! socket, or through /proc as the same host user. Any such reference keeps the overlay alive, and
//! the kernel refuses to reuse a live overlay's work directory (`index=on`; overlayfs.rst, "Sharing
//! and copying layers"). This module therefore tries to create a second overlay, and copies the
//! layer if that fails for any reason.
//!
//! A pinned page can be written even after all references are closed (process_vm_writev(2), direct
//! I/O). The probe cannot detect this, so the layer is always copied if the command could have
//! passed a descriptor to another process.
//!
//! The layer is also copied if it cannot be archived without loss. Images share layers by archive
//! digest, so a leftover socket could hide a file in another image.

use std::fs::DirBuilder;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::mount::{FsOpenFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsopen};
use shoal_files::{SafeDir, packs_losslessly, remove_tree};
use shoal_proto::backoff::Backoff;

use super::{Command, CommandMount, MountSource, NetworkMode};
use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::store::{Inner, Snapshot, Staging, copy_layer};

/// How long to wait for the kernel to tear down a mount after its last process exits.
const UNMOUNT_TIMEOUT: Duration = Duration::from_millis(300);
/// Marker in the work directory of a volatile overlay. The kernel refuses to reuse the directory
/// while it exists (overlayfs.rst, "Volatile mount").
const VOLATILE_MARKER: &str = "work/incompat";

/// The files written by a RUN step, in a directory that no other process can modify.
pub(in crate::build) struct IsolatedLayer {
    path: PathBuf,
    /// The staging directory, if the files had to be copied.
    _copy: Option<Staging>,
}

impl IsolatedLayer {
    /// Isolates the files of a snapshot whose container has exited. `exposure` is the result of
    /// [`exposure`] for its command.
    pub(in crate::build) fn new(
        store: &Inner,
        snapshot: &Snapshot,
        exposure: Option<&str>,
        stop: &CancelToken,
    ) -> Result<Self, ImageError> {
        let is_lossless = || {
            let checked =
                SafeDir::from_path(&snapshot.upper).and_then(|top| packs_losslessly(&top));
            checked.map_err(|error| ImageError::io("read", &snapshot.upper, error))
        };
        let reason = if let Some(reason) = exposure {
            reason
        } else if !is_unreferenced(snapshot, &store.content.layout().empty()) {
            "another process has its files open"
        } else if !is_lossless()? {
            "it contains data that tar cannot represent"
        } else {
            return Ok(Self { path: snapshot.upper.clone(), _copy: None });
        };

        tracing::info!(path = %snapshot.upper.display(), reason, "copying layer to isolate it");
        let staging = store.content.staging()?;
        let path = staging.path().join("fs");
        copy_layer(&snapshot.upper, &path, &[], stop)?;
        Ok(Self { path, _copy: Some(staging) })
    }

    pub(in crate::build) fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns the reason, if any, why the output of `command` must always be copied.
pub(in crate::build) fn exposure(command: &Command) -> Option<&'static str> {
    let is_shared = |mount: &CommandMount| match mount.source {
        MountSource::Dir { .. } | MountSource::Socket { .. } => true,
        MountSource::Layers { .. } | MountSource::Memory { .. } | MountSource::File { .. } => false,
    };
    if command.is_insecure {
        // The command could create any device node, and layers must not contain host devices.
        Some("the command was privileged")
    } else if matches!(command.network, NetworkMode::Host | NetworkMode::Container(_))
        || command.mounts.iter().any(is_shared)
    {
        Some("the command could reach an external socket")
    } else {
        None
    }
}

/// Returns whether the snapshot's overlay mount is no longer referenced.
fn is_unreferenced(snapshot: &Snapshot, empty: &Path) -> bool {
    let probe_upper = snapshot.upper.with_file_name("other");
    let created = match remove_tree(&snapshot.work.join(VOLATILE_MARKER)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => DirBuilder::new().mode(0o700).create(&probe_upper),
    };
    if let Err(error) = created {
        tracing::warn!(path = %probe_upper.display(), %error, "cannot determine whether the layer is still in use");
        return false;
    }

    let deadline = Instant::now() + UNMOUNT_TIMEOUT;
    let mut backoff = Backoff::new(Duration::from_millis(1), UNMOUNT_TIMEOUT);
    loop {
        match probe_overlay(&snapshot.work, &probe_upper, empty) {
            Ok(()) => return true,
            Err(error)
                if Errno::from_io_error(&error) == Some(Errno::BUSY)
                    && Instant::now() < deadline =>
            {
                thread::sleep(backoff.next_delay());
            }
            Err(error) => {
                tracing::debug!(path = %snapshot.work.display(), %error, "cannot reuse overlay work directory");
                return false;
            }
        }
    }
}

/// Creates an overlay without attaching it, then drops it.
fn probe_overlay(work: &Path, upper: &Path, lower: &Path) -> io::Result<()> {
    let system = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let mut open_dirs = Vec::new();
    for (option, path) in [("lowerdir", lower), ("upperdir", upper), ("workdir", work)] {
        // Pass descriptors, because separator characters in a path would be parsed as option
        // syntax.
        let dir = SafeDir::from_path(path)?;
        let handle = format!("/proc/self/fd/{}", dir.as_fd().as_raw_fd());
        fsconfig_set_string(&system, option, handle)?;
        open_dirs.push(dir);
    }
    fsconfig_set_string(&system, "index", "on")?;
    // Tearing down a writable overlay would sync the whole filesystem.
    fsconfig_set_flag(&system, "ro")?;
    Ok(fsconfig_create(&system)?)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::{FileExt, MetadataExt};
    use std::process::Command;

    use super::*;
    use crate::registry::RegistryConfig;
    use crate::store::{ImageStore, Parents};

    /// Containers are not available in this crate, so the test holds an overlay file open itself.
    #[tokio::test]
    async fn copies_layer_with_open_files_or_sockets() {
        if shoal_prereq::lacks_root() {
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
            // Without overlayfs support, every layer is copied.
            assert!(!is_unreferenced(&snapshot, &store.inner.content.layout().empty()));
            return;
        }
        fs::write(root.join("file"), "GOOD program").unwrap();
        fs::hard_link(root.join("file"), root.join("name")).unwrap();
        let held = File::options().write(true).open(root.join("file")).unwrap();
        assert!(Command::new("umount").arg("-l").arg(&root).status().unwrap().success());

        let isolate =
            || IsolatedLayer::new(&store.inner, &snapshot, None, &CancelToken::default()).unwrap();
        let copied = isolate();
        assert_ne!(copied.path(), snapshot.upper);
        held.write_all_at(b"EVIL", 0).unwrap();
        assert_eq!(fs::read_to_string(copied.path().join("name")).unwrap(), "GOOD program");
        assert_eq!(fs::metadata(copied.path().join("file")).unwrap().nlink(), 2);
        fs::remove_dir(snapshot.upper.with_file_name("other")).unwrap();
        drop(held);
        assert_eq!(isolate().path(), snapshot.upper, "no file is open any more");

        fs::remove_dir(snapshot.upper.with_file_name("other")).unwrap();
        let (socket, mode) = (rustix::fs::FileType::Socket, rustix::fs::Mode::RWXU);
        rustix::fs::mknodat(rustix::fs::CWD, snapshot.upper.join("socket"), socket, mode, 0)
            .unwrap();
        let copied = isolate();
        assert!(copied.path().join("file").exists() && !copied.path().join("socket").exists());
    }
}
