//! Parts of this node's images for other nodes.

use std::sync::Arc;

use http::{Request, Response};
use shoal_image::{Given, ImageStore, Turn};
use shoal_manager::ca::Credentials;
use shoal_proto::NodeId;
use shoal_proto::v1::blobs_server::{Blobs, BlobsServer, SERVICE_NAME};
use shoal_proto::v1::{ReadBlobRequest, ReadBlobResponse};
use shoal_rpc::limit::concurrency::holding;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt;

use crate::api::caller;

/// Bytes. It names a digest and a place; room for all that it says it has is set aside before it has come.
const LONGEST_REQUEST: usize = 1 << 10;

/// Clones share it.
#[derive(Clone)]
pub(crate) struct Giver {
    images: ImageStore,
    credentials: watch::Receiver<Option<Credentials>>,
}

impl Giver {
    pub(crate) fn new(
        images: ImageStore,
        credentials: watch::Receiver<Option<Credentials>>,
    ) -> Self {
        Self { images, credentials }
    }

    /// Whether a request is about blobs.
    pub(crate) fn expects(path: &str) -> bool {
        path.strip_prefix('/').and_then(|path| path.strip_prefix(SERVICE_NAME)).is_some()
    }

    pub(crate) async fn serve(self, mut request: Request<Body>) -> Response<Body> {
        match caller(&request, &self.credentials) {
            Ok(node) => request.extensions_mut().insert(node),
            Err(status) => return status.into_http(),
        };
        let server = BlobsServer::new(self).max_decoding_message_size(LONGEST_REQUEST);
        let mut answer = match server.oneshot(request).await {
            Ok(answer) => answer,
            Err(never) => match never {},
        };
        let turn = answer.extensions_mut().remove::<Arc<Turn>>();
        answer.map(|body| holding(body, turn))
    }
}

#[tonic::async_trait]
impl Blobs for Giver {
    async fn read_blob(
        &self,
        request: tonic::Request<ReadBlobRequest>,
    ) -> Result<tonic::Response<ReadBlobResponse>, Status> {
        let node = request.extensions().get::<NodeId>().copied();
        let node = node.ok_or_else(|| Status::unauthenticated("a node must say who it is"))?;
        let ReadBlobRequest { digest, offset, length, any_form } = request.into_inner();
        let digest = digest.parse().map_err(|error: shoal_image::DigestError| {
            Status::invalid_argument(error.to_string())
        })?;
        let digest = self.images.meant_blob(digest, any_form);
        let given = self.images.give_part(node, &digest, offset, length).await;
        let given = given.map_err(|error| Status::internal(error.to_string()))?;
        let Some(Given { part, turn }) = given else {
            return Err(Status::not_found("this node does not have that blob"));
        };
        let mut answer =
            tonic::Response::new(ReadBlobResponse { data: part.data, size: part.size });
        if let Some(turn) = turn {
            answer.extensions_mut().insert(Arc::new(turn));
        }
        Ok(answer)
    }
}
