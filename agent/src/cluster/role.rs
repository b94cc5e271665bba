//! This node's role in the cluster, which can change while the agent runs.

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

/// Delay before retrying a failed write of the data key.
const RETRY: Duration = Duration::from_secs(1);

/// Settings for starting a manager on this node.
pub(crate) struct Setup {
    pub(crate) data_dir: PathBuf,
    pub(crate) node: NodeId,
    pub(crate) info: NodeInfo,
    /// This node's advertised address.
    pub(crate) address: String,
    /// Time without a leader before an election starts.
    pub(crate) election_timeout: Option<Duration>,
}

/// The node's current role.
#[derive(Clone)]
pub(crate) enum Role {
    /// The role is not known yet because the agent is starting.
    Unknown,
    /// A manager that needs the unlock key.
    Locked,
    /// A worker.
    Worker,
    /// A running manager.
    Manager(Arc<Running>),
}

/// A running manager and its gRPC services.
pub(crate) struct Running {
    manager: Arc<Manager>,
    raft_id: NonZeroU64,
    key: DataKey,
    pub(crate) control: ControlGate,
    pub(crate) routes: PeerAuth<Routes>,
    upkeep: JoinHandle<()>,
}

impl Running {
    /// Returns a snapshot of this manager's cluster state.
    pub(crate) fn store(&self) -> Store {
        self.manager.store()
    }

    /// Issues a server certificate and key for this node. See [`Manager::vouch`].
    pub(crate) fn vouch(&self, names: Vec<String>, validity: Duration) -> Option<(String, String)> {
        self.manager.vouch(names, validity)
    }

    /// Waits until the store satisfies `done` or the manager stops.
    pub(crate) async fn until(&self, done: impl Fn(&Store) -> bool) {
        self.manager.store_until(done).await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.upkeep.abort();
    }
}

/// Shared handle to this node's role and its manager, if any.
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

    /// Returns the current role, waiting until it is known.
    pub(crate) async fn now(&self) -> Role {
        let mut current = self.current.subscribe();
        let known = current.wait_for(|now| !matches!(now, Role::Unknown)).await;
        // The sender is in `self`.
        known.map_or(Role::Worker, |known| known.clone())
    }

    pub(crate) fn lock(&self) {
        self.current.send_replace(Role::Locked);
    }

    /// Marks the manager as starting, so that requests wait for it.
    pub(crate) fn unlock(&self) {
        self.current.send_replace(Role::Unknown);
    }

    pub(crate) fn be_worker(&self) {
        self.current.send_replace(Role::Worker);
    }

    /// Returns the local manager's Raft ID, if there is one.
    pub(crate) fn raft_id(&self) -> Option<NonZeroU64> {
        self.running().map(|running| running.raft_id)
    }

    /// Returns the local manager's data encryption key.
    pub(crate) fn data_key(&self) -> Option<DataKey> {
        self.running().map(|running| running.key.clone())
    }

    fn running(&self) -> Option<Arc<Running>> {
        match &*self.current.borrow() {
            Role::Manager(running) => Some(Arc::clone(running)),
            Role::Unknown | Role::Locked | Role::Worker => None,
        }
    }

    /// Waits until the local manager stops unexpectedly.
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

    /// Waits until another manager claims that this node is no longer a manager. Returns the
    /// address at which to verify the claim.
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

    /// Looks up a secret, config or other payload in the local manager's store. Returns `None` on a
    /// worker.
    pub(crate) fn payload(&self, id: &str) -> Option<Payload> {
        let id: PayloadId = id.parse().ok()?;
        self.running()?.store().payload(id).map(|payload| (&**payload).into())
    }

    /// Returns whether the local manager cannot write its Raft log.
    pub(crate) fn has_stuck_log(&self) -> bool {
        self.running().is_some_and(|running| running.manager.has_stuck_log())
    }

    /// Returns the local manager's cluster epoch, or `None` on a worker.
    pub(crate) fn epoch(&self) -> Option<u64> {
        self.running().map(|running| running.manager.epoch())
    }

    /// Issues a certificate for this node from the local manager's root CA. Returns `None` on a
    /// worker or if the store is not ready.
    pub(crate) fn issue(&self) -> Option<NodeCertificate> {
        self.running()?.manager.issue(self.setup.node)
    }

    /// Starts the manager after this node has been promoted.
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
            raft_id: folder.raft_id()?.context("the manager's raft-id file is missing")?,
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

    /// Stops the local manager, if any, and waits until it has released its files.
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

/// Maintains a running manager's files: removes the bootstrap files once they are committed, and
/// seals the data key according to the autolock setting.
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
        tracing::warn!(error = format!("{error:#}"), "cannot record that --force-new-cluster was applied; it would run again at the next \
             start with that flag");
    }
    while manager.unlock_key_differs(unlock.as_ref()).await {
        let state = manager.store();
        let wanted = state.cluster().and_then(|cluster| UnlockKey::of(&cluster.state));
        match keys::store(folder.path(), &key, wanted.as_ref()) {
            Ok(()) => {
                tracing::info!(locked = wanted.is_some(), "updated the manager's data key for the autolock setting");
                unlock = wanted;
            }
            Err(error) => {
                tracing::error!(%error, "cannot save the manager's data key");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}
