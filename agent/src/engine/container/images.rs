//! Images that a container has mounted. Each is held, by a snapshot that nobody writes to, from before a run until
//! its end: the image may get another meaning, or be removed, meanwhile.

use std::path::Path;
use std::str::FromStr;

use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::Mount as OciMount;
use shoal_image::{Digest, Image, ImageError, Logins, Platform, Reference};
use shoal_proto::v1::{ContainerSpec, Mount, MountType};
use shoal_runtime::spec;

use super::mounts::wanted;
use crate::engine::node::{Node, Volumes};
use crate::host;

/// Digits of an id as lists show it.
const SHORT_ID: usize = 12;

/// The images that a container mounts.
pub(crate) fn mounted(spec: &ContainerSpec) -> impl Iterator<Item = &str> {
    let images = spec.mounts.iter().filter(|mount| mount.r#type() == MountType::Image);
    images.map(|mount| mount.source.as_str())
}

/// The image on this node that a spec means. A short name like `db` is not the start of an id there: an image's maker
/// can choose that.
pub(crate) async fn here(node: &Node, name: &str) -> Result<Option<Image>, ImageError> {
    let found = match name.len() < SHORT_ID && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => node.images.resolve(&format!("{name}:latest")).await?,
        false => node.images.resolve(name).await?,
    };
    Ok(found.filter(|image| !is_wrong_one(name, &image.manifest_digest, &image.platform)))
}

/// Whether a name has the digest of an index, and that image of it is for another platform: a build may have fetched it.
pub(crate) fn is_wrong_one(name: &str, manifest: &Digest, platform: &Platform) -> bool {
    let is_of_index = |name: Reference| name.digest().is_some_and(|digest| digest != manifest);
    name.parse().is_ok_and(is_of_index) && host::platform().rank(platform).is_none()
}

/// An image that is here, or that its registry has.
pub(crate) async fn provide(node: &Node, name: &str, logins: &Logins) -> Result<Image, String> {
    let failed = |error: &dyn std::fmt::Display| format!("the mounted image {name}: {error}");
    match here(node, name).await.map_err(|error| failed(&error))? {
        Some(image) => Ok(image),
        None => {
            let reference = Reference::from_str(name).map_err(|error| failed(&error))?;
            let pulled = node.images.pull(&reference, &Platform::host(), logins, |_| {}).await;
            pulled.map_err(|error| failed(&error))
        }
    }
}

/// Holds them for a run that is about to begin.
pub(super) async fn hold(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
) -> Result<(), String> {
    for mount in wanted(spec, image)?.iter().filter(|one| one.r#type() == MountType::Image) {
        // A task's is here: it was pulled with the service's own login.
        let mounted = provide(node, &mount.source, &node.logins(None)).await?;
        let held = node.images.prepare_snapshot(&holder(id, mount), &mounted).await;
        held.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Lets go of them after a run.
pub(crate) async fn release(node: &Node, id: &str) -> Result<(), shoal_image::ImageError> {
    for held in node.images.snapshots_of(&format!("{id}-")) {
        node.images.remove_snapshot(&held).await?;
    }
    Ok(())
}

/// The container that holds an image by that snapshot; none for its own files.
pub(crate) fn holder_of(snapshot: &str) -> Option<&str> {
    Volumes::owner(snapshot)
}

fn holder(container: &str, mount: &Mount) -> String {
    Volumes::anonymous(container, &mount.target)
}

/// What the runtime is to mount, while the image is held.
pub(super) fn mount(node: &Node, container: &str, mount: &Mount) -> Result<OciMount, String> {
    let layers = node.images.layers(&holder(container, mount));
    let layers = layers.ok_or_else(|| format!("the mounted image {} is gone", mount.source))?;
    let built = spec::image(&mount.source, &layers, &mount.subpath, Path::new(&mount.target));
    built.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_of_an_index_means_no_image_of_another_platform() {
        let (index, manifest) = (Digest::of(b"index"), Digest::of(b"manifest"));
        let other = "linux/s390x".parse().unwrap();
        assert!(is_wrong_one(&format!("db:1@{index}"), &manifest, &other));
        assert!(!is_wrong_one(&format!("db:1@{index}"), &manifest, &Platform::host()));
        for meant in [format!("db@{manifest}"), "db:1".to_owned()] {
            assert!(!is_wrong_one(&meant, &manifest, &other), "{meant}");
        }
    }
}
