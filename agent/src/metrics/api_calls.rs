//! Counts users' API calls. Labels come from the method table, so clients cannot create series.

use std::fmt;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tonic::Code;

use super::page::Page;

type Labels<const N: usize> = [(&'static str, String); N];

/// Number and latency of the calls that this node has received. Clones share the counters.
#[derive(Clone)]
pub(crate) struct ApiCalls {
    results: Family<Labels<2>, Counter>,
    latencies: Family<Labels<1>, Histogram>,
}

impl Default for ApiCalls {
    fn default() -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.001, 4.0, 8));
        Self { results: Family::default(), latencies: Family::new_with_constructor(histogram) }
    }
}

impl ApiCalls {
    /// Records a call whose response began after `latency`.
    pub(crate) fn record(&self, method: &'static str, code: Code, latency: Duration) {
        let method = ("method", method.to_owned());
        self.results.get_or_create(&[method.clone(), ("code", format!("{code:?}"))]).inc();
        self.latencies.get_or_create(&[method]).observe(latency.as_secs_f64());
    }

    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        page.metric("shoal_api_requests_total", "API calls by users.", &self.results)?;
        let help = "Time until the response to an API call begins.";
        page.metric("shoal_api_request_duration_seconds", help, &self.latencies)
    }
}
