//! Answers the health checks of load balancers. The answer describes the node, not a service.

use std::time::{Duration, Instant};

use http::{HeaderValue, Response, StatusCode, header};
use serde::{Deserialize, Serialize};
use shoal_lock::Mutex;

use super::body::Content;

/// The path for every host. RFC 8615 keeps applications out of its namespace.
pub(super) const HEALTH_PATH: &str = "/.well-known/shoal/health";
/// A load balancer is assumed to exist for this long after a check.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Why load balancers should avoid this node. The messages are public.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Unhealthy {
    #[error("The node is shutting down.")]
    ShuttingDown,
    #[error("The node reaches neither the managers nor any task.")]
    Partitioned,
    #[error("The node cannot open its HTTP or HTTPS port.")]
    PortClosed,
}

#[derive(Default)]
pub(crate) struct HealthCheck {
    problem: Mutex<Option<Unhealthy>>,
    last_check: Mutex<Option<Instant>>,
}

impl HealthCheck {
    pub(crate) fn set(&self, problem: Option<Unhealthy>) {
        *self.problem.lock() = problem;
    }

    /// Passes the checks again if `problem` is what fails them.
    pub(crate) fn clear(&self, problem: Unhealthy) {
        self.problem.lock().take_if(|current| *current == problem);
    }

    /// Returns whether a load balancer has checked this node recently.
    pub(crate) fn is_polled(&self) -> bool {
        self.last_check.lock().is_some_and(|at| at.elapsed() < MAX_CHECK_INTERVAL)
    }

    pub(super) fn respond(&self) -> Response<Content> {
        *self.last_check.lock() = Some(Instant::now());
        let mut response = match *self.problem.lock() {
            None => Content::text(StatusCode::OK, "OK\n".to_owned()),
            Some(problem) => Content::text(StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n")),
        };
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // The request has not been validated, so the start of the next one is uncertain.
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    }
}
