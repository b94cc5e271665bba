//! Removes a container's writable layer.

use shoal_image::ImageError;

use super::rootfs;
use crate::node::Node;

/// Removes the writable layer, if any. Aborts running copies first, because they would keep writing
/// to the container's volumes.
pub(crate) async fn remove_layer(node: &Node, id: &str) -> Result<(), ImageError> {
    if let Ok(Some((snapshot, _))) = node.images.snapshot(id).await {
        // If the layer was removed concurrently, its copies have already been aborted.
        let _ = node.runtime.cancel_copies(&rootfs(snapshot));
    }
    node.images.remove_snapshot(id).await
}
