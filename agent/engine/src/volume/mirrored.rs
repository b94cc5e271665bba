//! Volumes whose data is on a mirror's block device (docs/internals/mirrors.md).
//!
//! A device has the directory `.mirrors/ID`, which is never renamed. The data directory of its
//! volume is a symlink into the device's filesystem, so it is missing rather than empty while that
//! is not mounted. A standby has a device, but no volume.
//!
//! Any access to the filesystem blocks while the device is suspended. No lock of the store may be
//! held during such an access.

mod access;
mod goals;
mod reserve;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_files::atomic;
use shoal_files::fsync::sync_entry;
use shoal_mirror::drbd::{self, Drbd};
use shoal_proto::v1::{ClusterVolume, VolumeMirror, VolumeState};

pub(crate) use access::{DeviceState, Devices, ReadGuard};
pub(crate) use goals::Goal;

use super::external_mount::is_mount_point;
use super::{DATA_DIR, LABELS, VolumeError, Volumes, is_valid_name};
use crate::directory_size::dir_size;

/// The parent of all devices' directories, in the volume store.
pub(crate) const DEVICES_DIR: &str = ".mirrors";
/// Stands for a filesystem that is not mounted and validated. No path below it can be opened or created.
const UNAVAILABLE: &str = "/dev/null/unmounted-mirror";
const OWNER_FILE: &str = "volume.json";

/// The volume whose data a device holds. A device with an owner is deleted only on request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Owner {
    name: String,
    copy_id: String,
    size_bytes: u64,
    epoch: u64,
}

/// Returns the ID of the device to which the volume directory `dir` refers.
pub(super) fn device_of(dir: &Path) -> Option<String> {
    let target = fs::read_link(dir.join(DATA_DIR)).ok()?;
    let inner = target.strip_prefix(Path::new("..").join(DEVICES_DIR)).ok()?;
    Some(inner.iter().next()?.to_str()?.to_owned())
}

/// Makes the volume directory `dir` refer to a device, durably.
pub(super) fn link(dir: &Path, id: &str) -> io::Result<()> {
    if device_of(dir).as_deref() != Some(id) {
        fs::create_dir_all(dir)?;
        let target = drbd::data_dir(&Path::new("..").join(DEVICES_DIR).join(id));
        // The next attempt would keep an empty directory as a stale volume.
        symlink(target, dir.join(DATA_DIR)).inspect_err(|_| drop(fs::remove_dir(dir)))?;
    }
    dir.ancestors().take(2).try_for_each(sync_entry)
}

/// Returns the mirror of a record, unless the volume was removed.
fn live_mirror(record: &ClusterVolume) -> Option<&VolumeMirror> {
    let is_live = record.state() != VolumeState::Removed && is_valid_name(&record.name);
    record.mirror.as_ref().filter(|mirror| is_live && is_valid_name(&mirror.id))
}

impl Volumes {
    /// Returns the ID of the device that holds a volume's data, or `None` if it is not mirrored.
    pub(crate) fn device(&self, name: &str) -> Option<String> {
        device_of(&self.dir(name)).filter(|_| is_valid_name(name))
    }

    /// Returns the directory with a device's backing files.
    pub(crate) fn device_dir(&self, id: &str) -> PathBuf {
        self.dir.join(DEVICES_DIR).join(id)
    }

    /// Returns the mount point of a device's filesystem.
    fn device_root(&self, id: &str) -> PathBuf {
        drbd::mount_point(&self.device_dir(id))
    }

    /// Returns the parent of a volume's data directory. Files in it fail over with the data.
    pub(crate) fn content_dir(&self, name: &str) -> PathBuf {
        self.content_of(self.dir(name))
    }

    /// Returns the parent of the data directory of the volume directory `dir`.
    pub(super) fn content_of(&self, dir: PathBuf) -> PathBuf {
        match device_of(&dir) {
            None => dir,
            Some(id) if self.devices.state(&id).is_mounted => self.device_root(&id),
            Some(_) => UNAVAILABLE.into(),
        }
    }

    fn device_owner(&self, id: &str) -> Option<Owner> {
        serde_json::from_slice(&fs::read(self.device_dir(id).join(OWNER_FILE)).ok()?).ok()
    }

    pub(super) fn has_owner(&self, id: &str) -> bool {
        // If in doubt, assume an owner, which keeps the device from being deleted.
        self.device_dir(id).join(OWNER_FILE).try_exists().unwrap_or(true)
    }

    fn set_owner(&self, record: &ClusterVolume, mirror: &VolumeMirror) -> io::Result<()> {
        let name = record.name.clone();
        let copy_id = record.copy_id.clone();
        let owner = Owner { name, copy_id, size_bytes: mirror.size_bytes, epoch: mirror.epoch };
        if self.device_owner(&mirror.id).as_ref() == Some(&owner) {
            return Ok(());
        }
        let dir = self.device_dir(&mirror.id);
        let text = serde_json::to_vec(&owner)?;
        fs::create_dir_all(&dir)?;
        atomic::replace(&dir.join(OWNER_FILE), |file| file.write_all(&text))?;
        self.report(&record.name);
        Ok(())
    }

    /// Allows the deletion of a device once no volume refers to it. Needs no disk space.
    pub(super) fn disown(&self, id: &str) -> io::Result<()> {
        let file = self.device_dir(id).join(OWNER_FILE);
        match fs::remove_file(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_entry(&file)),
        }
    }

    /// Returns whether the data of a stopped device is usable.
    pub(super) fn is_consistent(&self, id: &str) -> bool {
        let kill_no_users = || Ok(());
        Drbd::new(&self.device_dir(id), id, kill_no_users).is_consistent()
    }

    /// Describes a device for the inventory. Only a stale copy includes its epoch, because
    /// that of a current copy changes too often.
    pub(super) fn describe_device(&self, id: String, is_stale: bool) -> VolumeMirror {
        let (size_bytes, epoch) =
            self.device_owner(&id).map_or((0, 0), |owner| (owner.size_bytes, owner.epoch));
        let epoch = if is_stale { epoch } else { 0 };
        VolumeMirror { id, size_bytes, epoch, ..VolumeMirror::default() }
    }

    /// Refuses to treat a mirrored volume as missing, which would create an empty volume.
    pub(super) fn check_not_standby(&self, name: &str) -> Result<(), VolumeError> {
        let records = self.records.borrow();
        match records.values().find(|record| record.name == name && live_mirror(record).is_some()) {
            Some(record) if !self.dir(name).exists() => {
                Err(VolumeError::Standby { name: name.to_owned(), node: record.node_name.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Saves a volume's labels on its device, or loads them from there after a failover. May block.
    pub(crate) fn replicate_labels(&self, name: &str) -> io::Result<()> {
        let local = self.dir(name).join(LABELS);
        let shared = self.content_dir(name).join(LABELS);
        let (file, text) = match (fs::read(&local).ok(), fs::read(&shared).ok()) {
            (Some(of_volume), of_device) if of_device.as_ref() != Some(&of_volume) => {
                (shared, of_volume)
            }
            (None, Some(of_device)) => (local, of_device),
            _ => return Ok(()),
        };
        if self.path(name).exists() {
            atomic::replace(&file, |file| file.write_all(&text))?;
            self.report(name);
        }
        Ok(())
    }

    /// Returns the disk usage of a volume without driver options. A mirror is not walked, because
    /// that could block and would keep it from being unmounted.
    pub(crate) fn size(&self, name: &str, is_wanted: impl Fn() -> bool) -> u64 {
        let Some(id) = self.device(name) else { return dir_size(&self.path(name), is_wanted) };
        let root = self.device_root(&id);
        match rustix::fs::statvfs(&root).ok().filter(|_| is_mount_point(&root)) {
            Some(disk) => disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(disk.f_frsize),
            None => self.device_owner(&id).map_or(0, |owner| owner.size_bytes),
        }
    }
}
