//! The `Alerts` service: cluster health, notifiers, silences and the archive.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use reqwest::Url;
use shoal_core::access::StackScope;
use shoal_core::alert::notifier::{self, NotifierError};
use shoal_core::alert::outbox::{self, Batch};
use shoal_core::alert::{archive, silence};
use shoal_core::orchestrator::manual_stop::is_stopped_by_operator;
use shoal_core::rules::lookup::{self, LookupError};
use shoal_core::store::{Alert, Node, Notifier, Object, Store};
use shoal_core::view::ServiceHealth;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::alerts_server::Alerts;
use shoal_proto::v1::{
    self, AlertCondition, CreateNotifierRequest, CreateNotifierResponse, ErrorReason,
    GetClusterStatusRequest, GetClusterStatusResponse, HealthCount, ListNotifiersRequest,
    ListNotifiersResponse, NotifierKind, RemoveNotifierRequest, RemoveNotifierResponse,
    TestNotifierRequest, TestNotifierResponse,
};
use shoal_proto::{Advice, StatusExt};
use tonic::{Request, Response, Status};

use super::cluster::cluster;
use super::error::not_found;
use super::{Api, nodes};
use crate::alerts::{email, quorum, send, unreachable_managers, webhook};

#[tonic::async_trait]
impl Alerts for Api {
    async fn get_cluster_status(
        &self,
        request: Request<GetClusterStatusRequest>,
    ) -> Result<Response<GetClusterStatusResponse>, Status> {
        let raft = &self.shared.raft;
        let store = match self.store_for(&request).await {
            Ok(store) => store,
            // Without a leader, use the local state to report the lost quorum.
            Err(_) if raft.status().leader == 0 => raft.store(),
            Err(status) => return Err(status),
        };
        let leader = nodes::leader(&store, raft).and_then(|id| store.node(id));
        let Some(leader) = leader else {
            let lost = quorum::alert(raft, SystemTime::now());
            let lost = lost.ok_or_else(|| crate::linearizable_read::no_leader(raft))?;
            let mut status = status(&store, self.scope(&store), &unreachable_managers(raft));
            // This request does not know when the outage began.
            status.alerts.insert(0, v1::Alert { meta: None, ..lost.view() });
            return Ok(Response::new(status));
        };

        // Followers do not connect to each other, so use what the leader has recorded.
        let unreachable =
            store.alerts().filter(|alert| alert.condition == AlertCondition::ManagerUnreachable);
        let raft_id = |alert: &Arc<Alert>| store.node(alert.subject.id.parse().ok()?)?.raft_id;
        let unreachable = unreachable.filter_map(raft_id).map(u64::from).collect();
        let leader = leader.spec.name.clone();
        let status = status(&store, self.scope(&store), &unreachable);
        Ok(Response::new(GetClusterStatusResponse { leader, ..status }))
    }

    async fn create_notifier(
        &self,
        request: Request<CreateNotifierRequest>,
    ) -> Result<Response<CreateNotifierResponse>, Status> {
        let mut request = request.into_inner();
        let options = request.options.clone().unwrap_or_default();
        let kind = match NotifierKind::try_from(request.kind) {
            Ok(NotifierKind::Unspecified) => Url::parse(&request.url)
                .map_or(NotifierKind::Webhook, |url| webhook::detect_kind(&url)),
            Ok(kind) => kind,
            Err(_) => return Err(invalid(format!("unknown kind {}", request.kind))),
        };
        request.set_kind(kind);

        match kind {
            NotifierKind::Email => email::check(&request.url, &options).map_err(invalid)?,
            _ => request.url = webhook::parse_url(&request.url).map_err(invalid)?.into(),
        }

        let (created, store) = self
            .change(|store, context, changes| {
                notifier::create(store, &request, context, changes).map_err(to_status)
            })
            .await?;
        let mut unknown_stacks = options.stacks;
        unknown_stacks.retain(|stack| store.stack_by_name(stack).is_none());
        Ok(Response::new(CreateNotifierResponse {
            notifier: Some(to_api(&created)),
            unknown_stacks,
        }))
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
        let sent = send(&self.shared.raft, &notifier, &Batch::default()).await;
        let sent = sent.map_err(|error| error.to_string());

        let recorded = self.change(|store, context, changes| {
            outbox::record_test(store, notifier.id, sent.as_ref().err(), context, changes);
            Ok(())
        });
        let recorded = recorded.await;
        sent.map_err(|error| Status::failed_precondition(format!("notifier {name}: {error}")))?;
        recorded?;
        Ok(Response::new(TestNotifierResponse {}))
    }

    async fn create_silence(
        &self,
        request: Request<v1::CreateSilenceRequest>,
    ) -> Result<Response<v1::CreateSilenceResponse>, Status> {
        let author = self.author().map(|author| author.user.clone()).unwrap_or_default();
        let (silence, _) = self
            .change(|store, context, changes| {
                let mut cluster = cluster(store)?.clone();
                let silence =
                    silence::create(store, &mut cluster.state, request.get_ref(), &author, context)
                        .map_err(to_status)?;
                changes.update(context, cluster);
                Ok(silence)
            })
            .await?;
        Ok(Response::new(v1::CreateSilenceResponse { silence: Some(silence) }))
    }

    async fn remove_silence(
        &self,
        request: Request<v1::RemoveSilenceRequest>,
    ) -> Result<Response<v1::RemoveSilenceResponse>, Status> {
        let id = request.into_inner().id;
        self.change_cluster(|_, state| {
            let index = state.silences.iter().position(|silence| silence.id == id);
            let missing = || not_found(LookupError::Missing { kind: "silence", name: id.clone() });
            Ok(state.silences.remove(index.ok_or_else(missing)?))
        })
        .await?;
        Ok(Response::new(v1::RemoveSilenceResponse {}))
    }

    async fn list_alerts(
        &self,
        request: Request<v1::ListAlertsRequest>,
    ) -> Result<Response<v1::ListAlertsResponse>, Status> {
        let store = self.store_for(&request).await?;
        let filter = request.into_inner().filter.unwrap_or_default();
        let visible = self.scope(&store);
        Ok(Response::new(archive::alerts(&store, &filter, &|stack| visible.has_stack(stack))))
    }

    async fn list_job_runs(
        &self,
        request: Request<v1::ListJobRunsRequest>,
    ) -> Result<Response<v1::ListJobRunsResponse>, Status> {
        let store = self.store_for(&request).await?;
        let request = request.into_inner();
        let mut filter = request.filter.unwrap_or_default();
        // A removed job is known only by its runs.
        let has_runs = store.job_runs().any(|record| {
            [&record.run.service_name, &record.run.service_id].contains(&&filter.name)
        });
        if !filter.name.is_empty() && !has_runs {
            filter.name = lookup::service(&store, &filter.name).map_err(not_found)?.id.to_string();
        }

        let visible = self.scope(&store);
        let is_visible = |stack: &str| visible.has_stack(stack);
        Ok(Response::new(archive::job_runs(&store, &filter, request.failed, &is_visible)))
    }
}

fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Validates and normalizes the dashboard's URL, which may be empty.
pub(super) fn dashboard_url(text: &str) -> Result<String, Status> {
    const MAX_LEN: usize = 200;
    let is_base =
        |url: &Url| url.as_str().len() <= MAX_LEN && !url.as_str().contains(['@', '?', '#']);
    match webhook::parse_url(text).ok().filter(is_base) {
        Some(url) => Ok(url.as_str().trim_end_matches('/').to_owned()),
        None if text.is_empty() => Ok(String::new()),
        None => {
            Err(invalid("invalid dashboard URL: expected https://HOST[:PORT], without a query"))
        }
    }
}

/// Summarizes the store, given the Raft IDs of the unreachable managers.
fn status(
    store: &Store,
    visible: StackScope<'_>,
    unreachable: &BTreeSet<u64>,
) -> GetClusterStatusResponse {
    let mut alerts: Vec<&Alert> = store.alerts().map(Arc::as_ref).collect();
    alerts.retain(|alert| visible.has_stack(&alert.subject.stack));
    alerts.sort_by_key(|alert| (Reverse(alert.severity), alert.meta.created_version));

    let is_ready = |node: &Arc<Node>| node.is_connected();
    // `None` for a worker.
    let is_reachable =
        |node: &Arc<Node>| Some(!unreachable.contains(&node.raft_id?.get()) && is_ready(node));
    let services = || store.services().filter(|service| visible.has_stack_id(service.stack));
    let started =
        services().map(Arc::as_ref).filter(|service| !is_stopped_by_operator(store, service));
    let is_healthy = |service| ServiceHealth::of(store, service).is_healthy();

    let mut restore_windows = shoal_core::backup::continuous::windows(store, SystemTime::now());
    restore_windows.retain(|window| visible.has_stack(&window.stack));

    let volumes = store.volumes().filter(|volume| visible.has_volume(volume));
    let volume_coverage = volumes.map(|volume| {
        (volume.id.to_string(), shoal_core::backup_policy::volume_coverage(store, volume))
    });

    let summary = GetClusterStatusResponse {
        volume_coverage: volume_coverage.collect(),
        restore_windows,
        versions: Some(shoal_core::rules::version::versions(store)),
        nodes: Some(count(store.nodes().map(is_ready))),
        managers: Some(count(store.nodes().filter_map(is_reachable))),
        services: Some(count(started.map(is_healthy))),
        stopped_services: services()
            .map(|service| u32::from(is_stopped_by_operator(store, service)))
            .sum(),
        alerts: alerts.into_iter().map(Alert::view).collect(),
        ..GetClusterStatusResponse::default()
    };
    if !visible.is_unlimited() {
        return summary;
    }

    let mut remedies = Vec::new();
    let coverage = shoal_core::backup::coverage(store);
    let findings = shoal_core::alert::protection::findings(store, &coverage, &mut remedies);
    let notes = status_notes(store).into_iter().map(|note| note.into_text(&mut remedies)).collect();
    GetClusterStatusResponse {
        floating_addresses: shoal_core::ingress::floating_address::statuses(store),
        mirrors: shoal_core::view::mirrors(store),
        edge_nodes: shoal_core::rules::edge::summary(store),
        recovery: store.recovery().cloned(),
        silences: silence::active(store, SystemTime::now()).cloned().collect(),
        backup_coverage: Some(coverage),
        findings,
        notes,
        remedies,
        notifiers: Some(count(store.notifiers().map(|notifier| notifier.outbox.error.is_empty()))),
        ..summary
    }
}

fn status_notes(store: &Store) -> Vec<Advice> {
    let plain = |notes: Vec<String>| Vec::from_iter(notes.into_iter().map(Advice::from));
    [
        plain(shoal_core::restore::recovery::drill_notes(store)),
        plain(shoal_core::rules::raft_membership::status_notes(store)),
        plain(shoal_core::ingress::floating_address::status_notes(store)),
        plain(shoal_core::rules::edge::port_warnings(store, store.services())),
        plain(shoal_core::ingress::maintenance::notes(store)),
        shoal_core::git_source::status_notes(store),
        plain(shoal_core::git_source::image_update::status_notes(store)),
        shoal_core::orchestrator::rollout::verdicts::status_notes(store, SystemTime::now()),
        plain(shoal_core::rules::node_shutdown::notes(store)),
        shoal_core::orchestrator::single_node_notes(store),
        shoal_core::rules::host_features::status_notes(store),
        plain(shoal_core::rules::cloud_metadata::status_notes(store)),
        plain(shoal_core::backup::continuous::status_notes(store)),
    ]
    .concat()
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
    let origin = Url::parse(&notifier.url).map(|url| {
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        format!("{}://{}{port}", url.scheme(), url.host_str().unwrap_or_default())
    });
    let heartbeat_interval = notifier::heartbeat_interval(notifier).map(proto_duration);
    v1::Notifier {
        name: notifier.name.clone(),
        kind: notifier.kind.into(),
        origin: origin.unwrap_or_default(),
        pending: u32::try_from(notifier.outbox.pending.len()).unwrap_or(u32::MAX),
        delivered_at: notifier.outbox.delivered_at,
        error: notifier.outbox.error.clone(),
        include_output: notifier.include_output,
        options: Some(v1::NotifierOptions { heartbeat_interval, ..notifier.options.clone() }),
    }
}

pub(super) fn to_status(error: NotifierError) -> Status {
    let message = error.to_string();
    match error {
        NotifierError::Name | NotifierError::Invalid(_) => Status::invalid_argument(message),
        NotifierError::TooMany | NotifierError::Upgrade(_) => Status::failed_precondition(message),
        NotifierError::Exists(name) => {
            Status::already_exists(message).with_object(ErrorReason::NameInUse, "notifier", &name)
        }
    }
}
