//! Sends a request to a task, with timeouts and retries.
//!
//! A request is retried only if no task can have seen it, or if its method is safe (RFC 9110,
//! section 9.2.1) and it has no body.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, Version};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Route;
use super::balancer::Balancer;
use super::body::{RequestBody, Upload};
use super::endpoint::Lease;
use super::rejection::Rejection;

const DEFAULT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_HOLD_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before the next attempt once every task has refused a connection.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of times that a request is sent.
const MAX_ATTEMPTS: usize = 3;
const POOL_TIMEOUT: Duration = Duration::from_secs(60);
/// The pool timeout for requests that cannot be repeated. It is shorter than the keep-alive timeout
/// of common servers, so a server does not close the connection just as the request arrives.
const SHORT_POOL_TIMEOUT: Duration = Duration::from_millis(900);

/// Where to send a request.
pub(super) struct Destination<'a> {
    pub(super) balancer: &'a Balancer,
    pub(super) route: &'a Route,
    /// The value of the client's sticky cookie.
    pub(super) cookie: Option<&'a str>,
}

impl Destination<'_> {
    /// Returns a task's response and the connection on which its body arrives.
    pub(super) async fn send(
        &self,
        mut request: Request<RequestBody>,
    ) -> Result<(Response<Incoming>, Lease), Rejection> {
        let upload = request.body().upload();
        let is_repeatable = upload.is_none() && request.method().is_safe();
        let is_http2 = request.version() == Version::HTTP_2;
        let mut max_idle = if is_repeatable { POOL_TIMEOUT } else { SHORT_POOL_TIMEOUT };
        for _ in 0..MAX_ATTEMPTS {
            let mut lease = self.acquire(is_http2, max_idle).await?;
            let _pending = lease.endpoint.pending.clone();
            let (head, body) = request.into_parts();
            let copy =
                is_repeatable.then(|| Request::from_parts(head.clone(), RequestBody::default()));
            let result = tokio::select! {
                biased;
                result = lease.send(Request::from_parts(head, body)) => result,
                rejection = self.expire(upload.as_ref()) => return Err(rejection),
            };
            request = match result.map_err(|unsent| unsent.or(copy)) {
                Ok(response) => return Ok((response, lease)),
                Err(Some(request)) => request,
                Err(None) => break,
            };
            // The other pooled connections are probably broken too.
            max_idle = Duration::ZERO;
        }
        match upload.map(|upload| *upload.lock()) {
            Some(Upload::Failed(rejection)) => Err(rejection),
            _ => Err(Rejection::BadResponse),
        }
    }

    /// Returns a connection to a task. Keeps trying during the first `hold_timeout` of an outage.
    async fn acquire(&self, is_http2: bool, max_idle: Duration) -> Result<Lease, Rejection> {
        let (port, started) = (self.route.port, Instant::now());
        let hold = self.route.hold_timeout.unwrap_or(DEFAULT_HOLD_TIMEOUT);
        let mut failures = 0;
        loop {
            // The rare paths are boxed to keep the future of every request small.
            let Some(endpoint) = self.balancer.choose(port, self.cookie) else {
                let remaining = hold.saturating_sub(started.elapsed());
                let held = Box::pin(tokio::time::timeout(remaining, self.balancer.wait(hold)));
                held.await.unwrap_or(Err(Rejection::NoTasks))?;
                continue;
            };
            if let Some(lease) = endpoint.reuse(port, is_http2, max_idle) {
                return Ok(lease);
            }
            let _pending = endpoint.pending.clone();
            let outage = match Box::pin(endpoint.connect(port, is_http2)).await {
                Ok(lease) => return Ok(lease),
                Err(outage) => outage,
            };
            failures += 1;
            if self.balancer.has_untried(port, started)
                && (failures < MAX_ATTEMPTS || started.elapsed() < hold)
            {
                continue;
            }
            if outage.first_failure.min(started).elapsed() >= hold {
                return Err(Rejection::ConnectFailed);
            }
            Box::pin(sleep(CONNECT_RETRY_INTERVAL)).await;
        }
    }

    /// Returns when the client or the task has kept the other waiting for too long.
    async fn expire(&self, upload: Option<&Arc<Mutex<Upload>>>) -> Rejection {
        let response_timeout = self.route.response_timeout.unwrap_or(DEFAULT_RESPONSE_TIMEOUT);
        let idle_timeout = self.route.idle_timeout.unwrap_or(DEFAULT_IDLE_TIMEOUT);
        let started = Instant::now();
        loop {
            let progress = upload.map_or(Upload::WaitingForTask(started), |upload| *upload.lock());
            let (since, timeout, rejection) = match progress {
                Upload::WaitingForClient(since) => (since, idle_timeout, Rejection::UploadTimeout),
                Upload::WaitingForTask(since) => {
                    (since, response_timeout, Rejection::ResponseTimeout)
                }
                Upload::Failed(rejection) => return rejection,
            };
            match timeout.checked_sub(since.max(started).elapsed()) {
                Some(remaining) => sleep(remaining.min(idle_timeout).min(response_timeout)).await,
                None => return rejection,
            }
        }
    }
}
