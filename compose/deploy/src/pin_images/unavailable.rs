//! Finds the images that a stack names, but that cannot be pulled yet.

use std::collections::BTreeSet;

use shoal_compose::Stack;
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{ErrorReason, ResolveImageRequest};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::{DeployedImage, PinTarget, ResolvePolicy, other_nodes};
use crate::DeployState;

/// Checks that the images can be resolved which `stack` neither runs already nor builds. CI often
/// pushes an image some time after the commit that names it.
///
/// # Errors
/// Fails with `Unavailable`, and names each image that may become available.
pub(crate) async fn require_new_images(
    client: &Client,
    stack: &Stack,
    state: &DeployState,
) -> Result<(), Status> {
    let mut lookups = JoinSet::new();
    for name in new_images(stack, state) {
        lookups.spawn(why_unavailable(client.clone(), name));
    }

    let reasons: BTreeSet<String> = lookups.join_all().await.into_iter().flatten().collect();
    if reasons.is_empty() {
        return Ok(());
    }
    Err(Status::unavailable(Vec::from_iter(reasons).join("\n")))
}

fn new_images(stack: &Stack, state: &DeployState) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for mut spec in stack.spec.services.iter().filter_map(|service| service.spec.clone()) {
        let current = state.services.get(&spec.name).and_then(DeployedImage::of);
        let target = PinTarget { spec: &mut spec, current };
        names.extend(target.name_to_resolve(ResolvePolicy::Changed));
    }

    for tag in stack.builds.iter().flat_map(|build| &build.spec.tags) {
        names.remove(tag);
    }
    names
}

async fn why_unavailable(mut client: Client, image: String) -> Option<String> {
    let request = ResolveImageRequest { reference: image.clone(), ..Default::default() };
    let status = client.images.resolve_image(request).await.err()?;
    let is_awaited =
        may_pass(&status) && other_nodes::find_builder(&client, &image).await.is_none();
    is_awaited.then(|| format!("image {image} is not available: {}", status.message()))
}

/// Returns whether a lookup can succeed later without a change to the project or its grants. That
/// includes a registry's denial, with which many answer for a repository that does not exist yet.
fn may_pass(status: &Status) -> bool {
    status.code() != Code::InvalidArgument && status.reason() != ErrorReason::PermissionRequired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_invalid_names_and_missing_grants_are_final() {
        let grant = Status::permission_denied("").with_reason(ErrorReason::PermissionRequired);
        for (status, expected) in [
            (Status::not_found(""), true),
            (Status::permission_denied(""), true),
            (Status::unknown(""), true),
            (Status::invalid_argument(""), false),
            (grant, false),
        ] {
            assert_eq!(may_pass(&status), expected, "{status:?}");
        }
    }
}
