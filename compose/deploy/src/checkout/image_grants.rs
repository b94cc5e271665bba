//! Finds the grants that a commit needs for images that were built for others. The leader's review
//! cannot, because only a node knows who owns the image behind a name.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_compose::Stack;
use shoal_proto::StatusExt as _;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{ErrorReason, InspectImageRequest, MissingGrant, ResolveImageRequest};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;

use super::{Checkout, context};
use crate::DeployState;
use crate::build::referenced_images;
use crate::pin_images::{DeployedImage, PinTarget};

/// Maximum number of names that are looked up.
const MAX_LOOKUPS: usize = 100;
/// Time limit for resolving a name. A node denies an image without asking a registry.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the missing grants for the new images and the base images that the leader's node has.
pub(super) async fn find(
    client: &Client,
    checkout: &Checkout,
    stack: &Stack,
    state: &DeployState,
) -> Vec<MissingGrant> {
    let mut lookups = JoinSet::new();
    for image in used_images(checkout, stack, state).into_iter().take(MAX_LOOKUPS) {
        lookups.spawn(missing_grant(client.clone(), image));
    }

    let mut grants: Vec<MissingGrant> = lookups.join_all().await.into_iter().flatten().collect();
    grants.sort_by(|left, right| left.grant.cmp(&right.grant));
    grants
}

/// Returns the images that `stack` starts to use and does not build. A service may keep its image,
/// even if an admin has chosen it.
fn used_images(checkout: &Checkout, stack: &Stack, state: &DeployState) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for mut spec in stack.spec.services.iter().filter_map(|service| service.spec.clone()) {
        let current = state.services.get(&spec.name).and_then(DeployedImage::of);
        let target = PinTarget { spec: &mut spec, current };
        names.extend(target.new_image());
    }

    for build in stack.builds.iter().filter(|build| !build.only_missing) {
        // The build reports why it cannot be opened.
        let Ok(job) = context::open_job(&checkout.tree, build) else { continue };
        names.extend(referenced_images(&job).iter().map(|name| image_name::with_default_tag(name)));
    }
    checkout.tree.reset_limits();

    for tag in stack.builds.iter().flat_map(|build| &build.spec.tags) {
        names.remove(tag);
    }
    names
}

async fn missing_grant(mut client: Client, image: String) -> Option<MissingGrant> {
    // A node that lacks the image would query the registry to resolve it.
    client.images.inspect_image(InspectImageRequest { image: image.clone() }).await.ok()?;

    let request = ResolveImageRequest { reference: image.clone(), ..Default::default() };
    let resolved = tokio::time::timeout(RESOLVE_TIMEOUT, client.images.resolve_image(request));
    let denial = resolved.await.ok()?.err()?;
    let is_denied = denial.reason() == ErrorReason::PermissionRequired;
    let grant = denial.detail("name").filter(|_| is_denied)?;

    let reason = format!("image {image}, which was not built for this stack");
    Some(MissingGrant { grant, reason, ..MissingGrant::default() })
}
