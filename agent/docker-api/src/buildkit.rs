//! BuildKit's API, translated to Shoal's builder (docs/internals/docker-api.md#buildkits-api).
//!
//! A client keeps two connections. On one it calls the services in `grpc`, or else the
//! `build_endpoint`. On the other, the `session`, it serves its files and credentials. Both kinds
//! of request become a `job`, which runs native builds. No state outlives the client's connections.

mod build_endpoint;
mod check;
mod frontend;
mod gateway;
mod grpc;
mod job;
mod llb;
mod messages;
mod outputs;
mod progress;
mod push;
mod remote_file;
mod session;
mod solve;
#[cfg(test)]
mod tests;
mod worker;

use std::io::Cursor;
use std::sync::Arc;

use axum::Router;
use axum::extract::FromRequestParts;
use axum::routing::post;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use shoal_rpc::client::Client;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::UnixStream;
use tonic::Status;

use self::build_endpoint::BuildIds;
use self::session::{Session, Sessions};
use crate::Api;
use crate::error::ApiError;
use crate::server::{Hijack, RawConnection};

const GRPC: &str = "application/grpc";

/// The build state of one socket. A viewer socket has none.
#[derive(Clone)]
pub(crate) struct BuildKit {
    client: Arc<Client>,
    sessions: Sessions,
    build_ids: BuildIds,
}

impl BuildKit {
    pub(crate) fn new(client: Client) -> Self {
        let (sessions, build_ids) = Default::default();
        Self { client: Arc::new(client), sessions, build_ids }
    }

    /// Serves gRPC on a connection from which `early_input` has already been read.
    pub(crate) async fn serve_grpc(self, stream: UnixStream, early_input: Bytes) {
        if let Err(error) = grpc::serve(self, rewind(stream, early_input)).await {
            tracing::debug!(%error, "BuildKit connection failed");
        }
    }

    fn client(&self) -> Client {
        Client::clone(&self.client)
    }

    /// Waits for the session `id`. A build without a session has an empty ID.
    async fn session(&self, id: &str) -> Result<Option<Session>, Status> {
        if id.is_empty() { Ok(None) } else { self.sessions.get(id).await.map(Some) }
    }
}

impl<S: Sync> FromRequestParts<S> for BuildKit {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let message = "a viewer socket cannot build images; use a socket with the admin role";
        parts.extensions.get().cloned().ok_or_else(|| ApiError::new(StatusCode::FORBIDDEN, message))
    }
}

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/build", post(build_endpoint::build))
        .route("/build/cancel", post(build_endpoint::cancel))
        .route("/grpc", post(upgrade_to_grpc))
        .route("/session", post(upgrade_to_session))
}

async fn upgrade_to_grpc(buildkit: BuildKit, headers: HeaderMap) -> Result<Hijack, ApiError> {
    require_upgrade(&headers)?;
    let serve = move |raw: RawConnection| buildkit.serve_grpc(raw.stream, raw.early_input).boxed();
    Ok(Hijack { content_type: GRPC, session: Box::new(serve) })
}

async fn upgrade_to_session(buildkit: BuildKit, headers: HeaderMap) -> Result<Hijack, ApiError> {
    require_upgrade(&headers)?;
    let serve = move |raw: RawConnection| {
        let io = rewind(raw.stream, raw.early_input);
        async move {
            if let Err(error) = buildkit.sessions.serve(&headers, io).await {
                tracing::debug!(%error, "BuildKit session failed");
            }
        }
        .boxed()
    };
    Ok(Hijack { content_type: GRPC, session: Box::new(serve) })
}

fn require_upgrade(headers: &HeaderMap) -> Result<(), ApiError> {
    match headers.get(http::header::UPGRADE) {
        Some(protocol) if protocol == "h2c" => Ok(()),
        _ => Err(ApiError::bad_request("this endpoint requires the header `Upgrade: h2c`")),
    }
}

/// Returns a connection that reads `early_input` first.
fn rewind(
    stream: UnixStream,
    early_input: Bytes,
) -> impl AsyncRead + AsyncWrite + Unpin + Send + 'static {
    let (reader, writer) = stream.into_split();
    tokio::io::join(Cursor::new(early_input).chain(reader), writer)
}

/// The alternative for features that only BuildKit itself has.
const USE_BUILDKIT: &str = "run BuildKit in a container with `docker buildx create --use`, and \
    build with --load";

/// Returns the error for a feature that Shoal lacks.
fn unsupported(feature: &str, alternative: &str) -> Status {
    Status::unimplemented(ApiError::unsupported(feature, alternative).message)
}
