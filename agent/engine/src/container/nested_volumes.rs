//! An image's `VOLUME` beneath a writable named volume is a plain directory of that volume.

use std::path::{Path, PathBuf};

use oci_spec::image::ImageConfiguration;
use rustix::fs::{FileType, Stat};
use shoal_files::{SafeDir, kind, split};
use shoal_image::Snapshot;
use shoal_proto::v1::{ContainerSpec, Mount};

use super::mounts::{clean, effective_mounts, uses_userns};
use crate::node::Node;
use crate::span;
use crate::volume::Volumes;

/// Returns the mounts of the container `id`. A nested `VOLUME` is among them only if the container
/// already has an anonymous volume there.
///
/// # Errors
///
/// Returns an error if a target is invalid or duplicated.
pub(crate) fn mounts_of(
    volumes: &Volumes,
    id: &str,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
) -> anyhow::Result<Vec<Mount>> {
    let mut mounts = effective_mounts(spec, image)?;
    mounts
        .retain(|mount| !is_nested(spec, mount) || volumes.mounted_at(id, &mount.target).is_some());
    Ok(mounts)
}

/// Returns whether `mount` is an image's `VOLUME` whose data a named volume of `spec` can keep.
pub(crate) fn is_nested(spec: &ContainerSpec, mount: &Mount) -> bool {
    location(spec, mount).is_some()
}

/// Returns the named volume that holds a nested `VOLUME`, and the path within that volume.
fn location(spec: &ContainerSpec, mount: &Mount) -> Option<(String, PathBuf)> {
    if !mount.is_anonymous() {
        return None;
    }
    let around = spec.mounts.iter().filter_map(|outer| {
        Some((outer, Path::new(&mount.target).strip_prefix(clean(outer.target.as_ref())).ok()?))
    });
    let (outer, rest) = around.min_by_key(|(_, rest)| rest.components().count())?;
    outer.keeps_nested_data().then(|| (outer.source.clone(), Path::new(&outer.subpath).join(rest)))
}

/// Creates the missing directories of the nested `VOLUME` paths, as their own mounts would.
pub(super) async fn create_dirs(
    node: &Node,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
    snapshot: &Snapshot,
) -> anyhow::Result<()> {
    for mount in effective_mounts(spec, image)? {
        let Some((name, path)) = location(spec, &mount) else { continue };
        // The IDs of the image are not those of a user namespace.
        let in_image = stat_in_image(snapshot, &mount.target)
            .filter(|found| kind(found) == FileType::Directory && !uses_userns(node, spec));

        let node = node.clone();
        let create = move || node.volumes.create_subdir(&name, &path, in_image.as_ref());
        // The volume may have a symlink or a file there, which the application may well expect.
        if let Err(error) = span::spawn_blocking(create).await? {
            tracing::debug!(target = mount.target, %error, "cannot create the directory of a VOLUME");
        }
    }
    Ok(())
}

/// Returns the image's file at `target`. Does not follow symlinks, which could resolve to host files.
pub(super) fn stat_in_image(snapshot: &Snapshot, target: &str) -> Option<Stat> {
    let (dir, name) = split(Path::new(target.trim_start_matches('/')));
    let stat_in_layer =
        |layer: &PathBuf| SafeDir::from_path(layer)?.open_dir_nofollow(dir)?.lstat(name);
    snapshot.lower.iter().find_map(|layer| stat_in_layer(layer).ok())
}
