//! Request counters per route.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::StatusCode;

use super::Route;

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
    /// Responses per status class, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// Responses per entry of [`LATENCY_BUCKETS`], not cumulative, and then all slower responses.
    pub latency_buckets: [u64; 12],
    /// Sum of all latencies.
    pub latency_sum: Duration,
}

#[derive(Default)]
pub(super) struct Counters {
    responses: [AtomicU64; 5],
    latency_buckets: [AtomicU64; 12],
    latency_micros: AtomicU64,
}

impl Counters {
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
            responses: self.responses.each_ref().map(|count| count.load(Relaxed)),
            latency_buckets: self.latency_buckets.each_ref().map(|count| count.load(Relaxed)),
            latency_sum: Duration::from_micros(self.latency_micros.load(Relaxed)),
        }
    }
}
