//! gRPC handlers of the `VolumeTransfer` service, and conversions of volume data streams.

use std::io;
use std::sync::LazyLock;

use futures_util::{StreamExt, TryStreamExt};
use shoal_proto::NodeId;
use shoal_proto::v1::VolumeChunk;
use shoal_proto::v1::volume_transfer_server::VolumeTransfer;
use shoal_rpc::auth::calling_node;
use shoal_rpc::limit::concurrency::ConcurrencyLimiter;
use tonic::{Request, Response, Status, Streaming};

use super::volumes::VolumesApi;
use super::{Reply, ResponseStream};
use crate::ops::OpError;
use crate::volume_steps::{Chunks, StepError};

/// Maximum number of calls per node that buffer their first message. Any node can start a call, and
/// only that message shows whether it is allowed.
const MAX_PENDING_READS: usize = 4;
static PENDING_READS: LazyLock<ConcurrencyLimiter<NodeId>> = LazyLock::new(Default::default);

#[tonic::async_trait]
impl VolumeTransfer for VolumesApi {
    type ReadVolumeStream = ResponseStream<VolumeChunk>;

    async fn read_volume(
        &self,
        request: Request<Streaming<VolumeChunk>>,
    ) -> Reply<Self::ReadVolumeStream> {
        let caller = calling_node(&request)?.node;
        let _permit = PENDING_READS.semaphore_for(caller, MAX_PENDING_READS).acquire_owned().await;
        let (header, index) = split_header(request).await?;
        Ok(respond(self.steps.read_volume(caller, header, index).await?))
    }
}

/// Separates the first message of a request from the data.
pub(super) async fn split_header(
    request: Request<Streaming<VolumeChunk>>,
) -> Result<(VolumeChunk, Chunks), Status> {
    let mut chunks = request.into_inner();
    let VolumeChunk { operation_id, volume, .. } = chunks.message().await?.unwrap_or_default();
    let data = chunks.map_err(|_| io::Error::other("the client disconnected"));
    Ok((VolumeChunk { operation_id, volume, ..VolumeChunk::default() }, data.boxed()))
}

pub(super) fn respond(chunks: Chunks) -> Response<ResponseStream<VolumeChunk>> {
    Response::new(chunks.map_err(|error| Status::unknown(error.to_string())).boxed())
}

impl From<StepError> for Status {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Volume(error) => OpError::from(error).into(),
            error => Self::failed_precondition(error.to_string()),
        }
    }
}
