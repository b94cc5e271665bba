//! Repeats a call while the leader makes it wait for another operation.
//!
//! The attempts of a call share a ticket, which keeps its place in the leader's queue. A `WAITING`
//! response means that nothing has changed, so a client gives up by not repeating the call.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full};
use ring::rand::{SecureRandom as _, SystemRandom};
use shoal_proto::StatusExt as _;
use shoal_proto::api::operation::WAIT_KEY;
use shoal_proto::v1::ErrorReason;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};

use super::Transport;
use crate::method::{Method, Route};

/// Pause between the first attempts.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// Pause between the attempts of a long wait. The leader keeps a ticket for 5 seconds.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Time for which a waiting call is repeated while no leader responds.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of a call that waits for another operation.
#[derive(Debug, Clone, Copy)]
pub struct Wait<'a> {
    /// Identifies the call across its attempts.
    pub ticket: &'a str,
    /// The leader's latest message, which names the other operation.
    pub message: &'a str,
    /// Time since the first attempt.
    pub waited: Duration,
    /// Ends when the call has returned or was dropped.
    pub call: &'a Presence,
}

/// A request extension that tells a handler which outlives its client whether that client is still
/// connected.
#[derive(Debug, Clone)]
pub struct Presence(Weak<()>);

impl Presence {
    /// Creates a presence that lasts until the returned guard is dropped.
    #[must_use]
    pub fn with_guard() -> (Self, Arc<()>) {
        let guard = Arc::new(());
        (Self(Arc::downgrade(&guard)), guard)
    }

    /// Returns whether the client has disconnected.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.strong_count() == 0
    }
}

type Callback = dyn Fn(Wait<'_>) -> ControlFlow<()> + Send + Sync;

impl Transport {
    /// Returns a transport whose calls wait like those of [`super::Client::on_wait`].
    #[must_use]
    pub fn on_wait(
        &self,
        callback: impl Fn(Wait<'_>) -> ControlFlow<()> + Send + Sync + 'static,
    ) -> Self {
        repeating(self.clone(), Arc::new(callback))
    }
}

/// Returns a transport whose calls to the leader wait for their turn. A call that already has a
/// ticket is only passed on, because its sender repeats it.
fn repeating(inner: Transport, callback: Arc<Callback>) -> Transport {
    Transport::from_fn(move |request| {
        let inner = inner.clone();
        let callback = Arc::clone(&callback);
        async move {
            let has_ticket = request.headers().contains_key(WAIT_KEY);
            let method = Method::lookup(request.uri().path()).ok();
            match method {
                Some(method) if method.route == Route::Leader && !has_ticket => {
                    send_in_turn(inner, request, method.is_idempotent, callback).await
                }
                _ => Ok(inner.send(request).await),
            }
        }
    })
}

async fn send_in_turn(
    transport: Transport,
    request: Request<Body>,
    is_idempotent: bool,
    callback: Arc<Callback>,
) -> Result<Response<Body>, Status> {
    // Every call to the leader has a single request message.
    let (head, body) = request.into_parts();
    let body = Full::new(body.collect().await?.to_bytes());
    let ticket = new_ticket()?;
    let started_at = Instant::now();
    let (call, _call_guard) = Presence::with_guard();
    // The time and the message of the latest `WAITING` response.
    let mut latest_wait: Option<(Instant, String)> = None;

    loop {
        let mut attempt = Request::from_parts(head.clone(), Body::new(body.clone()));
        attempt.headers_mut().insert(WAIT_KEY, header(&ticket, started_at.elapsed())?);
        let response = transport.send(attempt).await;
        let Some(status) = Status::from_header_map(response.headers()) else { return Ok(response) };

        if status.reason() == ErrorReason::Waiting {
            latest_wait = Some((Instant::now(), status.message().to_owned()));
        }
        let Some((answered_at, message)) = &latest_wait else { return Ok(response) };
        if !may_repeat(&status, is_idempotent) || answered_at.elapsed() > ELECTION_TIMEOUT {
            return Ok(response);
        }

        // After an attempt with an unknown outcome, the callback must not report "nothing changed".
        // It is asked again after the pause, because the next attempt may commit.
        for pause in [Duration::ZERO, pause_after(started_at.elapsed())] {
            tokio::time::sleep(pause).await;
            let wait = Wait { ticket: &ticket, message, waited: started_at.elapsed(), call: &call };
            if has_had_no_effect(&status) && callback(wait).is_break() {
                return Err(expiry(&status, wait));
            }
        }
    }
}

/// Returns the time until the next attempt of a call that has `waited`. The leader answers at once,
/// so that no attempt is likely to be in flight when it fails.
fn pause_after(waited: Duration) -> Duration {
    (waited / 8).clamp(MIN_PAUSE, MAX_PAUSE)
}

/// Returns the error of a call that gives up its `wait` after the response `latest`.
fn expiry(latest: &Status, wait: Wait<'_>) -> Status {
    let seconds = wait.waited.as_secs();
    let message = format!("timed out after {seconds} s of {}; nothing has changed", wait.message);
    let blocker = latest.error_info().unwrap_or_default().name;
    Status::failed_precondition(message).with_object(
        ErrorReason::OperationConflict,
        "operation",
        blocker.as_str(),
    )
}

fn has_had_no_effect(status: &Status) -> bool {
    matches!(status.reason(), ErrorReason::Waiting | ErrorReason::NoLeader)
}

/// Returns whether a call that has been waiting is sent again after it has failed with `status`.
fn may_repeat(status: &Status, is_idempotent: bool) -> bool {
    let is_interrupted = status.code() == Code::Unavailable;
    has_had_no_effect(status) || (is_interrupted && is_idempotent)
}

fn new_ticket() -> Result<String, Status> {
    let mut bytes = [0; 8];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| Status::internal("cannot generate random bytes"))?;
    Ok(format!("{:012x}", u64::from_be_bytes(bytes) >> 16))
}

fn header(ticket: &str, waited: Duration) -> Result<HeaderValue, Status> {
    HeaderValue::try_from(format!("{ticket},{}", waited.as_secs()))
        .map_err(|_| Status::internal(format!("invalid value for {WAIT_KEY}")))
}

#[cfg(test)]
mod tests {
    use shoal_lock::Mutex;

    use super::*;

    fn waiting() -> Status {
        Status::failed_precondition("waiting for the backup").with_reason(ErrorReason::Waiting)
    }

    fn call(method: &str) -> Request<Body> {
        Request::post(format!("/shoal.v1.Control/{method}")).body(Body::empty()).unwrap()
    }

    /// Sends `request` to a leader that gives the `answers` and then succeeds. Returns the ticket of
    /// each attempt.
    async fn attempts(
        request: Request<Body>,
        answers: Vec<Status>,
        flow: ControlFlow<()>,
    ) -> Vec<String> {
        let tickets = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&tickets);
        let leader = Transport::from_fn(move |request| {
            let value = request.headers().get(WAIT_KEY).map_or("", |value| value.to_str().unwrap());
            let mut received = received.lock();
            let answer = answers.get(received.len()).cloned().unwrap_or_else(|| Status::ok(""));
            received.push(value.split(',').next().unwrap().to_owned());
            std::future::ready(Err(answer))
        });

        let callback: Arc<Callback> = Arc::new(move |_: Wait<'_>| flow);
        drop(repeating(leader, callback).send(request).await);
        std::mem::take(&mut *tickets.lock())
    }

    #[tokio::test]
    async fn repeats_with_one_ticket_unless_the_change_may_have_been_made() {
        let lost = Status::unavailable("lost contact with the leader");
        let no_leader = lost.clone().with_reason(ErrorReason::NoLeader);
        let expired = Status::failed_precondition("").with_reason(ErrorReason::OperationConflict);

        for (method, answers, expected) in [
            ("ScaleService", vec![], 1),
            ("ScaleService", vec![waiting(), waiting()], 3),
            ("ScaleService", vec![waiting(), expired], 2),
            ("ScaleService", vec![no_leader.clone()], 1),
            ("ScaleService", vec![waiting(), no_leader], 3),
            ("ScaleService", vec![waiting(), lost.clone()], 2),
            ("DeployStack", vec![waiting(), lost], 3),
        ] {
            let case = format!("{method}: {answers:?}");
            let tickets = attempts(call(method), answers, ControlFlow::Continue(())).await;
            assert_eq!(tickets, vec![tickets[0].clone(); expected], "{case}");
            assert_eq!(tickets[0].len(), 12, "{case}");
        }
    }

    #[test]
    fn pause_grows_with_the_wait_but_keeps_the_ticket() {
        for (waited, expected_millis) in [(0, 100), (8, 1000), (900, 2000)] {
            assert_eq!(pause_after(Duration::from_secs(waited)).as_millis(), expected_millis);
        }
    }

    #[tokio::test]
    async fn callback_can_end_the_wait() {
        let tickets = attempts(call("ScaleService"), vec![waiting()], ControlFlow::Break(())).await;
        assert_eq!(tickets.len(), 1);
    }

    #[tokio::test]
    async fn passes_on_a_call_that_has_a_ticket_or_is_not_for_the_leader() {
        let mut forwarded = call("ScaleService");
        forwarded.headers_mut().insert(WAIT_KEY, HeaderValue::from_static("0123456789ab,4"));

        for (request, ticket) in [(forwarded, "0123456789ab"), (call("ListNodes"), "")] {
            let tickets = attempts(request, vec![waiting()], ControlFlow::Continue(())).await;
            assert_eq!(tickets, [ticket]);
        }
    }
}
