//! Volumes backed by a file server, a tmpfs or a device. They are mounted on the volume's data
//! directory while any container uses them.
//!
//! References are stored on disk because mounts outlive the agent. A volume whose options have
//! changed is mounted again, and running containers keep the old mount.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;
use shoal_lock::Mutex;
use shoal_proto::spec::volume::{Kind, Source};

use super::mount_args::MountArgs;
use super::references::VolumeRefs;

/// Subdirectory with one file per container that uses the mount.
const HOLDERS: &str = "holders";
/// How long to wait for an unmount, which may block on the server.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Mounts {
    holders: VolumeRefs,
    /// Per-volume mount locks, so that a slow server does not block other volumes.
    busy: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
}

impl Mounts {
    /// Loads the mount references of a previous run from the volumes directory.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        Ok(Self { holders: VolumeRefs::open(dir, HOLDERS)?, busy: Mutex::default() })
    }

    fn mount_lock(&self, volume: &str) -> Arc<Mutex<()>> {
        Arc::clone(self.busy.lock().entry(volume.to_owned()).or_default())
    }

    /// Adds a reference and mounts the volume at `files` if needed. May block on the server.
    pub(super) fn acquire(
        &self,
        files: &Path,
        (volume, holder): (&str, &str),
        source: &Source,
    ) -> io::Result<()> {
        if !needs_mount(source) {
            return Ok(());
        }
        self.holders.add(volume, holder)?;
        let mutex = self.mount_lock(volume);
        let _guard = mutex.lock();
        if is_mount_point(files) { Ok(()) } else { MountArgs::from_source(source)?.mount(files) }
    }

    /// Drops a holder's references and unmounts the volumes that are no longer used.
    pub(super) fn release(&self, path: impl Fn(&str) -> PathBuf, holder: &str) {
        for volume in self.holders.remove(holder) {
            let mutex = self.mount_lock(&volume);
            let _guard = mutex.lock();
            let is_free = self.holders.get(&volume).is_empty();
            if is_free && let Err(error) = detach(&path(&volume)) {
                tracing::warn!(
                    volume,
                    %error,
                    fix = "check the volume's server",
                    "cannot unmount the volume"
                );
            }
        }
    }

    /// Detaches the current mount even if it is in use. Running containers keep it, and later ones
    /// get a new mount.
    pub(super) fn detach_for_remount(&self, files: &Path, volume: &str) -> io::Result<()> {
        let mutex = self.mount_lock(volume);
        let _guard = mutex.lock();
        detach(files)
    }

    /// Returns the holders of all mounted volumes.
    pub(super) fn holders(&self) -> BTreeSet<String> {
        self.holders.all()
    }
}

/// Unmounts the volumes that an agent has mounted in `data_dir`, so that deleting that directory
/// cannot reach a file server. No container may be running.
///
/// # Errors
///
/// Returns an error if the volumes cannot be listed or one cannot be unmounted.
pub fn unmount_volumes(data_dir: &Path) -> io::Result<()> {
    let dir = data_dir.join("volumes");
    if !dir.exists() {
        return Ok(());
    }
    let holders = VolumeRefs::open(&dir, HOLDERS)?;
    for volume in holders.all().iter().flat_map(|holder| holders.remove(holder)) {
        detach(&dir.join(volume).join(super::DATA_DIR))?;
    }
    Ok(())
}

fn needs_mount(source: &Source) -> bool {
    !matches!(source.kind, Kind::Dir | Kind::Bind)
}

/// Returns whether `files` is a mount point, without contacting a possibly dead server.
pub(super) fn is_mount_point(files: &Path) -> bool {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    match statx(CWD, files, flags, StatxFlags::empty()) {
        Ok(found) => found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
        Err(Errno::NOENT | Errno::NOTDIR) => false,
        // The underlying directory is accessible, so the error must come from a mounted filesystem.
        Err(_) => true,
    }
}

/// Returns whether `files` is on a block device, without contacting a server.
fn is_on_device(files: &Path) -> bool {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    statx(CWD, files, flags, StatxFlags::empty()).is_ok_and(|found| found.stx_dev_major != 0)
}

/// Lazily unmounts `files` if it is a mount point. Containers keep their own mounts.
pub(super) fn detach(files: &Path) -> io::Result<()> {
    if !is_mount_point(files) {
        return Ok(());
    }
    let (sender, receiver) = mpsc::channel();
    let path = files.to_owned();
    let unmount = move || {
        let disk = if is_on_device(&path) { fs::File::open(&path).ok() } else { None };
        let flags = MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW;
        let unmounted = umount2(&path, flags);
        // Sync explicitly, because the disk may move to another node and any local user can pin the
        // mount through a container's /proc/PID/mountinfo.
        if let Some(disk) = disk {
            let _ = rustix::fs::syncfs(disk);
        }
        // The caller may have timed out.
        let _ = sender.send(unmounted);
    };
    thread::Builder::new().name("unmount".to_owned()).spawn(unmount)?;
    match receiver.recv_timeout(UNMOUNT_TIMEOUT) {
        Ok(unmounted) => Ok(unmounted?),
        // The mount point was detached immediately. The kernel finishes in the background.
        Err(_) => Ok(()),
    }
}
