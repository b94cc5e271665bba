//! Runs a build on another node than the leader, and takes over its image.
//!
//! The node gets the build's contexts and secrets, and none of the source's credentials.

use shoal_proto::api::git_source::BuildNode;
use shoal_proto::v1::{
    BuildDone, ImageOrigin, InspectImageRequest, Platform, ReplicateImageRequest,
};
use shoal_rpc::client::Client;
use tonic::Status;

const SHA256_DIGITS: usize = 64;

/// Returns the client that builds on `node`, and the words that name it in the log.
///
/// # Errors
/// Fails with a temporary error if no node can build.
pub(super) fn connect(leader: &Client, node: &BuildNode) -> Result<(Client, String), Status> {
    match node {
        BuildNode::Leader => Ok((leader.clone(), String::new())),
        BuildNode::Other { id, name, .. } => Ok((leader.for_node(id), format!(" on {name}"))),
        BuildNode::Unavailable { constraints } => Err(Status::unavailable(format!(
            "no node that is ready and not drained meets the build constraints {}; check the \
             nodes (\"ctl node ls\")",
            constraints.join(" and ")
        ))),
    }
}

/// Copies the image that `node` has built as `tag` to the leader. The deploy then finds it as if the
/// leader had built it, and no longer depends on that node.
///
/// # Errors
/// Fails if the node has reported no digest of an image that it serves and the source may read.
pub(super) async fn collect(
    leader: &Client,
    node: &BuildNode,
    tag: &str,
    mut platforms: Vec<Platform>,
    done: &BuildDone,
) -> Result<(), Status> {
    let BuildNode::Other { name, platform, .. } = node else { return Ok(()) };
    let hash = done.digest.strip_prefix("sha256:").unwrap_or_default();
    if hash.len() != SHA256_DIGITS || !hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Status::internal(format!("node {name} has reported an invalid digest")));
    }

    if platforms.is_empty() {
        platforms.push(platform.clone());
    }
    let image = format!("{tag}@{}", done.digest);
    let request = ReplicateImageRequest {
        reference: image.clone(),
        origin: ImageOrigin::Local.into(),
        platforms,
        ..ReplicateImageRequest::default()
    };

    let failed = |error: Status| {
        Status::unavailable(format!("cannot copy the image from {name}: {}", error.message()))
    };
    let mut images = leader.images.clone();
    images.replicate_image(request).await.map_err(failed)?;
    // The copy succeeds without an image if that has none of the platforms.
    images.inspect_image(InspectImageRequest { image }).await.map(drop).map_err(failed)
}
