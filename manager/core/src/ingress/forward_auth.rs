//! Forward authentication: resolves the auth services of routes, and explains their failures.

use shoal_proto::spec::route::AuthUrl;
use shoal_proto::v1::{HttpRoute, RemedyKind, RouteFailure, StackSpec};
use shoal_proto::{Advice, ServiceId, advice};

use super::backends::namespace_spec;
use super::health::{Failure, Reports, ready_tasks};
use crate::store::{Service, Store, hosts_overlap};

/// Returns the routes that proxies need for a service: its own, whose auth services have their full
/// names, and those without a host that lead to it as an auth service.
pub(crate) fn proxy_routes(store: &Store, service: &Service) -> Vec<HttpRoute> {
    let mut routes = service.routes().to_vec();
    for route in &mut routes {
        let resolved = store.auth_service(service, route).zip(route.auth_url());
        let Some(auth) = &mut route.forward_auth else { continue };
        auth.backend_tls = auth.target().and_then(|target| target.backend_tls);
        auth.url = resolved.map_or_else(String::new, |(found, url)| {
            let scheme = if url.is_https { "https" } else { "http" };
            format!("{scheme}://{}:{}{}", found.spec.name, url.port, url.path)
        });
    }
    routes.extend(store.auth_targets(service));
    routes
}

/// Returns the services whose [`proxy_routes`] may depend on this version of `service`.
pub(crate) fn linked_services(store: &Store, service: &Service) -> impl Iterator<Item = ServiceId> {
    let used = service.routes().iter().filter_map(move |route| store.auth_service(service, route));
    used.map(|auth| auth.id).chain(store.possible_auth_users(service))
}

/// Returns another service of the stack that routes to the same socket as `route`, if either route
/// has an auth service. Identity headers are removed only on the routes of one service.
pub(crate) fn port_sharer<'a>(
    store: &'a Store,
    service: &Service,
    route: &HttpRoute,
) -> Option<&'a Service> {
    let port = route.target_port()?;
    let stack = service.stack?;
    let namespace = namespace_spec(store, store.service(service.id)?)?;
    let conflicts = |other: &HttpRoute| {
        other.target_port() == Some(port)
            && (route.forward_auth.is_some() || other.forward_auth.is_some())
    };
    store.stack_services(stack).map(|other| &**other).find(|other| {
        other.id != service.id
            && namespace_spec(store, other).is_some_and(|theirs| std::ptr::eq(theirs, namespace))
            && other.routes().iter().any(conflicts)
    })
}

/// Returns the route that gets the requests for a host and path.
fn serving<'a>(
    routes: impl Iterator<Item = &'a HttpRoute>,
    host: &str,
    path: &str,
) -> Option<&'a HttpRoute> {
    let matching = routes.filter(|route| {
        let rest = path.strip_prefix(route.path.trim_end_matches('/'));
        let is_wildcard = route.host.starts_with('*') && hosts_overlap(&route.host, host);
        (route.host == host || is_wildcard)
            && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
    });
    matching.max_by_key(|route| (route.host == host, route.path.len()))
}

/// Returns the routes of all services of a stack.
pub(crate) fn declared_routes(stack: &StackSpec) -> impl Iterator<Item = &HttpRoute> {
    stack.services.iter().flat_map(|declared| &declared.spec).flat_map(|spec| &spec.routes)
}

/// Returns a warning if a sign-in page has no open route. It is not an error, because the auth
/// service may admit that path, or another stack may be about to route it.
pub(crate) fn sign_in_warning(store: &Store, stack: &StackSpec) -> Option<String> {
    declared_routes(stack).find(|route| route.forward_auth.is_some())?;
    let others = store.routed_services().filter(|service| store.host_owner(service) != stack.name);
    let all: Vec<&HttpRoute> =
        declared_routes(stack).chain(others.flat_map(|service| service.routes())).collect();
    declared_routes(stack).find_map(|route| unrouted_sign_in(route, &all))
}

/// Describes the problem if none of `all` serves the sign-in page of `route` without a login.
pub(super) fn unrouted_sign_in(route: &HttpRoute, all: &[&HttpRoute]) -> Option<String> {
    let (host, page) = (&route.host, &route.forward_auth.as_ref()?.sign_in);
    if !page.starts_with('/')
        || serving(all.iter().copied(), host, page)
            .is_some_and(|served| served.forward_auth.is_none())
    {
        return None;
    }
    let segment = page.split(['/', '?']).nth(1)?;
    Some(format!(
        "the sign-in page {host}{page} has no route without forward_auth, so users cannot log in; \
         give the auth service a route for {host}/{segment}"
    ))
}

/// Says what to write instead of a URL that names no service.
pub(crate) fn naming_hint(store: &Store, url: &AuthUrl) -> String {
    let named = store.service_by_name(&url.host);
    match named.and_then(|service| Some((&service.short_name, store.stack(service.stack?)?))) {
        Some((name, stack)) => format!("write {name}.{} (SERVICE.STACK)", stack.spec.name),
        None => "name a SERVICE of this stack, or SERVICE.STACK of a deployed stack".to_owned(),
    }
}

/// Returns why the route's auth service cannot answer, as far as its tasks show.
pub(super) fn outage(
    store: &Store,
    reports: &Reports<'_>,
    service: &Service,
    route: &HttpRoute,
) -> Option<Failure> {
    let url = route.auth_url()?;
    let target = route.forward_auth.as_ref()?.target()?;

    if service.is_stopped() {
        return None;
    }

    let (reason, next_step) = match store.auth_service(service, route) {
        None => (
            format!("the auth service {} does not exist", url.host),
            Advice::from("Deploy it, or correct the URL in `forward_auth`."),
        ),
        Some(auth) if auth.is_stopped() => (
            format!("the auth service {} is stopped", auth.spec.name),
            advice!(
                "Start it with `{start}`.",
                start = RemedyKind::StartService.of(&auth.spec.name)
            ),
        ),
        Some(auth) if ready_tasks(store, auth).next().is_none() => (
            format!("the auth service {} has no healthy task", auth.spec.name),
            advice!(
                "Find the cause with `{tasks}`.",
                tasks = RemedyKind::ServiceTasks.of(&auth.spec.name)
            ),
        ),
        Some(auth)
            if auth.stack != service.stack && crate::rules::cutover::of(store, auth).is_some() =>
        {
            (
                format!("the stack of the auth service {} accepts no traffic yet", auth.spec.name),
                "Complete that stack's migration.".into(),
            )
        }
        Some(auth) => {
            let name = &auth.spec.name;
            let failure = reports.failure(auth, &target)?;
            (format!("the auth service {name} fails: {}", failure.reason), next_step(name))
        }
    };
    Some(Failure { kind: RouteFailure::AuthUnavailable, reason, next_step, is_recent: true })
}

/// Returns the reason and the next step for checks that fail at a proxy.
pub(super) fn explain(
    store: &Store,
    service: &Service,
    route: &HttpRoute,
) -> Option<(String, Advice)> {
    let name = &store.auth_service(service, route)?.spec.name;
    let reason =
        format!("the auth service {name} sends no valid response in time, or a 5xx status");
    Some((reason, next_step(name)))
}

fn next_step(auth: &str) -> Advice {
    advice!(
        "Check the route's `forward_auth`, and read `{logs}`.",
        logs = RemedyKind::ServiceLogs.of(auth)
    )
}
