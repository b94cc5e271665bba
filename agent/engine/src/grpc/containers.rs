//! gRPC handlers of the `Containers` service.

use shoal_proto::v1;
use shoal_proto::v1::containers_server::Containers;
use shoal_proto::v1::exec_stream_request::Part as ExecPart;
use shoal_rpc::auth::Principal;
use tokio_stream::StreamExt;
use tonic::{Request, Streaming};

use super::{Reply, ResponseStream, caller_of, input, reply, reply_stream};
use crate::ops::{ContainerOps, OpError, disk_usage};
use crate::standalone::StandaloneContainers;

/// The `Containers` gRPC service.
pub struct ContainersApi {
    ops: ContainerOps,
}

impl ContainersApi {
    /// Creates the service.
    pub fn new(standalone: StandaloneContainers) -> Self {
        Self { ops: ContainerOps::new(standalone) }
    }
}

/// Which images the caller of an exec may use for a debug container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DebugImageAccess {
    /// The caller is an admin or a manager.
    All,
    /// The credentials of the header's reader, which the gate has set.
    OfReader,
}

impl DebugImageAccess {
    fn of<T>(request: &Request<T>) -> Self {
        match request.extensions().get::<Principal>() {
            Some(Principal::User(user) | Principal::ForwardedUser(user)) if !user.is_admin() => {
                Self::OfReader
            }
            _ => Self::All,
        }
    }

    /// Passes `request` on, unless it names an image that no manager has authorized.
    fn check(self, request: v1::ExecStreamRequest) -> Result<v1::ExecStreamRequest, OpError> {
        let Some(ExecPart::Header(header)) = &request.part else { return Ok(request) };
        let is_authorized = match self {
            Self::All => true,
            Self::OfReader => header.reader.is_some(),
        };
        if header.image.is_empty() || is_authorized {
            return Ok(request);
        }

        let message = "no manager has authorized the debug image";
        Err(OpError::Conflict(message.to_owned()))
    }
}

#[tonic::async_trait]
impl Containers for ContainersApi {
    async fn create_container(
        &self,
        request: Request<v1::CreateContainerRequest>,
    ) -> Reply<v1::CreateContainerResponse> {
        let caller = caller_of(&request);
        reply(self.ops.create_container(request.into_inner(), caller).await)
    }

    async fn start_container(
        &self,
        request: Request<v1::ContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.start_container(request.into_inner()).await)
    }

    async fn stop_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.stop_container(request.into_inner()).await)
    }

    async fn restart_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.restart_container(request.into_inner()).await)
    }

    async fn kill_container(
        &self,
        request: Request<v1::KillContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.kill_container(request.into_inner()).await)
    }

    async fn pause_container(
        &self,
        request: Request<v1::ContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.pause_container(request.into_inner()).await)
    }

    async fn unpause_container(
        &self,
        request: Request<v1::ContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.unpause_container(request.into_inner()).await)
    }

    async fn rename_container(
        &self,
        request: Request<v1::RenameContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.rename_container(request.into_inner()).await)
    }

    async fn remove_container(
        &self,
        request: Request<v1::RemoveContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.remove_container(request.into_inner()).await)
    }

    async fn update_container(
        &self,
        request: Request<v1::UpdateContainerRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.update_container(request.into_inner()).await)
    }

    async fn connect_network(
        &self,
        request: Request<v1::ConnectNetworkRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.connect_network(request.into_inner()).await)
    }

    async fn disconnect_network(
        &self,
        request: Request<v1::DisconnectNetworkRequest>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.disconnect_network(request.into_inner()).await)
    }

    type WaitContainerStream = ResponseStream<v1::WaitContainerResponse>;

    async fn wait_container(
        &self,
        request: Request<v1::WaitContainerRequest>,
    ) -> Reply<Self::WaitContainerStream> {
        reply_stream(self.ops.wait_container(request.into_inner()))
    }

    async fn list_containers(
        &self,
        request: Request<v1::ListContainersRequest>,
    ) -> Reply<v1::ListContainersResponse> {
        let caller = caller_of(&request);
        reply(self.ops.list_containers(request.into_inner(), caller).await)
    }

    async fn get_node_network(
        &self,
        request: Request<v1::GetNetworkRequest>,
    ) -> Reply<v1::GetNetworkResponse> {
        reply(self.ops.get_node_network(request.into_inner()))
    }

    async fn list_node_networks(
        &self,
        _: Request<v1::ListNodeNetworksRequest>,
    ) -> Reply<v1::ListNodeNetworksResponse> {
        reply(Ok(v1::ListNodeNetworksResponse { networks: self.ops.node_networks() }))
    }

    async fn create_node_network(
        &self,
        request: Request<v1::CreateNodeNetworkRequest>,
    ) -> Reply<v1::CreateNodeNetworkResponse> {
        reply(self.ops.create_node_network(request.into_inner()).await)
    }

    async fn remove_node_network(
        &self,
        request: Request<v1::RemoveNodeNetworkRequest>,
    ) -> Reply<v1::RemoveNodeNetworkResponse> {
        reply(self.ops.remove_node_network(request.into_inner()).await)
    }

    async fn inspect_container(
        &self,
        request: Request<v1::InspectContainerRequest>,
    ) -> Reply<v1::InspectContainerResponse> {
        let caller = caller_of(&request);
        reply(self.ops.inspect_container(request.into_inner(), caller).await)
    }

    type ContainerLogsStream = ResponseStream<v1::LogEntry>;

    async fn container_logs(
        &self,
        request: Request<v1::ContainerLogsRequest>,
    ) -> Reply<Self::ContainerLogsStream> {
        reply_stream(self.ops.container_logs(request.into_inner()).await)
    }

    type AttachContainerStream = ResponseStream<v1::AttachResponse>;

    async fn attach_container(
        &self,
        request: Request<Streaming<v1::AttachRequest>>,
    ) -> Reply<Self::AttachContainerStream> {
        reply_stream(self.ops.attach_container(input(request)).await)
    }

    type ExecContainerStream = ResponseStream<v1::AttachResponse>;

    async fn exec_container(
        &self,
        request: Request<Streaming<v1::ExecStreamRequest>>,
    ) -> Reply<Self::ExecContainerStream> {
        let caller = caller_of(&request);
        let access = DebugImageAccess::of(&request);
        let parts = input(request).map(move |part| access.check(part?));
        reply_stream(self.ops.exec_container(Box::pin(parts), caller).await)
    }

    type RunContainerStream = ResponseStream<v1::AttachResponse>;

    async fn run_container(
        &self,
        request: Request<Streaming<v1::RunContainerRequest>>,
    ) -> Reply<Self::RunContainerStream> {
        let caller = caller_of(&request);
        reply_stream(self.ops.run_container(input(request), caller).await)
    }

    async fn create_exec(
        &self,
        request: Request<v1::CreateExecRequest>,
    ) -> Reply<v1::CreateExecResponse> {
        reply(self.ops.create_exec(request.into_inner()).await)
    }

    type StartExecStream = ResponseStream<v1::StartExecResponse>;

    async fn start_exec(
        &self,
        request: Request<Streaming<v1::StartExecRequest>>,
    ) -> Reply<Self::StartExecStream> {
        reply_stream(self.ops.start_exec(input(request)).await)
    }

    async fn inspect_exec(
        &self,
        request: Request<v1::InspectExecRequest>,
    ) -> Reply<v1::InspectExecResponse> {
        reply(self.ops.inspect_exec(&request.get_ref().id))
    }

    async fn resize_exec(
        &self,
        request: Request<v1::ResizeExecRequest>,
    ) -> Reply<v1::ResizeExecResponse> {
        reply(self.ops.resize_exec(request.get_ref()))
    }

    async fn resize_container(
        &self,
        request: Request<v1::ResizeContainerRequest>,
    ) -> Reply<v1::ResizeContainerResponse> {
        reply(self.ops.resize_container(request.into_inner()).await)
    }

    async fn get_container_counters(
        &self,
        request: Request<v1::GetContainerCountersRequest>,
    ) -> Reply<v1::GetContainerCountersResponse> {
        reply(self.ops.get_container_counters(request.into_inner()).await)
    }

    async fn stat_container_path(
        &self,
        request: Request<v1::StatContainerPathRequest>,
    ) -> Reply<v1::StatContainerPathResponse> {
        reply(self.ops.stat_container_path(request.into_inner()).await)
    }

    async fn get_engine_info(
        &self,
        _: Request<v1::GetEngineInfoRequest>,
    ) -> Reply<v1::GetEngineInfoResponse> {
        reply(Ok(self.ops.get_engine_info()))
    }

    type ForwardPortStream = ResponseStream<v1::ForwardPortResponse>;

    async fn forward_port(
        &self,
        request: Request<Streaming<v1::ForwardPortRequest>>,
    ) -> Reply<Self::ForwardPortStream> {
        reply_stream(self.ops.forward_port(input(request)).await)
    }

    async fn top_container(
        &self,
        request: Request<v1::ContainerRequest>,
    ) -> Reply<v1::TopContainerResponse> {
        reply(self.ops.top_container(request.into_inner()).await)
    }

    type ContainerStatsStream = ResponseStream<v1::ContainerStatsResponse>;

    async fn container_stats(
        &self,
        request: Request<v1::ContainerStatsRequest>,
    ) -> Reply<Self::ContainerStatsStream> {
        reply_stream(self.ops.container_stats(request.into_inner()))
    }

    type WatchNodeStream = ResponseStream<v1::HistoryEntry>;

    async fn watch_node(
        &self,
        request: Request<v1::WatchHistoryRequest>,
    ) -> Reply<Self::WatchNodeStream> {
        reply_stream(self.ops.watch_node(request.into_inner()))
    }

    async fn diff_container(
        &self,
        request: Request<v1::ContainerRequest>,
    ) -> Reply<v1::DiffContainerResponse> {
        let caller = caller_of(&request);
        reply(self.ops.diff_container(request.into_inner(), caller).await)
    }

    async fn commit_container(
        &self,
        request: Request<v1::CommitContainerRequest>,
    ) -> Reply<v1::CommitContainerResponse> {
        let caller = caller_of(&request);
        reply(self.ops.commit_container(request.into_inner(), caller).await)
    }

    type ExportContainerStream = ResponseStream<v1::TarChunk>;

    async fn export_container(
        &self,
        request: Request<v1::ContainerRequest>,
    ) -> Reply<Self::ExportContainerStream> {
        reply_stream(self.ops.export_container(request.into_inner()).await)
    }

    type CopyFromContainerStream = ResponseStream<v1::CopyFromContainerResponse>;

    async fn copy_from_container(
        &self,
        request: Request<v1::CopyFromContainerRequest>,
    ) -> Reply<Self::CopyFromContainerStream> {
        let caller = caller_of(&request);
        reply_stream(self.ops.copy_from_container(request.into_inner(), caller).await)
    }

    async fn copy_to_container(
        &self,
        request: Request<Streaming<v1::CopyToContainerRequest>>,
    ) -> Reply<v1::ContainerResponse> {
        reply(self.ops.copy_to_container(input(request)).await)
    }

    async fn prune_containers(
        &self,
        request: Request<v1::PruneContainersRequest>,
    ) -> Reply<v1::PruneContainersResponse> {
        let caller = caller_of(&request);
        reply(Ok(self.ops.prune_containers(request.into_inner(), caller).await))
    }

    async fn disk_usage(
        &self,
        request: Request<v1::DiskUsageRequest>,
    ) -> Reply<v1::DiskUsageResponse> {
        reply(disk_usage(&self.ops, caller_of(&request)).await)
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::UserRole::{Admin, Deployer};
    use shoal_rpc::auth::User;

    use super::*;

    #[test]
    fn deployer_needs_a_reader_from_a_manager() {
        for (role, image, has_reader, expected) in [
            (Admin, "tool", false, true),
            (Deployer, "tool", true, true),
            (Deployer, "tool", false, false),
            (Deployer, "", false, true),
        ] {
            let mut call = Request::new(());
            let user = User::new(v1::Author::default(), role);
            call.extensions_mut().insert(Principal::ForwardedUser(user));
            let header = v1::ExecHeader {
                image: image.to_owned(),
                reader: has_reader.then(v1::ImageReader::default),
                ..v1::ExecHeader::default()
            };

            let request = v1::ExecStreamRequest { part: Some(ExecPart::Header(header)) };
            let is_accepted = DebugImageAccess::of(&call).check(request).is_ok();
            assert_eq!(is_accepted, expected, "{role:?} {image:?} {has_reader}");
        }
    }
}
