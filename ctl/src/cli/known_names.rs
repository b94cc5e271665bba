//! Tells a misspelled name in a filter from a filter that selects nothing, which can be good news.

use shoal_proto::StatusExt;
use shoal_proto::v1::{ErrorReason, ListNodesRequest, ListServicesRequest};
use tonic::{Code, Status};

use super::completion::list_names;
use crate::client::Client;

/// Returns the error for a `name` that matches no object of `kind`, such as `stack`. Similar names
/// are suggested after it.
pub(crate) fn unknown(kind: &str, name: &str) -> anyhow::Error {
    let status = Status::not_found(format!("no such {kind}: {name}"));
    status.with_object(ErrorReason::NotFound, kind, name).into()
}

/// Returns whether the user can see an object of `kind`, such as `stack`, with exactly this name.
///
/// # Errors
///
/// Fails if the objects cannot be listed for another reason than the user's permissions.
pub(crate) async fn exists(client: &Client, kind: &str, name: &str) -> anyhow::Result<bool> {
    let is_denied = |status: &Status| status.code() == Code::PermissionDenied;
    match list_names(&mut client.clone(), &kind.to_uppercase()).await {
        Ok(names) => Ok(names.iter().any(|known| known == name)),
        Err(error) if error.downcast_ref::<Status>().is_some_and(is_denied) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Requires that the stack `name` exists, unless `name` is empty.
///
/// # Errors
///
/// Fails if there is no such stack, or the stacks cannot be listed.
pub(crate) async fn require_stack(client: &Client, name: &str) -> anyhow::Result<()> {
    if name.is_empty() || exists(client, "stack", name).await? {
        return Ok(());
    }
    Err(unknown("stack", name))
}

/// Returns whether `text` is the full ID of a service or a node that the user can see.
pub(crate) async fn is_service_or_node_id(client: &Client, text: &str) -> bool {
    let services = client.list(ListServicesRequest::default()).await.unwrap_or_default();
    let nodes = client.list(ListNodesRequest::default()).await.unwrap_or_default();
    services.into_iter().filter_map(|summary| summary.service).any(|service| service.id == text)
        || nodes.iter().any(|node| node.id == text)
}
