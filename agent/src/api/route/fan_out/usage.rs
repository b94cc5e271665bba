//! Adds up the nodes' resource usage and route traffic.
//!
//! The manager decides which services and routes a response has. A node only contributes
//! numbers to them, so it cannot make the response grow.

use std::collections::{BTreeMap, BTreeSet};

use shoal_core::rules::lookup;
use shoal_core::store::{Service, Store};
use shoal_engine::usage::{add_service_usage, add_usage, traffic};
use shoal_manager::not_found;
use shoal_proto::NodeId;
use shoal_proto::v1::{self, ResourceUsage, RouteTraffic, ServiceUsage};
use tonic::Status;

use super::{Call, QUERY_TIMEOUT, Selection, Target};

/// The usage of each selected service, with the nodes that have its tasks.
type Services = BTreeMap<String, (ServiceUsage, BTreeSet<NodeId>)>;

impl Call {
    pub(super) async fn usage(
        &self,
        mut request: v1::GetUsageRequest,
    ) -> Result<v1::GetUsageResponse, Status> {
        let store = self.store().await?;
        resolve_names(&store, &request.stack, &mut request.service)?;
        let mut services = selected_services(&store, &request);
        let mut selection = self.select_in(&store, &request.node)?;
        let is_filtered = !request.stack.is_empty() || !request.service.is_empty();
        if is_filtered && let Selection::Several(nodes) = &mut selection {
            // Query only the nodes that have a task of a selected service.
            nodes.retain(|node| services.values().any(|(_, hosts)| hosts.contains(&node.id)));
        }

        let mut nodes = Vec::new();
        let merge = |node: &Target, share: v1::GetUsageResponse| {
            add_services(&mut services, node.id, share.services);
            let host = share.nodes.into_iter().next().unwrap_or_default();
            let mut usage = ResourceUsage::default();
            add_usage(&mut usage, host.usage.unwrap_or_default());
            let node_id = node.id.to_string();
            let node_name = node.name.clone();
            nodes.push(v1::NodeUsage { node_id, node_name, usage: Some(usage), ..host });
            Ok(())
        };
        let node_errors =
            self.gather(selection, QUERY_TIMEOUT, |_: &Target| request.clone(), merge).await?;
        nodes.sort_by(|left, right| left.node_name.cmp(&right.node_name));

        let services: Vec<_> = services
            .into_values()
            .map(|(service, _)| service)
            .filter(|service| service.tasks > 0)
            .collect();
        let mut total = ResourceUsage::default();
        for service in &services {
            add_usage(&mut total, service.usage.unwrap_or_default());
        }
        Ok(v1::GetUsageResponse { services, nodes, total: Some(total), node_errors })
    }

    pub(super) async fn route_traffic(
        &self,
        request: v1::GetRouteTrafficRequest,
    ) -> Result<v1::GetRouteTrafficResponse, Status> {
        let store = self.store().await?;
        let selection = self.select_in(&store, &request.node)?;
        let mut routes = declared_routes(&store);
        if routes.is_empty() {
            return Ok(v1::GetRouteTrafficResponse::default());
        }

        let merge = |_: &Target, share: v1::GetRouteTrafficResponse| {
            for route in share.routes {
                if let Some(total) = routes.get_mut(&(route.host.clone(), route.path.clone())) {
                    traffic::add(total, &route);
                }
            }
            Ok(())
        };
        let node_errors =
            self.gather(selection, QUERY_TIMEOUT, |_: &Target| request.clone(), merge).await?;
        let routes = routes.into_values().map(traffic::with_percentiles).collect();
        Ok(v1::GetRouteTrafficResponse { routes, node_errors })
    }
}

/// Checks that the stack and the service exist, and replaces a service ID with its name.
fn resolve_names(store: &Store, stack: &str, service: &mut String) -> Result<(), Status> {
    if !stack.is_empty() {
        lookup::stack(store, stack).map_err(not_found)?;
    }
    if !service.is_empty() {
        *service = lookup::service(store, service).map_err(not_found)?.spec.name.clone();
    }
    Ok(())
}

fn selected_services(store: &Store, request: &v1::GetUsageRequest) -> Services {
    let entry = |service: &Service| {
        let stack = service.stack.and_then(|id| store.stack(id));
        let stack = stack.map(|stack| stack.spec.name.clone()).unwrap_or_default();
        let name = &service.spec.name;
        let is_selected = (request.stack.is_empty() || request.stack == stack)
            && (request.service.is_empty() || request.service == *name);
        is_selected.then(|| {
            let tasks = store.service_tasks(service.id).filter(|task| !task.state().is_terminal());
            let hosts: BTreeSet<NodeId> = tasks.filter_map(|task| task.node).collect();
            let usage = ServiceUsage { service: name.clone(), stack, ..ServiceUsage::default() };
            (name.clone(), (usage, hosts))
        })
    };
    store.services().filter_map(|service| entry(service)).collect()
}

/// Adds a node's report, ignoring repetitions and services that have no task on the node.
fn add_services(services: &mut Services, node: NodeId, reported: Vec<ServiceUsage>) {
    for share in reported {
        if let Some((total, hosts)) = services.get_mut(&share.service)
            && hosts.remove(&node)
        {
            add_service_usage(total, &share);
        }
    }
}

/// Returns an entry without traffic for each route, by host and path.
fn declared_routes(store: &Store) -> BTreeMap<(String, String), RouteTraffic> {
    let mut routes = BTreeMap::new();
    for service in store.services() {
        for route in &service.spec.routes {
            let host = route.host.clone();
            let path = route.path.clone();
            let key = (host.clone(), path.clone());
            let service = service.spec.name.clone();
            routes.insert(key, RouteTraffic { host, path, service, ..RouteTraffic::default() });
        }
    }
    routes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_contributes_once_and_only_to_its_own_services() {
        let (host, other) = (NodeId::from_bits(1), NodeId::from_bits(2));
        let mut services = Services::new();
        services.insert("web".to_owned(), (ServiceUsage::default(), [host].into()));
        let report =
            |name: &str| ServiceUsage { service: name.to_owned(), tasks: 2, ..Default::default() };
        add_services(&mut services, other, vec![report("web")]);
        add_services(&mut services, host, vec![report("web"), report("web"), report("invented")]);
        assert_eq!((services.len(), services["web"].0.tasks), (1, 2));
    }
}
