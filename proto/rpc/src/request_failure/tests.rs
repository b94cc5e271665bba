//! Calls whose request fails while it is open, served locally and relayed between nodes.

use std::future::ready;
use std::io;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tonic::Code;
use tower::ServiceExt as _;

use super::*;
use crate::client::Transport;
use crate::dial::Endpoint;
use crate::listener::{self, Connection, Limits, Protocol};

/// Returns a handler that takes an error of its request for the end of its input. It echoes the request
/// for /stream, and otherwise responds after the request.
fn handler() -> Transport {
    Transport::from_fn(|request| async move {
        let is_streaming = request.uri().path() == "/stream";
        let input = BodyStream::new(request.into_body()).take_while(|frame| ready(frame.is_ok()));
        if is_streaming {
            return Ok(Response::new(Body::new(StreamBody::new(input))));
        }
        input.count().await;
        Ok(Status::ok("").into_http())
    })
}

/// Returns a transport that reaches `handler` over a connection between nodes.
async fn relayed(handler: Transport) -> Transport {
    const LIMITS: Limits = Limits::new(Protocol::Grpc);
    let connector = tower::service_fn(move |_| {
        let (client, server) = tokio::io::duplex(4096);
        tokio::spawn(listener::serve(Connection::new(server), &LIMITS, handler.clone(), None));
        ready(Ok::<_, io::Error>(TokioIo::new(client)))
    });
    let endpoint = Endpoint::without_tls("node:1", Duration::from_secs(60)).unwrap();
    let channel = endpoint.connect_with_connector(connector).await.unwrap();
    Transport::from_fn(move |request| {
        let response = channel.clone().oneshot(request);
        async move { response.await.map_err(|error| Status::from_error(error.into())) }
    })
}

fn watched(handler: Transport) -> Transport {
    Transport::from_fn(move |request| {
        let (request, failure) = RequestFailure::watch(request);
        let response = handler.send(request);
        async move { Ok(failure.apply(response.await)) }
    })
}

/// Returns a request with one frame, and a sender whose drop fails the request.
fn failing_request(path: &str) -> (Request<Body>, oneshot::Sender<()>) {
    let (sender, dropped) = oneshot::channel();
    let first = stream::iter([Ok(Frame::data(Bytes::from_static(b"input")))]);
    let error = stream::once(dropped).map(|_| Err(Status::unauthenticated("revoked")));
    let body = Body::new(StreamBody::new(first.chain(error)));
    (Request::post(path).body(body).unwrap(), sender)
}

async fn transports() -> [Transport; 3] {
    [watched(handler()), relayed(handler()).await, relayed(relayed(handler()).await).await]
}

#[track_caller]
fn assert_revoked(fields: &HeaderMap, hops: usize) {
    let status = Status::from_header_map(fields).unwrap();
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unauthenticated, "revoked"),
        "{hops} hops"
    );
}

#[tokio::test]
async fn response_that_has_begun_ends_with_the_status_of_its_request() {
    for (hops, transport) in transports().await.into_iter().enumerate() {
        let (request, open) = failing_request("/stream");
        let mut body = transport.send(request).await.into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "input");

        drop(open);
        let trailers = body.frame().await.unwrap().unwrap().into_trailers().unwrap();
        assert_revoked(&trailers, hops);
        assert!(body.frame().await.is_none());
    }
}

#[tokio::test]
async fn upload_is_answered_with_the_status_of_its_request() {
    for (hops, transport) in transports().await.into_iter().enumerate() {
        let (request, _) = failing_request("/upload");
        assert_revoked(transport.send(request).await.headers(), hops);
    }
}
