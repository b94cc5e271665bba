//! Adds up the nodes' usage history.
//!
//! Every node is queried: a task may have run anywhere, and requests are counted on the node at
//! which they arrive.

use std::time::SystemTime;

use shoal_core::rules::lookup;
use shoal_core::store::{Service, Store};
use shoal_engine::usage::Window;
use shoal_manager::not_found;
use shoal_proto::v1::{
    GetUsageHistoryRequest, GetUsageHistoryResponse, RemovedNode, ServiceIdentity,
};
use tonic::Status;

use super::{Call, QUERY_TIMEOUT, Selection, Target};

/// The first protocol version whose nodes accept `resolved_services`.
const SERVICE_ID_PROTOCOL: u32 = 12;

impl Call {
    pub(super) async fn usage_history(
        &self,
        mut request: GetUsageHistoryRequest,
    ) -> Result<GetUsageHistoryResponse, Status> {
        let store = self.store().await?;
        resolve_services(&store, &mut request)?;
        let mut window = Window::new(&request, SystemTime::now())?;
        let selection = self.select_in(&store, &request.node)?;
        if !request.stack.is_empty() && request.resolved_services.is_empty() {
            // Without IDs, the nodes would select the services of earlier stacks by name.
            return Ok(window.into_response());
        }

        let removed_nodes = match (&selection, store.cluster()) {
            (Selection::Several(_), Some(cluster)) => {
                let services = &request.resolved_services;
                removed_since(&cluster.state.removed, window.start().seconds, services)
            }
            _ => Vec::new(),
        };
        let request_for = |target: &Target| {
            let mut request = request.clone();
            let node = store.node(target.id);
            if node.is_some_and(|node| node.description.protocol < SERVICE_ID_PROTOCOL) {
                request.resolved_services.clear();
            }
            request
        };
        let merge = |_: &Target, share: GetUsageHistoryResponse| {
            share.points.iter().for_each(|point| window.add(point));
            Ok(())
        };
        let node_errors = self.gather(selection, QUERY_TIMEOUT, request_for, merge).await?;
        Ok(GetUsageHistoryResponse { node_errors, removed_nodes, ..window.into_response() })
    }
}

/// Sets `resolved_services`, and replaces a service ID with its name.
fn resolve_services(store: &Store, request: &mut GetUsageHistoryRequest) -> Result<(), Status> {
    let stack = match request.stack.as_str() {
        "" => None,
        name => Some(lookup::stack(store, name).map_err(not_found)?.id),
    };
    request.resolved_services.clear();
    if !request.service.is_empty() {
        let service = lookup::service(store, &request.service).map_err(not_found)?;
        request.service.clone_from(&service.spec.name);
        if stack.is_none() || stack == service.stack {
            request.resolved_services.push(identity(service));
        }
    } else if let Some(stack) = stack {
        let services = store.stack_services(stack);
        request.resolved_services.extend(services.map(|service| identity(service)));
    }
    Ok(())
}

fn identity(service: &Service) -> ServiceIdentity {
    ServiceIdentity {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        created_at: Some(service.meta.created_at),
    }
}

/// Returns the names of the removed nodes that may have had a share of `services` after the Unix
/// time `start`.
fn removed_since(removed: &[RemovedNode], start: i64, services: &[ServiceIdentity]) -> Vec<String> {
    let created = services.iter().map(|service| service.created_at.unwrap_or_default().seconds);
    let start = created.min().map_or(start, |created| created.max(start));
    let had_share = |node: &&RemovedNode| node.removed_at.is_some_and(|time| time.seconds >= start);
    let specs = removed.iter().filter(had_share).filter_map(|node| node.spec.as_ref());
    specs.map(|spec| spec.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use shoal_proto::Timestamp;
    use shoal_proto::v1::NodeSpec;

    use super::*;

    #[test]
    fn names_the_removed_nodes_that_could_have_a_share() {
        let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let removed = [("unknown", None), ("early", at(100)), ("late", at(300))];
        let removed = removed.map(|(name, removed_at)| RemovedNode {
            spec: Some(NodeSpec { name: name.to_owned(), ..NodeSpec::default() }),
            removed_at,
            ..RemovedNode::default()
        });
        for (start, created, expected) in [
            (0, &[][..], &["early", "late"][..]),
            (200, &[50], &["late"]),
            (0, &[400, 200], &["late"]),
            (0, &[400], &[]),
        ] {
            let service =
                |time: &i64| ServiceIdentity { created_at: at(*time), ..Default::default() };
            let services: Vec<_> = created.iter().map(service).collect();
            assert_eq!(removed_since(&removed, start, &services), expected, "{start} {created:?}");
        }
    }
}
