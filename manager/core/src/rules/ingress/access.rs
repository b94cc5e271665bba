//! The access rules of routes: `forward_auth`, `basic_auth` and `allow`.
//!
//! Going back to an earlier revision keeps the current rules. Routes are compared by the requests
//! that they serve, so a rule also survives if the earlier route has a wildcard or a shorter path.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::spec::route::{AuthUrl, parse_range};
use shoal_proto::v1::{HttpRoute, PortProtocol, PortSpec, ServiceSpec};

use super::backends::namespace_spec;
use super::forward_auth::serving;
use crate::clock_random::Context;
use crate::rules::revision::{self, RevisedService};
use crate::store::{Revision, Service, Store, hosts_overlap};

/// The access rules that a host and path would lose.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("opens {address} to more clients, because its {rules} cannot be kept")]
pub(crate) struct LostRules {
    /// The host and the path.
    pub(crate) address: String,
    /// The names of the rules, as in a compose file.
    rules: String,
    /// The URL of the auth service, if `forward_auth` is lost.
    pub(crate) auth_url: Option<AuthUrl>,
}

/// The current routes of a stack, or of a service outside a stack.
pub(crate) struct CurrentRules<'a> {
    services: Vec<&'a Service>,
    routes: Vec<&'a HttpRoute>,
    /// The routes of the services that the change leaves alone.
    unchanged: Vec<&'a HttpRoute>,
}

impl<'a> CurrentRules<'a> {
    /// Collects the routes of `services`. `is_replaced` selects those that get other specs.
    pub(crate) fn new(services: Vec<&'a Service>, is_replaced: impl Fn(&Service) -> bool) -> Self {
        let mut routes = Vec::new();
        let mut unchanged = Vec::new();
        for service in services.iter().copied() {
            routes.extend(service.routes());
            if !is_replaced(service) {
                unchanged.extend(service.routes());
            }
        }
        Self { services, routes, unchanged }
    }

    /// Collects the routes that matter if only `service` gets another spec.
    fn around(store: &'a Store, service: &'a Service) -> Self {
        Self::new(stack_members(store, service), |member| member.id == service.id)
    }

    /// Returns the rules that are lost if the replaced services get the `restored` routes.
    pub(crate) fn lost(&self, restored: &[&HttpRoute]) -> Vec<LostRules> {
        let mut lost = Vec::new();
        for Overlap { host, path, current, restored } in self.overlaps(restored) {
            let rules = missing_rules(current, restored);
            if !rules.is_empty() {
                let auth_url = current.auth_url().filter(|_| restored.forward_auth.is_none());
                let address = address(host, path);
                lost.push(LostRules { address, rules: rules.join(" and "), auth_url });
            }
        }
        lost
    }

    /// Adds the current rules that the routes of `specs` lack, and returns a note for each route.
    /// `forward_auth` is kept only if `has_auth_service` accepts the current route.
    ///
    /// A rule for a part of a route gets a route of its own, so that the rest stays open. That is
    /// impossible below a prefix that is stripped.
    pub(crate) fn keep(
        &self,
        specs: &mut [&mut ServiceSpec],
        has_auth_service: impl Fn(&HttpRoute) -> bool,
    ) -> Vec<String> {
        let original: Vec<Vec<HttpRoute>> = specs.iter().map(|spec| spec.routes.clone()).collect();
        let all: Vec<&HttpRoute> = original.iter().flatten().collect();

        let mut notes = Vec::new();
        for Overlap { host, path, current, restored } in self.overlaps(&all) {
            let owner = original.iter().position(|routes| routes.contains(restored));
            let Some((owner, open)) = owner.zip(narrowed(restored, host, path)) else { continue };
            let mut wanted = open.clone();
            add_missing_rules(&mut wanted, current, has_auth_service(current));

            let kept = missing_rules(&wanted, &open);
            if !kept.is_empty() {
                let (rules, address) = (kept.join(" and "), address(host, path));
                notes.push(format!("keeping the current {rules} of {address}"));
            } else if !self.is_route_of(&specs[owner].name, current) {
                // An exception from a rule holds only for the service that has it now.
                continue;
            }

            let served = serving(specs.iter().flat_map(|spec| &spec.routes), host, path);
            if served.and_then(|route| narrowed(route, host, path)).as_ref() != Some(&wanted) {
                use_certificate_of_host(&mut wanted, all.iter().chain(&self.unchanged).copied());
                set_route(specs[owner], wanted);
            }
        }
        notes
    }

    fn is_route_of(&self, name: &str, route: &HttpRoute) -> bool {
        let mut services = self.services.iter();
        services.any(|service| service.spec.name == name && service.routes().contains(route))
    }

    /// Returns the requests that a current route serves and a `restored` route would forward.
    /// Wildcards and shorter paths come first.
    fn overlaps<'r>(&'r self, restored: &[&'r HttpRoute]) -> Vec<Overlap<'r>> {
        if !self.routes.iter().any(|route| is_restricted(route)) {
            return Vec::new();
        }

        let mut locations = BTreeSet::new();
        for current in self.routes.iter().copied() {
            for other in restored.iter().copied() {
                if hosts_overlap(&current.host, &other.host) {
                    let host =
                        if current.host.starts_with('*') { &other.host } else { &current.host };
                    locations.insert((host.as_str(), current.path.as_str()));
                    locations.insert((host.as_str(), other.path.as_str()));
                }
            }
        }

        // The wildcard sorts before the characters of a label, and a path before its extensions.
        let overlaps = locations.into_iter().filter_map(|(host, path)| {
            let current = serving(self.routes.iter().copied(), host, path)?;
            let next = serving(restored.iter().chain(&self.unchanged).copied(), host, path)?;
            let is_forwarded = next.target_port().is_some() && !self.unchanged.contains(&next);
            is_forwarded.then_some(Overlap { host, path, current, restored: next })
        });
        overlaps.collect()
    }
}

/// A host and path, with the routes that serve it before and after a change.
struct Overlap<'a> {
    host: &'a str,
    path: &'a str,
    current: &'a HttpRoute,
    restored: &'a HttpRoute,
}

/// Rolls a service back to `target`, but keeps its access rules. The update's status message has
/// `reason` and the notes on the rules.
pub(crate) fn roll_back(
    store: &Store,
    service: &Service,
    target: &Revision,
    reason: &str,
    context: &Context<'_>,
) -> RevisedService {
    let mut target = target.clone();
    let mut message = vec![reason.to_owned()];
    message.extend(keep_in_service(store, service, Arc::make_mut(&mut target.spec)));
    revision::roll_back_to(store, service, &target, &message.join("; "), context)
}

/// Adds the current rules to `spec`, an earlier spec of `service`. Returns a note for each route.
pub(crate) fn keep_in_service(
    store: &Store,
    service: &Service,
    spec: &mut ServiceSpec,
) -> Vec<String> {
    if spec.routes.is_empty() {
        return Vec::new();
    }
    let has_auth_service = |route: &HttpRoute| store.auth_service(service, route).is_some();
    CurrentRules::around(store, service).keep(&mut [spec], has_auth_service)
}

/// Returns the rules that are lost if `service` gets `spec`.
pub(crate) fn lost_in_service(
    store: &Store,
    service: &Service,
    spec: &ServiceSpec,
) -> Vec<LostRules> {
    CurrentRules::around(store, service).lost(&Vec::from_iter(&spec.routes))
}

/// Returns the services of the stack of `service`, or else only that service.
pub(crate) fn stack_members<'a>(store: &'a Store, service: &'a Service) -> Vec<&'a Service> {
    match service.stack {
        Some(stack) => store.stack_services(stack).map(Arc::as_ref).collect(),
        None => vec![service],
    }
}

/// Returns each restricted route in the network namespace of `service` whose container port is also
/// published, with the service that publishes it. `service` must be an object of `store`.
pub(crate) fn bypassed_routes<'a>(
    store: &'a Store,
    service: &'a Service,
) -> Vec<(&'a HttpRoute, &'a Service)> {
    let is_relevant = !service.spec.ports.is_empty() || service.routes().iter().any(is_restricted);
    if !is_relevant {
        return Vec::new();
    }

    let namespace = |member: &'a Service| namespace_spec(store, member).map(std::ptr::from_ref);
    let mut sharers = stack_members(store, service);
    sharers.retain(|member| !member.removing && namespace(member) == namespace(service));

    let mut bypassed = Vec::new();
    for route in sharers.iter().copied().flat_map(Service::routes) {
        let Some(target) = route.target_port().filter(|_| is_restricted(route)) else { continue };
        for publisher in sharers.iter().copied() {
            if publisher.spec.ports.iter().any(|port| exposes(port, target)) {
                bypassed.push((route, publisher));
            }
        }
    }
    bypassed
}

/// Returns whether other machines can reach the TCP port `target` of a container through `port`.
fn exposes(port: &PortSpec, target: u16) -> bool {
    port.protocol() == PortProtocol::Tcp
        && port.target_ports().contains(&u32::from(target))
        && !port.address().is_some_and(|address| address.is_loopback())
}

/// Formats a host and a path for messages.
pub(crate) fn address(host: &str, path: &str) -> String {
    format!("{host}{}", path.trim_end_matches('/'))
}

fn is_restricted(route: &HttpRoute) -> bool {
    route.forward_auth.is_some() || route.basic_auth.is_some() || !route.allow.is_empty()
}

/// Returns the names of the rules of `current` that `restored` lacks. An earlier auth service or
/// password file is still a check, so it does not count.
fn missing_rules(current: &HttpRoute, restored: &HttpRoute) -> Vec<&'static str> {
    let rules = [
        ("forward_auth", current.forward_auth.is_some() && restored.forward_auth.is_none()),
        ("basic_auth", current.basic_auth.is_some() && restored.basic_auth.is_none()),
        ("allow list", admits_more(&restored.allow, &current.allow)),
    ];
    rules.into_iter().filter_map(|(name, is_missing)| is_missing.then_some(name)).collect()
}

fn add_missing_rules(route: &mut HttpRoute, current: &HttpRoute, has_auth_service: bool) {
    if route.forward_auth.is_none() && has_auth_service {
        route.forward_auth.clone_from(&current.forward_auth);
    }
    if route.basic_auth.is_none() {
        route.basic_auth.clone_from(&current.basic_auth);
    }
    if admits_more(&route.allow, &current.allow) {
        route.allow.clone_from(&current.allow);
    }
}

/// Returns whether the `allow` list admits an address that the list `limit` refuses.
fn admits_more(allow: &[String], limit: &[String]) -> bool {
    if allow.is_empty() || limit.is_empty() {
        return !limit.is_empty();
    }
    let limit: Vec<_> = limit.iter().map(String::as_str).filter_map(parse_range).collect();
    let mut ranges = allow.iter().map(String::as_str).filter_map(parse_range);
    ranges.any(|range| !limit.iter().any(|admitted| admitted.contains(&range)))
}

/// Returns a route that treats the requests for `host` and `path` as `route` does, if there is one.
fn narrowed(route: &HttpRoute, host: &str, path: &str) -> Option<HttpRoute> {
    let strips_prefix = route.strip_prefix && route.path != "/";
    let is_same_path = route.path == path;
    (is_same_path || !strips_prefix).then(|| HttpRoute {
        host: host.to_owned(),
        path: path.to_owned(),
        strip_prefix: route.strip_prefix && is_same_path,
        ..route.clone()
    })
}

/// Makes a new `route` agree with the `existing` routes of its host, which has one certificate.
fn use_certificate_of_host<'a>(
    route: &mut HttpRoute,
    existing: impl Iterator<Item = &'a HttpRoute>,
) {
    let of_host = existing.filter(|other| other.host == route.host);
    let covering =
        |other: &&HttpRoute| route.path.starts_with(&other.path).then_some(other.path.len());
    if let Some(other) = of_host.max_by_key(covering) {
        route.tls = other.tls;
        route.certificate.clone_from(&other.certificate);
        route.key.clone_from(&other.key);
    }
}

fn set_route(spec: &mut ServiceSpec, route: HttpRoute) {
    match spec.routes.iter_mut().find(|old| old.host == route.host && old.path == route.path) {
        Some(old) => *old = route,
        None => spec.routes.push(route),
    }
}
