//! Records a container's mounts in the node's list of container-writable directories
//! (docs/internals/runtime.md#container-writable-directories).

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use shoal_files::preexisting_symlinks;
use shoal_files::shared_dirs::is_system_dir;
use shoal_files::symlink_safe_path::TracedPath;
use shoal_files::writable_dirs::WritableDirs;
use shoal_proto::v1::Mount;

use super::{MountSources, can_plant_symlinks, mount_aliases, pair};
use crate::container::mounts::{clean, volume};

impl MountSources<'_> {
    /// Records the existing directories in which the container can create symlinks, their
    /// preexisting symlinks, and the approved source paths.
    ///
    /// # Errors
    ///
    /// Returns an error if the list cannot be written, for example because the disk is full.
    pub(in crate::container) fn record(&self, container: &str) -> anyhow::Result<()> {
        // Check all sources before this container's own mounts count as hiding anything. Rejected
        // sources fail again when they are mounted.
        for mount in self.all {
            let name = volume(&self.node.volumes, container, mount);
            let volume_path = || name.map(|name| self.node.volumes.path(&name));
            let files =
                self.find(mount).ok().flatten().map(|traced| traced.resolved).or_else(volume_path);
            if !mount.subpath.is_empty()
                && let Some(files) = files
            {
                let _ = self.subpath_options(mount, &files);
                self.approve_inner_symlinks(&files);
            }
        }

        let mut written = self.writable_dirs(container);
        written.sources = self.allowed.take();
        // Do not trust preexisting symlinks in the agent's volumes. They come from a backup, and
        // thus from a container.
        let data_dir = self.node.data_dir.canonicalize().unwrap_or_default();
        let is_new = |dir: &&PathBuf| {
            !dir.starts_with(&data_dir)
                && !self.node.writable_dirs.with(|list| list.dirs.contains(*dir))
        };
        let links =
            written.dirs.iter().filter(is_new).flat_map(|dir| preexisting_symlinks::scan(dir));
        written.prior_links = links.filter_map(|link| pair(&link.path, &link.target)).collect();

        let listed = self.node.writable_dirs.add(&written);
        listed
            .map_err(|error| anyhow!("cannot record the container's writable directories: {error}"))
    }

    /// Approves the currently acceptable symlinks near a volume's root, so that they remain usable
    /// as subpaths. Mounting a subpath marks the whole volume as protected.
    fn approve_inner_symlinks(&self, files: &Path) {
        let is_open =
            |top: &PathBuf| !self.node.writable_dirs.with(|list| list.guarded.contains(top));
        let Some(top) = files.canonicalize().ok().filter(is_open) else { return };
        for link in preexisting_symlinks::scan(&top) {
            if let Some(traced) = TracedPath::trace(&link.path)
                .ok()
                .filter(|traced| traced.resolved.starts_with(&top))
            {
                self.check_foreign_symlinks(&link.path, &traced);
            }
        }
    }

    fn writable_dirs(&self, container: &str) -> WritableDirs {
        let volumes = &self.node.volumes;
        let mut written = WritableDirs::default();

        for mount in self.all.iter().filter(|mount| can_plant_symlinks(mount)) {
            let Ok(host_source) = self.find(mount) else { continue };
            // Skip anonymous volumes: no compose file refers to their paths, and an image may
            // declare thousands.
            if host_source.is_none() && mount.source.is_empty() {
                continue;
            }

            let mut parts = self.guarded_parts(mount);
            let name = volume(volumes, container, mount);
            let is_of_host = || {
                host_source.is_some()
                    || name.as_ref().is_some_and(|name| volumes.is_host_visible(name))
            };
            // In a user namespace, anything that the container's root cannot read counts as hidden.
            // The empty path stands for the whole mount.
            if self.in_userns && is_of_host() {
                parts.extend([PathBuf::new()]);
            }

            let below = PathBuf::from(&mount.subpath);
            let real = |dir: &PathBuf| dir.canonicalize().ok();
            let real: Vec<PathBuf> = match (host_source, name) {
                (Some(traced), _) if traced.is_magic => {
                    real(&traced.resolved).into_iter().collect()
                }
                (Some(traced), _) => traced.open().map(|_| traced.resolved).into_iter().collect(),
                (None, Some(name)) => volumes.dirs_of(&name).iter().filter_map(real).collect(),
                (None, None) => Vec::new(),
            };
            let real = real.into_iter().flat_map(|dir| self.with_inner(dir, &below, mount));

            // A subdirectory of an overlay's upper directory does not exist until the first write.
            let is_dir = |path: &Path| path.is_dir() || !path.exists();
            for dir in real.filter(|dir| is_dir(dir) && !is_system_dir(dir)) {
                written.guarded.extend(parts.iter().map(|part| resolve_within(&dir, part)));
                let others = mount_aliases(&self.host, &dir);
                if !parts.is_empty() {
                    written.guarded.extend(others.iter().cloned());
                }
                written.dirs.extend(others.into_iter().chain([dir]));
            }
        }
        written
    }

    /// Returns `dir` and the subdirectories that `mount` actually exposes, so that each is confined
    /// separately.
    fn with_inner(&self, dir: PathBuf, below: &Path, mount: &Mount) -> Vec<PathBuf> {
        let inner = resolve_within(&dir, below);
        let mounts = self.host.entries().iter().filter(|_| mount.recursive == "writable");
        let mount_points =
            mounts.map(|entry| entry.mount_point.clone()).filter(|point| point.starts_with(&inner));
        let mut all: Vec<PathBuf> = mount_points.collect();
        all.extend([inner, dir]);
        all.dedup();
        all
    }
}

/// Resolves where a mount at `part` lands within `dir`. A symlink that escapes on the host could
/// point anywhere inside it in a container, so that returns the whole directory.
fn resolve_within(dir: &Path, part: &Path) -> PathBuf {
    let path = clean(&dir.join(part));
    let resolved = path.canonicalize().unwrap_or(path);
    if resolved.starts_with(dir) { resolved } else { dir.to_owned() }
}
