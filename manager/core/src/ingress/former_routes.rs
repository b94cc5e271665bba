//! Finds the ports on which the tasks of a service's other spec versions get their requests.
//!
//! Routes change at once, but tasks are replaced one by one, and a paused update leaves both
//! versions running. A task therefore keeps the port and the `backend_tls` of its own version. Hosts,
//! paths and access rules are always the current ones.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{FormerRoutes, HttpRoute};

use super::access::RouteIndex;
use crate::store::{Service, Store, Task};

/// Returns the routes for each version of the service's tasks that cannot use the current routes.
pub(crate) fn of_service(store: &Store, service: &Service) -> Vec<FormerRoutes> {
    let current = service.routes();
    if current.is_empty() {
        return Vec::new();
    }

    let tasks = store.service_tasks(service.id).filter(|task| task.holds_resources());
    let versions: BTreeSet<u64> = tasks.map(|task| task.spec_version).collect();

    let mut all = Vec::new();
    for spec_version in versions {
        let declared = declared(store, service, spec_version);
        if declared == current {
            continue;
        }

        let former = FormerBackends::new(declared, current);
        if current.iter().any(|route| former.replacing(route).is_some()) {
            let routes = current.iter().map(|route| former.adapt(route)).collect();
            all.push(FormerRoutes { spec_version, routes });
        }
    }
    all
}

/// Returns whether the result of [`of_service`] may depend on the existence of `task`.
pub(crate) fn depends_on(store: &Store, task: &Task) -> bool {
    let Some(service) = store.service(task.service) else { return false };
    task.spec_version != service.spec_version
        && declared(store, service, task.spec_version) != service.routes()
}

/// Returns the routes that were last deployed with `spec_version`, or the current routes if no
/// revision has that version any more.
pub(crate) fn declared<'a>(
    store: &'a Store,
    service: &'a Service,
    spec_version: u64,
) -> &'a [HttpRoute] {
    if spec_version == service.spec_version {
        return service.routes();
    }
    match store.revisions(service.id).rfind(|revision| revision.spec_version == spec_version) {
        Some(revision) => &revision.spec.routes,
        None => service.routes(),
    }
}

/// Returns the ports of the `current` routes that have another port in `former`.
pub(crate) fn moved_ports(former: &[HttpRoute], current: &[HttpRoute]) -> BTreeSet<u32> {
    let mut former_ports = BTreeMap::new();
    for route in former.iter().filter(|route| route.target_port().is_some()) {
        former_ports.insert((&route.host, &route.path), route.port);
    }

    let mut moved = BTreeSet::new();
    for route in current.iter().filter(|route| route.target_port().is_some()) {
        if former_ports.get(&(&route.host, &route.path)).is_some_and(|port| *port != route.port) {
            moved.insert(route.port);
        }
    }
    moved
}

/// The routes of another spec version, for finding the backends of the current routes.
pub(super) struct FormerBackends<'a> {
    routes: RouteIndex<'a, &'a HttpRoute>,
    /// The former ports that have lost or gained an access rule. A route that kept such a port could
    /// evade that rule.
    unguarded_ports: BTreeSet<u32>,
}

impl<'a> FormerBackends<'a> {
    pub(super) fn new(former: &'a [HttpRoute], current: &[HttpRoute]) -> Self {
        let (former_index, current_index) = (index(former), index(current));
        let mut unguarded_ports = BTreeSet::new();
        for route in former {
            let successor = current_index.serving(&route.host, &route.path);
            if successor.is_some_and(|successor| !has_rules_of(successor, route)) {
                unguarded_ports.insert(route.port);
            }
        }

        let open = HttpRoute::default();
        for route in current {
            let predecessor = former_index.serving(&route.host, &route.path).copied();
            let stays_on_port = predecessor.is_none_or(|former| former.port == route.port);
            if stays_on_port && !has_rules_of(predecessor.unwrap_or(&open), route) {
                unguarded_ports.insert(route.port);
            }
        }
        Self { routes: former_index, unguarded_ports }
    }

    /// Returns the former route that forwarded the requests of the current `route`.
    pub(super) fn serving(&self, route: &HttpRoute) -> Option<&'a HttpRoute> {
        let former = self.routes.serving(&route.host, &route.path).copied()?;
        (former.target_port().is_some() && route.target_port().is_some()).then_some(former)
    }

    /// Returns the former route whose backend takes the place of that of the current `route`.
    ///
    /// There is none if `route` would open a protected port, or a protected path by stripping
    /// another prefix. Nor is there one if `http2` differs, because the proxy converts a request
    /// before it chooses a task.
    pub(super) fn replacing(&self, route: &HttpRoute) -> Option<&'a HttpRoute> {
        let former = self.serving(route)?;
        let has_moved = former.port != route.port
            || former.backend_tls.is_some() != route.backend_tls.is_some();
        let is_guarded =
            has_rules_of(route, former) && !self.unguarded_ports.contains(&former.port);
        let sends_same_requests =
            former.http2 == route.http2 && stripped_prefix(former) == stripped_prefix(route);
        (has_moved && is_guarded && sends_same_requests).then_some(former)
    }

    /// Returns the current `route` as an entry of [`FormerRoutes`].
    fn adapt(&self, route: &HttpRoute) -> HttpRoute {
        let backend = self.replacing(route).unwrap_or(route);
        HttpRoute {
            host: route.host.clone(),
            path: route.path.clone(),
            port: backend.target_port().map_or(0, u32::from),
            backend_tls: backend.backend_tls.clone(),
            http2: route.http2,
            drain_timeout: route.drain_timeout,
            ..HttpRoute::default()
        }
    }
}

fn stripped_prefix(route: &HttpRoute) -> &str {
    if route.strip_prefix { route.path.trim_end_matches('/') } else { "" }
}

fn index(routes: &[HttpRoute]) -> RouteIndex<'_, &HttpRoute> {
    let mut index = RouteIndex::new();
    for route in routes {
        index.insert(&route.host, &route.path, route);
    }
    index
}

/// Returns whether `route` has each access rule of `former`. The ranges of `allow` lists must be
/// equal, because this runs too often to test each pair of them.
fn has_rules_of(route: &HttpRoute, former: &HttpRoute) -> bool {
    let has_forward_auth = route.forward_auth.is_some() || former.forward_auth.is_none();
    let has_basic_auth = route.basic_auth.is_some() || former.basic_auth.is_none();
    let has_allow_list = route.allow == former.allow || former.allow.is_empty();
    has_forward_auth && has_basic_auth && has_allow_list
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::BackendTls;

    use super::*;

    /// Parses routes such as `a.lan/admin:80`. Further fields are `allow`, `tls`, `http2` and
    /// `strip`.
    fn routes(text: &str) -> Vec<HttpRoute> {
        text.split_whitespace().map(route).collect()
    }

    fn route(text: &str) -> HttpRoute {
        let fields: Vec<&str> = text.split(':').collect();
        let (host, path) = fields[0].split_once('/').unwrap_or((fields[0], ""));
        HttpRoute {
            host: host.to_owned(),
            path: format!("/{path}"),
            port: fields[1].parse().unwrap(),
            allow: Vec::from_iter(fields.contains(&"allow").then(|| "::1".to_owned())),
            backend_tls: fields.contains(&"tls").then(BackendTls::default),
            http2: fields.contains(&"http2"),
            strip_prefix: fields.contains(&"strip"),
            ..HttpRoute::default()
        }
    }

    #[test]
    fn task_keeps_its_backends_unless_that_evades_a_rule() {
        for (former, current, expected) in [
            ("a.lan:80", "a.lan:81", "a.lan:80"),
            ("a.lan:80 b.lan:81", "a.lan:81 b.lan:80", "a.lan:80 b.lan:81"),
            ("a.lan:80 b.lan:81", "a.lan:82 b.lan:82", "a.lan:80 b.lan:81"),
            ("*.lan:80", "a.lan:81 a.lan/x:82", "a.lan:80 a.lan/x:80"),
            ("a.lan:80", "a.lan:81 b.lan:81", "a.lan:80 b.lan:81"),
            ("a.lan:80", "a.lan:443:tls", "a.lan:80"),
            ("a.lan:80:tls", "a.lan:80", "a.lan:80:tls"),
            ("a.lan:80", "a.lan:81:http2", "a.lan:81:http2"),
            ("a.lan:80", "a.lan:81:allow", "a.lan:80"),
            ("a.lan:80:allow", "a.lan:81:allow", "a.lan:80"),
            ("a.lan:80:allow", "a.lan:81", "a.lan:81"),
            ("a.lan:80:allow", "a.lan:81:allow a.lan/x:81", "a.lan:80 a.lan/x:81"),
            ("a.lan:80 a.lan/x:80:allow", "a.lan:81", "a.lan:81"),
            ("a.lan:80", "a.lan:81 b.lan:80:allow", "a.lan:81 b.lan:80"),
            ("a.lan:80 b.lan:80", "a.lan:81 b.lan:80:allow", "a.lan:81 b.lan:80"),
            ("a.lan:80 b.lan:81:allow", "a.lan:81 b.lan:80:allow", "a.lan:80 b.lan:81"),
            ("a.lan/x:80:strip", "a.lan/x:81:strip", "a.lan/x:80"),
            // Port 80 would get `/y/x` as `/x`.
            (
                "a.lan:80 a.lan/x:80:allow",
                "a.lan:80 a.lan/x:80:allow a.lan/y:81:strip",
                "a.lan:80 a.lan/x:80 a.lan/y:81",
            ),
        ] {
            let (former, current) = (routes(former), routes(current));
            let backends = FormerBackends::new(&former, &current);
            let adapted: Vec<_> = current.iter().map(|route| backends.adapt(route)).collect();
            assert_eq!(adapted, routes(expected), "from {former:?} to {current:?}");
        }
    }
}
