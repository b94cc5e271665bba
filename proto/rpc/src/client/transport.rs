//! The one service type through which clients reach the API.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use shoal_proto::panic_scope::{Panicked, catch, catch_future};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::early_prefix;
use crate::containment::{Report, contain_body};

type Handler = dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync;

/// Carries gRPC calls to the API, over a connection or within the agent. Clones share the
/// connection.
///
/// A transport is always ready and never fails: it reports errors as gRPC status responses.
#[derive(Clone)]
pub struct Transport(Arc<Handler>);

impl Transport {
    /// Creates a transport that serves each call with `handler`. A panic in the handler, or in the
    /// body of its response, fails that call.
    pub fn from_fn<F>(handler: impl Fn(Request<Body>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Response<Body>, Status>> + Send + 'static,
    {
        Self(Arc::new(move |request| {
            let report = Report::for_request(request.headers());
            respond(catch(|| handler(request).boxed()), report)
        }))
    }

    /// Sends a call. Only the path of the request's URI is used.
    #[must_use]
    pub fn send(&self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        (self.0)(request)
    }

    /// Returns a transport that adds metadata to each call that does not have the key yet. Calls
    /// fail if `value` contains control characters.
    #[must_use]
    pub fn with_metadata(&self, key: &'static str, value: &str) -> Self {
        let (inner, value) = (self.clone(), HeaderValue::from_str(value).ok());
        Self::from_fn(move |mut request| {
            let response = value.clone().map(|value| {
                request.headers_mut().entry(key).or_insert(value);
                inner.send(request)
            });
            let invalid = move || Status::invalid_argument(format!("invalid value for {key}"));
            async move { Ok(response.ok_or_else(invalid)?.await) }
        })
    }

    /// Returns a transport whose large responses a generated client decodes with fewer copies. It
    /// is no faster for responses that are forwarded.
    #[must_use]
    pub fn for_decoding(&self) -> Self {
        let inner = self.clone();
        Self(Arc::new(move |request| {
            inner.send(request).map(|response| response.map(early_prefix::wrap)).boxed()
        }))
    }
}

/// Awaits the response of a handler that has started, unless it has already panicked.
fn respond(
    started: Result<BoxFuture<'static, Result<Response<Body>, Status>>, Panicked>,
    report: Report,
) -> BoxFuture<'static, Response<Body>> {
    Box::pin(async move {
        let finished = match started {
            Ok(response) => catch_future(response).await,
            Err(panicked) => Err(panicked),
        };

        match finished {
            Ok(Ok(response)) => response.map(|body| contain_body(body, report)),
            Ok(Err(status)) => status.into_http(),
            Err(panicked) => report.response(panicked),
        }
    })
}

impl fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Transport")
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = self.send(request);
        Box::pin(async move { Ok(response.await) })
    }
}
