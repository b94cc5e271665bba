//! A manager: the Raft member and the services built on it.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::rules::settings::Settings;
use shoal_core::store::Store;
use shoal_proto::NodeId;
use shoal_proto::v1::dispatcher_server::DispatcherServer;
use shoal_proto::v1::node_ca_server::NodeCaServer;
use shoal_proto::v1::raft_server::RaftServer;
use shoal_rpc::auth::{PeerAuth, calling_node};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tower::util::MapRequest;

use crate::api::{Api, AttributedApi, LocalNode, NodeInfo};
use crate::bootstrap::Bootstrap;
use crate::ca::{ClusterCa, Credentials, NodeCertificate};
use crate::dispatcher::{ConcurrencyLimit, Dispatcher};
use crate::gate::Gate;
use crate::git::{GitHandle, GitRunner};
use crate::join::{self, NodeCa};
use crate::keys::UnlockKey;
use crate::leader::{Leader, LoopConfig};
use crate::leader_proxy::LeaderProxy;
use crate::linearizable_read::not_leader;
use crate::logs::LogBroker;
use crate::peers::Peers;
use crate::raft::{self, BootstrapMode, DataKey, Raft, RaftConfig, RaftError};
use crate::transport::{self, RaftService, Sender};
use crate::watchdog::{STALL_TIMEOUT, Watchdog};
use crate::{alerts, leader};

/// Configuration for a [`Manager`].
pub struct ManagerConfig {
    /// The manager's data directory.
    pub data_dir: PathBuf,
    /// ID of the local node.
    pub node: NodeId,
    /// Information about the local node for `GetInfo`.
    pub info: NodeInfo,
    /// Address advertised to other nodes, as `HOST:PORT`. It may change while the manager runs.
    pub address: watch::Receiver<String>,
    /// Addresses at which other managers may be listening, in case those in the store are outdated.
    pub seeds: Vec<String>,
    /// The Raft member ID.
    pub raft_id: NonZeroU64,
    /// How to initialize the Raft state.
    pub bootstrap_mode: BootstrapMode,
    /// Bootstrap state to commit on first becoming leader.
    pub bootstrap: Option<Bootstrap>,
    /// TLS credentials for connections to other managers.
    pub credentials: Credentials,
    /// Key that encrypts the Raft log.
    pub key: DataKey,
    /// Raft election timeout. Defaults to one second.
    pub election_timeout: Option<Duration>,
    /// Fetches and deploys Git sources. Without it, the manager refuses them.
    pub git: Option<Arc<dyn GitRunner>>,
    /// The loops to run as the leader.
    pub loops: LoopConfig,
}

/// A running manager. Dropping it stops its loops; [`Self::shutdown`] also stops raft cleanly.
pub struct Manager {
    raft: Raft,
    api: Api,
    dispatcher: Dispatcher,
    node_ca: NodeCa,
    peers: Peers,
    /// Whether the bootstrap state has been committed.
    bootstrapped: watch::Receiver<bool>,
    leader: JoinHandle<()>,
    quorum: JoinHandle<()>,
    watchdog: Watchdog,
}

impl Manager {
    /// Starts the manager without waiting for a leader. Requests wait until one is elected.
    ///
    /// # Errors
    ///
    /// See [`RaftError`].
    pub async fn start(config: ManagerConfig) -> Result<Self, RaftError> {
        let peers = Peers::new(config.credentials.clone());
        let raft_id = config.raft_id.get();
        let sender = Sender { raft_id, address: config.address.clone() };

        let mut raft_config = RaftConfig {
            raft_id,
            bootstrap_mode: config.bootstrap_mode,
            ..RaftConfig::new(config.data_dir.join("raft"), config.key)
        };
        if let (Some(timeout), Ok(ticks)) =
            (config.election_timeout, u32::try_from(raft_config.election_ticks))
        {
            raft_config.tick = timeout / ticks;
        }
        let raft =
            raft::start(raft_config, transport::outbox(sender.clone(), peers.clone())).await?;
        peers.set_raft(raft.clone());

        for seed in config.seeds {
            shoal_spawn::task(transport::announce(
                seed,
                sender.clone(),
                peers.clone(),
                raft.clone(),
            ));
        }

        let broker = Arc::new(LogBroker::default());
        let dispatcher = Dispatcher::new(raft.clone(), peers.clone(), broker);
        let node_ca = NodeCa::new(raft.clone(), peers.clone());
        let git = config.git.map(GitHandle::new);
        let api = Api::new(
            raft.clone(),
            dispatcher.clone(),
            LocalNode { id: config.node, info: config.info, address: config.address },
            git.clone(),
            node_ca.clone(),
            config.credentials.clone(),
        );

        let (bootstrapped_sender, bootstrapped) = watch::channel(config.bootstrap.is_none());
        let bootstrap = config.bootstrap.map(|bootstrap| (bootstrap, bootstrapped_sender));
        let watchdog = Watchdog::new(STALL_TIMEOUT);
        let leader = Leader {
            node: config.node,
            raft: raft.clone(),
            dispatcher: dispatcher.clone(),
            credentials: config.credentials,
            git,
            config: config.loops,
            watchdog: watchdog.clone(),
        };
        let leader = shoal_spawn::task(leader::run(leader, bootstrap));
        let quorum = shoal_spawn::task(alerts::quorum::watch(raft.clone()));
        Ok(Self { raft, api, dispatcher, node_ca, peers, bootstrapped, leader, quorum, watchdog })
    }

    /// Returns the control API service for user clients.
    #[must_use]
    pub fn control_service(&self) -> LeaderProxy {
        LeaderProxy::new(AttributedApi(self.api.clone()), self.raft.clone(), self.peers.clone())
    }

    /// Creates the checkpoint for the calls that users make on this node.
    #[must_use]
    pub fn gate(&self) -> Gate {
        Gate::new(self.raft.clone(), self.control_service())
    }

    /// Returns the manager's services for the node port. Requests are authorized against the store
    /// before their bodies are read.
    #[must_use]
    pub fn node_routes(&self) -> PeerAuth<Routes> {
        let raft = self.raft.clone();
        // Other managers forward user requests here. Only the leader accepts them, since it knows
        // all nodes.
        let control = InterceptedService::new(AttributedApi(self.api.clone()), move |request| {
            match raft.is_leader() {
                true => Ok(request),
                false => Err(not_leader("this manager is not the leader".to_owned())),
            }
        });

        let raft = RaftService::new(self.raft.clone(), self.peers.clone());
        let dispatcher = ConcurrencyLimit::new(DispatcherServer::new(self.dispatcher.clone()));
        let dispatcher = InterceptedService::new(dispatcher, |mut request: tonic::Request<()>| {
            let node = calling_node(&request)?.node;
            request.extensions_mut().insert(node);
            Ok(request)
        });

        let node_ca = NodeCaServer::new(self.node_ca.clone());
        let routes = Routes::new(dispatcher)
            .add_service(node_ca.max_decoding_message_size(join::MAX_REQUEST))
            .add_service(RaftServer::new(raft))
            .into_axum_router()
            .fallback_service(MapRequest::new(control, |request: http::Request<_>| {
                request.map(Body::new)
            }));
        PeerAuth::new(Routes::from(routes), &self.peers.cluster_id(), self.raft.clone())
    }

    /// Returns a handle to the Raft member, for monitoring.
    #[must_use]
    pub fn raft(&self) -> Raft {
        self.raft.clone()
    }

    /// Returns the local, possibly stale, store.
    #[must_use]
    pub fn store(&self) -> Store {
        self.raft.store()
    }

    /// Waits until the store satisfies `done`. Returns `false` if Raft has stopped.
    pub async fn store_until(&self, done: impl Fn(&Store) -> bool) -> bool {
        self.raft.store_until(done).await
    }

    /// Returns whether the Raft log cannot be written because the disk is full or failing.
    #[must_use]
    pub fn has_stuck_log(&self) -> bool {
        self.raft.status().is_stuck
    }

    /// Follows the names of the loops in which one step has run for [`STALL_TIMEOUT`] or longer.
    #[must_use]
    pub fn stalled_loops(&self) -> watch::Receiver<Vec<&'static str>> {
        self.watchdog.subscribe()
    }

    /// Returns whether this manager is the leader of a bootstrapped cluster.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader() && self.raft.store().cluster().is_some()
    }

    /// Waits until the bootstrap state is committed and the cluster object exists. Returns `false`
    /// if Raft stops first.
    pub async fn wait_bootstrapped(&self) -> bool {
        let mut bootstrapped = self.bootstrapped.clone();
        bootstrapped.wait_for(|bootstrapped| *bootstrapped).await.is_ok()
            && self.raft.store_until(|store| store.cluster().is_some()).await
    }

    /// Waits until Raft has stopped.
    pub async fn stopped(&self) {
        self.raft.stopped().await;
    }

    /// Waits until a peer manager claims that this node is no longer a manager, and returns that
    /// peer's address. Confirm the claim by requesting a certificate from the peer.
    pub async fn dismissed(&self) -> String {
        self.peers.dismissed().await
    }

    /// Returns the locally known cluster epoch, which increases with each forced recovery.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.raft.store().cluster().map_or(0, |cluster| cluster.state.epoch)
    }

    /// Issues a certificate for the local node from the root CA in the store. Used when its
    /// certificate has expired and other managers would reject it.
    #[must_use]
    pub fn issue(&self, node: NodeId) -> Option<NodeCertificate> {
        let store = self.raft.store();
        let role = store.node(node)?.effective_role();
        let ca = ClusterCa::from_state(&store.cluster()?.state).ok()?;
        let validity = Settings::from_store(&store).certificate_validity;
        ca.issue(node, role, validity, SystemTime::now()).ok()
    }

    /// Waits until the cluster's unlock key differs from `known`. Returns `false` if Raft has
    /// stopped.
    pub async fn unlock_key_differs(&self, known: Option<&UnlockKey>) -> bool {
        self.raft
            .store_until(|store| {
                let cluster = store.cluster();
                cluster
                    .is_some_and(|cluster| UnlockKey::from_state(&cluster.state).as_ref() != known)
            })
            .await
    }

    /// Stops the manager. A leader first transfers leadership if possible, to avoid an election
    /// timeout.
    pub async fn shutdown(&self) {
        leader::hand_over(&self.raft).await;
        self.leader.abort();
        self.quorum.abort();
        self.raft.shutdown().await;
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.leader.abort();
        self.quorum.abort();
    }
}
