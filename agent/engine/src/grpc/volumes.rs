//! gRPC handlers of the `Volumes` service.

use shoal_proto::v1;
use shoal_proto::v1::volumes_server::Volumes;
use tonic::{Request, Response, Status, Streaming};

use super::volume_transfer::{respond, split_header};
use super::{Reply, ResponseStream, caller_of, input, reply, reply_stream};
use crate::backup::{self, BackupError};
use crate::ops::VolumeOps;
use crate::ops::usage::UsageMonitor;
use crate::standalone::StandaloneContainers;
use crate::volume_steps::VolumeSteps;

/// The `Volumes` and `VolumeTransfer` gRPC services.
#[derive(Clone)]
pub struct VolumesApi {
    ops: VolumeOps,
    pub(super) steps: VolumeSteps,
    usage: UsageMonitor,
}

impl VolumesApi {
    /// Creates the service.
    pub fn new(standalone: StandaloneContainers, steps: VolumeSteps, usage: UsageMonitor) -> Self {
        Self { ops: VolumeOps::new(standalone), steps, usage }
    }
}

/// Converts the error of a listing. Managers recognize a deleted or replaced repository by the code.
fn listing_status(error: &BackupError) -> Status {
    match error {
        BackupError::NoRepository { .. } => Status::not_found(error.to_string()),
        BackupError::WrongPassword { .. } => Status::data_loss(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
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

    async fn compare_volume_files(
        &self,
        request: Request<v1::CompareVolumeFilesRequest>,
    ) -> Reply<v1::CompareVolumeFilesResponse> {
        reply(self.ops.compare_volume_files(request.into_inner()).await)
    }

    async fn find_host_paths(
        &self,
        request: Request<v1::FindHostPathsRequest>,
    ) -> Reply<v1::FindHostPathsResponse> {
        reply(self.ops.find_host_paths(request.into_inner()).await)
    }

    async fn read_project_path(
        &self,
        request: Request<v1::ReadProjectPathRequest>,
    ) -> Reply<v1::ReadProjectPathResponse> {
        reply(self.ops.read_project_path(request.into_inner()).await)
    }

    async fn list_mount_changes(
        &self,
        request: Request<v1::ListMountChangesRequest>,
    ) -> Reply<v1::ListMountChangesResponse> {
        reply(self.ops.list_mount_changes(request.into_inner()).await)
    }

    async fn read_snapshots(
        &self,
        request: Request<v1::ReadSnapshotsRequest>,
    ) -> Reply<v1::VolumeSnapshots> {
        let request = request.into_inner();
        let secrets = request.secrets.unwrap_or_default();
        let listed = backup::list(self.steps.node(), &request.location, &secrets).await;
        let listed = listed.map_err(|error| listing_status(&error))?;
        Ok(Response::new(v1::VolumeSnapshots {
            warnings: listed.warnings(),
            snapshots: listed.snapshots,
            ..v1::VolumeSnapshots::default()
        }))
    }

    async fn delete_snapshots(
        &self,
        request: Request<v1::DeleteSnapshotsRequest>,
    ) -> Reply<v1::DeleteSnapshotsResponse> {
        reply(self.ops.delete_snapshots(request.into_inner()).await)
    }

    async fn check_repository(
        &self,
        request: Request<v1::CheckRepositoryRequest>,
    ) -> Reply<v1::CheckRepositoryResponse> {
        reply(self.ops.check_repository(request.into_inner()).await)
    }

    async fn save_wal(&self, request: Request<v1::SaveWalRequest>) -> Reply<v1::SaveWalResponse> {
        self.steps.wal_backups.save_now(&request.get_ref().volume_id).await;
        Ok(Response::new(v1::SaveWalResponse {}))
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

    async fn remove_stack_data(
        &self,
        request: Request<v1::RemoveStackDataRequest>,
    ) -> Reply<v1::RemoveStackDataResponse> {
        reply(self.ops.remove_stack_data(request.into_inner(), &self.usage).await)
    }

    type ExportVolumeStream = ResponseStream<v1::VolumeChunk>;

    async fn export_volume(
        &self,
        request: Request<v1::ExportVolumeRequest>,
    ) -> Reply<Self::ExportVolumeStream> {
        Ok(respond(self.steps.export(request.into_inner()).await?))
    }

    async fn list_volume_directory(
        &self,
        request: Request<v1::ListVolumeDirectoryRequest>,
    ) -> Reply<v1::ListVolumeDirectoryResponse> {
        Ok(Response::new(self.steps.list_directory(request.into_inner()).await?))
    }

    type ReadVolumeFileStream = ResponseStream<v1::VolumeChunk>;

    async fn read_volume_file(
        &self,
        request: Request<v1::ReadVolumeFileRequest>,
    ) -> Reply<Self::ReadVolumeFileStream> {
        Ok(respond(self.steps.read_file(request.into_inner()).await?))
    }

    async fn import_volume(
        &self,
        request: Request<Streaming<v1::VolumeChunk>>,
    ) -> Reply<v1::ImportVolumeResponse> {
        let (header, archive) = split_header(request).await?;
        self.steps.import(&header.operation_id, archive).await?;
        Ok(Response::new(v1::ImportVolumeResponse {}))
    }

    type SyncVolumeStream = ResponseStream<v1::SyncVolumeResponse>;

    async fn sync_volume(
        &self,
        request: Request<Streaming<v1::SyncVolumeRequest>>,
    ) -> Reply<Self::SyncVolumeStream> {
        reply_stream(Ok(self.ops.sync_volume(input(request))))
    }

    async fn get_volume_progress(
        &self,
        request: Request<v1::VolumeOperationRequest>,
    ) -> Reply<v1::VolumeProgress> {
        Ok(Response::new(v1::VolumeProgress {
            bytes: self.steps.progress(&request.get_ref().operation_id),
        }))
    }
}
