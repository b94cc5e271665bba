//! Image mounts. An unused snapshot pins each mounted image while the container runs, because the
//! image may be retagged or removed.

use std::path::Path;
use std::str::FromStr;

use anyhow::anyhow;
use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::Mount as OciMount;
use shoal_image::{Digest, Image, ImageError, Platform, Reference, RegistryCredentials};
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{ContainerSpec, ImageLimit, Mount, MountType};
use shoal_runtime::spec;

use super::mounts::effective_mounts;
use crate::host;
use crate::node::Node;
use crate::volume::Volumes;

/// Length of a short image ID.
const SHORT_ID_LEN: usize = 12;

/// Returns the names of the images that a container mounts.
pub(crate) fn mounted(spec: &ContainerSpec) -> impl Iterator<Item = &str> {
    let images = spec.mounts.iter().filter(|mount| mount.r#type() == MountType::Image);
    images.map(|mount| mount.source.as_str())
}

/// Resolves an image name from a spec locally. A short hex name such as `db` is never treated as an
/// ID prefix, which an image's author could choose.
pub(crate) async fn resolve_local(node: &Node, name: &str) -> Result<Option<Image>, ImageError> {
    let found = match name.len() < SHORT_ID_LEN && name.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        true => node.images.resolve(&format!("{name}:latest")).await?,
        false => node.images.resolve(name).await?,
    };
    Ok(found.filter(|image| !is_platform_mismatch(name, &image.manifest_digest, &image.platform)))
}

/// Returns whether `name` pins an index digest and the local image is that index's variant for
/// another platform, as a build may have pulled.
pub(crate) fn is_platform_mismatch(name: &str, manifest: &Digest, platform: &Platform) -> bool {
    let is_of_index = |name: Reference| name.digest().is_some_and(|digest| digest != manifest);
    name.parse().is_ok_and(is_of_index) && host::platform().rank(platform).is_none()
}

/// Restricts `credentials` if a deployer chose the image `name`.
pub(crate) fn limited(
    credentials: RegistryCredentials,
    limits: &[ImageLimit],
    name: &str,
) -> RegistryCredentials {
    let limit = limits.iter().find(|limit| limit.image == name);
    credentials.for_reader(limit.map(|limit| limit.reader.clone().unwrap_or_default()))
}

/// Returns an image to mount; see [`resolve_or_pull`].
pub(crate) async fn ensure(
    node: &Node,
    name: &str,
    credentials: &RegistryCredentials,
) -> anyhow::Result<Image> {
    let image = resolve_or_pull(node, name, credentials).await;
    image.map_err(|error| anyhow!("the mounted image {name}: {error}"))
}

/// Returns a local image that `credentials` may read, pulling it if it is missing.
pub(crate) async fn resolve_or_pull(
    node: &Node,
    name: &str,
    credentials: &RegistryCredentials,
) -> anyhow::Result<Image> {
    if let Some(image) = resolve_local(node, name).await? {
        node.images.authorize(&image.id, name, credentials).await?;
        return Ok(image);
    }

    let reference = Reference::from_str(name)?;
    Ok(node.images.pull(&reference, &Platform::host(), credentials, |_| {}).await?)
}

/// Pins the mounted images before the container starts.
pub(super) async fn pin(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
    limits: &[ImageLimit],
) -> anyhow::Result<()> {
    for mount in
        effective_mounts(spec, image)?.iter().filter(|mount| mount.r#type() == MountType::Image)
    {
        // A task's images were already pulled with the service's credentials.
        let credentials = limited(node.registry_auth(None), limits, &mount.source);
        let stack = spec.labels.get(STACK_LABEL).map_or("", String::as_str);
        let name = node.images.name_in_stack(stack, &mount.source);
        let mounted = ensure(node, &name, &credentials).await?;
        node.images.prepare_snapshot(&snapshot_key(id, mount), &mounted).await?;
    }
    Ok(())
}

/// Unpins the mounted images after the container exits.
pub(crate) async fn release(node: &Node, id: &str) -> Result<(), shoal_image::ImageError> {
    for pinned in node.images.snapshots_with_prefix(&format!("{id}-")) {
        node.images.remove_snapshot(&pinned).await?;
    }
    Ok(())
}

/// Returns the container that pins an image with this snapshot, or `None` for a rootfs snapshot.
pub(crate) fn snapshot_owner(snapshot: &str) -> Option<&str> {
    Volumes::owner(snapshot)
}

fn snapshot_key(container: &str, mount: &Mount) -> String {
    Volumes::anonymous(container, &mount.target)
}

/// Returns the OCI mount for a pinned image.
pub(super) fn mount(node: &Node, container: &str, mount: &Mount) -> anyhow::Result<OciMount> {
    let layers = node.images.layers(&snapshot_key(container, mount));
    let layers =
        layers.ok_or_else(|| anyhow!("the mounted image {} no longer exists", mount.source))?;
    Ok(spec::image(&mount.source, &layers, &mount.subpath, Path::new(&mount.target))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_digest_does_not_match_other_platform() {
        let (index, manifest) = (Digest::of(b"index"), Digest::of(b"manifest"));
        let other = "linux/s390x".parse().unwrap();
        assert!(is_platform_mismatch(&format!("db:1@{index}"), &manifest, &other));
        assert!(!is_platform_mismatch(&format!("db:1@{index}"), &manifest, &Platform::host()));
        for name in [format!("db@{manifest}"), "db:1".to_owned()] {
            assert!(!is_platform_mismatch(&name, &manifest, &other), "{name}");
        }
    }
}
