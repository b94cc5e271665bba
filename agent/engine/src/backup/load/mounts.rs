//! Gives the database its mounts without write access to any current data.

use std::fs::{self, Permissions};
use std::io::{self, Cursor};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use oci_spec::runtime::Mount as OciMount;
use shoal_files::{SafeDir, remove_tree, tree_sync};
use shoal_proto::v1::{ContainerSpec, Mount, MountType, Task};
use shoal_proto::volume::SINGLE_FILE;
use shoal_runtime::{IdRange, PopulateMode, Rootfs, VolumeFiles, spec};

use super::Staged;
use crate::container::{clean, secret_config_paths};
use crate::helper::scratch::Scratch;
use crate::node::Node;

/// Where the official images look for scripts that fill a new database.
const INIT_SCRIPTS_DIR: &str = "/docker-entrypoint-initdb.d";
/// Maximum size of another directory that is copied, because it may hold the database's settings.
const MAX_COPIED_BYTES: usize = 8 << 20;

/// Hides the scripts that fill a new database. The dump already has their results, and `psql` would
/// skip a whole table that has one of the rows.
pub(super) fn hide_init_scripts(spec: &mut ContainerSpec) {
    spec.mounts.retain(|mount| !clean(Path::new(&mount.target)).starts_with(INIT_SCRIPTS_DIR));
    spec.payloads
        .retain(|payload| !secret_config_paths::target(payload).starts_with(INIT_SCRIPTS_DIR));
    let target = INIT_SCRIPTS_DIR.to_owned();
    spec.mounts.push(Mount { r#type: MountType::Tmpfs.into(), target, ..Mount::default() });
}

/// The circumstances in which the database's mounts are built.
pub(super) struct Mounts<'a> {
    pub(super) node: &'a Node,
    pub(super) task: &'a Task,
    pub(super) staged: &'a Staged,
    pub(super) scratch: &'a Scratch,
    pub(super) rootfs: &'a Rootfs,
    /// The container's user and group.
    pub(super) user: (u32, u32),
    pub(super) ids: Option<IdRange>,
}

impl Mounts<'_> {
    /// Removes the volumes and writable directories from `container`, and returns their substitutes:
    /// the restored copy, or else a temporary directory. Host files become read-only.
    pub(super) fn replace(&self, container: &mut ContainerSpec) -> anyhow::Result<Vec<OciMount>> {
        let mut all = std::mem::take(&mut container.mounts);
        let mut substitutes = Vec::new();
        all.sort_by_key(|mount| clean(Path::new(&mount.target)));

        for (number, mount) in all.into_iter().enumerate() {
            let claim = self.task.volume_claims.iter().find(|claim| claim.target == mount.target);
            let restored = claim.and_then(|claim| self.staged.dirs.get_key_value(&claim.name));
            let host = Path::new(&mount.source);
            let is_read_only_dir = || mount.read_only && host.is_dir();
            let state_dir = self.scratch.subdir(&number.to_string())?;

            let dir = match (mount.r#type(), restored) {
                (MountType::Tmpfs | MountType::Image, _) => {
                    container.mounts.push(mount);
                    continue;
                }
                (_, Some((name, dir))) if *name == self.staged.target => {
                    self.initialize(&mount, dir, state_dir)?;
                    dir.clone()
                }
                (_, Some((_, dir))) => dir.clone(),
                (MountType::Bind, _) if host.is_file() || is_read_only_dir() => {
                    let (propagation, recursive) = Default::default();
                    container.mounts.push(Mount {
                        read_only: true,
                        propagation,
                        recursive,
                        ..mount
                    });
                    continue;
                }
                // A socket, or a path that this node does not have.
                (MountType::Bind, _) if !host.is_dir() => continue,
                (MountType::Volume, _) if mount.source.is_empty() => continue,
                _ => self.temporary_copy(&mount, state_dir)?,
            };
            substitutes.extend(bind(&mount, &dir)?);
        }
        Ok(substitutes)
    }

    /// Prepares an empty directory like a new volume, and lets the container's user write to it.
    fn initialize(&self, mount: &Mount, dir: &Path, state_dir: PathBuf) -> anyhow::Result<()> {
        if fs::read_dir(dir)?.next().is_some() {
            return Ok(());
        }

        let is_volume = mount.r#type() == MountType::Volume;
        let files = dir.join(clean(Path::new(&mount.subpath)).strip_prefix("/")?);
        fs::create_dir_all(&files)?;

        if is_volume && !mount.no_copy && mount.subpath.is_empty() {
            let volume = VolumeFiles {
                files: dir.to_owned(),
                state_dir,
                target: PathBuf::from(&mount.target),
                populate: PopulateMode::IfEmpty,
                is_private: !self.node.volumes.is_host_visible(&mount.source),
            };
            self.node.runtime.populate_volumes(self.rootfs, &[volume], remove_tree)?;
        }

        // `bind` ID-maps only volumes, so any other directory needs the host IDs of the user.
        let (uid, gid) = match self.ids {
            Some(ids) if !is_volume => (ids.uid, ids.gid),
            _ => (0, 0),
        };
        if fs::metadata(&files)?.uid() == 0 {
            chown(
                files,
                Some(uid.saturating_add(self.user.0)),
                Some(gid.saturating_add(self.user.1)),
            )?;
        }
        Ok(())
    }

    /// Returns a copy of a small volume or host directory, and otherwise a new directory.
    fn temporary_copy(&self, mount: &Mount, state_dir: PathBuf) -> anyhow::Result<PathBuf> {
        let source = match mount.r#type() {
            MountType::Volume => SafeDir::from_path(&self.node.volumes.path(&mount.source)),
            _ => SafeDir::from_path(Path::new("/"))?
                .open_dir_nofollow(clean(Path::new(&mount.source)).strip_prefix("/")?),
        };
        // The buffer cannot grow, so reading fails if the source is too large.
        let mut stream = Cursor::new(vec![0; MAX_COPIED_BYTES].into_boxed_slice());
        let read = source.and_then(|root| {
            tree_sync::send(&root, tree_sync::Pass::FINAL, &mut io::empty(), &mut stream)
        });

        let dir = state_dir.join("files");
        fs::create_dir(&dir)?;
        if read.is_ok() {
            let mut copied = &stream.get_ref()[..usize::try_from(stream.position())?];
            tree_sync::receive(&SafeDir::from_path(&dir)?, &mut copied, &mut io::sink())?;
        } else if mount.subpath.is_empty() {
            fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
            self.initialize(mount, &dir, state_dir)?;
        }
        Ok(dir)
    }
}

/// Returns the mount of `dir` in the place of `mount`, or `None` if `dir` lacks the mounted subpath.
fn bind(mount: &Mount, dir: &Path) -> anyhow::Result<Option<OciMount>> {
    let exists = |path: &str| dir.join(path).symlink_metadata().is_ok();
    let is_volume = mount.r#type() == MountType::Volume;
    let subpath = if !is_volume && exists(SINGLE_FILE) { SINGLE_FILE } else { &mount.subpath };
    if !exists(subpath) {
        return Ok(None);
    }
    let subpath = spec::subpath_option(subpath);
    let mut options = vec!["bind", "rprivate", "nodev", if mount.read_only { "ro" } else { "rw" }];
    let is_plain = mount.volume.iter().all(|volume| volume.options.is_empty());
    if is_volume && is_plain {
        options.push("idmap");
    }
    options.extend(subpath.iter().flat_map(|subpath| [subpath.as_str(), spec::NO_SYMLINKS]));
    Ok(Some(spec::mount("bind", dir, &clean(Path::new(&mount.target)), &options)?))
}
