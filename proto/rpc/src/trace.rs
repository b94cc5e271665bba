//! The `request` span in which each API request runs.
//!
//! The span and its events have the debug level. They hold only names and status codes: headers,
//! queries, messages and error texts may contain secrets.

use std::fmt::{self, Debug, Display};
use std::time::Instant;

use futures_util::future::BoxFuture;
use http::Response;
use tonic::body::Body;
use tonic::{Code, Status};
use tracing::field::{Empty, display};
use tracing::{Instrument as _, Span};

use crate::auth::Principal;
use crate::method::Method;

/// Maximum length in bytes of a logged stack name. Clients may send a name of any length.
const MAX_STACK_BYTES: usize = 255;

/// A request whose arrival has been logged.
pub struct RequestTrace {
    span: Span,
    started: Instant,
}

impl RequestTrace {
    /// Creates a request's span and logs its arrival. Without `caller`, see [`record_caller`].
    #[must_use]
    pub fn start(method: &dyn Display, caller: Option<&dyn Display>) -> Self {
        let span =
            tracing::debug_span!("request", %method, caller = caller.map(display), stack = Empty);
        span.in_scope(|| tracing::debug!("request received"));
        Self { span, started: Instant::now() }
    }

    /// Starts the trace of a gRPC call at `path`.
    #[must_use]
    pub fn of_call(path: &str, caller: Option<&Principal>) -> Self {
        Self::start(&MethodName(path), caller.map(|caller| caller as &dyn Display))
    }

    /// Returns the span in which the request must be served.
    #[must_use]
    pub fn span(&self) -> Span {
        self.span.clone()
    }

    /// Logs the status with which the response begins.
    pub fn finish(self, status: &dyn Debug) {
        let elapsed = self.started.elapsed();
        self.span.in_scope(|| tracing::debug!(?status, ?elapsed, "responding"));
    }

    /// Serves a gRPC call in the span, until its response begins.
    pub async fn serve(
        self,
        call: BoxFuture<'_, Result<Response<Body>, Status>>,
    ) -> Response<Body> {
        let response = call.instrument(self.span()).await.unwrap_or_else(Status::into_http);
        let status = response.headers().get(Status::GRPC_STATUS);
        self.finish(&status.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes())));
        response
    }
}

/// Displays the name in the method table, so that the lookup costs nothing if the span is disabled.
struct MethodName<'a>(&'a str);

impl Display for MethodName<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(Method::lookup(self.0).map_or("unknown", |method| method.name))
    }
}

/// Adds the caller to the current request's span, once the caller is authenticated.
pub fn record_caller(caller: &Principal) {
    Span::current().record("caller", display(caller));
}

/// Returns whether the current request's span is enabled, so that its stack is worth finding.
#[must_use]
pub fn is_enabled() -> bool {
    Span::current().has_field("stack")
}

/// Adds the stack that the current request concerns to its span.
pub fn record_stack(name: &str) {
    if (1..=MAX_STACK_BYTES).contains(&name.len()) {
        let span = Span::current();
        // A filter on the field takes effect when the span is next entered.
        span.record("stack", display(name)).in_scope(|| tracing::debug!("handling request"));
    }
}
