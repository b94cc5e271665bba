//! gRPC handlers of the `Volumes` service.

use shoal_proto::v1;
use shoal_proto::v1::volumes_server::Volumes;
use tonic::Request;

use super::{Reply, caller_of, reply};
use crate::engine::ops::VolumeOps;
use crate::engine::standalone::StandaloneContainers;

/// Serves [`VolumeOps`] over gRPC.
#[derive(Clone)]
pub(crate) struct VolumesApi {
    ops: VolumeOps,
}

impl VolumesApi {
    pub(crate) fn new(standalone: StandaloneContainers) -> Self {
        Self { ops: VolumeOps::new(standalone) }
    }
}

#[tonic::async_trait]
impl Volumes for VolumesApi {
    async fn create_volume(&self, request: Request<v1::CreateVolumeRequest>) -> Reply<v1::Volume> {
        reply(self.ops.create_volume(request.into_inner()).await)
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> Reply<v1::ListVolumesResponse> {
        let caller = caller_of(&request);
        reply(self.ops.list_volumes(request.into_inner(), caller).await)
    }

    async fn list_mount_changes(
        &self,
        request: Request<v1::ListMountChangesRequest>,
    ) -> Reply<v1::ListMountChangesResponse> {
        reply(self.ops.list_mount_changes(request.into_inner()).await)
    }

    async fn inspect_volume(&self, request: Request<v1::VolumeRequest>) -> Reply<v1::Volume> {
        reply(self.ops.inspect_volume(request.into_inner()).await)
    }

    async fn remove_volume(
        &self,
        request: Request<v1::VolumeRequest>,
    ) -> Reply<v1::RemoveVolumeResponse> {
        reply(self.ops.remove_volume(request.into_inner()).await)
    }

    async fn prune_volumes(
        &self,
        request: Request<v1::PruneVolumesRequest>,
    ) -> Reply<v1::PruneVolumesResponse> {
        let caller = caller_of(&request);
        reply(self.ops.prune_volumes(request.into_inner(), caller).await)
    }
}
