//! Tells a misspelled name in a filter from a filter that selects nothing, which can be good news.

use anyhow::bail;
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

/// Refuses Compose's form `STACK SERVICE` in the `names` of `ctl stack VERB`, which would act on
/// the whole stack before it finds that the second name is no stack.
///
/// # Errors
///
/// Fails if a later name is a service of the first stack, and not itself a stack.
pub(crate) async fn refuse_service_operand(
    client: &Client,
    verb: &str,
    names: &[String],
) -> anyhow::Result<()> {
    if names.len() < 2 {
        return Ok(());
    }

    // The command itself reports an agent that does not answer.
    let mut client = client.clone();
    let Ok(stacks) = list_names(&mut client, "STACK").await else { return Ok(()) };
    let services = list_names(&mut client, "SERVICE").await.unwrap_or_default();
    if let Some(service) = service_operand(names, &stacks, &services) {
        bail!(
            "{service} is a service, and \"ctl stack {verb}\" takes only stacks; use \"ctl service \
             {verb} {service}\""
        );
    }
    Ok(())
}

/// Returns the full name of the first stack's service that one of the later `names` stands for.
fn service_operand(names: &[String], stacks: &[String], services: &[String]) -> Option<String> {
    let (stack, others) = names.split_first()?;
    let prefix = format!("{stack}_");
    let others = others.iter().filter(|name| !stacks.contains(name));
    let mut candidates = others.flat_map(|name| [format!("{prefix}{name}"), name.clone()]);
    candidates.find(|name| name.starts_with(&prefix) && services.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn service_after_its_stack_is_not_taken_for_a_stack() {
        let stacks = words("shop blog db");
        let services = words("shop_web shop_db blog_app");
        for (names, expected) in [
            ("shop web", Some("shop_web")),
            ("shop blog shop_web", Some("shop_web")),
            ("shop db", None),
            ("shop blog", None),
            ("shop removed", None),
        ] {
            let found = service_operand(&words(names), &stacks, &services);
            assert_eq!(found.as_deref(), expected, "{names}");
        }
    }
}
