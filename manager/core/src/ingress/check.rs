//! Diagnoses why a URL does not work (docs/internals/ingress.md#diagnosing-a-route). This module
//! decides what to probe and judges the observations; the manager performs the I/O.

mod network;
mod site;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::time::SystemTime;

use shoal_proto::Advice;
use shoal_proto::v1::{
    CheckRouteResponse, HttpRoute, RouteCheckOutcome as Outcome, RouteCheckResult,
    RouteCheckStep as Step, RouteStatus, RouteTls,
};

use crate::store::Store;

/// The parts of the URL that the user gave.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Target {
    /// Whether the scheme is `https`. Defaults to the route's scheme.
    pub https: Option<bool>,
    /// Host name in lower case.
    pub host: String,
    /// Port. Defaults to the ingress port or the standard port.
    pub port: Option<u16>,
    /// Path. Defaults to the shortest prefix of the host's routes.
    pub path: Option<String>,
}

/// A place to send a request to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    /// IP address and port.
    pub address: SocketAddr,
    /// Whether to use TLS.
    pub https: bool,
}

/// The result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The ingress of the named node has answered a probe.
    Node(String),
    /// A redirect to the requested URL that sets no cookie.
    RedirectLoop,
    /// Any other HTTP response, with its status.
    Status(u16),
    /// The connection was refused.
    Refused,
    /// The address does not respond to connection attempts.
    Unreachable,
    /// The manager has no route to the address.
    NoNetwork,
    /// The connection ended without a TLS handshake or a valid response.
    Invalid,
    /// The connection was accepted, but no response arrived in time.
    Timeout,
}

/// Why a client would reject the certificate of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateFault {
    /// It is outside its validity period.
    Expired,
    /// It is not valid for the host.
    WrongHost,
    /// It has no chain to a root that the manager trusts.
    Untrusted,
}

/// Results of the manager's DNS lookups and probes.
#[derive(Debug, Default)]
pub struct Observations {
    /// The host's addresses.
    pub addresses: Vec<IpAddr>,
    /// Why the DNS lookup failed, if it did.
    pub lookup_error: Option<String>,
    /// The replies to the probes of [`Check::endpoints`].
    pub probes: Vec<(Endpoint, Reply)>,
    /// The problems with the certificates of [`Check::confirmed`].
    pub certificate_faults: Vec<(Endpoint, CertificateFault)>,
    /// The replies of [`Check::confirmed`] to a request for [`Check::request_path`].
    pub responses: Vec<(Endpoint, Reply)>,
}

/// The check of one URL.
pub struct Check<'a> {
    store: &'a Store,
    target: &'a Target,
    is_admin: bool,
    /// The routes of the host and of its wildcard, in the proxy's order of precedence.
    routes: Vec<(HttpRoute, RouteStatus)>,
    path: String,
}

impl<'a> Check<'a> {
    /// Prepares a check. Other users than admins cannot direct requests at private networks.
    #[must_use]
    pub fn new(store: &'a Store, target: &'a Target, is_admin: bool) -> Self {
        let wildcard = target.host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        let mut routes: Vec<_> = super::list_routes(store, None)
            .into_iter()
            .chain(super::dashboard::status(store))
            .chain(super::dashboard::next_status(store))
            .filter_map(|mut status| Some((status.route.take()?, status)))
            .filter(|(route, _)| {
                route.host == target.host || Some(&route.host) == wildcard.as_ref()
            })
            .collect();
        routes.sort_by_key(|(route, _)| {
            (route.host != target.host, std::cmp::Reverse(route.path.len()))
        });

        let shortest =
            routes.iter().map(|(route, _)| route.path.as_str()).min_by_key(|path| path.len());
        let path = target.path.as_deref().or(shortest).unwrap_or("/").to_owned();
        Self { store, target, is_admin, routes, path }
    }

    /// Returns whether the host has a route. Other hosts are neither resolved nor contacted.
    #[must_use]
    pub fn is_routed(&self) -> bool {
        !self.routes.is_empty()
    }

    fn matched(&self) -> Option<&(HttpRoute, RouteStatus)> {
        self.routes.iter().find(|(route, _)| {
            let rest = self.path.strip_prefix(route.path.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    }

    /// Returns whether the request uses HTTPS, at the latest after the ingress has redirected it.
    fn ends_in_https(&self) -> bool {
        let route = self.matched().or(self.routes.last());
        self.target.https == Some(true)
            || route.is_none_or(|(route, _)| route.tls() != RouteTls::None)
    }

    fn starts_in_https(&self) -> bool {
        let is_http_port =
            self.target.port.is_some_and(|port| [80, self.port(false)].contains(&port));
        self.target.https.unwrap_or_else(|| self.ends_in_https() && !is_http_port)
    }

    fn port(&self, https: bool) -> u16 {
        super::settings(self.store).ports()[usize::from(https)]
    }

    /// Returns the diagnosis, without `checked_from`.
    #[must_use]
    pub fn report(&self, seen: &Observations, now: SystemTime) -> CheckRouteResponse {
        let mut report = Report::default();
        if self.is_routed() {
            self.judge_network(seen, &mut report);
            self.judge_certificate(seen, now, &mut report);
        }
        self.judge_route(&mut report);
        self.judge_tasks(seen, &mut report);

        for step in [Step::Dns, Step::Ports, Step::Certificate, Step::Route, Step::Tasks] {
            if !report.0.iter().any(|result| result.step() == step) {
                report.add(step, Outcome::Skipped, "not tested", "");
            }
        }
        let Report(mut results) = report;
        results.sort_by_key(|result| result.step);
        results.dedup();

        let failed = results.iter().find(|result| result.outcome() == Outcome::Failed);
        let scheme = if self.starts_in_https() { "https" } else { "http" };
        let port = self.target.port.map(|port| format!(":{port}")).unwrap_or_default();
        let confirmed = self.confirmed(seen).into_iter().map(|endpoint| endpoint.address);
        let public = confirmed.filter(|address| seen.addresses.contains(&address.ip()));
        CheckRouteResponse {
            url: format!("{scheme}://{}{port}{}", self.target.host, self.path),
            checked_from: String::new(),
            failed_step: failed.map_or(0, |result| result.step),
            endpoints: public.map(|address| address.to_string()).collect(),
            results,
        }
    }
}

#[derive(Default)]
struct Report(Vec<RouteCheckResult>);

impl Report {
    fn add(
        &mut self,
        step: Step,
        outcome: Outcome,
        message: impl Into<String>,
        next_step: impl Into<Advice>,
    ) {
        let Advice { text, remedies } = next_step.into();
        self.0.push(RouteCheckResult {
            step: step.into(),
            outcome: outcome.into(),
            message: message.into(),
            next_step: text,
            remedies,
        });
    }
}

fn failed_if(is_certain: bool) -> Outcome {
    if is_certain { Outcome::Failed } else { Outcome::Warning }
}
