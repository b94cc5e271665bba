//! Bounds the memory that the untrusted clients of a viewer socket can occupy.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::Response;
use http_body_util::Limited;
use shoal_rpc::limit::concurrency::bytes_with_permit;
use tokio::sync::Semaphore;
use tracing::Instrument as _;

use crate::DockerApi;
use crate::error::{ApiError, Result};

/// Maximum number of requests whose response is being built or is still unread.
const MAX_REQUESTS: usize = 8;
/// Maximum size of a request body. Viewers need none, but an ordinary write should fail with 403.
/// Larger JSON bodies would draw on a budget that all sockets share.
const MAX_BODY_BYTES: usize = 64 << 10;

/// The limits of one socket. Clones share them.
#[derive(Clone)]
pub(super) struct ViewerLimits(Arc<Semaphore>);

impl ViewerLimits {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_REQUESTS)))
    }

    /// Serves a request within the limits. A stream counts only until it starts.
    pub(super) async fn handle(self, api: DockerApi, request: Request) -> Result<Response> {
        let request = request.map(|body| Body::new(Limited::new(body, MAX_BODY_BYTES)));
        // A sample is small but takes a second, and clients sample all containers at once.
        if request.uri().path().ends_with("/stats") {
            return Ok(api.handle(request).await);
        }
        let permit = self.0.acquire_owned().await.map_err(ApiError::internal)?;
        // Native calls outlive their clients, so disconnecting must not release the permit.
        let handler =
            tokio::spawn(async move { (api.handle(request).await, permit) }.in_current_span());
        let (response, permit) = handler.await.map_err(ApiError::internal)?;
        if response.body().size_hint().exact().is_none() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await?;
        Ok(Response::from_parts(head, Body::from(bytes_with_permit(body, permit))))
    }
}

#[cfg(test)]
mod tests {
    use shoal_rpc::client::Transport;

    use super::*;

    #[tokio::test]
    async fn response_counts_until_it_is_read() {
        let transport = Transport::from_fn(|_| std::future::ready(Err(tonic::Status::aborted(""))));
        let limits = ViewerLimits::new();
        let unread = limits.clone().handle(DockerApi::new(transport), Request::default()).await;
        assert_eq!(limits.0.available_permits(), MAX_REQUESTS - 1);
        drop(unread);
        assert_eq!(limits.0.available_permits(), MAX_REQUESTS);
    }
}
