//! The HTTP(S) ingress: its settings, shared hosts and route listings. It is unrelated to the
//! `ingress` publish mode of ports, which is the routing mesh.
//!
//! Routes are part of service specs, and the store enforces their ownership.

pub(crate) mod access;
pub(crate) mod backends;
pub mod certificates;
pub mod check;
pub mod dashboard;
pub mod dns;
pub mod floating_address;
pub(crate) mod former_routes;
pub(crate) mod forward_auth;
pub(crate) mod health;
pub mod maintenance;
mod proxy_protocol;

use std::collections::BTreeSet;

use shoal_proto::StackId;
use shoal_proto::spec::route::{RouteError, check_host};
use shoal_proto::v1::{
    AcmeSettings, AlertCondition, IngressSettings, IngressState, PortProtocol, PortSpec,
    PublishMode, RouteStatus, RouteTls, ServiceSpec, SharedHost,
};

use crate::clock_random::Context;
use crate::rules::name::{NAME_RULE, is_name};
use crate::store::{Changes, Reserved, Service, Store};

const DEFAULT_ACME_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Error returned when the ingress cannot be configured as requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IngressError {
    /// A host or setting is invalid.
    #[error(transparent)]
    Invalid(#[from] RouteError),
    /// The host cannot be the dashboard's domain.
    #[error(transparent)]
    Domain(#[from] dashboard::DomainError),
    /// The host is the dashboard's domain, or a wildcard that matches it.
    #[error("{0} is the dashboard's domain, and cannot be shared with stacks")]
    DashboardHost(String),
    /// A stack name is invalid.
    #[error("stack {0:?}: {rule}", rule = NAME_RULE)]
    StackName(String),
    /// The PROXY protocol would have no effect.
    #[error(
        "the PROXY protocol is accepted only from trusted proxies, and there are none; add \
         \"--trusted-proxy-add ADDRESS\" for the load balancer"
    )]
    NoTrustedProxy,
    /// A service publishes the port.
    #[error("port {port}/tcp is already published by service {owner}")]
    PortTaken {
        /// The port.
        port: u16,
        /// The service.
        owner: String,
    },
    /// The host has no route with TLS.
    #[error("no HTTPS route has the host {0}; check the routes (\"ctl ingress ls\")")]
    UnknownHost(String),
}

/// Returns the stored ingress state, if it has ever been written.
#[must_use]
pub fn state(store: &Store) -> Option<&IngressState> {
    store.cluster()?.state.ingress.as_ref()
}

/// Records a change to the ingress state.
pub fn edit_state(
    store: &Store,
    context: &Context<'_>,
    changes: &mut Changes,
    edit: impl FnOnce(&mut IngressState),
) {
    let Some(old) = store.cluster() else { return };
    let mut cluster = (**old).clone();
    edit(cluster.state.ingress.get_or_insert_default());
    if cluster != **old {
        changes.update(context, cluster);
    }
}

/// Returns the proxy settings, with defaults filled in.
#[must_use]
pub fn settings(store: &Store) -> IngressSettings {
    let settings = state(store).and_then(|state| state.settings.clone()).unwrap_or_default();
    let [http_port, https_port] = settings.ports().map(u32::from);
    IngressSettings { http_port, https_port, ..settings }
}

/// Returns the ACME settings, with defaults filled in.
#[must_use]
pub fn acme_settings(store: &Store) -> AcmeSettings {
    let mut acme = state(store).and_then(|state| state.acme.clone()).unwrap_or_default();
    if acme.directory.is_empty() {
        DEFAULT_ACME_DIRECTORY.clone_into(&mut acme.directory);
    }
    acme
}

/// Records new settings. New ACME settings create a new account and retry failed orders.
///
/// # Errors
///
/// Returns an error if the proxy settings are invalid or a service publishes one of the ports.
pub fn update(
    store: &Store,
    settings: Option<IngressSettings>,
    acme: Option<AcmeSettings>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), IngressError> {
    let settings = settings.map(|new| proxy_protocol::merge(store, new)).transpose()?;
    if let Some(settings) = &settings {
        settings.check()?;
        if let Some((port, service)) = port_conflict(store, settings) {
            return Err(IngressError::PortTaken { port, owner: service.spec.name.clone() });
        }
        // The ingress would forward requests to itself.
        for service in
            store.routed_services().filter(|service| backends::uses_host_network(store, service))
        {
            let mut ports = service.routes().iter().filter_map(|route| route.target_port());
            if let Some(port) = ports.find(|port| settings.ports().contains(port)) {
                return Err(IngressError::PortTaken { port, owner: service.spec.name.clone() });
            }
        }
    }

    let acme = acme.filter(|acme| *acme != acme_settings(store));
    if acme.is_some() {
        for failed in store
            .certificates()
            .filter(|certificate| !certificate.unused && certificate.status.failures > 0)
        {
            certificates::renew_now(store, &failed.status.host, context, changes)?;
        }
    }

    edit_state(store, context, changes, |state| {
        state.settings = settings.or(state.settings.take());
        if acme.is_some() {
            state.acme = acme;
            state.acme_account.clear();
        }
    });
    Ok(())
}

/// Records that `stacks` may route `host` together with its current owners, and returns all of
/// them. Without stacks, the host is no longer shared, but existing routes remain.
///
/// # Errors
///
/// Returns an error if a name is invalid.
pub fn share(
    store: &Store,
    host: &str,
    stacks: &[String],
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, IngressError> {
    check_host(host)?;
    if let Some(own) = dashboard::matched_by(store, host).filter(|_| !stacks.is_empty()) {
        return Err(IngressError::DashboardHost(own.to_owned()));
    }
    if let Some(name) = stacks.iter().find(|name| !is_name(name)) {
        return Err(IngressError::StackName(name.clone()));
    }

    let mut owners = store.host_owners(host);
    owners.extend(stacks.iter().cloned());
    let owners = Vec::from_iter(owners);
    edit_state(store, context, changes, |state| {
        state.shared_hosts.retain(|shared| shared.host != host);
        if !stacks.is_empty() {
            state.shared_hosts.push(SharedHost { host: host.to_owned(), stacks: owners.clone() });
        }
    });
    Ok(owners)
}

/// Returns a port that routes need and the service that publishes it.
pub(crate) fn port_conflict<'a>(
    store: &'a Store,
    settings: &IngressSettings,
) -> Option<(u16, &'a Service)> {
    port_holder(store, settings).filter(|_| store.has_routes())
}

/// Returns a port that the ingress would take with its first route, if another stack than `own` has
/// reserved it.
pub(crate) fn reserved_port(store: &Store, own: Option<StackId>) -> Option<Reserved> {
    if store.has_routes() {
        return None;
    }
    let needed = settings(store).ports().map(u32::from);
    let (stack, port) = store.reserved_ports(own).find(|(_, port)| {
        port.protocol() == PortProtocol::Tcp
            && needed.iter().any(|number| port.published_ports().contains(number))
    })?;
    Some(Reserved { name: port.reservation_name(), stack: stack.spec.name.clone() })
}

/// Returns a port of the ingress that a service publishes, with that service.
fn port_holder<'a>(store: &'a Store, settings: &IngressSettings) -> Option<(u16, &'a Service)> {
    settings.ports().into_iter().find_map(|port| {
        let spec = PortSpec {
            published_port: port.into(),
            protocol: PortProtocol::Tcp.into(),
            mode: PublishMode::Ingress.into(),
            ..PortSpec::default()
        };
        let holder = store.port_holders(&spec).next()?;
        Some((port, &**holder))
    })
}

/// Returns a port that routes would need and that `service` would publish, if it had `spec`.
pub(crate) fn port_taken_by(store: &Store, service: &Service, spec: &ServiceSpec) -> Option<u16> {
    let has_routes = !spec.routes.is_empty()
        || store.dashboard_domain().is_some()
        || store.routed_services().any(|other| other.id != service.id);
    if !has_routes {
        return None;
    }
    settings(store).ports().into_iter().find(|number| {
        let ingress_port = PortSpec { published_port: (*number).into(), ..PortSpec::default() };
        spec.ports.iter().any(|port| port.overlaps(&ingress_port))
    })
}

/// Returns the routes of one stack or of the cluster, ordered by host and path.
#[must_use]
pub fn list_routes(store: &Store, stack: Option<StackId>) -> Vec<RouteStatus> {
    let settings = settings(store);
    let reports = health::Reports::new(store);
    let [http_blocked, https_blocked] = settings.ports().map(|port| health::blocked(store, port));
    let alerts = store.alerts().filter(|alert| alert.condition == AlertCondition::RouteFailing);
    let alerted: BTreeSet<&str> = alerts.map(|alert| alert.subject.name.as_str()).collect();

    let mut routes = Vec::new();
    for service in
        store.routed_services().filter(|service| stack.is_none() || service.stack == stack)
    {
        let ready_tasks = health::ready_tasks(store, service).count() as u32;
        let stack = service.stack.and_then(|id| store.stack(id));
        routes.extend(service.routes().iter().map(|route| {
            let certificate = certificates::serving(store, &route.host);
            let certificate = certificate.filter(|_| route.tls() != RouteTls::None);
            let failure = reports.failure(service, route);
            let failure = failure
                .filter(|failure| failure.is_recent || alerted.contains(service.spec.name.as_str()))
                .or_else(|| {
                    if route.tls() == RouteTls::None {
                        http_blocked.clone()
                    } else {
                        https_blocked.clone()
                    }
                })
                .unwrap_or_default();

            let status = RouteStatus {
                failure: failure.kind.into(),
                error: failure.reason,
                next_step: failure.next_step.text,
                remedies: failure.next_step.remedies,
                port_check_pending: health::is_port_check_pending(store, service, route),
                route: Some(route.clone()),
                url: route.url(&settings),
                service: service.spec.name.clone(),
                stack: stack.map(|stack| stack.spec.name.clone()).unwrap_or_default(),
                ready_tasks,
                maintenance: maintenance::is_on(store, service, route),
                certificate: certificate.map(|certificate| certificate.status.clone()),
            };
            ((&route.host, &route.path), status)
        }));
    }

    routes.sort_by_key(|(key, _)| *key);
    routes.into_iter().map(|(_, status)| status).collect()
}

/// Returns the public URLs of a stack's routes, sorted.
#[must_use]
pub fn stack_urls(store: &Store, stack: StackId) -> Vec<String> {
    let settings = settings(store);
    let routes = store.stack_services(stack).flat_map(|service| service.routes());
    let mut urls: Vec<String> = routes.map(|route| route.url(&settings)).collect();
    urls.sort();
    urls
}

#[cfg(test)]
mod tests;
