//! Serves agent sessions: receives heartbeats and task statuses, and sends assignments.

mod commit_feed;
mod concurrency_limit;
mod images;
mod leadership;
mod node_membership;
mod reports;
mod session;
mod traffic;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use shoal_core::backup::{continuous, record};
use shoal_core::clock_random::Context;
use shoal_core::dispatch::liveness::{Liveness, SessionGeneration};
use shoal_core::dispatch::rate_limit::log_write_cost;
use shoal_core::dispatch::status_validation::{self, ObservedError};
use shoal_core::image::locations::ImageLocations;
use shoal_core::network;
use shoal_core::node::{self, Registration};
use shoal_core::rules::lookup::LookupError;
use shoal_core::stack::built_images;
use shoal_core::standalone_container::{self, AttachError, AttachmentRequest};
use shoal_core::store::{Changes, Node, Store};
use shoal_core::volume_operation;
use shoal_lock::{Mutex, MutexGuard};
use shoal_proto::v1::{
    AgentMessage, CheckImagesRequest, CheckImagesResponse, CreateLocalNetworkRequest,
    CreateLocalNetworkResponse, EndSearchRequest, EndSearchResponse, ErrorReason, FindBlobRequest,
    FindBlobResponse, FindLeaderRequest, FindLeaderResponse, Hello, ManagerMessage,
    PublishLogsRequest, PublishLogsResponse, Redirect, RemoveLocalNetworkRequest,
    RemoveLocalNetworkResponse, ReportRemovedImagesRequest, ReportRemovedImagesResponse,
    ReportVolumeStepRequest, ReportVolumeStepResponse, ReportWalRequest, ReportWalResponse,
    SessionCertificate, SetContainerNetworksRequest, SetContainerNetworksResponse, agent_message,
    dispatcher_server, manager_message,
};
use shoal_proto::{NodeId, StatusExt};
use shoal_rpc::auth::calling_node;
use shoal_spawn::OpaqueArc;
use tokio::time::Instant;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use crate::ca::session_certificate;
use crate::join::{check_protocol, missing};
use crate::logs::LogBroker;
use crate::peers::Peers;
use crate::raft::Raft;
use crate::throttle::Throttle;
use crate::transaction;
use commit_feed::Feed;
pub(crate) use concurrency_limit::ConcurrencyLimit;
use leadership::Confirmation;
use reports::Writer;
use traffic::TrafficRelay;

/// Interval between agent heartbeats.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Time within which a new session must send its Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Rate limit cost of a simple query ([`shoal_core::dispatch::rate_limit`]). Agents send several
/// for each container start or layer pull.
const QUERY_COST: Duration = Duration::from_millis(1);
/// Rate limit cost of a call that writes to the Raft log.
const WRITE_COST: Duration = Duration::from_millis(20);
/// Rate limit cost of a call that scans all services.
const SCAN_COST: Duration = Duration::from_millis(100);
/// Rate limit cost of opening a session, which visits all of the node's assignments.
const SESSION_COST: Duration = Duration::from_millis(100);
/// Cap on the size-based cost of a Hello, so that a node with a large description can still
/// reconnect promptly.
const MAX_HELLO_COST: Duration = Duration::from_secs(4);

/// The dispatcher service. Clones share their state.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    shared: OpaqueArc<Shared>,
}

struct Shared {
    raft: Raft,
    peers: Peers,
    broker: Arc<LogBroker>,
    reports: Writer,
    /// Rate limit for opening sessions and finding the leader.
    sessions: Throttle<NodeId>,
    /// Rate limit for the nodes' other calls.
    calls: Throttle<NodeId>,
    liveness: Mutex<Liveness>,
    image_locations: Mutex<ImageLocations>,
    /// Shared by the nodes that ask about their built images at one version of the store.
    image_references: Mutex<built_images::References>,
    traffic: TrafficRelay,
    feed: Arc<Feed>,
    confirmation: Confirmation,
    /// Origin of the dispatcher's monotonic timestamps.
    origin: Instant,
}

impl Dispatcher {
    pub(crate) fn new(raft: Raft, peers: Peers, broker: Arc<LogBroker>) -> Self {
        let shared = Shared {
            reports: Writer::start(raft.clone()),
            sessions: Throttle::default(),
            calls: Throttle::default(),
            liveness: Mutex::default(),
            image_locations: Mutex::default(),
            image_references: Mutex::default(),
            traffic: TrafficRelay::default(),
            feed: Feed::start(raft.published()),
            confirmation: Confirmation::new(),
            origin: Instant::now(),
            raft,
            peers,
            broker,
        };
        Self { shared: OpaqueArc::new(shared) }
    }

    /// Returns the broker of the log subscriptions that the nodes serve.
    pub(crate) fn log_broker(&self) -> Arc<LogBroker> {
        Arc::clone(&self.shared.broker)
    }

    /// Waits until all ready nodes have applied commit `version`.
    pub(crate) async fn applied_by_all(&self, version: u64) {
        self.shared.feed.all_acked(version).await;
    }

    /// Returns the newest commit whose ports the node has tried, provided that `node` has the
    /// conflicts that it found. Otherwise returns 0.
    pub(crate) fn ports_reported_through(&self, node: &Node) -> u64 {
        // A node sends its conflicts before its acknowledgment, so they are read after it.
        let applied = self.shared.feed.applied_by(node.id);
        if self.shared.reports.has_unwritten_port_conflict(node) { 0 } else { applied }
    }

    /// Returns the nodes' heartbeats, which are timed with [`Self::now`].
    pub(crate) fn heartbeats(&self) -> &Mutex<Liveness> {
        &self.shared.liveness
    }

    /// Returns the traffic reports of the nodes, which are timed with [`Self::now`].
    pub(crate) fn traffic(&self) -> &TrafficRelay {
        &self.shared.traffic
    }

    fn image_locations(&self) -> MutexGuard<'_, ImageLocations> {
        self.shared.image_locations.lock()
    }

    /// Returns the monotonic time since the dispatcher was created.
    pub(crate) fn now(&self) -> Duration {
        self.shared.origin.elapsed()
    }
}

#[tonic::async_trait]
impl dispatcher_server::Dispatcher for Dispatcher {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<ManagerMessage, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let identity = calling_node(&request)?;
        let chain = request.peer_certs().unwrap_or_default();
        let certificate = chain.first().and_then(|leaf| session_certificate(leaf));
        let mut inbound = request.into_inner();
        let mut hello = read_hello(&mut inbound).await?;
        if !self.shared.raft.is_leader() {
            return self.redirect_to_leader();
        }
        self.check_responsive()?;

        let known = hello.known.take();
        let store = self.shared.raft.store();
        if store.cluster().is_none() {
            return Err(Status::unavailable("the cluster is being set up"));
        }
        // Check before the session counts as a heartbeat.
        if let Some(node) = store.node(identity.node) {
            check_protocol(&store, hello.protocol, node.effective_role())?;
        }
        let cost = hello_cost(&hello, &store, identity.node);
        drop(store);
        self.shared.sessions.admit(identity.node, cost).await?;

        let generation = self.shared.liveness.lock().begin(identity.node, self.now());
        self.shared.reports.update(|reports| reports.begin_session(identity.node));
        let address = hello.advertise_address.clone();
        self.register_with_heartbeats(identity.node, generation, hello, certificate).await?;
        self.shared.liveness.lock().mark_accepted(identity.node, generation);

        tracing::info!(node.id = %identity.node, "session");
        let stream =
            session::serve(self.clone(), identity.node, generation, &address, known, inbound);
        Ok(Response::new(stream))
    }

    async fn find_leader(
        &self,
        request: Request<FindLeaderRequest>,
    ) -> Result<Response<FindLeaderResponse>, Status> {
        // A node's other calls must not delay its reconnection, so they have a separate limit.
        self.shared.sessions.admit(calling_node(&request)?.node, QUERY_COST).await?;
        self.next_leader(request.into_inner().previous).await.map(Response::new)
    }

    async fn publish_logs(
        &self,
        request: Request<Streaming<PublishLogsRequest>>,
    ) -> Result<Response<PublishLogsResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.shared.calls.admit(node, QUERY_COST).await?;
        let mut inbound = request.into_inner();
        let mut subscription = None;

        while let Some(part) = inbound.next().await.transpose()? {
            let broker = &self.shared.broker;
            let reader = broker.reader(&part.subscription_id, node);
            let Some(reader) = reader else {
                return Err(Status::cancelled("the log reader disconnected"));
            };
            subscription
                .get_or_insert_with(|| broker.finish_when_dropped(part.subscription_id.clone()));
            let store = self.shared.raft.store();
            if reader.publish(&store, node, part).await.is_none() {
                return Err(Status::cancelled("the log reader disconnected"));
            }
        }

        if let Some(subscription) = subscription {
            subscription.complete();
        }
        Ok(Response::new(PublishLogsResponse {}))
    }

    async fn set_container_networks(
        &self,
        request: Request<SetContainerNetworksRequest>,
    ) -> Result<Response<SetContainerNetworksResponse>, Status> {
        let node = calling_node(&request)?.node;
        if !self.shared.raft.is_leader() {
            return Err(Status::unavailable("this manager is not the leader"));
        }
        self.shared
            .calls
            .admit(node, WRITE_COST + log_write_cost(request.get_ref().encoded_len()))
            .await?;

        let SetContainerNetworksRequest { container_id, names, networks, running, service_id } =
            request.into_inner();
        let id = container_id
            .parse()
            .map_err(|error: shoal_proto::IdError| Status::invalid_argument(error.to_string()))?;
        let service = service_id.parse().ok();
        let wanted = AttachmentRequest { node, id, names, networks, running, service };

        let store = self.shared.raft.store();
        let (attachments, _) =
            transaction::commit(&self.shared.raft, store, |store, context, changes| {
                standalone_container::set_networks(store, &wanted, context, changes)
                    .map_err(attach_status)
            })
            .await?;
        let networks = attachments.iter().map(Into::into).collect();
        Ok(Response::new(SetContainerNetworksResponse { networks }))
    }

    async fn create_local_network(
        &self,
        request: Request<CreateLocalNetworkRequest>,
    ) -> Result<Response<CreateLocalNetworkResponse>, Status> {
        let node = calling_node(&request)?.node;
        let spec = request.into_inner().spec.unwrap_or_default();
        self.shared.calls.admit(node, SCAN_COST + log_write_cost(spec.encoded_len())).await?;
        crate::linearizable_read::barrier(&self.shared.raft).await?;
        let store = self.shared.raft.store();
        let (id, _) = transaction::commit(&self.shared.raft, store, |store, context, changes| {
            network::local::create(store, node, spec.clone(), context, changes)
                .map_err(crate::api::networks::to_status)
        })
        .await?;
        Ok(Response::new(CreateLocalNetworkResponse { id: id.to_string() }))
    }

    async fn remove_local_network(
        &self,
        request: Request<RemoveLocalNetworkRequest>,
    ) -> Result<Response<RemoveLocalNetworkResponse>, Status> {
        let node = calling_node(&request)?.node;
        let id = &request.get_ref().id;
        self.shared.calls.admit(node, WRITE_COST).await?;
        crate::linearizable_read::barrier(&self.shared.raft).await?;
        self.change(|store, context, changes| {
            network::local::remove(store, node, id, context, changes);
            Ok(())
        })
        .await?;
        Ok(Response::new(RemoveLocalNetworkResponse {}))
    }

    async fn find_blob(
        &self,
        request: Request<FindBlobRequest>,
    ) -> Result<Response<FindBlobResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.shared.calls.admit(node, QUERY_COST).await?;
        self.sources_of(node, request.get_ref()).map(Response::new)
    }

    async fn end_search(
        &self,
        request: Request<EndSearchRequest>,
    ) -> Result<Response<EndSearchResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.shared.calls.admit(node, QUERY_COST).await?;
        self.search_ended(node, request.get_ref())?;
        Ok(Response::new(EndSearchResponse {}))
    }

    async fn check_images(
        &self,
        request: Request<CheckImagesRequest>,
    ) -> Result<Response<CheckImagesResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.shared.calls.admit(node, SCAN_COST).await?;
        self.needed_images(node, request.get_ref()).await.map(Response::new)
    }

    async fn report_removed_images(
        &self,
        request: Request<ReportRemovedImagesRequest>,
    ) -> Result<Response<ReportRemovedImagesResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.record_removed(node, request.get_ref()).await?;
        Ok(Response::new(ReportRemovedImagesResponse {}))
    }

    async fn report_volume_step(
        &self,
        request: Request<ReportVolumeStepRequest>,
    ) -> Result<Response<ReportVolumeStepResponse>, Status> {
        let node = calling_node(&request)?.node;
        let report = request.get_ref();
        let written_bytes = match &report.saved {
            Some(_) => report.encoded_len().min(record::MAX_RECORD_BYTES),
            None => report.encoded_len(),
        };
        self.shared.calls.admit(node, WRITE_COST + log_write_cost(written_bytes)).await?;
        // On an outdated store, the report would be ignored and never repeated.
        crate::linearizable_read::barrier(&self.shared.raft).await?;

        if report.saved.is_some() {
            let raft = &self.shared.raft;
            let recorded = transaction::commit(raft, raft.store(), |store, context, changes| {
                record::record_volume_snapshot(store, node, report, context, changes)
                    .map_err(|error| Status::invalid_argument(error.to_string()))
            });
            let (expiry, _) = recorded.await?;
            let expired = expiry.expired.into_iter().map(|snapshot| snapshot.id).collect();
            return Ok(Response::new(ReportVolumeStepResponse { expired }));
        }

        self.change(|store, context, changes| {
            volume_operation::report(store, node, report, context, changes);
            Ok(())
        })
        .await?;
        Ok(Response::new(ReportVolumeStepResponse::default()))
    }

    async fn report_wal(
        &self,
        request: Request<ReportWalRequest>,
    ) -> Result<Response<ReportWalResponse>, Status> {
        let node = calling_node(&request)?.node;
        let report = request.get_ref();
        self.shared.calls.admit(node, WRITE_COST + log_write_cost(report.encoded_len())).await?;
        // On an outdated store, a gap would be ignored and never repeated.
        crate::linearizable_read::barrier(&self.shared.raft).await?;

        self.change(|store, context, changes| {
            continuous::record_report(store, node, report, context, changes);
            Ok(())
        })
        .await?;
        Ok(Response::new(ReportWalResponse {}))
    }
}

/// Reads the first message of a session.
async fn read_hello(inbound: &mut Streaming<AgentMessage>) -> Result<Hello, Status> {
    let first = tokio::time::timeout(HELLO_TIMEOUT, inbound.next()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("a session must begin with Hello"))?;
    let first = first.transpose()?.and_then(|message| message.message);
    let Some(agent_message::Message::Hello(mut hello)) = first else {
        return Err(Status::invalid_argument("a session must begin with Hello"));
    };

    hello.description.get_or_insert_default().protocol = hello.protocol;
    Ok(hello)
}

/// Returns the rate limit cost of a Hello. It is higher if the node's name or description changed,
/// because that is written to the Raft log.
fn hello_cost(hello: &Hello, store: &Store, node: NodeId) -> Duration {
    let with_same_name = store.node(node).filter(|node| node.spec.name == hello.node_name);
    let is_unchanged = with_same_name.map(|node| &node.description) == hello.description.as_ref();
    match is_unchanged {
        true => SESSION_COST,
        false => SESSION_COST + log_write_cost(hello.encoded_len()).min(MAX_HELLO_COST),
    }
}

fn invalid_report(error: ObservedError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn attach_status(error: AttachError) -> Status {
    let message = error.to_string();
    match error {
        AttachError::Lookup(LookupError::Missing { kind, name }) => {
            Status::not_found(message).with_object(ErrorReason::NotFound, kind, &name)
        }
        AttachError::Lookup(
            LookupError::Ambiguous { .. }
            | LookupError::AmbiguousName { .. }
            | LookupError::AmbiguousVolume { .. },
        )
        | AttachError::DuplicateNetwork { .. }
        | AttachError::Names => Status::invalid_argument(message),
        AttachError::TooMany | AttachError::TooManyNames => Status::resource_exhausted(message),
        AttachError::WrongNode { .. } => Status::permission_denied(message),
        AttachError::NotAttachable { .. }
        | AttachError::ForeignService { .. }
        | AttachError::Address { .. } => Status::failed_precondition(message),
    }
}

impl Dispatcher {
    /// Redirects an agent to the leader.
    fn redirect_to_leader(
        &self,
    ) -> Result<Response<<Self as dispatcher_server::Dispatcher>::SessionStream>, Status> {
        let address = self.shared.peers.leader_address().ok_or_else(|| {
            Status::unavailable("this manager is not the leader, and no leader is known")
        })?;
        let message = Some(manager_message::Message::Redirect(Redirect { address }));
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(ManagerMessage { message })))))
    }

    fn is_current(&self, node: NodeId, generation: SessionGeneration) -> bool {
        self.shared.liveness.lock().is_current(node, generation)
    }

    /// Records activity from a node. Returns `false` if its session is no longer current.
    fn record_heartbeat(&self, node: NodeId, generation: SessionGeneration) -> bool {
        let now = self.now();
        self.shared.liveness.lock().record_heartbeat(node, generation, now)
    }

    /// Registers the node, and records heartbeats for it meanwhile. The node waits for a slow
    /// commit instead of reconnecting, and must not time out.
    async fn register_with_heartbeats(
        &self,
        node: NodeId,
        generation: SessionGeneration,
        hello: Hello,
        certificate: Option<SessionCertificate>,
    ) -> Result<(), Status> {
        let mut registered = std::pin::pin!(self.register(node, hello, certificate));
        loop {
            if let Ok(result) = tokio::time::timeout(HEARTBEAT_INTERVAL, &mut registered).await {
                return result;
            }
            self.record_heartbeat(node, generation);
        }
    }

    /// Stores the node's reported description and its certificate, and marks it ready.
    async fn register(
        &self,
        id: NodeId,
        hello: Hello,
        certificate: Option<SessionCertificate>,
    ) -> Result<(), Status> {
        let mut description = hello.description.unwrap_or_default();
        // Workloads decide the size of the volume list, and must not be able to lock the node out.
        // Keep the last list, as when a later report is too large.
        if let Err(error @ status_validation::ObservedError::TooLarge { .. }) =
            status_validation::check_description(&description)
            && let Some(known) = self.shared.raft.store().node(id)
            && !known.description.volumes_outdated
        {
            tracing::warn!(node.id = %id, %error, "ignoring the node's volume list");
            description.volumes.clone_from(&known.description.volumes);
        }

        let registration = Registration {
            name: hello.node_name,
            address: hello.advertise_address,
            description,
            unschedulable_reason: hello.unschedulable_reason,
        };
        status_validation::check_name("the name", &registration.name)
            .and_then(|()| status_validation::check_name("the address", &registration.address))
            .and_then(|()| status_validation::check_description(&registration.description))
            .map_err(invalid_report)?;

        self.change(|store, context, changes| {
            let Some(old) = store.node(id) else { return Err(missing(store, id)) };
            let mut new = node::registered(store, old, &registration, context.now);
            new.status.certificate.clone_from(&certificate);
            node::record_changes(old, new, context, changes);
            Ok(())
        })
        .await
    }

    /// Commits the changes that `decide` records.
    async fn change(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let store = self.shared.raft.store();
        transaction::commit(&self.shared.raft, store, decide).await.map(drop)
    }
}
