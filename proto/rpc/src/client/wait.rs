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

/// Minimum time between the starts of two attempts. The leader usually holds an attempt for longer.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a waiting call is repeated while no leader responds.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of a call that waits for another operation.
#[derive(Debug, Clone, Copy)]
pub struct Wait<'a> {
    /// Identifies the call across its attempts.
    pub ticket: &'a str,
    /// The leader's latest message, which names the other operation.
    pub message: &'a str,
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

/// Returns a transport whose calls to the leader wait for their turn. A call that already has a
/// ticket is only passed on, because its sender repeats it.
pub(super) fn repeating(inner: Transport, callback: Arc<Callback>) -> Transport {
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
    // The time and the message of the latest `WAITING` response.
    let mut latest_wait: Option<(Instant, String)> = None;

    loop {
        let sent_at = Instant::now();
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
        if has_had_no_effect(&status) && callback(Wait { ticket: &ticket, message }).is_break() {
            return Ok(response);
        }
        tokio::time::sleep_until(sent_at + ATTEMPT_INTERVAL).await;
    }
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
    use parking_lot::Mutex;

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
