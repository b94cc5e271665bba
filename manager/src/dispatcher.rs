//! Serves agent sessions: receives heartbeats and task statuses, and sends assignments.

mod commit_feed;
mod concurrency_limit;
mod images;
mod node_membership;
mod reports;
mod session;

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prost::Message as _;
use shoal_core::container::{self, PlaceError, Placement};
use shoal_core::context::Context;
use shoal_core::dispatch::liveness::{Liveness, Turn};
use shoal_core::dispatch::rate_limit::of_log;
use shoal_core::dispatch::status_validation::{self, ObservedError};
use shoal_core::image::locations::Holders;
use shoal_core::lookup::LookupError;
use shoal_core::node::{self, Arrival};
use shoal_core::settings::Settings;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{
    AgentMessage, CheckImagesRequest, CheckImagesResponse, EndSearchRequest, EndSearchResponse,
    ErrorReason, FindBlobRequest, FindBlobResponse, Hello, ManagerMessage, NodeState,
    PlaceContainerRequest, PlaceContainerResponse, PublishLogsRequest, PublishLogsResponse,
    Redirect, TellRemovedImagesRequest, TellRemovedImagesResponse, agent_message,
    dispatcher_server, manager_message,
};
use shoal_proto::{NodeId, StatusExt};
use shoal_rpc::auth::calling_node;
use tokio::time::Instant;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use crate::join::{check_protocol, missing};
use crate::logs::{LogBroker, own_line};
use crate::peers::Peers;
use crate::raft::Raft;
use crate::throttle::Throttle;
use crate::transaction;
use commit_feed::Feed;
pub(crate) use concurrency_limit::Bounded;
use reports::Writer;

/// Interval between agent heartbeats.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);
/// Interval between heartbeat timeout checks.
const CHECK: Duration = Duration::from_millis(100);

/// Time within which a new session must send its Hello.
const HELLO: Duration = Duration::from_secs(5);

/// What calls cost their node ([`shoal_core::dispatch::rate_limit`]). Agents make some each time that a container starts or a layer is
/// pulled.
const QUESTION: Duration = Duration::from_millis(1);
/// Rate limit cost of a call that writes to the Raft log.
const CHANGE: Duration = Duration::from_millis(20);
/// Rate limit cost of a call that scans all services.
const SURVEY: Duration = Duration::from_millis(100);
/// Rate limit cost of opening a session, which sends a full snapshot.
const SESSION: Duration = Duration::from_millis(100);
/// Cap on the size-based cost of a Hello, so that a node with a large description can still
/// reconnect promptly.
const LARGEST_HELLO: Duration = Duration::from_secs(4);

/// The dispatcher service. Clones share their state.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    shared: Arc<Shared>,
}

struct Shared {
    raft: Raft,
    peers: Peers,
    broker: Arc<LogBroker>,
    reports: Writer,
    sessions: Throttle<NodeId>,
    calls: Throttle<NodeId>,
    liveness: Mutex<Liveness>,
    holders: Mutex<Holders>,
    feed: Arc<Feed>,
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
            holders: Mutex::default(),
            feed: Feed::start(raft.published()),
            origin: Instant::now(),
            raft,
            peers,
            broker,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Marks nodes down when their heartbeats time out. Each node first gets a full timeout, plus
    /// `longer` after a cluster recovery, to connect to this leader. Never returns; drop the future
    /// when leadership is lost.
    pub(crate) async fn watch_nodes(&self, longer: Duration) {
        let store = self.shared.raft.store();
        let ready = store.nodes().filter(|node| node.status.state() == NodeState::Ready);
        self.liveness().take_over(ready.map(|node| node.id), self.now() + longer);
        drop(store);
        let mut check = tokio::time::interval(CHECK);
        loop {
            check.tick().await;
            let store = self.shared.raft.store();
            let patience = Settings::of(&store).node_down_after;
            let ready = store.nodes().filter(|node| node.status.state() == NodeState::Ready);
            self.liveness().adopt(ready.map(|node| node.id), self.now());
            let can_commit = self.shared.raft.is_awake();
            let silent = self.liveness().take_silent(patience, self.now(), can_commit);
            if !silent.is_empty() {
                self.note_lost(&silent).await;
            }
            let back = |node: &NodeId| self.liveness().is_welcome(*node);
            let down = store.nodes().filter(|node| node.status.state() == NodeState::Down);
            let back: Vec<NodeId> = down.map(|node| node.id).filter(back).collect();
            if !back.is_empty() {
                self.note_back(&back).await;
            }
        }
    }

    fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.shared.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn holders(&self) -> MutexGuard<'_, Holders> {
        self.shared.holders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Duration {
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
        let mut inbound = request.into_inner();
        let first = tokio::time::timeout(HELLO, inbound.next()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("a session must begin with Hello"))?;
        let first = first.transpose()?.and_then(|message| message.message);
        let Some(agent_message::Message::Hello(hello)) = first else {
            return Err(Status::invalid_argument("a session must begin with Hello"));
        };
        check_protocol(hello.protocol)?;
        if !self.shared.raft.is_leader() {
            return self.point_on();
        }
        if !self.shared.raft.is_awake() {
            return Err(Status::unavailable("this manager's disk is not responding"));
        }
        let store = self.shared.raft.store();
        if store.cluster().is_none() {
            return Err(Status::unavailable("the cluster is being set up"));
        }
        let cost = cost_of(&hello, &store, identity.node);
        drop(store);
        self.shared.sessions.admit(identity.node, cost).await?;
        let turn = self.liveness().begin(identity.node, self.now());
        self.shared.reports.note(|reports| reports.begin(identity.node));
        let address = hello.advertise_address.clone();
        self.register(identity.node, hello).await?;
        self.liveness().welcome(identity.node, turn);
        tracing::info!(node.id = %identity.node, "session");
        let dispatcher = self.clone();
        Ok(Response::new(session::serve(dispatcher, identity.node, turn, &address, inbound)))
    }

    async fn publish_logs(
        &self,
        request: Request<Streaming<PublishLogsRequest>>,
    ) -> Result<Response<PublishLogsResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.shared.calls.admit(node, QUESTION).await?;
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
            for entry in part.entries {
                let Some(entry) = own_line(&store, node, entry) else { continue };
                if reader.send(part.subscription_id.clone(), entry).await.is_none() {
                    return Err(Status::cancelled("the log reader disconnected"));
                }
            }
        }
        if let Some(subscription) = subscription {
            subscription.complete();
        }
        Ok(Response::new(PublishLogsResponse {}))
    }

    async fn place_container(
        &self,
        request: Request<PlaceContainerRequest>,
    ) -> Result<Response<PlaceContainerResponse>, Status> {
        let node = calling_node(&request)?.node;
        if !self.shared.raft.is_leader() {
            return Err(Status::unavailable("this manager is not the leader"));
        }
        self.shared.calls.admit(node, CHANGE + of_log(request.get_ref().encoded_len())).await?;
        let PlaceContainerRequest { container_id, names, networks, running } = request.into_inner();
        let id = container_id
            .parse()
            .map_err(|error: shoal_proto::IdError| Status::invalid_argument(error.to_string()))?;
        let wanted = Placement { node, id, names, networks, running };
        let store = self.shared.raft.store();
        let (placed, _) =
            transaction::commit(&self.shared.raft, store, |store, context, changes| {
                container::place(store, &wanted, context, changes).map_err(not_placed)
            })
            .await?;
        let networks = placed.iter().map(Into::into).collect();
        Ok(Response::new(PlaceContainerResponse { networks }))
    }

    async fn find_blob(
        &self,
        request: Request<FindBlobRequest>,
    ) -> Result<Response<FindBlobResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.shared.calls.admit(node, QUESTION).await?;
        self.sources_of(node, request.get_ref()).map(Response::new)
    }

    async fn end_search(
        &self,
        request: Request<EndSearchRequest>,
    ) -> Result<Response<EndSearchResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.shared.calls.admit(node, QUESTION).await?;
        self.search_ended(node, request.get_ref())?;
        Ok(Response::new(EndSearchResponse {}))
    }

    async fn check_images(
        &self,
        request: Request<CheckImagesRequest>,
    ) -> Result<Response<CheckImagesResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.shared.calls.admit(node, SURVEY).await?;
        self.needed_images(node, request.get_ref()).map(Response::new)
    }

    async fn tell_removed_images(
        &self,
        request: Request<TellRemovedImagesRequest>,
    ) -> Result<Response<TellRemovedImagesResponse>, Status> {
        let node = calling_node(&request)?.node;
        self.tell_removed(node, request.get_ref()).await?;
        Ok(Response::new(TellRemovedImagesResponse {}))
    }
}

/// Returns the rate limit cost of a Hello. It is higher if the node's name or description changed,
/// because that is written to the Raft log.
fn cost_of(hello: &Hello, store: &Store, node: NodeId) -> Duration {
    let named = store.node(node).filter(|node| node.spec.name == hello.node_name);
    match named.map(|node| &node.description) == hello.description.as_ref() {
        true => SESSION,
        false => SESSION + of_log(hello.encoded_len()).min(LARGEST_HELLO),
    }
}

fn not_kept(error: ObservedError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn not_placed(error: PlaceError) -> Status {
    let message = error.to_string();
    match error {
        PlaceError::Lookup(LookupError::Missing { kind, name }) => {
            Status::not_found(message).with_object(ErrorReason::NotFound, kind, &name)
        }
        PlaceError::Lookup(LookupError::Ambiguous { .. } | LookupError::Several { .. })
        | PlaceError::Twice { .. }
        | PlaceError::Names => Status::invalid_argument(message),
        PlaceError::TooMany | PlaceError::TooManyNames => Status::resource_exhausted(message),
        PlaceError::Foreign { .. } => Status::permission_denied(message),
        PlaceError::NotAttachable { .. } | PlaceError::Address { .. } => {
            Status::failed_precondition(message)
        }
    }
}

impl Dispatcher {
    /// Redirects an agent to the leader.
    fn point_on(
        &self,
    ) -> Result<Response<<Self as dispatcher_server::Dispatcher>::SessionStream>, Status> {
        let address = self.shared.peers.leader_address().ok_or_else(|| {
            Status::unavailable("this manager is not the leader, and no leader is known")
        })?;
        let message = Some(manager_message::Message::Redirect(Redirect { address }));
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(ManagerMessage { message })))))
    }

    fn is_current(&self, node: NodeId, turn: Turn) -> bool {
        self.liveness().is_current(node, turn)
    }

    /// Records activity from a node. Returns `false` if its session is no longer current.
    fn heard(&self, node: NodeId, turn: Turn) -> bool {
        let now = self.now();
        self.liveness().heard(node, turn, now)
    }

    /// Stores the node's reported description and marks it ready.
    async fn register(&self, id: NodeId, hello: Hello) -> Result<(), Status> {
        let arrival = Arrival {
            name: hello.node_name,
            address: hello.advertise_address,
            description: hello.description.unwrap_or_default(),
            unschedulable_reason: hello.unschedulable_reason,
        };
        status_validation::check_name("the name", &arrival.name)
            .and_then(|()| status_validation::check_name("the address", &arrival.address))
            .and_then(|()| status_validation::check_description(&arrival.description))
            .map_err(not_kept)?;
        self.change(|store, context, changes| {
            let Some(old) = store.node(id) else { return Err(missing(store, id)) };
            let new = node::arrived(store, old, &arrival, context.now);
            node::note(old, new, context, changes);
            Ok(())
        })
        .await
    }

    async fn note_lost(&self, nodes: &[NodeId]) {
        tracing::warn!(?nodes, "nodes are down");
        let noted = self.change(|store, context, changes| {
            let known = nodes.iter().filter_map(|id| store.node(*id));
            for old in known.filter(|node| node.status.state() == NodeState::Ready) {
                node::note(old, node::lost(old, context.now), context, changes);
            }
            Ok(())
        });
        if let Err(error) = noted.await {
            tracing::warn!(error = error.message(), "cannot mark nodes as down");
        }
    }

    /// Marks nodes ready that reconnected while they were being marked down.
    async fn note_back(&self, nodes: &[NodeId]) {
        let noted = self.change(|store, context, changes| {
            let known = nodes.iter().filter_map(|id| store.node(*id));
            for old in known.filter(|node| node.status.state() == NodeState::Down) {
                node::note(old, node::revived(old, context.now), context, changes);
            }
            Ok(())
        });
        if let Err(error) = noted.await {
            tracing::warn!(error = error.message(), "cannot mark nodes as ready");
        }
    }

    async fn change(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let store = self.shared.raft.store();
        transaction::commit(&self.shared.raft, store, decide).await.map(drop)
    }
}
