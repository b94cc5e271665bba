//! Handles images that not every node can pull: those built on another node, and those that need
//! the user's credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::spec::image_name;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{
    ImageOrigin, InspectImageRequest, ListNodesRequest, Node, NodeRole, NodeState,
    ReplicateImageRequest, ResolveImageRequest, TaskSpec,
};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;

use crate::{CredentialLookup, Event, EventSink};

/// Maximum number of nodes to search for an image.
const MAX_SEARCHED_NODES: usize = 32;
/// Timeout for one node's response during that search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists the nodes. Errors are ignored, because the deploy request that follows reports them.
async fn nodes(client: &Client) -> Vec<Node> {
    let listed = client.list(ListNodesRequest::default()).await;
    listed.unwrap_or_default()
}

/// Returns the platforms of the nodes, or none if they cannot be listed.
pub(super) async fn platforms(client: &Client) -> BTreeSet<Platform> {
    let used = nodes(client).await.into_iter().filter_map(|node| node.description?.platform);
    used.map(|platform| Platform::from(&platform)).collect()
}

/// A node that has an image under some name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    /// The node's name.
    pub(crate) node: String,
    pub(crate) is_manager: bool,
    /// The digest to which the node resolves the name. It must not be used without the user's
    /// consent if the node is a worker, which could then choose what others run.
    pub(crate) digest: String,
    /// Whether the image was built or loaded in the cluster.
    pub(crate) is_local: bool,
}

/// Returns the name of a node that has built `image`, and the image's digest there.
pub(super) async fn find_builder(client: &Client, image: &str) -> Option<(String, String)> {
    let builder = find_holders(client, image).await.into_iter().find(|holder| holder.is_local)?;
    Some((builder.node, builder.digest))
}

/// Returns the nodes that have `image` and let the user read it, by name.
pub(crate) async fn find_holders(client: &Client, image: &str) -> Vec<Holder> {
    let is_ready =
        |node: &Node| node.status.as_ref().is_some_and(|status| status.state() == NodeState::Ready);
    let mut nodes = nodes(client).await;
    nodes.retain(is_ready);
    if nodes.len() < 2 {
        return Vec::new();
    }

    // The limit must not leave out a manager.
    nodes.sort_by_key(|node| !is_manager(node));
    let mut lookups = JoinSet::new();
    for node in nodes.into_iter().take(MAX_SEARCHED_NODES) {
        let lookup = look_up(client.clone(), node, image.to_owned());
        lookups.spawn(tokio::time::timeout(SEARCH_TIMEOUT, lookup));
    }

    let mut holders = Vec::from_iter(lookups.join_all().await.into_iter().flatten().flatten());
    holders.sort();
    holders
}

fn is_manager(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.role() == NodeRole::Manager)
}

async fn look_up(client: Client, node: Node, image: String) -> Option<Holder> {
    let mut images = client.for_node(&node.id).images;
    // A node that lacks the image would query the registry to resolve it.
    images.inspect_image(InspectImageRequest { image: image.clone() }).await.ok()?;
    let request = ResolveImageRequest { reference: image, ..Default::default() };
    let found = images.resolve_image(request).await.ok()?.into_inner();

    // The digest comes from an untrusted node and becomes part of a suggested command.
    let hex = found.digest.strip_prefix("sha256:")?;
    let is_valid = hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then_some(Holder {
        is_manager: is_manager(&node),
        node: node.spec?.name,
        is_local: found.origin() == ImageOrigin::Local,
        digest: found.digest,
    })
}

/// Makes the connected node pull the pinned images of `tasks` with the user's credentials, for all
/// platforms in the cluster. The credentials are not stored.
pub(crate) async fn pull_private(
    client: &Client,
    tasks: &[TaskSpec],
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) {
    if tasks.is_empty() {
        return;
    }

    let used = platforms(client).await;
    let mut wanted: BTreeMap<&str, BTreeSet<Platform>> = BTreeMap::new();
    for task in tasks {
        let Some(container) = &task.container else { continue };
        wanted.entry(&container.image).or_default().extend(task.image_platforms(&used));
    }

    let mut pulls = JoinSet::new();
    for (reference, platforms) in wanted {
        let image = image_name::without_digest(reference).to_owned();
        events(Event::PullingPrivateImage { image: image.clone() });
        let request = ReplicateImageRequest {
            reference: reference.to_owned(),
            origin: ImageOrigin::Private.into(),
            platforms: platforms.into_iter().map(Into::into).collect(),
            registry_auth: credentials(reference),
            reader: None,
        };
        let mut images = client.images.clone();
        pulls.spawn(async move { (image, images.replicate_image(request).await) });
    }

    for (image, result) in pulls.join_all().await {
        if let Err(status) = result {
            events(Event::PrivatePullFailed { image, reason: status.message().to_owned() });
        }
    }
}
