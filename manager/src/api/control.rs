//! gRPC handlers of the control API. Anything beyond a simple read is implemented in the sibling
//! modules.

use std::pin::Pin;
use std::sync::Arc;

use shoal_core::backup::start_backup;
use shoal_core::image::registry;
use shoal_core::orchestrator::counts;
use shoal_core::rules::lookup;
use shoal_core::secrets_configs::PayloadUpdate;
use shoal_core::{network, view, volume_operation};
use shoal_proto::v1;
use shoal_proto::v1::control_server::Control;
use shoal_proto::v1::{
    BackUpVolumeRequest, BackupPart, BackupRequest, BackupSource, CreateNetworkRequest,
    CreateNetworkResponse, CreatePayloadRequest, CreatePayloadResponse, CreateServiceRequest,
    CreateServiceResponse, DeployStackRequest, DeployStackResponse, GetClusterRequest,
    GetClusterResponse, GetInfoRequest, GetInfoResponse, GetJoinTokenRequest, GetJoinTokenResponse,
    GetNetworkRequest, GetNetworkResponse, GetNodeRequest, GetNodeResponse, GetServiceRequest,
    GetServiceResponse, GetUnlockKeyRequest, GetUnlockKeyResponse, HistoryEntry,
    ListNetworksRequest, ListNetworksResponse, ListNodesRequest, ListNodesResponse,
    ListPayloadsRequest, ListPayloadsResponse, ListServicesRequest, ListServicesResponse,
    ListStacksRequest, ListStacksResponse, ListTasksRequest, ListTasksResponse, LogEntry,
    LogsRequest, MoveVolumeRequest, PruneNetworksRequest, PruneNetworksResponse,
    PruneRegistryRequest, PruneRegistryResponse, RemoveNetworkRequest, RemoveNetworkResponse,
    RemoveNodeRequest, RemoveNodeResponse, RemovePayloadRequest, RemovePayloadResponse,
    RemoveServiceRequest, RemoveServiceResponse, RemoveStackRequest, RemoveStackResponse,
    RestoreVolumeRequest, RollbackServiceRequest, RollbackServiceResponse, RolloutStatus,
    RotateCaRequest, RotateCaResponse, RotateNetworkKeysRequest, RotateNetworkKeysResponse,
    ScaleServiceRequest, ScaleServiceResponse, StartVolumeImportRequest, UpdateClusterRequest,
    UpdateClusterResponse, UpdateNodeRequest, UpdateNodeResponse, UpdatePayloadRequest,
    UpdatePayloadResponse, UpdateServiceRequest, UpdateServiceResponse, VolumeOperationRequest,
    VolumeOperationStatus, VolumeSnapshots, WatchHistoryRequest, WatchRequest, WatchRolloutRequest,
};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use super::error::{missing_field, not_found};
use super::paging::Page;
use super::run_state::Selection;
use super::secrets_configs::registry_kind;
use super::{
    Api, allows_stale, cluster, events, lists, logs, networks, nodes, rollout, secrets_configs,
    volume_operations, watch,
};

#[tonic::async_trait]
impl Control for Api {
    async fn get_info(
        &self,
        request: Request<GetInfoRequest>,
    ) -> Result<Response<GetInfoResponse>, Status> {
        let store = self.store_for(&request).await?;
        Ok(Response::new(self.shared.describe(&store)))
    }

    async fn list_nodes(
        &self,
        request: Request<ListNodesRequest>,
    ) -> Result<Response<ListNodesResponse>, Status> {
        let store = self.store_for(&request).await?;
        lists::nodes(&store, &self.shared.raft.group(), request.get_ref()).map(Response::new)
    }

    async fn get_node(
        &self,
        request: Request<GetNodeRequest>,
    ) -> Result<Response<GetNodeResponse>, Status> {
        let store = self.store_for(&request).await?;
        let node = lookup::node(&store, &request.into_inner().node).map_err(not_found)?;
        Ok(Response::new(GetNodeResponse {
            node: Some(view::node(&store, &self.shared.raft.group(), node)),
        }))
    }

    async fn update_node(
        &self,
        request: Request<UpdateNodeRequest>,
    ) -> Result<Response<UpdateNodeResponse>, Status> {
        self.handle_update_node(request.into_inner()).await
    }

    async fn remove_node(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
        self.handle_remove_node(request.into_inner()).await
    }

    async fn get_node_impact(
        &self,
        request: Request<v1::GetNodeImpactRequest>,
    ) -> Result<Response<v1::NodeImpact>, Status> {
        let store = self.store_for(&request).await?;
        let node = lookup::node(&store, &request.into_inner().node).map_err(not_found)?;
        Ok(Response::new(shoal_core::node::node_impact(&store, node)))
    }

    async fn reclaim_node(
        &self,
        request: Request<v1::ReclaimNodeRequest>,
    ) -> Result<Response<v1::ReclaimNodeResponse>, Status> {
        self.handle_reclaim_node(request.into_inner()).await.map(Response::new)
    }

    async fn list_cluster_volumes(
        &self,
        request: Request<v1::ListClusterVolumesRequest>,
    ) -> Result<Response<v1::ListClusterVolumesResponse>, Status> {
        let store = self.store_for(&request).await?;
        lists::volumes(&store, self.scope(&store), request.get_ref()).map(Response::new)
    }

    async fn back_up_volume(
        &self,
        request: Request<BackUpVolumeRequest>,
    ) -> Result<Response<VolumeOperationStatus>, Status> {
        let request = request.into_inner();
        self.change_operation(|store, context, changes| {
            start_backup(store, &request, context, changes)
        })
        .await
    }

    async fn list_volume_snapshots(
        &self,
        request: Request<BackupSource>,
    ) -> Result<Response<VolumeSnapshots>, Status> {
        self.volume_snapshots(request.get_ref()).await.map(Response::new)
    }

    async fn forget_snapshots(
        &self,
        request: Request<v1::ForgetSnapshotsRequest>,
    ) -> Result<Response<v1::DeleteSnapshotsResponse>, Status> {
        self.handle_forget_snapshots(request.into_inner()).await.map(Response::new)
    }

    async fn list_backup_checks(
        &self,
        _: Request<v1::ListBackupChecksRequest>,
    ) -> Result<Response<v1::ListBackupChecksResponse>, Status> {
        self.handle_list_backup_checks().await.map(Response::new)
    }

    async fn check_backups(
        &self,
        request: Request<v1::CheckBackupsRequest>,
    ) -> Result<Response<v1::CheckRepositoryResponse>, Status> {
        self.handle_check_backups(request.into_inner()).await.map(Response::new)
    }

    async fn restore_volume(
        &self,
        request: Request<RestoreVolumeRequest>,
    ) -> Result<Response<VolumeOperationStatus>, Status> {
        self.handle_restore_volume(request.into_inner()).await.map(Response::new)
    }

    async fn adopt_volume(
        &self,
        request: Request<v1::AdoptVolumeRequest>,
    ) -> Result<Response<v1::ClusterVolume>, Status> {
        self.handle_adopt_volume(request.into_inner()).await.map(Response::new)
    }

    async fn verify_volume(
        &self,
        request: Request<v1::VerifyVolumeRequest>,
    ) -> Result<Response<v1::ClusterVolume>, Status> {
        self.handle_verify_volume(request.into_inner()).await.map(Response::new)
    }

    async fn reset_volume(
        &self,
        request: Request<v1::ClusterVolumeRequest>,
    ) -> Result<Response<v1::ClusterVolume>, Status> {
        self.handle_reset_volume(&request.into_inner().volume).await.map(Response::new)
    }

    async fn remove_cluster_volume(
        &self,
        request: Request<v1::ClusterVolumeRequest>,
    ) -> Result<Response<v1::ClusterVolume>, Status> {
        self.handle_remove_volume(&request.into_inner().volume).await.map(Response::new)
    }

    async fn get_join_token(
        &self,
        request: Request<GetJoinTokenRequest>,
    ) -> Result<Response<GetJoinTokenResponse>, Status> {
        let request = request.into_inner();
        let (role, author) = (request.role(), self.author());
        let token = self.shared.join.token(role, request.rotate, author).await?;
        let mut addresses = nodes::manager_addresses(&self.shared.raft.store());
        if addresses.is_empty() {
            addresses.push(self.shared.address.borrow().clone());
        }
        Ok(Response::new(GetJoinTokenResponse { token: token.to_string(), addresses }))
    }

    async fn deploy_stack(
        &self,
        request: Request<DeployStackRequest>,
    ) -> Result<Response<DeployStackResponse>, Status> {
        self.deploy(request.into_inner()).await.map(Response::new)
    }

    async fn list_stacks(
        &self,
        request: Request<ListStacksRequest>,
    ) -> Result<Response<ListStacksResponse>, Status> {
        let store = self.store_for(&request).await?;
        lists::stacks(&store, self.scope(&store), request.get_ref()).map(Response::new)
    }

    async fn remove_stack(
        &self,
        request: Request<RemoveStackRequest>,
    ) -> Result<Response<RemoveStackResponse>, Status> {
        self.handle_remove_stack(request.into_inner()).await.map(Response::new)
    }

    async fn list_services(
        &self,
        request: Request<ListServicesRequest>,
    ) -> Result<Response<ListServicesResponse>, Status> {
        let store = self.store_for(&request).await?;
        lists::services(&store, self.scope(&store), request.get_ref()).map(Response::new)
    }

    async fn get_service(
        &self,
        request: Request<GetServiceRequest>,
    ) -> Result<Response<GetServiceResponse>, Status> {
        let store = self.store_for(&request).await?;
        let service = lookup::service(&store, &request.into_inner().service).map_err(not_found)?;
        Ok(Response::new(GetServiceResponse {
            service: Some(view::service(&store, service)),
            counts: Some(counts(&store, service)),
        }))
    }

    async fn create_service(
        &self,
        request: Request<CreateServiceRequest>,
    ) -> Result<Response<CreateServiceResponse>, Status> {
        self.handle_create_service(request.into_inner()).await.map(Response::new)
    }

    async fn update_service(
        &self,
        request: Request<UpdateServiceRequest>,
    ) -> Result<Response<UpdateServiceResponse>, Status> {
        self.handle_update_service(request).await.map(Response::new)
    }

    async fn rollback_service(
        &self,
        request: Request<RollbackServiceRequest>,
    ) -> Result<Response<RollbackServiceResponse>, Status> {
        self.handle_rollback_service(request.into_inner()).await.map(Response::new)
    }

    async fn create_payload(
        &self,
        request: Request<CreatePayloadRequest>,
    ) -> Result<Response<CreatePayloadResponse>, Status> {
        let CreatePayloadRequest { spec, data } = request.into_inner();
        let spec = spec.ok_or_else(|| missing_field("spec"))?;
        // Rejects secrets and configs, which have their own services.
        registry_kind(spec.kind())?;
        let id = self.handle_create_payload(&spec, &data).await?;
        Ok(Response::new(CreatePayloadResponse { id }))
    }

    async fn update_payload(
        &self,
        request: Request<UpdatePayloadRequest>,
    ) -> Result<Response<UpdatePayloadResponse>, Status> {
        let kind = registry_kind(request.get_ref().kind())?;
        let UpdatePayloadRequest { payload, data, add_labels, remove_labels, .. } =
            request.into_inner();
        let update = PayloadUpdate { data, add_labels, remove_labels };
        let (id, _) = self.handle_update_payload(kind, &payload, &update).await?;
        Ok(Response::new(UpdatePayloadResponse { id }))
    }

    async fn list_payloads(
        &self,
        request: Request<ListPayloadsRequest>,
    ) -> Result<Response<ListPayloadsResponse>, Status> {
        let kind = registry_kind(request.get_ref().kind())?;
        let store = self.store_for(&request).await?;
        let request = request.into_inner();
        let page = Page::parse(request.page_size, &request.page_token)?;
        let (payloads, next_page_token) = secrets_configs::list(
            &store,
            self.scope(&store),
            kind,
            &request.name_prefix,
            &request.labels,
            &page,
        );
        Ok(Response::new(ListPayloadsResponse { payloads, next_page_token }))
    }

    async fn remove_payload(
        &self,
        request: Request<RemovePayloadRequest>,
    ) -> Result<Response<RemovePayloadResponse>, Status> {
        let kind = registry_kind(request.get_ref().kind())?;
        let name = self.handle_remove_payload(kind, &request.get_ref().payload).await?;
        Ok(Response::new(RemovePayloadResponse { name }))
    }

    async fn scale_service(
        &self,
        request: Request<ScaleServiceRequest>,
    ) -> Result<Response<ScaleServiceResponse>, Status> {
        self.scale(request.into_inner()).await.map(Response::new)
    }

    async fn set_service_run_state(
        &self,
        request: Request<v1::SetServiceRunStateRequest>,
    ) -> Result<Response<v1::SetRunStateResponse>, Status> {
        let v1::SetServiceRunStateRequest { services, state } = request.into_inner();
        self.set_run_state(Selection::Services(services), state).await
    }

    async fn set_stack_run_state(
        &self,
        request: Request<v1::SetStackRunStateRequest>,
    ) -> Result<Response<v1::SetRunStateResponse>, Status> {
        let v1::SetStackRunStateRequest { stack, state } = request.into_inner();
        self.set_run_state(Selection::Stack(stack), state).await
    }

    async fn remove_service(
        &self,
        request: Request<RemoveServiceRequest>,
    ) -> Result<Response<RemoveServiceResponse>, Status> {
        self.handle_remove_service(request.into_inner()).await.map(Response::new)
    }

    async fn list_tasks(
        &self,
        request: Request<ListTasksRequest>,
    ) -> Result<Response<ListTasksResponse>, Status> {
        let store = self.store_for(&request).await?;
        lists::tasks(&store, self.scope(&store), request.get_ref()).map(Response::new)
    }

    async fn list_networks(
        &self,
        request: Request<ListNetworksRequest>,
    ) -> Result<Response<ListNetworksResponse>, Status> {
        let store = self.store_for(&request).await?;
        lists::networks(&store, self.scope(&store), request.get_ref()).map(Response::new)
    }

    async fn get_network(
        &self,
        request: Request<GetNetworkRequest>,
    ) -> Result<Response<GetNetworkResponse>, Status> {
        let store = self.store_for(&request).await?;
        networks::get(&store, &request.into_inner().network).map(Response::new)
    }

    async fn create_network(
        &self,
        request: Request<CreateNetworkRequest>,
    ) -> Result<Response<CreateNetworkResponse>, Status> {
        self.handle_create_network(request.into_inner()).await.map(Response::new)
    }

    async fn remove_network(
        &self,
        request: Request<RemoveNetworkRequest>,
    ) -> Result<Response<RemoveNetworkResponse>, Status> {
        self.handle_remove_network(request.into_inner()).await.map(Response::new)
    }

    async fn prune_registry(
        &self,
        _request: Request<PruneRegistryRequest>,
    ) -> Result<Response<PruneRegistryResponse>, Status> {
        let pruned = self.change(|store, _, changes| Ok(registry::prune(store, changes))).await;
        pruned.map(|(manifests, _)| Response::new(PruneRegistryResponse { manifests }))
    }

    async fn prune_networks(
        &self,
        request: Request<PruneNetworksRequest>,
    ) -> Result<Response<PruneNetworksResponse>, Status> {
        let request = request.into_inner();
        let pruned =
            self.change(|store, _, changes| Ok(network::prune(store, &request, changes))).await;
        pruned.map(|(names, _)| Response::new(PruneNetworksResponse { names }))
    }

    type WatchStream = watch::Responses;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.handle_watch(request).await.map(Response::new)
    }

    type WatchRolloutStream = Pin<Box<dyn Stream<Item = Result<RolloutStatus, Status>> + Send>>;

    async fn watch_rollout(
        &self,
        request: Request<WatchRolloutRequest>,
    ) -> Result<Response<Self::WatchRolloutStream>, Status> {
        // Catch up with the leader, because the stream reads the local store.
        self.store_for(&request).await?;
        rollout::stream(self.shared.raft.clone(), request.into_inner()).map(Response::new)
    }

    type WatchHistoryStream = Pin<Box<dyn Stream<Item = Result<HistoryEntry, Status>> + Send>>;

    async fn watch_history(
        &self,
        request: Request<WatchHistoryRequest>,
    ) -> Result<Response<Self::WatchHistoryStream>, Status> {
        // Catch up with the leader, because the stream reads the local store.
        self.store_for(&request).await?;
        let raft = self.shared.raft.clone();
        let allows_stale = allows_stale(&request)?;
        Ok(Response::new(events::stream(raft, request.into_inner(), allows_stale)))
    }

    type LogsStream = Pin<Box<dyn Stream<Item = Result<LogEntry, Status>> + Send>>;

    async fn logs(
        &self,
        request: Request<LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let store = self.store().await?;
        let request = request.into_inner();
        let selection = logs::Selection::parse(&store, &request).map_err(not_found)?;
        let options = request.options.unwrap_or_default();
        logs::check_options(&store, &selection, &options)?;
        let raft = self.shared.raft.clone();
        let broker = Arc::clone(&self.shared.broker);
        Ok(Response::new(logs::stream(raft, broker, selection, options)))
    }

    async fn get_cluster(
        &self,
        request: Request<GetClusterRequest>,
    ) -> Result<Response<GetClusterResponse>, Status> {
        let store = self.store_for(&request).await?;
        cluster::describe(&store).map(Response::new)
    }

    async fn update_cluster(
        &self,
        request: Request<UpdateClusterRequest>,
    ) -> Result<Response<UpdateClusterResponse>, Status> {
        self.change_settings(request.into_inner()).await.map(Response::new)
    }

    async fn get_unlock_key(
        &self,
        request: Request<GetUnlockKeyRequest>,
    ) -> Result<Response<GetUnlockKeyResponse>, Status> {
        self.unlock_key(request.into_inner().rotate).await.map(Response::new)
    }

    async fn rotate_ca(
        &self,
        request: Request<RotateCaRequest>,
    ) -> Result<Response<RotateCaResponse>, Status> {
        self.begin_rotation(request.into_inner()).await.map(Response::new)
    }

    async fn rotate_network_keys(
        &self,
        _request: Request<RotateNetworkKeysRequest>,
    ) -> Result<Response<RotateNetworkKeysResponse>, Status> {
        self.begin_key_rotation().await.map(Response::new)
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<BackupPart, Status>> + Send>>;

    async fn backup(
        &self,
        _request: Request<BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let store = self.store().await?;
        cluster::backup(&store).map(Response::new)
    }

    async fn move_volume(
        &self,
        request: Request<MoveVolumeRequest>,
    ) -> Result<Response<VolumeOperationStatus>, Status> {
        self.change_operation(|store, context, changes| {
            volume_operation::start_move(store, request.get_ref(), context, changes)
        })
        .await
    }

    async fn start_volume_import(
        &self,
        request: Request<StartVolumeImportRequest>,
    ) -> Result<Response<VolumeOperationStatus>, Status> {
        self.change_operation(|store, context, changes| {
            volume_operation::start_import(store, request.get_ref(), context, changes)
        })
        .await
    }

    async fn get_volume_operation(
        &self,
        request: Request<VolumeOperationRequest>,
    ) -> Result<Response<VolumeOperationStatus>, Status> {
        volume_operations::describe(
            &self.store_for(&request).await?,
            &request.get_ref().operation_id,
        )
    }

    async fn cancel_volume_operation(
        &self,
        request: Request<VolumeOperationRequest>,
    ) -> Result<Response<VolumeOperationStatus>, Status> {
        let id = request.into_inner().operation_id;
        let reason = self.cancellation();
        self.change_operation(|store, context, changes| {
            volume_operation::cancel(store, &id, &reason, context, changes).map(|()| id.clone())
        })
        .await
    }
}
