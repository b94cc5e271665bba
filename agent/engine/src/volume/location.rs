//! Detects that a volume's data is no longer where it was: the disk of a host directory is not
//! mounted, or the data directory was replaced by another.

use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use shoal_proto::spec::volume::Kind;
use shoal_proto::volume::file_name;

use super::identity::Identity;
use super::records::is_empty;
use super::{CopyError, DATA_DIR, VolumeError, Volumes, external_mount};

/// Directory with a symlink to the mount point of each host directory that has no identity.
const MOUNT_POINTS: &str = ".mount-points";

/// Identifies a directory across reboots, which may change device numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Inode {
    number: u64,
    /// Distinguishes a directory that has reused the number.
    created: Option<SystemTime>,
}

impl Inode {
    fn of(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok()?;
        Some(Self { number: found.ino(), created: found.created().ok() })
    }
}

/// The inodes of a volume's directory and of its data directory. If both have changed, the volume
/// was copied together with its identity, for example to a larger disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inodes {
    volume: Inode,
    data: Inode,
}

impl Inodes {
    /// Reads the inodes of the directory of a plain volume. A rename does not change them.
    pub(super) fn of(dir: &Path) -> Option<Self> {
        Some(Self { volume: Inode::of(dir)?, data: Inode::of(&dir.join(DATA_DIR))? })
    }
}

impl Volumes {
    /// Checks that a cluster volume's data is where it was at the last check, and remembers its
    /// location for the next. May block on a file server.
    pub(super) fn check_location(&self, name: &str) -> Result<(), VolumeError> {
        if let Some(id) = self.device(name) {
            return self.check_device(name, &id);
        }
        let old = self.identity(name);
        if old.copy_id.is_empty() || old.stale {
            return Ok(());
        }

        let source = self.source(name)?;
        let mut new = Identity::new(name, &old.copy_id);
        let mut checked = Ok(());
        match source.kind {
            Kind::Dir => {
                new.inodes = Inodes::of(&self.dir(name));
                let both = old.inodes.zip(new.inodes);
                if both.is_some_and(|(old, new)| old.volume == new.volume && old.data != new.data) {
                    checked = Err(CopyError::Replaced { name: name.into(), dir: self.path(name) });
                }
            }
            Kind::Bind => {
                // The caller reports a missing directory.
                let Ok(path) = fs::canonicalize(&source.device) else { return Ok(()) };
                new.mount_point = mount_point_of(&path);
                checked = old.check_mounted(&path);
            }
            Kind::Memory | Kind::Shared | Kind::Device => {}
        }

        // After a failure, keep the old location, so that later checks compare with it too.
        if checked.is_err() {
            new = Identity { displaced: true, ..old.clone() };
        }
        let _changing = self.changing();
        if new != old && self.identity(name) == old {
            // Ignore errors, so that a container can still start on a full disk to free space.
            let _ = self.set_identity(&new);
        }
        Ok(checked?)
    }

    /// Checks that a host directory without an identity is not the empty mount point of the
    /// filesystem that it was on at the last check.
    pub(super) fn check_still_mounted(&self, name: &str, path: &Path) -> io::Result<()> {
        let file = self.dir.join(MOUNT_POINTS).join(file_name(name));
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let (old, new) = (fs::read_link(&file).ok(), mount_point_of(&path));
        if old == new {
            return Ok(());
        }

        match &old {
            Some(old)
                if path.starts_with(old)
                    && !is_mounted(old)
                    && (is_empty(&path) || !path.exists()) =>
            {
                let old = old.display();
                return Err(io::Error::other(format!(
                    "its filesystem is no longer mounted at {old}"
                )));
            }
            Some(_) => fs::remove_file(&file)?,
            None => fs::create_dir_all(self.dir.join(MOUNT_POINTS))?,
        }
        new.map_or(Ok(()), |new| symlink(new, file))
    }

    /// Remembers the location of a plain volume that no container has mounted in this release.
    pub(super) fn remember_location(&self, name: &str) {
        if self.identity(name).inodes.is_none()
            && self.source(name).is_ok_and(|source| source.kind == Kind::Dir)
        {
            // There is nothing to compare with yet.
            let _ = self.check_location(name);
        }
    }
}

impl Identity {
    /// Checks that the filesystem that held the resolved `path` is still mounted.
    pub(super) fn check_mounted(&self, path: &Path) -> Result<(), CopyError> {
        match self.mount_point.clone() {
            Some(mount_point) if path.starts_with(&mount_point) && !is_mounted(&mount_point) => {
                Err(CopyError::Unmounted { name: self.name.clone(), mount_point })
            }
            _ => Ok(()),
        }
    }
}

/// Returns where the filesystem of a resolved path is mounted, unless it is the root filesystem.
pub(super) fn mount_point_of(path: &Path) -> Option<PathBuf> {
    path.ancestors().find(|dir| is_mounted(dir)).map(Path::to_owned)
}

/// Returns whether `path` is the root of a mount or of a btrfs subvolume.
fn is_mounted(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let is_root = |parent| device(parent) != device(path) || external_mount::is_mount_point(path);
    path.is_dir() && path.parent().is_some_and(is_root)
}
