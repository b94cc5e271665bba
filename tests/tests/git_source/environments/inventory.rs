//! Lists what a preview could leave behind, in the cluster state and on the nodes.

use std::collections::BTreeSet;
use std::process::Command;

use shoal_proto::v1;
use shoal_proto::v1::git_sources_client::GitSourcesClient;
use shoal_rpc::client::Client;
use shoal_tests::api_client::call;
use shoal_tests::{Agent, Output, until, until_within};
use tonic::Status;

use super::SYNC_TIMEOUT;

/// Objects as `KIND NAME`. They do not name their node, because images spread between nodes.
pub(super) type Inventory = BTreeSet<String>;

/// Lists the objects of the cluster and of `nodes`. The first node must be a manager.
pub(super) fn take(nodes: &[&Agent]) -> Inventory {
    let list = || {
        let mut objects = call(nodes[0], cluster_objects)?;
        for node in nodes {
            objects.extend(call(node, node_objects)?);
        }
        Some(objects)
    };
    until("every node lists its objects", list, Option::is_some).unwrap()
}

async fn cluster_objects(client: Client) -> Result<Inventory, Status> {
    let mut objects = Inventory::new();
    let mut add = |kind: &str, name: String| objects.insert(format!("{kind} {name}"));

    let mut sources = GitSourcesClient::new(client.transport());
    for source in sources.list_git_sources(v1::ListGitSourcesRequest {}).await?.into_inner().sources
    {
        add("source", source.stack);
    }
    for summary in client.list(v1::ListStacksRequest::default()).await? {
        add("stack", summary.stack.unwrap().spec.unwrap().name);
    }
    for summary in client.list(v1::ListServicesRequest::default()).await? {
        add("service", summary.service.unwrap().spec.unwrap().name);
    }
    for network in client.list(v1::ListNetworksRequest::default()).await? {
        add("network", network.spec.unwrap().name);
    }
    for volume in client.list(v1::ListClusterVolumesRequest::default()).await? {
        add("volume record", volume.name);
    }
    for summary in client.list(v1::ListSecretsRequest::default()).await? {
        add("secret", summary.payload.unwrap().spec.unwrap().name);
    }
    for summary in client.list(v1::ListConfigsRequest::default()).await? {
        add("config", summary.payload.unwrap().spec.unwrap().name);
    }

    let routes = client.ingress.clone().list_routes(v1::ListRoutesRequest::default()).await?;
    for route in routes.into_inner().routes {
        add("route", route.url);
    }
    Ok(objects)
}

async fn node_objects(mut client: Client) -> Result<Inventory, Status> {
    let mut objects = Inventory::new();

    let images = client.images.list_images(v1::ListImagesRequest::default()).await?;
    for image in images.into_inner().images {
        objects.insert(format!("image {}", image.id));
        objects.extend(image.tags.iter().map(|tag| format!("tag {tag}")));
    }
    let volumes = client.volumes.list_volumes(v1::ListVolumesRequest::default()).await?;
    for volume in volumes.into_inner().volumes {
        objects.insert(format!("volume {}", volume.name));
    }
    let cache = client.builds.list_build_cache(v1::ListBuildCacheRequest {}).await?;
    for entry in cache.into_inner().entries {
        objects.insert(format!("build cache {} {} {}", entry.kind, entry.id, entry.description));
    }
    Ok(objects)
}

/// Waits until the cluster has exactly the objects of `before` again.
pub(super) fn expect_unchanged(nodes: &[&Agent], before: &Inventory) {
    let changes = || {
        let now = take(nodes);
        let left = now.difference(before).map(|object| format!("left: {object}"));
        let lost = before.difference(&now).map(|object| format!("lost: {object}"));
        Vec::from_iter(left.chain(lost))
    };
    until_within(SYNC_TIMEOUT, "only the previews' objects are gone", changes, Vec::is_empty);
}

/// Waits until the cluster has none of `objects`.
pub(super) fn expect_gone(nodes: &[&Agent], objects: &Inventory) {
    let left = || &take(nodes) & objects;
    until_within(SYNC_TIMEOUT, "the preview's objects are gone", left, Inventory::is_empty);
}

/// Returns the files in the data directories of `nodes` that contain `text`. The cluster state is
/// encrypted, and is not searched.
pub(super) fn files_containing(nodes: &[&Agent], text: &str) -> Vec<String> {
    let mut grep = Command::new("grep");
    grep.args(["-rlsF", "--exclude-dir=raft", text]);
    grep.args(nodes.iter().map(|node| node.dir().join("data")));
    Output::of(&mut grep).stdout.lines().map(str::to_owned).collect()
}
