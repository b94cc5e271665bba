//! Checks the HTTP routes of changed services against the rest of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{HttpRoute, RouteTls, ServiceSpec};

use super::validate::invalid;
use super::{DeployError, SpecError};
use crate::ingress::{self, backends};
use crate::store::{Change, Changes, Claim, Conflict, Key, Object, Service, Store};

/// Length of a bcrypt hash in its text form.
const BCRYPT_LEN: usize = 60;

/// Warns about the working routes that `changes` moves to a port which only new tasks will open, if
/// the running tasks cannot keep their port.
pub(super) fn moved_port_warnings(store: &Store, changes: &Changes) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for change in changes.as_slice() {
        let Change::Put { object: Object::Service(new), .. } = change else { continue };
        let Some(old) = store.service(new.id) else { continue };
        if old.spec_version == new.spec_version {
            continue;
        }

        for moved in ingress::health::moved_routes(store, old, new) {
            if moved.keeps_former_port {
                continue;
            }
            let HttpRoute { host, port, .. } = moved.route;
            warnings.insert(format!(
                "route {host} moves to port {port} at once, also for the running tasks of {}; \
                 unless they listen on it, its requests fail until a new task is ready",
                new.spec.name
            ));
        }
    }
    warnings
}

/// The reason why a valid route cannot be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteProblem {
    /// The named service has the same host and path.
    #[error("it is already routed to service {0}")]
    PathTaken(String),
    /// Another stack routes the host or an overlapping wildcard.
    #[error(
        "the host belongs to {owner}; an admin can share it with \"ctl ingress share '{host}' \
         STACK\""
    )]
    HostTaken {
        /// The host.
        host: String,
        /// Name of the stack, or of a service outside a stack.
        owner: String,
    },
    /// The route matches the named host.
    #[error("{0} is the dashboard's domain, which no route may match; choose another host")]
    DashboardHost(String),
    /// The DNS providers do not allow the route.
    #[error(transparent)]
    Dns(ingress::dns::DnsError),
    /// A service publishes a port that the ingress needs.
    #[error(
        "port {port}/tcp is published by service {owner}; remove that port, or change the ingress \
         ports with \"ctl ingress update\""
    )]
    PortTaken {
        /// The port.
        port: u16,
        /// The service that publishes it.
        owner: String,
    },
    /// A route of the named service asks for another certificate for the host.
    #[error("service {0} has a different tls setting for this host, which has one certificate")]
    OtherCertificate(String),
    /// The proxies cannot reach the service's tasks.
    #[error(
        "the service needs a network that is not internal, macvlan or ipvlan, or network_mode: host"
    )]
    NoNetwork,
    /// A task in the host's network namespace would need a port of the ingress.
    #[error(
        "with network_mode: host, port {0} belongs to the ingress itself; make the application \
         listen on another port"
    )]
    IngressPort(u16),
    /// The named secret or config is not a usable CA file.
    #[error("the CA {0} has no certificate in PEM format")]
    CaFile(String),
    /// The named secret does not exist.
    #[error("no such secret: {0}")]
    MissingSecret(String),
    /// The URL of the auth service names no service.
    #[error("forward_auth: no such service: {name}; {hint}")]
    MissingAuthService {
        /// The host of the URL.
        name: String,
        /// Advice on how to name the service.
        hint: String,
    },
    /// The proxies cannot reach the tasks of the named auth service.
    #[error("forward_auth: service {0} needs a network that is not internal, macvlan or ipvlan")]
    UnreachableAuthService(String),
    /// The named service routes to the same socket, and only one of the two has a given check.
    #[error(
        "service {0} routes to the same port of the same network namespace, so clients could forge \
         the headers of forward_auth; move these routes to one service"
    )]
    SharedAuthPort(String),
    /// The named secret is not a usable password file.
    #[error(
        "secret {0} must have one USER:HASH line per user, with bcrypt hashes; create them with \
         \"htpasswd -nB USER\""
    )]
    PasswordFile(String),
}

/// Validates the routes of one spec.
pub(super) fn validate(object: &str, spec: &ServiceSpec) -> Result<(), SpecError> {
    let mut seen = BTreeSet::new();
    for route @ HttpRoute { host, path, .. } in &spec.routes {
        route.check().map_err(|error| invalid(object, format!("route: {error}")))?;
        if !seen.insert((host, path)) {
            return Err(invalid(object, format!("route {host}{path} is defined twice")));
        }
    }
    Ok(())
}

/// Checks the services that `changes` write against the state after the changes, so that one
/// deployment can move a route or a port between services.
pub(super) fn check(store: &Store, changes: &Changes) -> Result<(), DeployError> {
    let written = changes.as_slice().iter().filter_map(|change| match change {
        Change::Put { object: Object::Service(service), .. } => Some(&**service),
        _ => None,
    });
    written.clone().try_for_each(|service| super::reservations::check(store, changes, service))?;

    let is_relevant = |service: &&Service| {
        !service.routes().is_empty() || (store.has_routes() && !service.spec.ports.is_empty())
    };
    let written: Vec<&Service> = written.filter(is_relevant).collect();
    if written.is_empty() {
        return Ok(());
    }

    let mut after = store.clone();
    if let Err(conflict) = after.apply(store.version() + 1, changes.as_slice().to_vec()) {
        // The commit reports conflicts that are not about routes.
        return explain_route_conflict(store, &written, conflict).map_or(Ok(()), Err);
    }

    check_ports(&after, &written)?;
    let mut parsed = BTreeSet::new();
    check_shared_certificates(store, &after, &written)?;
    for service in &written {
        for (index, route) in service.routes().iter().enumerate() {
            if let Some(host) = ingress::dashboard::matched_by(store, &route.host) {
                return Err(error(service, index, RouteProblem::DashboardHost(host.to_owned())));
            }
            ingress::dns::wildcard::check_route(store, after.host_owner(service), route)
                .map_err(|why| error(service, index, RouteProblem::Dns(why)))?;
            check_route(&after, service, route, &mut parsed)
                .map_err(|why| error(service, index, why))?;
            check_auth(store, &after, service, route).map_err(|why| error(service, index, why))?;
        }
    }

    match written[0].stack {
        Some(stack) => check_certificates(after.stack_services(stack).map(|service| &**service)),
        None => check_certificates(written.into_iter()),
    }
}

fn error(service: &Service, index: usize, problem: RouteProblem) -> DeployError {
    let HttpRoute { host, path, .. } = &service.spec.routes[index];
    let route = format!("{host}{}", path.trim_end_matches('/'));
    DeployError::Route { service: service.spec.name.clone(), index, route, problem: problem.into() }
}

/// Converts a conflict over a host or path into an error. Returns `None` for other conflicts.
fn explain_route_conflict(
    store: &Store,
    written: &[&Service],
    conflict: Conflict,
) -> Option<DeployError> {
    let Conflict::Taken { claim, holder: Key::Service(holder), by: Key::Service(by) } = conflict
    else {
        return None;
    };
    let Claim::Route { host, path } = *claim else { return None };

    let find = |id| {
        let stored = store.service(id).map(|service| &**service);
        written.iter().copied().find(|service| service.id == id).or(stored)
    };
    let (service, holder) = (find(by)?, find(holder)?);
    let is_claimed = |route: &HttpRoute| route.host == host && route.path == path;
    let index = service.routes().iter().position(is_claimed)?;

    let problem = match holder.routes().iter().any(is_claimed) {
        true => RouteProblem::PathTaken(holder.spec.name.clone()),
        false => RouteProblem::HostTaken { host, owner: store.host_owner(holder).to_owned() },
    };
    Some(error(service, index, problem))
}

/// Fails if a service publishes a port of the ingress, and a `written` service either is that
/// service or has routes.
fn check_ports(store: &Store, written: &[&Service]) -> Result<(), DeployError> {
    let Some((port, holder)) = ingress::port_conflict(store, &ingress::settings(store)) else {
        return Ok(());
    };
    let owner = holder.spec.name.clone();
    if written.iter().any(|service| service.id == holder.id) {
        return Err(DeployError::IngressPort { service: owner, port });
    }
    let routed = written.iter().find(|service| !service.routes().is_empty());
    routed.map_or(Ok(()), |service| Err(error(service, 0, RouteProblem::PortTaken { port, owner })))
}

/// The format in which a route reads a secret or config.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum FileFormat {
    Ca,
    Passwords,
}

/// Checks one route. `parsed` has the files that were checked before, which are not parsed again.
fn check_route(
    store: &Store,
    service: &Service,
    route: &HttpRoute,
    parsed: &mut BTreeSet<(shoal_proto::PayloadId, FileFormat)>,
) -> Result<(), RouteProblem> {
    if let Some(port) = route.target_port() {
        if !backends::is_routable(store, service) {
            return Err(RouteProblem::NoNetwork);
        }
        if backends::uses_host_network(store, service)
            && ingress::settings(store).ports().contains(&port)
        {
            return Err(RouteProblem::IngressPort(port));
        }
    }

    for used in route.secrets() {
        let secret = used.payload_id.parse().ok().and_then(|id| store.payload(id));
        let secret = secret.filter(|secret| secret.kind() == used.kind());
        let secret = secret.ok_or_else(|| RouteProblem::MissingSecret(used.name.clone()))?;

        if backends::ca_references(route).any(|ca| ca == used)
            && parsed.insert((secret.id, FileFormat::Ca))
            && backends::certificates(&secret.data).is_empty()
        {
            return Err(RouteProblem::CaFile(used.name.clone()));
        }
        if route.basic_auth.as_ref() == Some(used)
            && parsed.insert((secret.id, FileFormat::Passwords))
            && !is_password_file(&secret.data)
        {
            return Err(RouteProblem::PasswordFile(used.name.clone()));
        }
    }
    Ok(())
}

/// Checks the auth service of a route. One that has gone missing does not block other changes.
fn check_auth(
    before: &Store,
    after: &Store,
    service: &Service,
    route: &HttpRoute,
) -> Result<(), RouteProblem> {
    if let Some(other) = ingress::forward_auth::port_sharer(after, service, route) {
        return Err(RouteProblem::SharedAuthPort(other.spec.name.clone()));
    }
    let Some(url) = route.auth_url() else { return Ok(()) };
    let old = before.service(service.id).map_or(&[][..], |old| old.routes());
    match after.auth_service(service, route) {
        Some(auth) if ingress::backends::is_routable(after, auth) => Ok(()),
        Some(auth) => Err(RouteProblem::UnreachableAuthService(auth.spec.name.clone())),
        None if old.iter().any(|old| old.auth_url().as_ref() == Some(&url)) => Ok(()),
        None => {
            let hint = ingress::forward_auth::naming_hint(after, &url);
            Err(RouteProblem::MissingAuthService { name: url.host, hint })
        }
    }
}

fn is_password_file(data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(data);
    let lines = text.lines().map(str::trim);
    let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
    let is_bcrypt = |(_, hash): (&str, &str)| hash.starts_with("$2") && hash.len() == BCRYPT_LEN;
    lines.peek().is_some() && lines.all(|line| line.split_once(':').is_some_and(is_bcrypt))
}

/// Checks that the services agree on the certificate of each host.
fn check_certificates<'a>(services: impl Iterator<Item = &'a Service>) -> Result<(), DeployError> {
    let mut hosts = BTreeMap::new();
    for service in services {
        let routes = service.routes().iter().enumerate();
        for (index, route) in routes.filter(|(_, route)| route.tls() != RouteTls::None) {
            let source = (route.tls(), route.certificate.as_ref().map(|used| &used.name));
            let (first, name) = *hosts.entry(&route.host).or_insert((source, &service.spec.name));
            if first != source {
                return Err(error(service, index, RouteProblem::OtherCertificate(name.clone())));
            }
        }
    }
    Ok(())
}

/// Returns the service that selects the certificate of each host, and its choice.
fn certificate_choices(store: &Store) -> BTreeMap<&str, (&Service, RouteTls)> {
    let mut services: Vec<_> = store.routed_services().collect();
    services.sort_by_key(|service| service.meta.created_version);
    let mut choices = BTreeMap::new();
    for service in services {
        for route in service.routes().iter().filter(|route| route.tls() != RouteTls::None) {
            choices.entry(route.host.as_str()).or_insert((&**service, route.tls()));
        }
    }
    choices
}

/// Checks that a new route of an older service does not override another stack's `tls` setting.
fn check_shared_certificates(
    before: &Store,
    after: &Store,
    written: &[&Service],
) -> Result<(), DeployError> {
    if ingress::state(before).is_none_or(|state| state.shared_hosts.is_empty()) {
        return Ok(());
    }

    let old = certificate_choices(before);
    for (host, (service, tls)) in certificate_choices(after) {
        if let Some(&(other, old_tls)) = old.get(host)
            && old_tls != tls
            && before.host_owner(other) != after.host_owner(service)
            && written.iter().any(|changed| changed.id == service.id)
            && let Some(index) = service.routes().iter().position(|route| route.host == host)
        {
            return Err(error(
                service,
                index,
                RouteProblem::OtherCertificate(other.spec.name.clone()),
            ));
        }
    }
    Ok(())
}
