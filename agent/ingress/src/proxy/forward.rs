//! Sends a request to a task, with timeouts and retries.
//!
//! A request is retried only if no task can have seen it, or if its method is safe (RFC 9110,
//! section 9.2.1) and it has no body.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderValue, Request, Response, Version, header};
use hyper::body::{Body, Incoming};
use shoal_lock::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::Route;
use super::balancer::Balancer;
use super::body::{RequestBody, Upload};
use super::endpoint::socket::{FAILOVER_TIMEOUT, SILENCE_TIMEOUT, SocketHandle};
use super::endpoint::{ConnectError, Endpoint, Lease, Targets};
use super::headers::is_grpc;
use super::rejection::Rejection;
use super::request_id::REQUEST_ID;
use super::stats::is_task_failure;
use super::traffic::Tally;

/// The default of a route's response timeout and idle timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_HOLD_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before the next attempt once every task has refused a connection.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// The connect timeout while another task is available. A lost node may have run several tasks.
const SHORT_CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum number of a request's attempts with that timeout, which distant nodes cannot meet.
const MAX_SHORT_CONNECTS: usize = 12;
/// How long a repeatable request waits before its connection gets the [`FAILOVER_TIMEOUT`]. Faster
/// responses cost no system call.
const FAILOVER_DELAY: Duration = Duration::from_secs(1);
/// Size of a request body that fits into the receive buffer of a task that does not read.
const SMALL_BODY_BYTES: u64 = 8 << 10;
/// Maximum number of times that live tasks may fail a request.
const MAX_ATTEMPTS: usize = 3;
const POOL_TIMEOUT: Duration = Duration::from_secs(60);
/// The pool timeout for requests that cannot be repeated. It is shorter than the keep-alive timeout
/// of common servers, so a server does not close the connection just as the request arrives.
const SHORT_POOL_TIMEOUT: Duration = Duration::from_millis(900);

/// Returns how long either side may be silent before the response, unless the route says otherwise.
/// A gRPC server may send its headers only with a stream's first message, and a gRPC client sets its
/// own deadline.
fn default_timeout(head: &Parts) -> Duration {
    if is_grpc(head) { Duration::MAX } else { DEFAULT_TIMEOUT }
}

/// Returns why the client's request body has failed, if it has.
fn upload_failure(upload: Option<&Arc<Mutex<Upload>>>) -> Option<Rejection> {
    match *upload?.lock() {
        Upload::Failed(rejection) => Some(rejection),
        Upload::WaitingForClient(_) | Upload::WaitingForTask(_) => None,
    }
}

/// Where to send a request.
pub(super) struct Destination<'a> {
    pub(super) balancer: &'a Balancer,
    pub(super) route: &'a Route,
    /// The value of the client's sticky cookie.
    pub(super) cookie: Option<&'a str>,
    /// The client's address.
    pub(super) client: IpAddr,
    pub(super) request_id: &'a HeaderValue,
    /// Receives the task of each attempt.
    pub(super) last_endpoint: &'a Mutex<Option<Arc<Endpoint>>>,
}

impl Destination<'_> {
    /// Returns a task's response and the connection on which its body arrives.
    pub(super) async fn send(
        &self,
        mut request: Request<RequestBody>,
    ) -> Result<(Response<Incoming>, Lease), Rejection> {
        let upload = request.body().upload();
        let is_repeatable = upload.is_none() && request.method().is_safe();
        let is_small = request.body().size_hint().upper().is_some_and(|n| n <= SMALL_BODY_BYTES)
            && !request.headers().contains_key(header::UPGRADE);
        let targets = Targets { route: self.route, is_http2: request.version() == Version::HTTP_2 };
        // With a sticky cookie, the client would choose the version that it votes on.
        let voter = self.cookie.is_none().then_some(self.client);
        let mut tally = self.balancer.traffic.start(&request, self.route, voter);
        request.headers_mut().insert(REQUEST_ID, self.request_id.clone());

        let mut max_idle = if is_repeatable { POOL_TIMEOUT } else { SHORT_POOL_TIMEOUT };
        let mut failures = 0;
        // Connections to lost nodes count toward the response timeout, not toward `MAX_ATTEMPTS`.
        let mut losses = 0_u32;
        while failures < MAX_ATTEMPTS {
            let chosen = self.choose(targets, &mut tally);
            let chosen_version = chosen.as_ref().map(|endpoint| endpoint.spec_version);
            let reused =
                chosen.as_ref().and_then(|endpoint| endpoint.reuse(targets.at(endpoint), max_idle));
            let mut lease = match reused {
                Some(lease) => lease,
                // Boxed to keep the future of every request small.
                None => Box::pin(self.connect(targets, chosen)).await?,
            };
            *self.last_endpoint.lock() = Some(lease.endpoint.clone());
            let version = lease.endpoint.spec_version;
            if chosen_version != Some(version) {
                tally.abstain();
            }

            // A live task with a full receive buffer or accept queue takes no data either, so the
            // response timeout must come first.
            let is_served_promptly = is_repeatable || !lease.is_new;
            let silence_timeout = match is_small && is_served_promptly {
                true => SILENCE_TIMEOUT,
                false => SILENCE_TIMEOUT + self.response_timeout(),
            };
            lease.socket.set_silence_timeout(silence_timeout);
            let watched = is_repeatable.then(|| lease.socket.clone());
            // Count this request as pending on the task until the attempt ends.
            let _pending = lease.endpoint.pending.clone();

            let (head, body) = request.into_parts();
            let default_timeout = default_timeout(&head);
            let copy =
                is_repeatable.then(|| Request::from_parts(head.clone(), RequestBody::default()));
            let result = tokio::select! {
                biased;
                result = lease.send(Request::from_parts(head, body)) => result,
                rejection = self.expire(upload.as_ref(), watched, default_timeout) => {
                    if rejection == Rejection::ResponseTimeout {
                        tally.record(version, true);
                    }
                    return Err(rejection);
                }
            };
            let retry = match result {
                Ok(response) => {
                    // `expire` may have shortened the timeout.
                    lease.socket.set_silence_timeout(silence_timeout);
                    tally.record(version, is_task_failure(response.status()));
                    return Ok((response, lease));
                }
                Err(unsent) => unsent.or(copy),
            };

            // A healthy task may close a pooled connection just as a request arrives.
            let may_be_stale = !lease.is_new && retry.is_some();
            if !may_be_stale && !lease.socket.is_lost() && upload_failure(upload.as_ref()).is_none()
            {
                tally.record(version, true);
            }
            tally.abstain();

            if lease.socket.is_lost() {
                lease.endpoint.record_failure(targets.at(&lease.endpoint));
                losses += 1;
            } else {
                failures += 1;
            }
            let Some(retry) = retry else { break };
            if FAILOVER_TIMEOUT * losses > self.response_timeout() {
                return Err(Rejection::ResponseTimeout);
            }
            request = retry;
            // The other pooled connections are probably broken too.
            max_idle = Duration::ZERO;
        }

        Err(upload_failure(upload.as_ref()).unwrap_or(Rejection::BadResponse))
    }

    /// Chooses the task for an attempt: a random task if the request votes.
    fn choose(&self, targets: Targets<'_>, tally: &mut Tally<'_>) -> Option<Arc<Endpoint>> {
        let random = tally.draw().and_then(|draw| self.balancer.choose_at_random(targets, draw));
        if random.is_some() {
            return random;
        }
        tally.abstain();
        self.balancer.choose(targets, self.cookie)
    }

    fn response_timeout(&self) -> Duration {
        self.route.response_timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Opens a connection to `chosen` or to another task. Keeps trying during the first
    /// `hold_timeout` of an outage, and for the response timeout if the tasks may only be busy.
    async fn connect(
        &self,
        targets: Targets<'_>,
        mut chosen: Option<Arc<Endpoint>>,
    ) -> Result<Lease, Rejection> {
        let started = Instant::now();
        let hold = self.route.hold_timeout.unwrap_or(DEFAULT_HOLD_TIMEOUT);
        let mut failures = 0;
        let mut may_be_busy = false;

        loop {
            let next = chosen.take().or_else(|| self.balancer.choose(targets, self.cookie));
            let Some(endpoint) = next else {
                let remaining = hold.saturating_sub(started.elapsed());
                let held = tokio::time::timeout(remaining, self.balancer.wait(hold));
                held.await.unwrap_or(Err(Rejection::NoTasks))?;
                continue;
            };

            *self.last_endpoint.lock() = Some(endpoint.clone());
            let target = targets.at(&endpoint);
            let (_, tls) = targets.backend(&endpoint);
            let _pending = endpoint.pending.clone();
            // One lost packet must not move a sticky session.
            let is_short = failures < MAX_SHORT_CONNECTS
                && self.cookie != Some(endpoint.cookie.as_str())
                && self.balancer.has_alternative(targets, &endpoint);
            let timeout = if is_short { SHORT_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
            let error = match endpoint.connect(target, tls, timeout, self.response_timeout()).await
            {
                Ok(lease) => return Ok(lease),
                Err(ConnectError::Busy) => return Err(Rejection::ResponseTimeout),
                Err(error) => error,
            };

            let outage = endpoint.record_failure(target);
            failures += 1;
            may_be_busy |= matches!(error, ConnectError::Silent);
            let may_retry = failures < MAX_ATTEMPTS || started.elapsed() < hold;
            if self.balancer.has_untried(targets, started) && may_retry {
                continue;
            }

            if let ConnectError::Tls(failure) = error {
                return Err(Rejection::BackendTls(failure));
            }
            let is_new_outage = outage.first_failure.min(started).elapsed() < hold;
            let waits_for_busy_task = may_be_busy && started.elapsed() < self.response_timeout();
            if !is_new_outage && !waits_for_busy_task {
                return Err(Rejection::ConnectFailed);
            }
            sleep(CONNECT_RETRY_INTERVAL).await;
        }
    }

    /// Returns when the client or the task has kept the other waiting for too long. Meanwhile,
    /// makes the `watched` connection fail quickly if its node is lost.
    async fn expire(
        &self,
        upload: Option<&Arc<Mutex<Upload>>>,
        watched: Option<SocketHandle>,
        default_timeout: Duration,
    ) -> Rejection {
        let response_timeout = self.route.response_timeout.unwrap_or(default_timeout);
        let idle_timeout = self.route.idle_timeout.unwrap_or(default_timeout);
        let started = Instant::now();
        if let Some(socket) = watched {
            sleep_until(started + FAILOVER_DELAY.min(response_timeout)).await;
            socket.set_silence_timeout(FAILOVER_TIMEOUT);
        }

        loop {
            let progress = upload.map_or(Upload::WaitingForTask(started), |upload| *upload.lock());
            let (since, timeout, rejection) = match progress {
                Upload::WaitingForClient(since) => (since, idle_timeout, Rejection::UploadTimeout),
                Upload::WaitingForTask(since) => {
                    (since, response_timeout, Rejection::ResponseTimeout)
                }
                Upload::Failed(rejection) => return rejection,
            };
            // Wake up early enough for either timeout, because the upload may change its state.
            match timeout.checked_sub(since.max(started).elapsed()) {
                Some(remaining) => sleep(remaining.min(idle_timeout).min(response_timeout)).await,
                None => return rejection,
            }
        }
    }
}
