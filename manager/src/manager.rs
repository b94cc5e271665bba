//! A manager: raft, and what runs over it.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::settings::Settings;
use shoal_core::store::Store;
use shoal_proto::NodeId;
use shoal_proto::v1::dispatcher_server::DispatcherServer;
use shoal_proto::v1::node_ca_server::NodeCaServer;
use shoal_proto::v1::raft_server::RaftServer;
use shoal_rpc::auth::{PeerAuth, calling_node};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::api::{Api, NodeInfo};
use crate::bootstrap::Founding;
use crate::ca::{ClusterCa, Credentials, NodeCertificate};
use crate::caller_identity::SignedApi;
use crate::dispatcher::{Bounded, Dispatcher};
use crate::join::{self, NodeCa};
use crate::keys::UnlockKey;
use crate::leader;
use crate::leader_proxy::ControlGate;
use crate::linearizable_read::not_leader;
use crate::logs::LogBroker;
use crate::peers::Peers;
use crate::raft::{self, Begin, DataKey, Raft, RaftConfig, RaftError};
use crate::transport::{self, RaftService, Sender};

/// What a manager is started with.
pub struct ManagerConfig {
    /// Its folder.
    pub data_dir: PathBuf,
    /// The node it runs on.
    pub node: NodeId,
    /// What that node tells people of itself.
    pub info: NodeInfo,
    /// Where other managers find it.
    pub address: String,
    /// Its number in the raft group.
    pub raft_id: NonZeroU64,
    /// What its folder begins as.
    pub begin: Begin,
    /// What it writes before anything else when it leads.
    pub founding: Option<Founding>,
    /// What it shows to the others.
    pub credentials: Credentials,
    /// What its log is encrypted with.
    pub key: DataKey,
    /// How long it waits for a leader before one is elected; a second when nothing is said.
    pub election_timeout: Option<Duration>,
}

/// A running manager. Dropping it stops its loops; [`Self::shutdown`] also stops raft cleanly.
pub struct Manager {
    raft: Raft,
    api: Api,
    dispatcher: Dispatcher,
    node_ca: NodeCa,
    peers: Peers,
    /// What it was started to write first is written.
    founded: watch::Receiver<bool>,
    leader: JoinHandle<()>,
}

impl Manager {
    /// Starts raft on the folder. Somebody may lead or not: whoever asks waits.
    ///
    /// # Errors
    /// See [`RaftError`].
    pub async fn start(config: ManagerConfig) -> Result<Self, RaftError> {
        let peers = Peers::new(config.credentials);
        let raft_id = config.raft_id.get();
        let sender = Sender { raft_id, address: config.address };
        let mut raft_config = RaftConfig {
            raft_id,
            begin: config.begin,
            ..RaftConfig::new(config.data_dir.join("raft"), config.key)
        };
        if let (Some(timeout), Ok(ticks)) =
            (config.election_timeout, u32::try_from(raft_config.election_ticks))
        {
            raft_config.tick = timeout / ticks;
        }
        let raft = raft::start(raft_config, transport::outbox(sender, peers.clone())).await?;
        peers.set_raft(raft.clone());
        let broker = Arc::new(LogBroker::default());
        let dispatcher = Dispatcher::new(raft.clone(), peers.clone(), Arc::clone(&broker));
        let node_ca = NodeCa::new(raft.clone(), peers.clone());
        let api = Api::new(raft.clone(), broker, config.node, config.info, node_ca.clone());
        let (sender, founded) = watch::channel(config.founding.is_none());
        let founding = config.founding.map(|founding| (founding, sender));
        let leader = tokio::spawn(leader::run(raft.clone(), dispatcher.clone(), founding));
        Ok(Self { raft, api, dispatcher, node_ca, peers, founded, leader })
    }

    /// The API of the cluster, to be served to people.
    #[must_use]
    pub fn control_service(&self) -> ControlGate {
        ControlGate::new(SignedApi(self.api.clone()), self.raft.clone(), self.peers.clone())
    }

    /// Returns the manager's services for the node port. Requests are authorized against the store
    /// before their bodies are read.
    #[must_use]
    pub fn node_routes(&self) -> PeerAuth<Routes> {
        let raft = self.raft.clone();
        // Other managers pass people's requests on, to the leader alone, which knows all nodes.
        let control =
            InterceptedService::new(SignedApi(self.api.clone()), move |request| {
                match raft.is_leader() {
                    true => Ok(request),
                    false => Err(not_leader("this manager does not lead".to_owned())),
                }
            });
        let raft = RaftService::new(self.raft.clone(), self.peers.clone());
        let dispatcher = Bounded::new(DispatcherServer::new(self.dispatcher.clone()));
        let dispatcher = InterceptedService::new(dispatcher, |mut request: tonic::Request<()>| {
            let node = calling_node(&request)?.node;
            request.extensions_mut().insert(node);
            Ok(request)
        });
        let node_ca = NodeCaServer::new(self.node_ca.clone());
        let routes = Routes::new(dispatcher)
            .add_service(node_ca.max_decoding_message_size(join::MAX_REQUEST))
            .add_service(RaftServer::new(raft))
            .add_service(control);
        PeerAuth::new(routes, &self.peers.cluster_id(), self.raft.clone())
    }

    /// The store as far as it is known here.
    #[must_use]
    pub fn store(&self) -> Store {
        self.raft.store()
    }

    /// Waits until `done` says so of it; false when raft has stopped.
    pub async fn store_until(&self, done: impl Fn(&Store) -> bool) -> bool {
        self.raft.store_until(done).await
    }

    /// Whether the log can't be written, because the disk is full or broken.
    #[must_use]
    pub fn has_stuck_log(&self) -> bool {
        self.raft.status().is_stuck
    }

    /// Whether this manager leads, and the cluster is there.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.raft.is_leader() && self.raft.store().cluster().is_some()
    }

    /// Returns when what this manager was started to write first is committed, and the store has the
    /// cluster in it. False when raft has stopped before.
    pub async fn is_founded(&self) -> bool {
        let mut founded = self.founded.clone();
        founded.wait_for(|founded| *founded).await.is_ok()
            && self.raft.store_until(|store| store.cluster().is_some()).await
    }

    /// Returns when raft has stopped.
    pub async fn stopped(&self) {
        self.raft.stopped().await;
    }

    /// Returns when a manager that this one takes for one of its group says that this one is a manager
    /// no more: where it is. Whether that is so only a certificate can tell that it issues.
    pub async fn dismissed(&self) -> String {
        self.peers.dismissed().await
    }

    /// Greater each time that the cluster has gone on without its managers, as far as is known here.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.raft.store().cluster().map_or(0, |cluster| cluster.state.epoch)
    }

    /// A certificate for a manager's own node, from the root in its store: for one whose own has run
    /// out, so that no manager would talk to it.
    #[must_use]
    pub fn issue(&self, node: NodeId) -> Option<NodeCertificate> {
        let store = self.raft.store();
        let role = store.node(node)?.present_role();
        let ca = ClusterCa::of(&store.cluster()?.state).ok()?;
        let validity = Settings::of(&store).certificate_validity;
        ca.issue(node, role, validity, SystemTime::now()).ok()
    }

    /// A certificate and its key, as PEM, for a server of this node's that people's programs reach by those names;
    /// none before the cluster is there. See [`ClusterCa::vouch`].
    #[must_use]
    pub fn vouch(&self, names: Vec<String>, validity: Duration) -> Option<(String, String)> {
        let ca = ClusterCa::of(&self.raft.store().cluster()?.state).ok()?;
        ca.vouch(names, validity, SystemTime::now()).ok()
    }

    /// Returns when the unlock key that the cluster wants is another than that; false when raft has
    /// stopped.
    pub async fn unlock_key_differs(&self, known: Option<&UnlockKey>) -> bool {
        self.raft
            .store_until(|store| {
                let cluster = store.cluster();
                cluster.is_some_and(|cluster| UnlockKey::of(&cluster.state).as_ref() != known)
            })
            .await
    }

    /// Stops. When it leads and others can, one of them does first, so that nobody has to wait for
    /// an election.
    pub async fn shutdown(&self) {
        leader::hand_over(&self.raft).await;
        self.leader.abort();
        self.raft.shutdown().await;
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.leader.abort();
    }
}
