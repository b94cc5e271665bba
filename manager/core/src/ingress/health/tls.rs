//! Explains failures of TLS between the ingress and tasks.

use shoal_proto::Advice;
use shoal_proto::v1::{HttpRoute, RouteFailure};

use super::{port_of, ready_tasks};
use crate::store::{Service, Store};

/// Returns how the test handshake failed, if it failed with every task.
pub(super) fn failed_check(
    store: &Store,
    service: &Service,
    route: &HttpRoute,
) -> Option<RouteFailure> {
    let key = route.tls_check_key()?;
    let results =
        ready_tasks(store, service).map(|task| port_of(task, route)?.tls_checks.get(&key));
    // Unknown results and successes sort first.
    let best = *results.min()??;
    RouteFailure::try_from(best).ok().filter(|kind| *kind != RouteFailure::Unspecified)
}

/// Returns the reason and the next step, unless the failure cannot apply to the route's settings.
pub(super) fn explain(kind: RouteFailure, route: &HttpRoute) -> Option<(String, Advice)> {
    let name = route.backend_tls.as_ref().map(|tls| tls.name(&route.host));
    let (problem, next_step) = match (kind, name) {
        (RouteFailure::TlsBackend, None) => (
            "expects TLS, but the ingress sends plain HTTP".to_owned(),
            "Add `backend_tls: true` to the route, or `backend_tls: {verify: false}` for a \
             self-signed certificate.",
        ),
        (RouteFailure::PlainBackend, Some(_)) => (
            "does not speak TLS".to_owned(),
            "Remove `backend_tls` from the route, or route to the application's HTTPS port.",
        ),
        (RouteFailure::BackendUntrusted, Some(_)) => (
            "has a certificate that no trusted CA has signed".to_owned(),
            "Name its CA with `ca_secret` or `ca_config` in `backend_tls`, or set `verify: false`.",
        ),
        (RouteFailure::BackendNameMismatch, Some(name)) => (
            format!("has a certificate that is not valid for {name}"),
            "Set `server_name` in `backend_tls` to one of its subject alternative names, or set \
             `verify: false`.",
        ),
        (RouteFailure::BackendExpired, Some(_)) => (
            "has a certificate that has expired or is not valid yet".to_owned(),
            "Renew the application's certificate, and check the nodes' clocks.",
        ),
        (RouteFailure::BackendHandshake, Some(name)) => (
            format!("aborts the TLS handshake for {name}"),
            "Check that the port serves that name with TLS 1.2 or later, and needs no client \
             certificate. Remove `backend_tls` if it serves plain HTTP.",
        ),
        _ => return None,
    };
    Some((format!("port {} {problem}", route.port), next_step.into()))
}
