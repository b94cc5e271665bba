//! Translates the browser's calls to gRPC: unary calls from gRPC-Web, streams from WebSockets.
//!
//! A WebSocket carries one call. The browser sends a [`Start`] message, one binary message per
//! request, and the text `end` after the last request. The server sends the gRPC response body as
//! binary messages, and then the status as JSON. Browsers buffer incoming messages without limit,
//! so the browser confirms each binary message with the text `ack`.

use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use http::request::Parts;
use http::{Version, header};
use http_body_util::BodyExt;
use serde::Deserialize;
use serde_json::json;
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::consequence::ACCEPT_KEY;
use shoal_proto::api::operation::WAIT_KEY;
use shoal_proto::panic_scope::catch_future;
use shoal_rpc::client::{TARGET_NODE_KEY, Transport};
use shoal_rpc::newer_client::PROTOCOL_KEY;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tonic_web::GrpcWebLayer;
use tower::{Layer, ServiceExt};

use crate::origin::Origin;
use crate::{Dashboard, session};

/// Time for the browser to send [`Start`], and to accept the final status.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of the pings that keep a quiet WebSocket open through proxies.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const MAX_REQUEST_BYTES: usize = 65 << 10;
const MAX_QUEUED_REQUESTS: usize = 64;
const MAX_UNACKNOWLEDGED: usize = 32;

/// The first message on a WebSocket, in place of the headers that browsers cannot set.
#[derive(Deserialize)]
struct Start {
    key: String,
    node: Option<String>,
}

/// Builds the gRPC request. Of the browser's headers, it keeps only the documented metadata.
fn grpc_request(head: Parts, body: Body) -> Result<http::Request<Body>, Status> {
    let mut builder = http::Request::post(head.uri.path().strip_prefix("/api").unwrap_or_default())
        .version(Version::HTTP_2)
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        // An older leader must refuse an option such as "keep the secrets", not ignore it.
        .header(PROTOCOL_KEY, PROTOCOL_VERSION);
    for key in [TARGET_NODE_KEY, ACCEPT_KEY, WAIT_KEY, "shoal-read", "grpc-timeout"] {
        if let Some(value) = head.headers.get(key) {
            builder = builder.header(key, value);
        }
    }
    let mut request =
        builder.body(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
    *request.extensions_mut() = head.extensions;
    Ok(request)
}

pub(crate) async fn grpc_web(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    request: Request,
) -> Response {
    let headers = request.headers();
    let api = dashboard.api_for(session::credential(&origin, headers, session::key(headers)));
    let grpc = Transport::from_fn(move |request| {
        let (head, body) = request.into_parts();
        let response = api.clone().and_then(|api| Ok(api.send(grpc_request(head, body)?)));
        async move { Ok(response?.await) }
    });
    let Ok(mut response) = GrpcWebLayer::new().layer(grpc).oneshot(request).await;
    // gRPC-Web appends the trailers to the body.
    response.headers_mut().remove(header::CONTENT_LENGTH);
    *response.version_mut() = Version::default();
    response.into_response()
}

pub(crate) async fn websocket(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    upgrade: WebSocketUpgrade,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let upgrade = upgrade
        .max_message_size(MAX_REQUEST_BYTES)
        .max_frame_size(MAX_REQUEST_BYTES)
        .read_buffer_size(4096);
    upgrade.on_upgrade(move |socket| async move {
        let (mut sink, mut source) = socket.split();
        let ended = catch_future(call(&dashboard, &origin, head, &mut sink, &mut source)).await;
        let (Ok(status) | Err(status)) = ended.unwrap_or_else(|panicked| Err(panicked.into()));
        let status = json!({ "code": i32::from(status.code()), "message": status.message() });
        let close = async {
            sink.send(Message::text(status.to_string())).await?;
            sink.close().await?;
            // Closing the socket with unread data would reset it, and discard the status.
            while source.next().await.transpose()?.is_some() {}
            Ok::<_, axum::Error>(())
        };
        // The browser may have left already.
        let _ = timeout(HANDSHAKE_TIMEOUT, close).await;
    })
}

/// Runs the call of a WebSocket, and returns the status with which the API ends it.
async fn call(
    dashboard: &Dashboard,
    origin: &Origin,
    head: Parts,
    sink: &mut SplitSink<WebSocket, Message>,
    source: &mut SplitStream<WebSocket>,
) -> Result<Status, Status> {
    let start = match timeout(HANDSHAKE_TIMEOUT, source.next()).await {
        Ok(Some(Ok(Message::Text(text)))) => serde_json::from_str::<Start>(&text).ok(),
        _ => None,
    };
    let start = start.ok_or_else(|| Status::unavailable("the session key did not arrive"))?;
    let mut api = dashboard.api_for(session::credential(origin, &head.headers, &start.key))?;
    if let Some(node) = start.node.filter(|node| !node.is_empty()) {
        api = api.with_metadata(TARGET_NODE_KEY, &node);
    }
    let (requests, queued) = mpsc::channel(MAX_QUEUED_REQUESTS);
    let body =
        axum::body::Body::from_stream(ReceiverStream::new(queued).map(Ok::<Bytes, Infallible>));
    let response = api.send(grpc_request(head, Body::new(body))?);
    let credits = Semaphore::new(MAX_UNACKNOWLEDGED);
    tokio::select! {
        () = receive(source, requests, &credits) => Err(disconnected(())),
        status = async { respond(response.await, sink, &credits).await } => status,
    }
}

fn disconnected<E>(_: E) -> Status {
    Status::cancelled("the browser disconnected")
}

/// Reads the browser's messages until it disconnects.
async fn receive(
    source: &mut SplitStream<WebSocket>,
    requests: mpsc::Sender<Bytes>,
    credits: &Semaphore,
) {
    let mut requests = Some(requests);
    while let Some(Ok(message)) = source.next().await {
        match (message, &requests) {
            (Message::Binary(message), Some(requests)) => {
                // A gRPC frame is a compression flag, the length and the message.
                let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
                // A handler that has stopped reading may still be responding.
                let _ = requests.send(frame.into()).await;
            }
            (Message::Text(text), _) if text == "end" => requests = None,
            (Message::Text(text), _) if text == "ack" => credits.add_permits(1),
            _ => {}
        }
    }
}

/// Sends the response body to the browser, using one credit per message. Returns the call's status.
async fn respond(
    response: http::Response<Body>,
    sink: &mut SplitSink<WebSocket, Message>,
    credits: &Semaphore,
) -> Result<Status, Status> {
    let mut status = Status::from_header_map(response.headers());
    let mut body = response.into_body();
    loop {
        if let Some(status) = status.take() {
            return Ok(status);
        }
        let next = async { (credits.acquire().await, body.frame().await) };
        let Ok((credit, frame)) = timeout(PING_INTERVAL, next).await else {
            sink.send(Message::Ping(Bytes::new())).await.map_err(disconnected)?;
            continue;
        };
        let frame =
            frame.ok_or_else(|| Status::unavailable("the response ended without a status"))??;
        match frame.into_data() {
            Ok(data) => {
                // The browser's `ack` returns this credit.
                credit.map_err(disconnected)?.forget();
                sink.send(Message::Binary(data)).await.map_err(disconnected)?;
            }
            Err(frame) => status = frame.trailers_ref().and_then(Status::from_header_map),
        }
    }
}
