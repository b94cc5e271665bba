//! Records a container's mounts in the node's list of container-writable directories
//! (docs/decisions/0034).

use std::path::{Path, PathBuf};

use shoal_files::preexisting_symlinks;
use shoal_files::shared_dirs::is_hosts_own;
use shoal_files::traced_path::Way;
use shoal_files::writable_dirs::Written;
use shoal_proto::v1::Mount;

use super::{Sources, other_places, pair, takes_links};
use crate::engine::container::mounts::{clean, volume};

impl Sources<'_> {
    /// Records the existing directories in which the container can create symlinks, their
    /// preexisting symlinks, and the approved source paths.
    ///
    /// # Errors
    ///
    /// Returns an error if the list cannot be written, for example because the disk is full.
    pub(in crate::engine::container) fn list(&self, container: &str) -> Result<(), String> {
        // Check all sources before this container's own mounts count as hiding anything. Rejected
        // sources fail again when they are mounted.
        for mount in self.all {
            let name = volume(&self.node.volumes, container, mount);
            let own = || name.map(|name| self.node.volumes.path(&name));
            let files = self.find(mount).ok().flatten().map(|way| way.place).or_else(own);
            if let Some(files) = files.filter(|_| !mount.subpath.is_empty()) {
                let _ = self.part(mount, &files);
                self.keep_inner_links(&files);
            }
        }
        let mut written = self.written(container);
        written.sources = self.allowed.take();
        // Do not trust preexisting symlinks in the agent's volumes. They come from a backup, and
        // thus from a container.
        let own = self.node.data_dir.canonicalize().unwrap_or_default();
        let is_new = |folder: &&PathBuf| {
            !folder.starts_with(&own)
                && !self.node.written.ask(|list| list.folders.contains(*folder))
        };
        let links = written
            .folders
            .iter()
            .filter(is_new)
            .flat_map(|folder| preexisting_symlinks::of(folder));
        written.prior_links = links.filter_map(|link| pair(&link.path, &link.target)).collect();
        let listed = self.node.written.add(&written);
        listed.map_err(|error| format!("cannot record the container's writable directories: {error}"))
    }

    /// Approves the currently acceptable symlinks near a volume's root, so that they remain usable
    /// as subpaths. Mounting a subpath marks the whole volume as protected.
    fn keep_inner_links(&self, files: &Path) {
        let is_open = |top: &PathBuf| !self.node.written.ask(|list| list.guarded.contains(top));
        let Some(top) = files.canonicalize().ok().filter(is_open) else { return };
        for link in preexisting_symlinks::of(&top) {
            if let Some(way) = Way::of(&link.path).ok().filter(|way| way.place.starts_with(&top)) {
                self.against_others(&link.path, &way);
            }
        }
    }

    fn written(&self, container: &str) -> Written {
        let volumes = &self.node.volumes;
        let mut written = Written::default();
        for mount in self.all.iter().filter(|one| takes_links(one)) {
            let Ok(of_host) = self.find(mount) else { continue };
            // Skip anonymous volumes: no compose file refers to their paths, and an image may
            // declare thousands.
            if of_host.is_none() && mount.source.is_empty() {
                continue;
            }
            let mut parts = self.guarded_parts(mount);
            let name = volume(volumes, container, mount);
            let is_of_host =
                || of_host.is_some() || name.as_ref().is_some_and(|name| volumes.is_of_host(name));
            // In a user namespace, anything that the container's root cannot read counts as hidden.
            parts.extend((self.has_own_users && is_of_host()).then(PathBuf::new));
            let below = PathBuf::from(&mount.subpath);
            let real = |folder: &PathBuf| folder.canonicalize().ok();
            let real: Vec<PathBuf> = match (of_host, name) {
                (Some(way), _) if way.is_magic => real(&way.place).into_iter().collect(),
                (Some(way), _) => way.open().map(|_| way.place).into_iter().collect(),
                (None, Some(name)) => volumes.folders_of(&name).iter().filter_map(real).collect(),
                (None, None) => Vec::new(),
            };
            let real = real.into_iter().flat_map(|folder| self.with_inner(folder, &below, mount));
            // A subdirectory of an overlay's upper directory does not exist until the first write.
            let is_folder = |path: &Path| path.is_dir() || !path.exists();
            for folder in real.filter(|folder| is_folder(folder) && !is_hosts_own(folder)) {
                written.guarded.extend(parts.iter().map(|part| place_in(&folder, part)));
                let others = other_places(&self.host, &folder);
                written.guarded.extend(others.iter().filter(|_| !parts.is_empty()).cloned());
                written.folders.extend(others.into_iter().chain([folder]));
            }
        }
        written
    }

    /// Returns `folder` and the subdirectories that `mount` actually exposes, so that each is confined separately.
    fn with_inner(&self, folder: PathBuf, below: &Path, mount: &Mount) -> Vec<PathBuf> {
        let inner = place_in(&folder, below);
        let mounts = self.host.entries().iter().filter(|_| mount.recursive == "writable");
        let places = mounts.map(|one| one.place.clone()).filter(|one| one.starts_with(&inner));
        let mut all: Vec<PathBuf> = places.collect();
        all.extend([inner, folder]);
        all.dedup();
        all
    }
}

/// Resolves where a mount at `part` lands within `folder`. A symlink that escapes on the host could
/// point anywhere inside it in a container, so that returns the whole directory.
fn place_in(folder: &Path, part: &Path) -> PathBuf {
    let path = clean(&folder.join(part));
    let place = path.canonicalize().unwrap_or(path);
    if place.starts_with(folder) { place } else { folder.to_owned() }
}
