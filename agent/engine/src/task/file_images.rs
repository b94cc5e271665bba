//! Provides the project files that a container takes from images. Like a mounted image, each is
//! pinned by a snapshot until the container exits.

use anyhow::anyhow;
use shoal_image::Image;
use shoal_proto::v1::{ImageOrigin, PayloadReference, Task};
use shoal_runtime::IdRange;

use super::container::credentials;
use crate::container::image_mounts;
use crate::node::Node;
use crate::span;
use crate::volume::{FileImage, Volumes};

/// Returns the image `name`, and fetches it from other nodes if this node lacks it.
pub(super) async fn ensure(node: &Node, task: &Task, name: &str) -> anyhow::Result<Image> {
    let credentials = credentials(node, task, name).for_origin(ImageOrigin::Local);
    let image = image_mounts::resolve_or_pull(node, name, &credentials).await;
    image.map_err(|error| {
        anyhow!("cannot get the project files in {name}: {error}; deploy the stack again")
    })
}

/// Pins and opens the image of `used`.
pub(super) async fn open(
    node: &Node,
    task: &Task,
    used: &PayloadReference,
) -> anyhow::Result<FileImage> {
    let name = &used.image;
    let image = ensure(node, task, name).await?;
    let pin = Volumes::anonymous(&task.id, &used.target);
    node.images.prepare_snapshot(&pin, &image).await?;

    let layers = node.images.layers(&pin).unwrap_or_default();
    let opened = span::spawn_blocking(move || FileImage::open(&layers)).await?;
    opened.map_err(|error| anyhow!("cannot read the project files in {name}: {error}"))
}

/// Creates the read-only copies that [`super::secrets_configs::inject`] mounts. `user` is the
/// container's user, and `range` its host ID mapping.
pub(crate) async fn create_copies(
    node: &Node,
    task: &Task,
    payloads: &[PayloadReference],
    user: (u32, u32),
    range: Option<IdRange>,
) -> anyhow::Result<()> {
    let reader = match range {
        Some(range) if user.0 < range.count && user.1 < range.count => {
            (range.uid.saturating_add(user.0), range.gid.saturating_add(user.1))
        }
        Some(range) => (range.uid, range.gid),
        None => user,
    };

    for (number, used) in payloads.iter().enumerate() {
        if used.image.is_empty() || used.merge {
            continue;
        }
        let image = open(node, task, used).await?;
        let dir = node.copies_dir(&task.id).join(number.to_string());
        let copied = span::spawn_blocking(move || image.copy_to(&dir, reader)).await?;
        copied.map_err(|error| anyhow!("cannot copy the files for {}: {error}", used.target))?;
    }
    Ok(())
}
