//! Serves this node's image blobs to other nodes.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response};
use shoal_image::{ImageStore, ServedPart};
use shoal_proto::NodeId;
use shoal_proto::v1::blobs_server::{Blobs, BlobsServer, SERVICE_NAME};
use shoal_proto::v1::{ReadBlobRequest, ReadBlobResponse};
use shoal_rpc::auth::calling_node;
use shoal_rpc::limit::concurrency::with_permit;
use shoal_rpc::limit::quota::{Permit, Quota};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service, ServiceExt};

/// Maximum request size in bytes. A request holds only a digest and a range, and its declared
/// length is allocated up front.
const MAX_REQUEST_LEN: usize = 1 << 10;
/// Maximum number of chunks that are read and sent concurrently.
const MAX_UPLOADS: usize = 32;
/// One node's share of [`MAX_UPLOADS`], so that a slow reader cannot block other nodes.
const MAX_UPLOADS_PER_NODE: usize = 12;

/// The gRPC service that serves blobs to peers.
#[derive(Clone)]
pub(crate) struct BlobServer {
    images: ImageStore,
    uploads: Quota<NodeId>,
}

impl BlobServer {
    pub(crate) fn new(images: ImageStore) -> Self {
        Self { images, uploads: Quota::new(MAX_UPLOADS, MAX_UPLOADS_PER_NODE) }
    }
}

impl NamedService for BlobServer {
    const NAME: &'static str = SERVICE_NAME;
}

/// Serves `Blobs`, holding each upload's permit until the response has been sent.
impl Service<Request<Body>> for BlobServer {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let server = BlobsServer::new(self.clone()).max_decoding_message_size(MAX_REQUEST_LEN);
        Box::pin(async move {
            let Ok(mut response) = server.oneshot(request).await;
            let permit = response.extensions_mut().remove::<Arc<Permit>>();
            Ok(response.map(|body| with_permit(body, permit)))
        })
    }
}

#[tonic::async_trait]
impl Blobs for BlobServer {
    async fn read_blob(
        &self,
        request: tonic::Request<ReadBlobRequest>,
    ) -> Result<tonic::Response<ReadBlobResponse>, Status> {
        let permit = self.uploads.acquire(calling_node(&request)?.node);
        let ReadBlobRequest { digest, offset, length, by_diff_id } = request.into_inner();
        let digest = digest.parse().map_err(|error: shoal_image::DigestError| {
            Status::invalid_argument(error.to_string())
        })?;
        let digest = self.images.resolve_peer_blob(digest, by_diff_id);
        let served = self.images.serve_part(&digest, offset, length, permit).await;
        let served = served.map_err(|error| Status::internal(error.to_string()))?;
        let Some(ServedPart { part, permit: turn }) = served else {
            return Err(Status::not_found("this node does not have that blob"));
        };
        let mut response = tonic::Response::new(ReadBlobResponse {
            data: part.data,
            size: part.size,
            owners: part.owners,
        });
        if let Some(turn) = turn {
            response.extensions_mut().insert(Arc::new(turn));
        }
        Ok(response)
    }
}
