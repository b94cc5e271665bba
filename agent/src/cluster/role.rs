//! This node's role in the cluster: whether it is a manager may change while the agent runs.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use shoal_core::store::Store;
use shoal_manager::ca::{Credentials, NodeCertificate};
use shoal_manager::keys::{self, UnlockKey};
use shoal_manager::raft::{Begin, DataKey};
use shoal_manager::{ControlGate, Manager, ManagerConfig, NodeInfo};
use shoal_proto::v1::Payload;
use shoal_proto::{NodeId, PayloadId};
use shoal_rpc::auth::PeerAuth;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::service::Routes;

use crate::cluster::managers::Managers;
use crate::cluster::membership::{ManagerPart, NodeFolder};

/// Before a key that could not be written is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// What every manager of this node is started with.
pub(crate) struct Setup {
    pub(crate) data_dir: PathBuf,
    pub(crate) node: NodeId,
    pub(crate) info: NodeInfo,
    /// Where others find this node.
    pub(crate) address: String,
    /// How long to wait for a leader before one is elected.
    pub(crate) election_timeout: Option<Duration>,
}

/// What the node is to the cluster.
#[derive(Clone)]
pub(crate) enum Role {
    /// It is not known yet: the agent has just started.
    Unknown,
    /// A manager that needs the unlock key.
    Locked,
    /// It works for managers elsewhere.
    Worker,
    /// A manager that runs.
    Manager(Arc<Running>),
}

/// A manager with what is served of it.
pub(crate) struct Running {
    manager: Arc<Manager>,
    raft_id: NonZeroU64,
    key: DataKey,
    pub(crate) control: ControlGate,
    pub(crate) routes: PeerAuth<Routes>,
    upkeep: JoinHandle<()>,
}

impl Running {
    /// The cluster as far as it is known here.
    pub(crate) fn store(&self) -> Store {
        self.manager.store()
    }

    /// A certificate and its key for a server of this node's: see [`Manager::vouch`].
    pub(crate) fn vouch(&self, names: Vec<String>, validity: Duration) -> Option<(String, String)> {
        self.manager.vouch(names, validity)
    }

    /// Waits until `done` says so of it, or the manager has stopped.
    pub(crate) async fn until(&self, done: impl Fn(&Store) -> bool) {
        self.manager.store_until(done).await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.upkeep.abort();
    }
}

/// This node's, with the manager that it may have. Clones share it.
#[derive(Clone)]
pub(crate) struct OwnRole {
    setup: Arc<Setup>,
    managers: Managers,
    current: Arc<watch::Sender<Role>>,
}

impl OwnRole {
    pub(crate) fn new(setup: Setup, managers: Managers) -> Self {
        let current = Arc::new(watch::channel(Role::Unknown).0);
        Self { setup: Arc::new(setup), managers, current }
    }

    /// What it is now, as soon as that is known.
    pub(crate) async fn now(&self) -> Role {
        let mut current = self.current.subscribe();
        let known = current.wait_for(|now| !matches!(now, Role::Unknown)).await;
        // The sender is in `self`.
        known.map_or(Role::Worker, |known| known.clone())
    }

    pub(crate) fn lock(&self) {
        self.current.send_replace(Role::Locked);
    }

    /// The manager is about to start: who asks waits.
    pub(crate) fn unlock(&self) {
        self.current.send_replace(Role::Unknown);
    }

    pub(crate) fn be_worker(&self) {
        self.current.send_replace(Role::Worker);
    }

    /// The number of the manager here; none when there is none.
    pub(crate) fn raft_id(&self) -> Option<NonZeroU64> {
        self.running().map(|running| running.raft_id)
    }

    /// What the manager here encrypts with.
    pub(crate) fn data_key(&self) -> Option<DataKey> {
        self.running().map(|running| running.key.clone())
    }

    fn running(&self) -> Option<Arc<Running>> {
        match &*self.current.borrow() {
            Role::Manager(running) => Some(Arc::clone(running)),
            Role::Unknown | Role::Locked | Role::Worker => None,
        }
    }

    /// Returns when a manager here has stopped by itself.
    pub(crate) async fn manager_fails(&self) {
        let mut current = self.current.subscribe();
        loop {
            let manager = manager_of(&current.borrow_and_update());
            let stopped = async {
                match &manager {
                    Some(manager) => manager.stopped().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = stopped => {
                    let still = self.running().map(|running| Arc::clone(&running.manager));
                    if still.zip(manager).is_some_and(|(now, then)| Arc::ptr_eq(&now, &then)) {
                        return;
                    }
                }
                // The sender is in `self`.
                _ = current.changed() => {}
            }
        }
    }

    /// Returns when another manager says that this node is none any more: where to ask whether it is so.
    pub(crate) async fn dismissed(&self) -> String {
        let mut current = self.current.subscribe();
        loop {
            let manager = manager_of(&current.borrow_and_update());
            let said = async {
                match &manager {
                    Some(manager) => manager.dismissed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                address = said => return address,
                // The sender is in `self`.
                _ = current.changed() => {}
            }
        }
    }

    /// A secret, config or the like as the manager here has it; none when there is no manager here.
    pub(crate) fn payload(&self, id: &str) -> Option<Payload> {
        let id: PayloadId = id.parse().ok()?;
        self.running()?.store().payload(id).map(|payload| (&**payload).into())
    }

    /// Whether there is a manager here that can't write its log.
    pub(crate) fn has_stuck_log(&self) -> bool {
        self.running().is_some_and(|running| running.manager.has_stuck_log())
    }

    /// The epoch of the cluster that the manager here knows; none on a worker.
    pub(crate) fn epoch(&self) -> Option<u64> {
        self.running().map(|running| running.manager.epoch())
    }

    /// A certificate for this node of the manager here, whose own store has the root; none when
    /// there is none, or it does not know.
    pub(crate) fn issue(&self) -> Option<NodeCertificate> {
        self.running()?.manager.issue(self.setup.node)
    }

    /// Starts a manager that the cluster has just made of this node.
    pub(crate) async fn promote(
        &self,
        folder: &NodeFolder,
        credentials: &Credentials,
        key: Option<DataKey>,
    ) -> anyhow::Result<()> {
        let key = match key {
            Some(key) => key,
            None => keys::load_or_create(folder.path(), None)?,
        };
        let part = ManagerPart {
            raft_id: folder.raft_id()?.context("the folder does not say which manager it is")?,
            key,
            unlock: None,
            begin: Begin::Join,
            founding: None,
        };
        self.start_manager(folder, credentials, part).await
    }

    /// Starts a manager.
    pub(crate) async fn start_manager(
        &self,
        folder: &NodeFolder,
        credentials: &Credentials,
        part: ManagerPart,
    ) -> anyhow::Result<()> {
        let alone = part.founding.as_ref().is_some_and(|founding| founding.alone);
        let manager = Manager::start(ManagerConfig {
            data_dir: self.setup.data_dir.clone(),
            node: self.setup.node,
            info: self.setup.info.clone(),
            address: self.setup.address.clone(),
            raft_id: part.raft_id,
            begin: part.begin,
            founding: part.founding,
            credentials: credentials.clone(),
            key: part.key.clone(),
            election_timeout: self.setup.election_timeout,
        })
        .await?;
        let manager = Arc::new(manager);
        let (key, unlock) = (part.key.clone(), part.unlock);
        let running = Running {
            raft_id: part.raft_id,
            key: part.key,
            control: manager.control_service(),
            routes: manager.node_routes(),
            upkeep: tokio::spawn(keep_up(folder.clone(), Arc::clone(&manager), key, unlock, alone)),
            manager,
        };
        self.current.send_replace(Role::Manager(Arc::new(running)));
        self.managers.set_own(true);
        Ok(())
    }

    /// Stops the manager here, if there is one; afterwards its folder is not in use.
    pub(crate) async fn stop_manager(&self) {
        if let Some(running) = self.running() {
            self.managers.set_own(false);
            self.be_worker();
            running.manager.shutdown().await;
        }
    }
}

fn manager_of(current: &Role) -> Option<Arc<Manager>> {
    match current {
        Role::Manager(running) => Some(Arc::clone(&running.manager)),
        Role::Unknown | Role::Locked | Role::Worker => None,
    }
}

/// What a manager's files need while it runs: what the cluster was founded with goes when it is in
/// the store, and the data key is sealed as the cluster wants it.
async fn keep_up(
    folder: NodeFolder,
    manager: Arc<Manager>,
    key: DataKey,
    mut unlock: Option<UnlockKey>,
    alone: bool,
) {
    if !manager.is_founded().await {
        return;
    }
    folder.is_founded();
    if alone && let Err(error) = folder.note_alone() {
        tracing::warn!(error = format!("{error:#}"), "the next start would begin anew once more");
    }
    while manager.unlock_key_differs(unlock.as_ref()).await {
        let state = manager.store();
        let wanted = state.cluster().and_then(|cluster| UnlockKey::of(&cluster.state));
        match keys::store(folder.path(), &key, wanted.as_ref()) {
            Ok(()) => {
                tracing::info!(locked = wanted.is_some(), "the manager's key is kept anew");
                unlock = wanted;
            }
            Err(error) => {
                tracing::error!(%error, "the manager's key can't be kept as it should");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}
