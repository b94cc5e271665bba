//! Counts users' API calls. Labels come from the method table, so clients cannot create series.

use std::fmt;
use std::time::Instant;

use http::Response;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use shoal_rpc::method::Method;
use tonic::body::Body;
use tonic::{Code, Status};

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
    /// Starts timing a call of the gRPC method at `path`.
    pub(crate) fn start(self, path: &str) -> CallTimer {
        let method = Method::lookup(path).map_or("unknown", |method| method.name);
        CallTimer { calls: self, method, started: Instant::now() }
    }

    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        page.metric("shoal_api_requests_total", "API calls by users.", &self.results)?;
        let help = "Time until the response to an API call begins.";
        page.metric("shoal_api_request_duration_seconds", help, &self.latencies)
    }
}

/// A call that has not been counted yet.
pub(crate) struct CallTimer {
    calls: ApiCalls,
    method: &'static str,
    started: Instant,
}

impl CallTimer {
    /// Waits for the response headers, and counts the call with the status that they carry.
    pub(crate) async fn measure(
        self,
        call: impl Future<Output = Result<Response<Body>, Status>>,
    ) -> Result<Response<Body>, Status> {
        let response = call.await;
        let code = response.as_ref().map_or_else(Status::code, |response| {
            let status = response.headers().get("grpc-status");
            status.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()))
        });
        let method = ("method", self.method.to_owned());
        self.calls.results.get_or_create(&[method.clone(), ("code", format!("{code:?}"))]).inc();
        self.calls.latencies.get_or_create(&[method]).observe(self.started.elapsed().as_secs_f64());
        response
    }
}
