//! The `Stacks` service. Its plans and rollbacks are in [`super::stacks`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_core::deploy;
use shoal_core::rules::version::Feature;
use shoal_core::rules::{host_firewall, lookup};
use shoal_core::stack::history::{self, markers};
use shoal_core::store::{Stack, StackRevision, Store};
use shoal_proto::v1::stacks_server::Stacks;
use shoal_proto::v1::{
    AdmitStackRequest, AdmitStackResponse, ApplyImageUpdateRequest, ApplyImageUpdateResponse,
    ApproveStackRequest, ApproveStackResponse, CancelOperationRequest, CancelOperationResponse,
    CheckImageUpdatesRequest, CheckImageUpdatesResponse, CloneStackRequest, CloneStackResponse,
    ClusterVolume, GetDeployStateRequest, GetDeployStateResponse, GetStackRequest,
    GetStackResponse, GetStackRestoreRequest, GetStackRestoreResponse, GetStackRevisionRequest,
    GetStackRevisionResponse, ListClosedPortsRequest, ListClosedPortsResponse,
    ListImageUpdatesRequest, ListImageUpdatesResponse, ListOperationsRequest,
    ListOperationsResponse, ListStackRevisionsRequest, ListStackRevisionsResponse, NodeState,
    OpenStackRequest, OpenStackResponse, PlanShutdownRequest, PlanShutdownResponse,
    PlanStackRequest, PlanStackResponse, PromoteStackRequest, PromoteStackResponse,
    ReleaseReservationsRequest, ReleaseReservationsResponse, RemedyKind, RestoreStackRequest,
    RestoreStackResponse, RollbackStackRequest, RollbackStackResponse, StackNode, StackSource,
};
use shoal_proto::{NodeId, StatusExt as _};
use shoal_rpc::newer_client::client_protocol;
use tonic::{Request, Response, Status};

use super::Api;
use super::error::{deploy_status, not_found};

/// Number of revisions that are listed if the request sets no limit.
const DEFAULT_LIMIT: usize = 100;

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Stacks for Api {
    async fn get_stack(&self, request: Request<GetStackRequest>) -> Reply<GetStackResponse> {
        let store = self.store_for(&request).await?;
        let stack = lookup::stack(&store, &request.get_ref().stack).map_err(not_found)?;
        let services = store.stack_services(stack.id).map(|service| (&**service).into()).collect();
        Ok(Response::new(GetStackResponse { stack: Some(stack.wire_without_markers()), services }))
    }

    async fn list_stack_revisions(
        &self,
        request: Request<ListStackRevisionsRequest>,
    ) -> Reply<ListStackRevisionsResponse> {
        let store = self.store_for(&request).await?;
        let ListStackRevisionsRequest { stack, limit } = request.into_inner();
        let visible = self.scope(&store);
        let stacks: Vec<_> = match stack.as_str() {
            "" => store.stacks().filter(|stack| visible.has_stack(&stack.spec.name)).collect(),
            name => vec![lookup::stack(&store, name).map_err(not_found)?],
        };
        let named = stacks.first().filter(|_| !stack.is_empty());
        let markers = named.map(|named| markers::list(&store, named)).unwrap_or_default();

        let mut all = Vec::new();
        for stack in stacks {
            all.extend(store.stack_revisions(stack.id).map(|revision| (stack, revision)));
        }
        all.sort_by_key(|(_, revision)| Reverse((revision.meta.created_version, revision.id)));
        all.truncate(if limit == 0 { DEFAULT_LIMIT } else { limit as usize });
        let revisions =
            all.into_iter().map(|(stack, revision)| markers::summary(stack, revision)).collect();
        Ok(Response::new(ListStackRevisionsResponse { revisions, markers }))
    }

    async fn get_stack_revision(
        &self,
        request: Request<GetStackRevisionRequest>,
    ) -> Reply<GetStackRevisionResponse> {
        let store = self.store_for(&request).await?;
        let GetStackRevisionRequest { stack, revision, compare_to, reveal } = request.into_inner();
        let stack = lookup::stack(&store, &stack).map_err(not_found)?;
        let number = if revision == 0 { stack.revision } else { revision };
        let new = Arc::clone(find_revision(&store, stack, number)?);
        let old = match compare_to {
            0 => store.stack_revisions(stack.id).rfind(|old| old.id.number < number).cloned(),
            other => Some(Arc::clone(find_revision(&store, stack, other)?)),
        };

        let summary = markers::summary(stack, &new);
        let manual_changes = markers::saved_changes(stack, &new).into_iter().cloned().collect();
        let compared = shoal_spawn::blocking(move || GetStackRevisionResponse {
            revision: Some(summary),
            manual_changes,
            project: new.source.as_ref().and_then(StackSource::whole_project),
            changes: history::compare(old.as_deref(), &new, reveal),
            compared_to: old.map_or(0, |old| old.id.number),
        });
        compared
            .await
            .map(Response::new)
            .map_err(|_| Status::unavailable("the manager is shutting down"))
    }

    async fn plan_stack(&self, request: Request<PlanStackRequest>) -> Reply<PlanStackResponse> {
        self.handle_plan_stack(request.into_inner()).await.map(Response::new)
    }

    async fn admit_stack(&self, request: Request<AdmitStackRequest>) -> Reply<AdmitStackResponse> {
        self.handle_admit_stack(request.into_inner()).await.map(Response::new)
    }

    async fn plan_shutdown(
        &self,
        request: Request<PlanShutdownRequest>,
    ) -> Reply<PlanShutdownResponse> {
        self.handle_plan_shutdown(request.get_ref()).await.map(Response::new)
    }

    async fn rollback_stack(
        &self,
        request: Request<RollbackStackRequest>,
    ) -> Reply<RollbackStackResponse> {
        self.handle_rollback_stack(request.into_inner()).await.map(Response::new)
    }

    async fn restore_stack(
        &self,
        request: Request<RestoreStackRequest>,
    ) -> Reply<RestoreStackResponse> {
        let restore = Some(self.handle_restore_stack(request.into_inner()).await?);
        Ok(Response::new(RestoreStackResponse { restore }))
    }

    async fn get_stack_restore(
        &self,
        request: Request<GetStackRestoreRequest>,
    ) -> Reply<GetStackRestoreResponse> {
        let store = self.store().await?;
        let name = request.into_inner().stack;
        let found = store.latest_restore(&name).map(|record| {
            Response::new(GetStackRestoreResponse { restore: Some(record.status.clone()) })
        });
        found.ok_or_else(|| Status::not_found(format!("stack {name} has no recent restore")))
    }

    async fn get_deploy_state(
        &self,
        request: Request<GetDeployStateRequest>,
    ) -> Reply<GetDeployStateResponse> {
        // An older client would deploy the stack without some of its files.
        let file_delivery = Feature { name: "deploying a stack's project files", since: 11 };
        file_delivery.require_of_client(client_protocol(&request)).map_err(super::too_old)?;

        let store = self.store().await?;
        Ok(Response::new(deploy_state(&store, &request.get_ref().stack, self.shared.node)))
    }

    async fn approve_stack(
        &self,
        request: Request<ApproveStackRequest>,
    ) -> Reply<ApproveStackResponse> {
        let deployed = self.handle_approve_stack(request.get_ref()).await?;
        Ok(Response::new(ApproveStackResponse { deployed: Some(deployed) }))
    }

    async fn clone_stack(&self, request: Request<CloneStackRequest>) -> Reply<CloneStackResponse> {
        self.handle_clone_stack(request.into_inner()).await.map(Response::new)
    }

    async fn promote_stack(
        &self,
        request: Request<PromoteStackRequest>,
    ) -> Reply<PromoteStackResponse> {
        self.handle_promote_stack(&request.get_ref().stack).await.map(Response::new)
    }

    async fn list_closed_ports(
        &self,
        request: Request<ListClosedPortsRequest>,
    ) -> Reply<ListClosedPortsResponse> {
        let store = self.store_for(&request).await?;
        let mut services: Vec<_> = match request.get_ref().service.as_str() {
            "" => store.services().collect(),
            name => vec![lookup::service(&store, name).map_err(not_found)?],
        };
        if !request.get_ref().stack.is_empty() {
            let stack = lookup::stack(&store, &request.get_ref().stack).map_err(not_found)?;
            services.retain(|service| service.stack == Some(stack.id));
        }

        services.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        let ports =
            services.iter().flat_map(|service| host_firewall::closed_ports(&store, service));
        Ok(Response::new(ListClosedPortsResponse { ports: ports.collect() }))
    }

    async fn list_image_updates(
        &self,
        request: Request<ListImageUpdatesRequest>,
    ) -> Reply<ListImageUpdatesResponse> {
        let store = self.store_for(&request).await?;
        let updates = super::image_updates::list(&store, &request.get_ref().stack)?;
        Ok(Response::new(ListImageUpdatesResponse { updates }))
    }

    async fn check_image_updates(
        &self,
        request: Request<CheckImageUpdatesRequest>,
    ) -> Reply<CheckImageUpdatesResponse> {
        let updates = self.handle_check_images(&request.get_ref().stack).await?;
        Ok(Response::new(CheckImageUpdatesResponse { updates }))
    }

    async fn apply_image_update(
        &self,
        request: Request<ApplyImageUpdateRequest>,
    ) -> Reply<ApplyImageUpdateResponse> {
        let deployed = self.handle_apply_image(request.into_inner()).await?;
        Ok(Response::new(ApplyImageUpdateResponse { deployed }))
    }

    async fn list_operations(
        &self,
        request: Request<ListOperationsRequest>,
    ) -> Reply<ListOperationsResponse> {
        let operations = self.handle_list_operations(&request.get_ref().stack).await?;
        Ok(Response::new(ListOperationsResponse { operations }))
    }

    async fn cancel_operation(
        &self,
        request: Request<CancelOperationRequest>,
    ) -> Reply<CancelOperationResponse> {
        self.handle_cancel_operation(&request.get_ref().id).await.map(Response::new)
    }

    async fn open_stack(&self, request: Request<OpenStackRequest>) -> Reply<OpenStackResponse> {
        let name = &request.get_ref().stack;
        self.change(|store, context, changes| {
            let stack = lookup::stack(store, name).map_err(not_found)?;
            deploy::check_not_removing(stack).map_err(deploy_status)?;
            deploy::cutover::open(stack, context, changes);
            Ok(())
        })
        .await?;
        Ok(Response::new(OpenStackResponse {}))
    }

    async fn release_reservations(
        &self,
        request: Request<ReleaseReservationsRequest>,
    ) -> Reply<ReleaseReservationsResponse> {
        let ReleaseReservationsRequest { stack, names } = request.get_ref();
        self.change(|store, context, changes| {
            let stack = lookup::stack(store, stack).map_err(not_found)?;
            deploy::release_reservations(stack, names, context, changes).map_err(deploy_status)
        })
        .await?;
        Ok(Response::new(ReleaseReservationsResponse {}))
    }
}

pub(super) fn find_revision<'a>(
    store: &'a Store,
    stack: &Stack,
    number: u64,
) -> Result<&'a Arc<StackRevision>, Status> {
    store.stack_revisions(stack.id).find(|revision| revision.id.number == number).ok_or_else(|| {
        let name = &stack.spec.name;
        Status::not_found(format!(
            "stack {name} has no revision {number}; choose one from its history (\"ctl stack \
             history {name}\")"
        ))
        .with_action(RemedyKind::StackRevisions, name)
    })
}

fn deploy_state(store: &Store, name: &str, local_node: NodeId) -> GetDeployStateResponse {
    // Records outlive their stack, so they are matched by name.
    let prefix = format!("{name}_");
    let records = store.volumes().filter(|volume| {
        let is_stack_volume = volume.name.starts_with(&prefix)
            || volume.users.iter().any(|user| user.service.starts_with(&prefix));
        let is_local_path = volume.is_path() && volume.node == Some(local_node);
        is_stack_volume || is_local_path
    });
    // The response is not redacted, and another stack's operation can include its dump command.
    let volumes = records
        .map(|volume| ClusterVolume { operation: None, ..volume.without_secret() })
        .collect();

    let cluster_protocol = shoal_core::rules::version::cluster_protocol(store);
    // The agents of the previous release read this during a rolling upgrade.
    let supports_file_images = true;
    let Some(stack) = store.stack_by_name(name) else {
        return GetDeployStateResponse {
            volumes,
            cluster_protocol,
            supports_file_images,
            ..GetDeployStateResponse::default()
        };
    };

    let source = store.stack_revisions(stack.id).next_back().and_then(|last| last.source.clone());
    GetDeployStateResponse {
        revision: stack.revision,
        cluster_protocol,
        supports_file_images,
        source_id: stack.spec.source.clone(),
        source: source.map(StackSource::without_contents),
        services: store.stack_services(stack.id).map(|service| (*service.spec).clone()).collect(),
        volumes,
        nodes: stack_nodes(store, stack),
        expired_volumes: shoal_core::stack::history::expired_volumes(store, stack),
    }
}

fn stack_nodes(store: &Store, stack: &Stack) -> Vec<StackNode> {
    let mut by_node: BTreeMap<NodeId, BTreeSet<&String>> = BTreeMap::new();
    for service in store.stack_services(stack.id) {
        for node in store.service_tasks(service.id).filter_map(|task| task.node) {
            by_node.entry(node).or_default().insert(&service.spec.name);
        }
    }
    let nodes = by_node.into_iter().filter_map(|(id, services)| {
        let node = store.node(id).filter(|node| node.status.state() == NodeState::Ready)?;
        let services = services.into_iter().cloned().collect();
        Some(StackNode { id: id.to_string(), name: node.spec.name.clone(), services })
    });
    nodes.collect()
}
