//! Keeps nodes and clients of protocol version 9 from ignoring or erasing newer route options.

use shoal_proto::Feature;
use shoal_proto::v1::{HttpRoute, Maintenance, NodeState, ServiceSpec};

use crate::rules::edge;
use crate::store::{Node, Store, cluster_protocol};

/// A range from which no connection can come.
const NO_CLIENT: &str = "255.255.255.255/32";

/// Returns one service's routes as older nodes receive them. A route that they would serve wrongly
/// admits no client. If it were left out, a route with a shorter prefix would get its requests.
pub(crate) fn stand_ins(routes: &[HttpRoute], pages: &[Maintenance]) -> Vec<HttpRoute> {
    // Identity headers must be removed on all routes of the service.
    let trusts_headers = routes.iter().any(|route| route.forward_auth.is_some());
    let mut routes = routes.to_vec();
    for route in &mut routes {
        if trusts_headers
            || route.host.is_empty()
            || route.has_new_options()
            || route.maintenance(pages).is_some()
        {
            route.allow = vec![NO_CLIENT.to_owned()];
            // A trusted proxy can report any address, but a missing password file admits no user.
            route.basic_auth = Some(Default::default());
        }
    }
    routes
}

fn has_new_options(spec: &ServiceSpec) -> bool {
    let is_shared = spec.task.as_ref().is_some_and(super::backends::shares_namespace);
    spec.routes
        .iter()
        .any(|one| one.has_new_options() || (is_shared && one.target_port().is_some()))
}

pub(super) fn is_outdated(node: &Node) -> bool {
    // The version is unknown until the node's first session.
    let protocol = node.description.protocol;
    protocol != 0
        && !Feature::RouteOptions.is_in(protocol)
        && node.status.state() != NodeState::Down
}

/// Returns what must be upgraded before a service can start to use the route options of `spec`.
pub(crate) fn required_upgrade(store: &Store, spec: &ServiceSpec) -> Option<String> {
    if !has_new_options(spec)
        || store.service_by_name(&spec.name).is_some_and(|old| has_new_options(&old.spec))
    {
        return None;
    }
    if !Feature::RouteOptions.is_in(cluster_protocol(store)) {
        return Some("all managers".to_owned());
    }
    edge::nodes(store).find(|node| is_outdated(node)).map(|node| format!("node {}", node.spec.name))
}

/// Returns an error message if `node` refuses the requests of some routes because of its version.
#[must_use]
pub fn node_error(store: &Store, node: &Node) -> Option<String> {
    if !is_outdated(node) || !edge::includes(store, node) {
        return None;
    }
    if store.dashboard_domain().is_some() {
        return Some(
            "it serves neither the dashboard's domain nor newer routes; upgrade it".to_owned(),
        );
    }
    let refused = store.routed_services().find(|one| {
        let pages = super::maintenance::of_service(store, one);
        has_new_options(&one.spec)
            || one.routes().iter().any(|route| route.maintenance(&pages).is_some())
    });
    let name = &refused?.spec.name;
    Some(format!(
        "it answers 403 or 503 for routes with newer options, such as those of {name}; upgrade it"
    ))
}

/// Restores the route options that an older client lost when it read `old` and sent it as `new`.
pub(crate) fn restore_options(old: &ServiceSpec, new: &mut ServiceSpec) {
    for route in &mut new.routes {
        let before = old.routes.iter().find(|one| one.host == route.host && one.path == route.path);
        if let Some(before) = before {
            *route = route.clone().with_new_options_of(before.clone());
        }
    }
}
