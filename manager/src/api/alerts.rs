//! The `Alerts` service: cluster health and notifiers.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_core::alert::notifier::{self, NotifierError};
use shoal_core::alert::outbox::Batch;
use shoal_core::lookup::LookupError;
use shoal_core::store::{Alert, Node, Notifier, Object, Store};
use shoal_proto::StatusExt;
use shoal_proto::v1::alerts_server::Alerts;
use shoal_proto::v1::{
    self, AlertCondition, CreateNotifierRequest, CreateNotifierResponse, ErrorReason,
    GetClusterStatusRequest, GetClusterStatusResponse, HealthCount, ListNotifiersRequest,
    ListNotifiersResponse, NotifierKind, RemoveNotifierRequest, RemoveNotifierResponse,
    TestNotifierRequest, TestNotifierResponse,
};
use tonic::{Request, Response, Status};

use super::error::not_found;
use super::{Api, nodes};
use crate::alerts::{quorum, unreachable_managers, webhook};

#[tonic::async_trait]
impl Alerts for Api {
    async fn get_cluster_status(
        &self,
        request: Request<GetClusterStatusRequest>,
    ) -> Result<Response<GetClusterStatusResponse>, Status> {
        let raft = &self.shared.raft;
        let store = match self.store_for(&request).await {
            Ok(store) => store,
            Err(_) if raft.status().leader == 0 => raft.store(),
            Err(status) => return Err(status),
        };
        let leader = nodes::leader(&store, raft).and_then(|id| store.node(id));
        let Some(leader) = leader else {
            let lost = quorum::alert(raft, SystemTime::now());
            let lost = lost.ok_or_else(|| crate::linearizable_read::no_leader(raft))?;
            let mut status = status(&store, &unreachable_managers(raft));
            // This request does not know when the outage began.
            status.alerts.insert(0, v1::Alert { meta: None, ..(&lost).into() });
            return Ok(Response::new(status));
        };
        // Followers do not connect to each other, so use what the leader has recorded.
        let unreachable =
            store.alerts().filter(|alert| alert.condition == AlertCondition::ManagerUnreachable);
        let raft_id = |alert: &Arc<Alert>| store.node(alert.subject.id.parse().ok()?)?.raft_id;
        let unreachable = unreachable.filter_map(raft_id).map(u64::from).collect();
        let leader = leader.spec.name.clone();
        Ok(Response::new(GetClusterStatusResponse { leader, ..status(&store, &unreachable) }))
    }

    async fn create_notifier(
        &self,
        request: Request<CreateNotifierRequest>,
    ) -> Result<Response<CreateNotifierResponse>, Status> {
        let CreateNotifierRequest { name, kind, url, include_output } = request.into_inner();
        let url = webhook::parse_url(&url);
        let url = url.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let kind = match NotifierKind::try_from(kind) {
            Ok(NotifierKind::Unspecified) => webhook::detect_kind(&url),
            Ok(kind) => kind,
            Err(_) => return Err(Status::invalid_argument(format!("unknown kind {kind}"))),
        };
        let (created, _) = self
            .change(|store, context, changes| {
                notifier::create(store, &name, kind, url.as_str(), include_output, context, changes)
                    .map_err(to_status)
            })
            .await?;
        Ok(Response::new(CreateNotifierResponse { notifier: Some(to_api(&created)) }))
    }

    async fn list_notifiers(
        &self,
        request: Request<ListNotifiersRequest>,
    ) -> Result<Response<ListNotifiersResponse>, Status> {
        let store = self.store_for(&request).await?;
        let mut notifiers: Vec<_> = store.notifiers().map(|notifier| to_api(notifier)).collect();
        notifiers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Response::new(ListNotifiersResponse { notifiers }))
    }

    async fn remove_notifier(
        &self,
        request: Request<RemoveNotifierRequest>,
    ) -> Result<Response<RemoveNotifierResponse>, Status> {
        self.change(|store, _, changes| {
            changes.delete(&Object::Notifier(find(store, &request.get_ref().name)?));
            Ok(())
        })
        .await?;
        Ok(Response::new(RemoveNotifierResponse {}))
    }

    async fn test_notifier(
        &self,
        request: Request<TestNotifierRequest>,
    ) -> Result<Response<TestNotifierResponse>, Status> {
        let name = request.into_inner().name;
        let notifier = find(&self.store().await?, &name)?;
        let sent = webhook::send(&self.shared.raft, &notifier, &Batch::default()).await;
        sent.map_err(|error| Status::failed_precondition(format!("notifier {name}: {error}")))?;
        Ok(Response::new(TestNotifierResponse {}))
    }
}

/// Summarizes the store, given the Raft IDs of the unreachable managers.
fn status(store: &Store, unreachable: &BTreeSet<u64>) -> GetClusterStatusResponse {
    let mut alerts: Vec<&Alert> = store.alerts().map(Arc::as_ref).collect();
    alerts.sort_by_key(|alert| (Reverse(alert.severity), alert.meta.created_version));
    let is_ready = |node: &Arc<Node>| node.is_connected();
    let is_reachable =
        |node: &Arc<Node>| Some(!unreachable.contains(&node.raft_id?.get()) && is_ready(node));
    let started = store.services().map(Arc::as_ref).filter(|one| !one.is_stopped());
    let is_healthy = shoal_core::view::service_health(store);
    GetClusterStatusResponse {
        leader: String::new(),
        versions: Some(shoal_core::upgrade::versions(store)),
        nodes: Some(count(store.nodes().map(is_ready))),
        managers: Some(count(store.nodes().filter_map(is_reachable))),
        services: Some(count(started.map(is_healthy))),
        stopped_services: store.services().map(|service| u32::from(service.is_stopped())).sum(),
        notes: shoal_core::orchestrator::single_node_notes(store),
        notifiers: Some(count(store.notifiers().map(|notifier| notifier.outbox.error.is_empty()))),
        alerts: alerts.into_iter().map(v1::Alert::from).collect(),
    }
}

fn count(objects: impl Iterator<Item = bool>) -> HealthCount {
    objects.fold(HealthCount::default(), |count, is_healthy| HealthCount {
        healthy: count.healthy + u32::from(is_healthy),
        total: count.total + 1,
    })
}

fn find(store: &Store, name: &str) -> Result<Arc<Notifier>, Status> {
    let missing = || not_found(LookupError::Missing { kind: "notifier", name: name.to_owned() });
    store.notifier_by_name(name).cloned().ok_or_else(missing)
}

fn to_api(notifier: &Notifier) -> v1::Notifier {
    let origin = webhook::parse_url(&notifier.url).map(|url| url.origin().ascii_serialization());
    v1::Notifier {
        name: notifier.name.clone(),
        kind: notifier.kind.into(),
        origin: origin.unwrap_or_default(),
        pending: u32::try_from(notifier.outbox.pending.len()).unwrap_or(u32::MAX),
        delivered_at: notifier.outbox.delivered_at,
        error: notifier.outbox.error.clone(),
        include_output: notifier.include_output,
    }
}

fn to_status(error: NotifierError) -> Status {
    let message = error.to_string();
    match error {
        NotifierError::Name => Status::invalid_argument(message),
        NotifierError::TooMany | NotifierError::OutdatedManagers => {
            Status::failed_precondition(message)
        }
        NotifierError::Exists(name) => {
            Status::already_exists(message).with_object(ErrorReason::NameInUse, "notifier", &name)
        }
    }
}
