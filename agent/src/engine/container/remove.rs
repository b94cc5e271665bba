//! Takes a container's own files away.

use shoal_image::ImageError;

use super::rootfs;
use crate::engine::node::Node;

/// Removes its writable layer, if it has one. Copies end with it: they would go on writing to its volumes.
pub(crate) async fn remove_layer(node: &Node, id: &str) -> Result<(), ImageError> {
    if let Ok(Some((snapshot, _))) = node.images.snapshot(id).await {
        // Whoever has removed it meanwhile has ended them.
        let _ = node.runtime.end_copies(&rootfs(snapshot));
    }
    node.images.remove_snapshot(id).await
}
