//! Request counters per route.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::{Method, StatusCode};

use super::Route;
use super::rejection::Rejection;

/// Upper bounds of the latency histogram, in seconds.
pub const LATENCY_BUCKETS: [f64; 11] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The totals of a route. Latency is the time from the request headers to the response headers.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct RouteStats {
    /// The route's host.
    pub host: String,
    /// The route's path prefix.
    pub path: String,
    /// The route's service.
    pub service: String,
    /// The ID of that service, under which the agent keeps the history.
    #[serde(default)]
    pub service_id: String,
    /// Responses per status class, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// Responses per entry of [`LATENCY_BUCKETS`], not cumulative, and then all slower responses.
    pub latency_buckets: [u64; 12],
    /// Sum of all latencies.
    pub latency_sum: Duration,
    /// The forwarded requests with safe methods (RFC 9110, section 9.2.1), and then the others.
    #[serde(default)]
    pub outcomes: [Outcomes; 2],
}

/// Counts what happened to the requests that were forwarded to tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Outcomes<T = u64> {
    /// Requests that were forwarded, including those whose clients did not wait for the response.
    pub(crate) started: T,
    /// Responses that no other field counts.
    pub(crate) served: T,
    /// Responses with status 400, which is also how many TLS servers respond to plain HTTP.
    pub(crate) bad_requests: T,
    pub(crate) server_errors: T,
    /// Requests that the auth service admitted or denied.
    #[serde(default)]
    pub(crate) auth_decisions: T,
    /// Requests for which the auth service gave no response, or a 5xx status.
    #[serde(default)]
    pub(crate) auth_failures: T,
    pub(crate) invalid_responses: T,
    pub(crate) timeouts: T,
    pub(crate) connect_failures: T,
    /// Failed handshakes, indexed by `TlsFailure`.
    #[serde(default)]
    pub(crate) tls_failures: [T; 5],
}

impl<T> Outcomes<T> {
    /// Combines each counter with the same counter of `other`.
    pub(crate) fn zip(&self, other: &Self, combine: impl Fn(&T, &T) -> u64) -> Outcomes {
        Outcomes {
            started: combine(&self.started, &other.started),
            served: combine(&self.served, &other.served),
            bad_requests: combine(&self.bad_requests, &other.bad_requests),
            server_errors: combine(&self.server_errors, &other.server_errors),
            auth_decisions: combine(&self.auth_decisions, &other.auth_decisions),
            auth_failures: combine(&self.auth_failures, &other.auth_failures),
            invalid_responses: combine(&self.invalid_responses, &other.invalid_responses),
            timeouts: combine(&self.timeouts, &other.timeouts),
            connect_failures: combine(&self.connect_failures, &other.connect_failures),
            tls_failures: std::array::from_fn(|at| {
                combine(&self.tls_failures[at], &other.tls_failures[at])
            }),
        }
    }
}

/// Returns whether a task's response is a server error. Any client can cause 501 and 505 with an
/// unsupported method or version.
pub(super) fn is_task_failure(status: StatusCode) -> bool {
    !matches!(status.as_u16(), 0..=499 | 501 | 505)
}

impl Outcomes<AtomicU64> {
    /// Counts the end of a forwarded request.
    pub(super) fn finish(&self, result: Result<StatusCode, &Rejection>) {
        let counter = match result {
            Ok(StatusCode::BAD_REQUEST) => &self.bad_requests,
            Ok(status) if is_task_failure(status) => &self.server_errors,
            Ok(_) => &self.served,
            Err(Rejection::BadResponse) => &self.invalid_responses,
            Err(Rejection::ResponseTimeout) => &self.timeouts,
            Err(Rejection::ConnectFailed) => &self.connect_failures,
            Err(Rejection::BackendTls(failure)) => &self.tls_failures[*failure as usize],
            Err(_) => return,
        };
        counter.fetch_add(1, Relaxed);
    }
}

#[derive(Default)]
pub(super) struct Counters {
    responses: [AtomicU64; 5],
    latency_buckets: [AtomicU64; 12],
    latency_micros: AtomicU64,
    outcomes: [Outcomes<AtomicU64>; 2],
}

impl Counters {
    /// Counts the start of a forwarded request, and returns the counters for its end.
    pub(super) fn start(&self, method: &Method) -> &Outcomes<AtomicU64> {
        let outcomes = &self.outcomes[usize::from(!method.is_safe())];
        outcomes.started.fetch_add(1, Relaxed);
        outcomes
    }

    /// Counts a request to the route's auth service.
    pub(super) fn record_auth(&self, is_decided: bool) {
        // These are counted with the safe methods, whatever the client's method is.
        let Outcomes { auth_decisions, auth_failures, .. } = &self.outcomes[0];
        let counter = if is_decided { auth_decisions } else { auth_failures };
        counter.fetch_add(1, Relaxed);
    }

    pub(super) fn record(&self, status: StatusCode, latency: Duration) {
        let class = usize::from(status.as_u16() / 100).clamp(1, 5);
        self.responses[class - 1].fetch_add(1, Relaxed);
        let bucket = LATENCY_BUCKETS.partition_point(|bound| *bound < latency.as_secs_f64());
        self.latency_buckets[bucket].fetch_add(1, Relaxed);
        self.latency_micros.fetch_add(latency.as_micros() as u64, Relaxed);
    }

    pub(super) fn read(&self, host: &str, route: &Route) -> RouteStats {
        RouteStats {
            host: host.to_owned(),
            path: route.path.clone(),
            service: route.service.clone(),
            service_id: route.service_id.clone(),
            responses: self.responses.each_ref().map(|count| count.load(Relaxed)),
            latency_buckets: self.latency_buckets.each_ref().map(|count| count.load(Relaxed)),
            latency_sum: Duration::from_micros(self.latency_micros.load(Relaxed)),
            outcomes: self
                .outcomes
                .each_ref()
                .map(|all| all.zip(all, |count, _| count.load(Relaxed))),
        }
    }
}
