//! The domain of the dashboard and the API (docs/internals/ingress.md#the-dashboards-domain).
//!
//! Only managers may hold a key that is valid for this host. It therefore excludes every route and
//! every wildcard certificate that matches it.

pub mod allow;

use shoal_proto::NodeId;
use shoal_proto::api::route_check::{PROBE_PREFIX, probe_answer};
use shoal_proto::spec::route::{RouteError, check_host, check_ranges, is_private_host};
use shoal_proto::v1::{
    DashboardDomain, HttpRoute, KeyPairPem, NodeRole, RouteStatus, RouteTls,
    SetDashboardDomainRequest,
};

use super::{IngressError, certificates, dns, health, settings};
use crate::clock_random::Context;
use crate::store::{Certificate, Changes, Cluster, Node, Reserved, Store, hosts_overlap};

/// The reason why a host cannot be the dashboard's domain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DomainError {
    /// A stack routes or reserves the host, or a wildcard that matches it.
    #[error(
        "{owner} routes or reserves {host}, or a wildcard that matches it; remove the route and \
         its reservation (\"ctl stack release\"), or choose another host, such as admin.{host}"
    )]
    Routed {
        /// The host.
        host: String,
        /// Name of the stack, or of a service outside a stack.
        owner: String,
    },
    /// A certificate that workers receive is valid for the host.
    #[error(
        "the certificate of {certificate} is also valid for {host}, and workers hold its key; \
         choose a host that it does not cover, such as admin.{host}"
    )]
    Covered {
        /// The host.
        host: String,
        /// The host or wildcard that the certificate belongs to.
        certificate: String,
    },
    /// The allow list lacks the address of the client that sets it.
    #[error(
        "the allow list would lock you out, because it does not admit your address {0}; add that \
         address, or run the command on a manager or over SSH"
    )]
    LockedOut(String),
    /// A stack has reserved a port of the ingress.
    #[error(
        "stack {stack} has reserved port {port}, which the ingress needs; release it (\"ctl stack \
         release {stack} {port}\")"
    )]
    PortReserved {
        /// The port and its protocol.
        port: String,
        /// The stack.
        stack: String,
    },
}

/// Returns the URL that links to the dashboard start with, without a trailing slash: the cluster's
/// dashboard URL if an admin has set it, and otherwise that of the domain.
#[must_use]
pub fn public_url(store: &Store) -> Option<String> {
    let configured = Some(&store.cluster()?.state.dashboard_url).filter(|url| !url.is_empty());
    configured.cloned().or_else(|| Some(route(store.dashboard_domain()?).url(&settings(store))))
}

/// Returns the domain that replaces the current domain once it has a certificate.
fn next(store: &Store) -> Option<&DashboardDomain> {
    super::state(store)?.next_dashboard.as_ref()
}

/// Returns the current domain and its pending replacement.
pub fn domains(store: &Store) -> impl Iterator<Item = &DashboardDomain> {
    store.dashboard_domain().into_iter().chain(next(store))
}

/// Returns the dashboard's host if it is `host`, or if `host` is a wildcard that matches it.
pub(crate) fn matched_by<'a>(store: &'a Store, host: &str) -> Option<&'a str> {
    domains(store).map(|own| own.host.as_str()).find(|own| hosts_overlap(own, host))
}

/// Returns whether proxies pass the domain's connections to `node`.
pub(crate) fn is_served_by(store: &Store, node: &Node) -> bool {
    store.dashboard_domain().is_some() && node.spec.role() == NodeRole::Manager
}

fn route(DashboardDomain { host, tls, .. }: &DashboardDomain) -> HttpRoute {
    HttpRoute { host: host.clone(), path: "/".to_owned(), tls: *tls, ..HttpRoute::default() }
}

fn record<'a>(store: &'a Store, host: &str) -> Option<&'a Certificate> {
    let record = store.certificate_by_host(host)?;
    certificates::is_for_dashboard(record).then_some(&**record)
}

/// Returns the domain's certificate and key, once they exist.
#[must_use]
pub fn key_pair(store: &Store) -> Option<&KeyPairPem> {
    record(store, &store.dashboard_domain()?.host)?.pem.as_ref()
}

/// Returns the response of the manager `node` if `path` is the probe of a route check, or an HTTP-01
/// challenge that a load balancer has redirected to HTTPS.
#[must_use]
pub fn well_known(store: &Store, node: NodeId, path: &str) -> Option<String> {
    let record = record(store, &store.dashboard_domain()?.host)?;
    match path.strip_prefix(PROBE_PREFIX) {
        Some(nonce) => Some(probe_answer(&node.to_string(), nonce)),
        None => record.challenges.get(path.strip_prefix("/.well-known/acme-challenge/")?).cloned(),
    }
}

/// Describes the domain as a route without a service.
#[must_use]
pub fn status(store: &Store) -> Option<RouteStatus> {
    Some(describe(store, store.dashboard_domain()?))
}

/// Describes the domain that waits for its certificate to replace the current domain.
#[must_use]
pub fn next_status(store: &Store) -> Option<RouteStatus> {
    Some(describe(store, next(store)?))
}

fn describe(store: &Store, domain: &DashboardDomain) -> RouteStatus {
    let route = route(domain);
    let settings = settings(store);
    let [_, https_port] = settings.ports();
    let failure = health::blocked(store, https_port).unwrap_or_default();
    RouteStatus {
        url: route.url(&settings),
        route: Some(route),
        certificate: record(store, &domain.host).map(|record| record.status.clone()),
        failure: failure.kind.into(),
        error: failure.reason,
        next_step: failure.next_step.text,
        remedies: failure.next_step.remedies,
        ..RouteStatus::default()
    }
}

/// Records a new domain or its removal. Repeating a request retries a failed order. `covers` returns
/// whether a certificate is valid for the requested host.
///
/// A domain that has a certificate stays until its replacement has one too.
///
/// # Errors
///
/// Returns an error if the request is invalid, or the host or a port of the ingress is in use.
pub fn set(
    store: &Store,
    request: &SetDashboardDomainRequest,
    covers: &dyn Fn(&KeyPairPem) -> bool,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), IngressError> {
    let host = request.host.as_str();
    let old = store.dashboard_domain();
    let Some(mut cluster) = store.cluster().map(|cluster| (**cluster).clone()) else {
        return Ok(());
    };
    let new = requested_domain(store, request, covers, context)?;

    let has_failed_order =
        record(store, host).is_some_and(|record| !record.unused && record.status.failures > 0);
    if has_failed_order && domains(store).any(|known| Some(known) == new.as_ref()) {
        certificates::renew_now(store, host, context, changes)?;
    }
    let ranges = match (&new, &request.allow) {
        (None, _) => &[][..],
        (Some(_), Some(list)) => &list.ranges[..],
        (Some(_), None) => allow::ranges(store),
    };
    check_ranges("allow", ranges)?;
    if new.as_ref() == next(store).or(old) && ranges == allow::ranges(store) {
        return Ok(());
    }

    let ingress = cluster.state.ingress.get_or_insert_default();
    ingress.dashboard_allow = ranges.to_vec();
    // The domain reaches the nodes as a part of the settings.
    ingress.settings.get_or_insert_default();
    ingress.shared_hosts.retain(|shared| shared.host != host);
    let replaces_working_domain =
        new.is_some() && key_pair(store).is_some() && old.is_some_and(|old| old.host != host);
    if replaces_working_domain {
        ingress.next_dashboard = new;
    } else {
        activate(&mut cluster, new);
    }
    changes.update(context, cluster);
    Ok(())
}

/// Returns the domain that `request` asks for, or `None` if it asks for the removal.
fn requested_domain(
    store: &Store,
    request: &SetDashboardDomainRequest,
    covers: &dyn Fn(&KeyPairPem) -> bool,
    context: &mut Context<'_>,
) -> Result<Option<DashboardDomain>, IngressError> {
    let host = request.host.as_str();
    let mut new = domains(store).find(|known| known.host == host).cloned();
    if new.is_none() && !host.is_empty() {
        check_host_is_free(store, host, covers)?;
        check_nodes(store)?;
        let tls = if is_private_host(host) { RouteTls::Internal } else { RouteTls::Acme };
        let passthrough_key = format!("{:032x}", context.bits());
        new = Some(DashboardDomain { host: host.to_owned(), tls: tls.into(), passthrough_key });
    }

    if let (Some(new), Some(tls)) = (&mut new, request.tls) {
        if !matches!(RouteTls::try_from(tls), Ok(RouteTls::Acme | RouteTls::Internal)) {
            let value = request.tls().name().to_owned();
            return Err(RouteError { field: "tls", value, expected: "acme or internal" }.into());
        }
        new.tls = tls;
    }
    Ok(new)
}

/// Replaces the current domain if the next domain has its certificate.
pub(super) fn activate_next(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    let ready = next(store).filter(|next| {
        record(store, &next.host).is_some_and(|record| {
            !record.unused && record.pem.is_some() && record.status.failures == 0
        })
    });
    if let Some((next, cluster)) = ready.zip(store.cluster()) {
        let mut cluster = Cluster::clone(cluster);
        activate(&mut cluster, Some(next.clone()));
        changes.update(context, cluster);
    }
}

/// Makes `new` the current domain, or removes the domain if it is `None`.
fn activate(cluster: &mut Cluster, new: Option<DashboardDomain>) {
    let state = &mut cluster.state;
    let ingress = state.ingress.get_or_insert_default();
    // A new domain replaces the configured URL, unless that URL is the domain with another port.
    // Such a URL is cleared when its domain is removed.
    let is_in_url = |domain: &DashboardDomain| {
        state.dashboard_url.starts_with(&format!("https://{}:", domain.host))
    };
    let is_outdated = match (ingress.dashboard.as_ref(), &new) {
        (old, Some(new)) => old.is_none_or(|old| old.host != new.host) && !is_in_url(new),
        (old, None) => old.is_some_and(is_in_url),
    };
    if is_outdated {
        state.dashboard_url.clear();
    }

    ingress.dashboard = new;
    ingress.next_dashboard = None;
}

fn check_host_is_free(
    store: &Store,
    host: &str,
    covers: &dyn Fn(&KeyPairPem) -> bool,
) -> Result<(), IngressError> {
    let host = host.to_owned();
    if check_host(&host).is_err() || host.starts_with('*') {
        let expected = "a DNS name such as shoal.example.com";
        return Err(RouteError { field: "host", value: host, expected }.into());
    }
    if let Some(owner) = store.host_owners(&host).pop_first() {
        return Err(DomainError::Routed { host, owner }.into());
    }

    let mut others =
        store.certificates().filter(|record| !record.unused && record.status.host != host);
    let covering = others.find(|record| record.pem.as_ref().is_some_and(covers));
    let shared = dns::wildcard::find(store, &host).map(|(_, wildcard)| wildcard.to_owned());
    match shared.or(covering.map(|record| record.status.host.clone())) {
        Some(certificate) => Err(DomainError::Covered { host, certificate }.into()),
        None => Ok(()),
    }
}

/// Checks that the nodes can open the ports of the ingress.
fn check_nodes(store: &Store) -> Result<(), IngressError> {
    if let Some((port, service)) = super::port_holder(store, &settings(store)) {
        return Err(IngressError::PortTaken { port, owner: service.spec.name.clone() });
    }
    match super::reserved_port(store, None) {
        Some(Reserved { name: port, stack }) => {
            Err(DomainError::PortReserved { port, stack }.into())
        }
        None => Ok(()),
    }
}
