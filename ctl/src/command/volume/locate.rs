//! Finds the node that has a volume. This node's volume takes precedence, and `NAME@NODE` selects
//! the copy on another node.

use std::collections::BTreeSet;

use shoal_proto::v1::{ListNodesRequest, ListVolumesRequest, Volume, VolumeRequest};
use shoal_rpc::client::ALL_NODES;
use tonic::{Code, Status};

use crate::client::Client;

/// Returns `NAME@NODE` if `--node` was given, and otherwise the name.
pub(super) fn qualify(name: String, node: Option<&str>) -> String {
    node.map(|node| format!("{name}@{node}")).unwrap_or(name)
}

/// Splits `NAME[@NODE]` into a client for that node and the request for the volume.
pub(super) fn split(client: &Client, text: &str) -> (Client, VolumeRequest) {
    let (client, name) = match text.split_once('@') {
        Some((name, node)) if !node.is_empty() => (client.for_node(node), name),
        _ => (client.clone(), text),
    };
    (client, VolumeRequest { name: name.to_owned(), ..Default::default() })
}

/// Returns the named volumes that the nodes last reported. A worker cannot read the reports.
async fn reported(client: &mut Client) -> Vec<Volume> {
    let mut volumes = Vec::new();
    for node in client.list(ListNodesRequest::default()).await.unwrap_or_default() {
        let node_name = node.spec.unwrap_or_default().name;
        let copies = node.description.unwrap_or_default().volumes.into_iter();
        let copies = copies.filter(|(name, copy)| !copy.removed && !name.starts_with('/'));
        volumes.extend(copies.map(|(name, copy)| Volume {
            name,
            stale: copy.stale,
            node_id: node.id.clone(),
            node_name: node_name.clone(),
            ..Volume::default()
        }));
    }
    volumes
}

/// Returns the names of the volumes in the cluster, without contacting their nodes.
pub(crate) async fn known_names(client: &mut Client) -> BTreeSet<String> {
    reported(client).await.into_iter().map(|volume| volume.name).collect()
}

/// Returns the copies of a volume on all nodes, including the nodes that are down.
pub(super) async fn copies(client: &mut Client, name: &str) -> Vec<Volume> {
    let request = ListVolumesRequest { node: ALL_NODES.to_owned(), ..Default::default() };
    let listed = client.volumes.list_volumes(request).await;
    let listed = listed.map(tonic::Response::into_inner).unwrap_or_default();
    let (mut volumes, errors) = (listed.volumes, listed.node_errors);
    if !errors.is_empty() {
        let is_missing =
            |volume: &Volume| errors.iter().any(|error| error.node_id == volume.node_id);
        volumes.extend(reported(client).await.into_iter().filter(is_missing));
    }
    volumes.retain(|volume| volume.name == name);
    volumes
}

/// Formats copies as `data@n1 (stale) or data@n2`.
pub(super) fn choices(copies: &[Volume]) -> String {
    let choice = |Volume { name, node_name, stale, .. }: &Volume| {
        format!("{name}@{node_name}{}", if *stale { " (stale)" } else { "" })
    };
    copies.iter().map(choice).collect::<Vec<_>>().join(" or ")
}

/// Returns the volume `NAME[@NODE]` and a client for its node.
///
/// # Errors
///
/// Fails if no node has the volume, its node is unreachable, or several copies qualify.
pub(crate) async fn find(client: &mut Client, text: &str) -> Result<(Client, Volume), Status> {
    let (mut node, request) = split(client, text);
    let not_found = match node.volumes.inspect_volume(request.clone()).await {
        Err(status) if status.code() == Code::NotFound && request.name == text => status,
        found => return Ok((node, found?.into_inner())),
    };

    let mut copies = copies(client, text).await;
    if copies.iter().any(|copy| !copy.stale) {
        copies.retain(|copy| !copy.stale);
    }
    let copy = match &copies[..] {
        [] => return Err(not_found),
        [copy] => copy,
        copies => return Err(ambiguous(text, copies)),
    };

    let mut node = client.for_node(&copy.node_id);
    let volume = node.volumes.inspect_volume(request).await?.into_inner();
    Ok((
        node,
        Volume { node_id: copy.node_id.clone(), node_name: copy.node_name.clone(), ..volume },
    ))
}

pub(super) fn ambiguous(name: &str, copies: &[Volume]) -> Status {
    let choices = choices(copies);
    Status::invalid_argument(format!("several nodes have a volume named {name}; use {choices}"))
}
