//! gRPC handlers of the `StateBackups` service.

use shoal_proto::v1::state_backups_server::StateBackups;
use shoal_proto::v1::{self, ClusterRepositoryRequest, StateChunk};
use tonic::{Request, Response, Status, Streaming};

use super::volumes::VolumesApi;
use super::{Reply, ResponseStream};
use crate::backup::state::{StateError, StateRepository};

impl From<StateError> for Status {
    fn from(error: StateError) -> Self {
        Self::failed_precondition(error.to_string())
    }
}

impl VolumesApi {
    fn repository(&self, request: &ClusterRepositoryRequest) -> StateRepository {
        let secrets = request.secrets.clone().unwrap_or_default();
        StateRepository::new(self.steps.node(), &request.location, &secrets)
    }
}

#[tonic::async_trait]
impl StateBackups for VolumesApi {
    async fn probe_repository(
        &self,
        request: Request<ClusterRepositoryRequest>,
    ) -> Reply<v1::ProbeRepositoryResponse> {
        Ok(Response::new(self.repository(request.get_ref()).probe().await?))
    }

    async fn read_backups(
        &self,
        request: Request<ClusterRepositoryRequest>,
    ) -> Reply<v1::ReadBackupsResponse> {
        let listed = match self.repository(request.get_ref()).list_with_warnings().await {
            Err(error @ StateError::Missing(_)) => {
                return Err(Status::not_found(error.to_string()));
            }
            listed => listed?,
        };
        Ok(Response::new(listed))
    }

    async fn save_state(&self, request: Request<Streaming<StateChunk>>) -> Reply<v1::SavedState> {
        let (mut chunks, mut state) = (request.into_inner(), Vec::new());
        while let Some(chunk) = chunks.message().await? {
            state.extend(chunk.data);
            if let Some(job) = chunk.job {
                let repository = self.repository(&job.repository.clone().unwrap_or_default());
                return Ok(Response::new(repository.save(job, state).await?));
            }
        }
        Err(Status::invalid_argument("the cluster state is incomplete"))
    }

    type ReadStateStream = ResponseStream<StateChunk>;

    async fn read_state(
        &self,
        request: Request<ClusterRepositoryRequest>,
    ) -> Reply<Self::ReadStateStream> {
        let request = request.into_inner();
        let state = self.repository(&request).read_state(&request.snapshot_id).await?;
        let chunks = StateChunk::split(&state).into_iter().map(Ok);
        Ok(Response::new(Box::pin(tokio_stream::iter(chunks))))
    }

    async fn restore_images(
        &self,
        request: Request<ClusterRepositoryRequest>,
    ) -> Reply<v1::RestoreImagesResponse> {
        let request = request.into_inner();
        let repository = self.repository(&request);
        let images = repository.restore_images(&request.snapshot_id, &request.images).await?;
        Ok(Response::new(v1::RestoreImagesResponse { images }))
    }
}
