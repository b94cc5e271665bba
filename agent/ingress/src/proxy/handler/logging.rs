//! Writes a routed request to the access log and to its service's request log.
//!
//! A request that neither log keeps costs no allocation and no shared lock.

use std::time::{Duration, Instant, SystemTime};

use http::request::Parts;
use http::{HeaderValue, Method, Response, Uri, Version, header};
use serde_json::json;
use shoal_proto::Timestamp;
use shoal_proto::api::request_log::{LoggedRequest, RequestClass};

use super::Exchange;
use crate::proxy::body::Content;
use crate::proxy::headers;
use crate::proxy::rejection::Rejection;

/// Maximum number of characters of a text that the client chooses.
const MAX_LOGGED_CHARS: usize = 512;
/// The status of a request whose connection closes before the response, as in nginx.
const CLIENT_CLOSED: u16 = 499;

/// A request that has not been logged yet. It is logged when dropped, because a request that hangs
/// usually ends with its client giving up.
pub(super) struct PendingEntry<'a> {
    exchange: &'a Exchange<'a>,
    started: Instant,
    method: Method,
    uri: Uri,
    version: Version,
    /// Only set for the access log.
    user_agent: Option<HeaderValue>,
    /// Whether the client asks for gRPC, whose calls may be streams.
    is_grpc: bool,
    is_finished: bool,
}

impl<'a> PendingEntry<'a> {
    pub(super) fn start(exchange: &'a Exchange<'a>, head: &Parts, started: Instant) -> Self {
        let user_agent = exchange.is_logged.then(|| head.headers.get(header::USER_AGENT).cloned());
        Self {
            exchange,
            started,
            method: head.method.clone(),
            uri: head.uri.clone(),
            version: head.version,
            user_agent: user_agent.flatten(),
            is_grpc: head.version == Version::HTTP_2 && headers::is_grpc(head),
            is_finished: false,
        }
    }

    /// Logs the request with its response. How long the body or a tunnel lasts does not matter.
    pub(super) fn finish(mut self, response: &Response<Content>, latency: Duration) {
        self.is_finished = true;
        let status = response.status().as_u16();
        let class = RequestClass::of(status, latency, || self.is_grpc || is_event_stream(response));
        self.log(class, status, latency, response.extensions().get().copied());
    }

    fn log(&self, class: RequestClass, status: u16, latency: Duration, cause: Option<Rejection>) {
        let exchange = self.exchange;
        if class == RequestClass::Other && !exchange.is_logged {
            return;
        }

        let describe = || self.describe(status, latency, cause);
        let shared = &exchange.connection.shared;
        shared.request_log.push(&exchange.route.config.service_id, class, describe);
        if exchange.is_logged {
            (shared.access_log)(self.access_line(&describe(), latency));
        }
    }

    /// Describes the request without its query, which often contains credentials.
    fn describe(&self, status: u16, latency: Duration, cause: Option<Rejection>) -> LoggedRequest {
        let endpoint = self.exchange.last_endpoint.lock().clone();
        let task = endpoint.map(|endpoint| endpoint.task.lock().clone());
        let revision = task.as_ref().and_then(|task| task.revision).unwrap_or_default();
        let known = |number: u64| (number > 0).then_some(number);
        LoggedRequest {
            request_id: self.exchange.request_id.to_str().unwrap_or_default().to_owned(),
            method: shorten(self.method.as_str()),
            host: shorten(self.exchange.authority.host()),
            path: shorten(self.uri.path()),
            status,
            latency_ms: latency.as_micros() as f64 / 1000.0,
            slot: task.as_ref().map(|task| task.slot),
            task_id: task.map(|task| task.id),
            stack_revision: known(revision.stack),
            service_revision: known(revision.service),
            error: cause.map(Rejection::cause),
        }
    }

    /// Returns the line for the access log. Only root can read that file, so it names the client.
    fn access_line(&self, request: &LoggedRequest, latency: Duration) -> String {
        let exchange = self.exchange;
        let user_agent = self.user_agent.as_ref().and_then(|value| value.to_str().ok());
        let node_id = exchange.connection.shared.state.read().node_id.clone();

        let mut entry = json!(request);
        entry["time"] = Timestamp::from(SystemTime::now() - latency).to_string().into();
        entry["client"] = json!(exchange.origin.address);
        entry["protocol"] = format!("{:?}", self.version).into();
        entry["user_agent"] = json!(user_agent.map(shorten));
        entry["service"] = json!(exchange.route.config.service);
        entry["node_id"] = node_id.into();
        entry.to_string()
    }
}

impl Drop for PendingEntry<'_> {
    fn drop(&mut self) {
        if !self.is_finished && !std::thread::panicking() {
            let latency = self.started.elapsed();
            let class = RequestClass::of(CLIENT_CLOSED, latency, || self.is_grpc);
            self.log(class, CLIENT_CLOSED, latency, None);
        }
    }
}

fn is_event_stream(response: &Response<Content>) -> bool {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"))
}

fn shorten(text: &str) -> String {
    text.chars().take(MAX_LOGGED_CHARS).collect()
}
