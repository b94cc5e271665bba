//! Explains why a route fails, from what nodes report about their tasks' ports and their proxies'
//! requests. Nodes report only numbers and enum values, so no text comes from a container.

mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::v1::{FailingRoute, HttpRoute, NodeState, RemedyKind, RouteFailure, RoutedPort};
use shoal_proto::{Advice, advice};

use super::former_routes::{self, FormerBackends};
use super::forward_auth;
use crate::rules::{edge, host_firewall};
use crate::store::text::MAX_TEXT_LEN;
use crate::store::{Node, Service, Store, Task};

/// Maximum number of failing routes that are stored per node.
const MAX_FAILING_ROUTES: usize = 100;

/// Bounds the size of a node's report.
pub(crate) fn sanitize(routes: &[FailingRoute]) -> Vec<FailingRoute> {
    let fits = |route: &&FailingRoute| route.host.len().max(route.path.len()) <= MAX_TEXT_LEN;
    routes.iter().filter(fits).take(MAX_FAILING_ROUTES).cloned().collect()
}

/// Why a route's requests fail.
#[derive(Debug, Clone, Default)]
pub(crate) struct Failure {
    pub(crate) kind: RouteFailure,
    pub(crate) reason: String,
    pub(crate) next_step: Advice,
    /// Whether the failure was observed in about the last minute.
    pub(crate) is_recent: bool,
}

/// Returns the tasks that receive a service's requests.
pub(crate) fn ready_tasks<'a>(
    store: &'a Store,
    service: &Service,
) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
    let tasks = store.service_tasks(service.id);
    tasks.filter(move |task| task.is_live() && task.is_healthy() && !store.is_lost(task))
}

fn port_of<'a>(task: &'a Task, route: &HttpRoute) -> Option<&'a RoutedPort> {
    task.status.routed_ports.iter().find(|port| port.port == route.port)
}

/// A route that works on another port in a ready task.
pub(crate) struct MovedRoute<'a> {
    pub(crate) route: &'a HttpRoute,
    /// Whether that task keeps its port until it is replaced, if its spec version is outdated.
    pub(crate) keeps_former_port: bool,
}

/// Returns the routes of `new` whose requests a ready task of `old` serves on another port, once for
/// each spec version of such tasks.
pub(crate) fn moved_routes<'a>(
    store: &Store,
    old: &Service,
    new: &'a Service,
) -> Vec<MovedRoute<'a>> {
    let mut open_ports: BTreeMap<u64, BTreeSet<u32>> = BTreeMap::new();
    for task in ready_tasks(store, old) {
        let open = task.status.routed_ports.iter().filter(|report| report.open);
        open_ports.entry(task.spec_version).or_default().extend(open.map(|report| report.port));
    }

    let mut moved = Vec::new();
    for (spec_version, open) in open_ports {
        let declared = former_routes::declared(store, old, spec_version);
        let backends = FormerBackends::new(declared, new.routes());
        for route in new.routes() {
            let Some(former) = backends.serving(route) else { continue };
            let is_same_route = former.host == route.host && former.path == route.path;
            if is_same_route && former.port != route.port && open.contains(&former.port) {
                let keeps_former_port = backends.replacing(route).is_some();
                moved.push(MovedRoute { route, keeps_former_port });
            }
        }
    }
    moved
}

/// Returns whether a ready task reports a routed port as open.
fn is_open(store: &Store, service: &Service, port: u32) -> bool {
    let mut reports = ready_tasks(store, service).flat_map(|task| &task.status.routed_ports);
    reports.any(|report| report.port == port && report.open)
}

/// Describes the ports that no ready task has open, among those to which a route has moved without
/// a new spec version. No task has started and waited for these ports.
pub(crate) fn describe_closed_moved_ports(store: &Store, service: &Service) -> Vec<String> {
    let mut ports = BTreeSet::new();
    for revision in store.revisions(service.id) {
        if revision.spec_version == service.spec_version {
            ports.extend(former_routes::moved_ports(&revision.spec.routes, service.routes()));
        }
    }
    ports.into_iter().filter_map(|port| describe_closed_port(store, service, port)).collect()
}

/// Describes a routed port, unless a ready task has it open or no ready task reports its ports.
fn describe_closed_port(store: &Store, service: &Service, port: u32) -> Option<String> {
    let route = service.routes().iter().find(|route| route.port == port)?;
    let task = ready_tasks(store, service).find(|task| !task.status.routed_ports.is_empty())?;
    if is_open(store, service, port) {
        return None;
    }

    let name = &service.spec.name;
    let reason = match port_of(task, route) {
        Some(report) => refused(name, report).reason,
        None => format!("port {port} has not been checked yet"),
    };
    Some(format!("{name}: route {}: {reason}", route.host))
}

/// Returns whether a node is about to report the state of the route's port.
pub(super) fn is_port_check_pending(store: &Store, service: &Service, route: &HttpRoute) -> bool {
    if let Some(auth) = store.auth_service(service, route)
        && let Some(target) = route.forward_auth.as_ref().and_then(|settings| settings.target())
        && is_port_check_pending(store, auth, &target)
    {
        return true;
    }

    let is_pending = |task: &Arc<Task>| {
        port_of(task, route).is_none_or(|port| {
            port.open
                && route.tls_check_key().is_some_and(|key| !port.tls_checks.contains_key(&key))
        })
    };
    // The other tasks may get their requests on another port, and never check this one.
    let mut updated =
        ready_tasks(store, service).filter(|task| task.spec_version == service.spec_version);
    route.target_port().is_some() && updated.any(is_pending)
}

/// Returns a failure if no client can reach the ingress on the TCP port.
pub(super) fn blocked(store: &Store, port: u16) -> Option<Failure> {
    if edge::summary(store).is_some_and(|edge| edge.ready == 0) {
        return Some(Failure {
            kind: RouteFailure::NoEdgeNode,
            reason: "no edge node is ready".to_owned(),
            next_step: "Start one, or select others with `ctl cluster update --edge-nodes`.".into(),
            is_recent: true,
        });
    }

    let node = if edge::is_limited(store) { "edge node" } else { "node" };
    host_firewall::is_blocked_everywhere(store, &format!("{port}/tcp")).then(|| Failure {
        kind: RouteFailure::Blocked,
        reason: format!("the firewall of every {node} blocks port {port}"),
        next_step: advice!(
            "`{checks}` prints the command that opens it.",
            checks = RemedyKind::NodeChecks.of("")
        ),
        is_recent: true,
    })
}

/// The most significant report about each route, by host and path.
pub(crate) struct Reports<'a> {
    store: &'a Store,
    routes: BTreeMap<(&'a str, &'a str), (&'a FailingRoute, &'a Node)>,
}

impl<'a> Reports<'a> {
    pub(crate) fn new(store: &'a Store) -> Self {
        let mut routes = BTreeMap::new();
        for node in edge::nodes(store).filter(|node| node.status.state() != NodeState::Down) {
            for new in node.status.warnings.iter().flat_map(|all| &all.failing_routes) {
                let old = routes.entry((&*new.host, &*new.path)).or_insert((new, &**node));
                // Prefer a recent report, and then the failure with the lower number.
                if (!new.recent, new.failure) < (!old.0.recent, old.0.failure) {
                    *old = (new, &**node);
                }
            }
        }
        Self { store, routes }
    }

    /// Returns why a route fails, if its tasks are healthy or wait for their ports.
    pub(crate) fn failure(&self, service: &Service, route: &HttpRoute) -> Option<Failure> {
        if let Some(failure) = forward_auth::outage(self.store, self, service, route) {
            return Some(failure);
        }

        let port = route.target_port()?;
        let mut closed = ready_tasks(self.store, service)
            .map(|task| port_of(task, route).filter(|port| !port.open));
        let Some(first_closed) = closed.next() else {
            return awaited_port(self.store, service, route);
        };
        // The proxy tries the other tasks if one refuses a connection, so all must refuse.
        if let Some(port) = first_closed
            && closed.all(|port| port.is_some())
        {
            return Some(refused(&service.spec.name, port));
        }

        if let Some(kind) = tls::failed_check(self.store, service, route) {
            let (reason, next_step) = tls::explain(kind, route)?;
            return Some(Failure { kind, reason, next_step, is_recent: true });
        }

        let &(report, node) = self.routes.get(&(&*route.host, &*route.path))?;
        let kind = report.failure();
        let (reason, next_step) = self.explain(kind, node, service, route, port)?;
        Some(Failure { kind, reason, next_step, is_recent: report.recent })
    }

    /// Returns the reason and the next step for a failure that the proxy on `node` has reported.
    fn explain(
        &self,
        kind: RouteFailure,
        node: &Node,
        service: &Service,
        route: &HttpRoute,
        port: u16,
    ) -> Option<(String, Advice)> {
        let name = &service.spec.name;
        let logs = RemedyKind::ServiceLogs.of(name);
        let explanation = match kind {
            RouteFailure::Unspecified
            | RouteFailure::ConnectionRefused
            | RouteFailure::Blocked
            | RouteFailure::NoEdgeNode => {
                return None;
            }
            RouteFailure::TlsBackend
            | RouteFailure::PlainBackend
            | RouteFailure::BackendUntrusted
            | RouteFailure::BackendNameMismatch
            | RouteFailure::BackendExpired
            | RouteFailure::BackendHandshake => tls::explain(kind, route)?,
            RouteFailure::Unreachable
                if super::backends::uses_host_network(self.store, service) =>
            {
                (
                    format!(
                        "node {} cannot connect to port {port} of the task's host",
                        node.spec.name
                    ),
                    format!(
                        "Check that the application listens on 0.0.0.0, and that the host's \
                         firewall admits {} to that port.",
                        shoal_proto::net::NODE_SUBNET
                    )
                    .into(),
                )
            }
            RouteFailure::Unreachable => (
                format!("node {} cannot connect to port {port}", node.spec.name),
                advice!(
                    "Check that the application listens on 0.0.0.0, and run `{check}`.",
                    check = RemedyKind::CheckPaths.of(&node.shell_safe_name())
                ),
            ),
            RouteFailure::InvalidResponse => (
                format!("port {port} closes connections without a valid HTTP response"),
                advice!(
                    "Check the route's port and its `http2` option, and read `{logs}`.",
                    logs = logs
                ),
            ),
            RouteFailure::Timeout => (
                format!("port {port} does not respond in time"),
                advice!(
                    "Read `{logs}`. If the application hangs, run `{restart}`.",
                    logs = logs,
                    restart = RemedyKind::RestartService.of(name)
                ),
            ),
            RouteFailure::AuthUnavailable => forward_auth::explain(self.store, service, route)?,
            RouteFailure::ServerErrors => (
                "many requests get a 5xx status from the application".to_owned(),
                advice!("Find the application's error with `{logs}`.", logs = logs),
            ),
            RouteFailure::WriteErrors => (
                "many write requests, such as POST, get a 5xx status from the application"
                    .to_owned(),
                advice!(
                    "Check the application's database and storage, and read `{logs}`.",
                    logs = logs
                ),
            ),
        };
        Some(explanation)
    }
}

/// Explains a routed port that a task of `service` has not opened.
pub(crate) fn refused(service: &str, port: &RoutedPort) -> Failure {
    let next_step: Advice = if port.loopback_only {
        "Make the application listen on 0.0.0.0.".into()
    } else if port.other_ports.is_empty() {
        advice!("Read `{logs}`.", logs = RemedyKind::ServiceLogs.of(service))
    } else {
        "Correct the route's port in `x-shoal-ingress`.".into()
    };
    let reason = port.describe_not_accepting().unwrap_or_else(|| {
        format!("port {} refuses connections; {}", port.port, port.describe_listeners())
    });
    Failure { kind: RouteFailure::ConnectionRefused, reason, next_step, is_recent: true }
}

/// Explains why a service without ready tasks has none, if a task waits for a routed port.
fn awaited_port(store: &Store, service: &Service, route: &HttpRoute) -> Option<Failure> {
    let mut tasks = store.service_tasks(service.id);
    let waiting =
        tasks.find(|task| task.is_live() && task.status.awaits_ports() && !store.is_lost(task))?;
    let missing = waiting.status.missing_port()?;
    let own = port_of(waiting, route).unwrap_or(missing);
    if !own.open {
        return Some(refused(&service.spec.name, own));
    }

    let mut failure = refused(&service.spec.name, missing);
    failure.reason = format!("the task waits for another route: {}", failure.reason);
    failure.next_step = format!("Check the route to port {}.", missing.port).into();
    Some(failure)
}
