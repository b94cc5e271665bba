//! This node's role in the cluster, which can change while the agent runs.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use shoal_core::store::Store;
use shoal_manager::ca::{Credentials, NodeCertificate};
use shoal_manager::keys::{self, UnlockKey};
use shoal_manager::raft::{BootstrapMode, DataKey, Raft};
use shoal_manager::{Gate, LeaderProxy, LoopConfig, Manager, ManagerConfig, NodeInfo};
use shoal_proto::v1::Payload;
use shoal_proto::{NodeId, PayloadId};
use shoal_rpc::auth::PeerAuth;
use shoal_spawn::OpaqueArc;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::service::Routes;

use crate::cluster::crashes::CrashLog;
use crate::cluster::manager_findings;
use crate::cluster::managers::Managers;
use crate::cluster::membership::{ManagerState, NodeDir};

/// Delay before retrying a failed write of the data key.
const KEY_WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Settings for starting a manager on this node.
pub(crate) struct ManagerSetup {
    pub(crate) data_dir: PathBuf,
    pub(crate) node: NodeId,
    pub(crate) info: NodeInfo,
    /// This node's advertised address.
    pub(crate) address: watch::Receiver<String>,
    /// Time without a leader before an election starts.
    pub(crate) election_timeout: Option<Duration>,
    pub(crate) git: Arc<dyn shoal_manager::git::GitRunner>,
    pub(crate) pause_control_loops: bool,
    /// Whether the agent was started with `--force-new-cluster`.
    pub(crate) force_new_cluster: bool,
    pub(crate) crashes: CrashLog,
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
    Manager(OpaqueArc<RunningManager>),
}

/// A running manager and its gRPC services.
pub(crate) struct RunningManager {
    manager: Arc<Manager>,
    raft_id: NonZeroU64,
    key: DataKey,
    pub(crate) control: LeaderProxy,
    pub(crate) gate: Gate,
    pub(crate) routes: PeerAuth<Routes>,
    upkeep: JoinHandle<()>,
    findings: JoinHandle<()>,
}

impl RunningManager {
    /// Returns a snapshot of this manager's cluster state.
    pub(crate) fn store(&self) -> Store {
        self.manager.store()
    }

    /// Returns a handle to this manager's Raft member.
    pub(crate) fn raft(&self) -> Raft {
        self.manager.raft()
    }

    /// Waits until the store satisfies `done` or the manager stops.
    pub(crate) async fn wait_until(&self, done: impl Fn(&Store) -> bool) {
        self.manager.store_until(done).await;
    }
}

impl Drop for RunningManager {
    fn drop(&mut self) {
        self.upkeep.abort();
        self.findings.abort();
    }
}

/// Shared handle to this node's role and its manager, if any.
#[derive(Clone)]
pub(crate) struct RoleHandle {
    setup: OpaqueArc<ManagerSetup>,
    managers: Managers,
    current: OpaqueArc<watch::Sender<Role>>,
}

impl RoleHandle {
    pub(crate) fn new(setup: ManagerSetup, managers: Managers) -> Self {
        let current = OpaqueArc::new(watch::channel(Role::Unknown).0);
        Self { setup: OpaqueArc::new(setup), managers, current }
    }

    /// Returns this node's ID.
    pub(crate) fn node(&self) -> NodeId {
        self.setup.node
    }

    /// Returns the current role, waiting until it is known.
    pub(crate) async fn current(&self) -> Role {
        let mut current = self.current.subscribe();
        let known = current.wait_for(|now| !matches!(now, Role::Unknown)).await;
        // The channel cannot close, because `self` holds its sender.
        known.map_or(Role::Worker, |known| known.clone())
    }

    /// Waits until this node has no running manager.
    pub(crate) async fn wait_until_not_manager(&self) {
        // The channel cannot close, because `self` holds its sender.
        let _ = self.current.subscribe().wait_for(|now| !matches!(now, Role::Manager(_))).await;
    }

    /// Returns a receiver that is notified when the role changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Role> {
        self.current.subscribe()
    }

    /// Marks the manager as waiting for its unlock key.
    pub(crate) fn lock(&self) {
        self.current.send_replace(Role::Locked);
    }

    /// Marks the manager as starting, so that requests wait for it.
    pub(crate) fn unlock(&self) {
        self.current.send_replace(Role::Unknown);
    }

    pub(crate) fn set_worker(&self) {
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

    /// Returns the local manager, if one is running.
    pub(crate) fn running(&self) -> Option<OpaqueArc<RunningManager>> {
        match &*self.current.borrow() {
            Role::Manager(running) => Some(running.clone()),
            Role::Unknown | Role::Locked | Role::Worker => None,
        }
    }

    /// Waits until the local manager stops unexpectedly.
    pub(crate) async fn wait_for_failure(&self) {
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
                    // A manager that is stopped on purpose is removed from the role first.
                    let registered = self.running().map(|running| Arc::clone(&running.manager));
                    if registered.zip(manager).is_some_and(|(now, then)| Arc::ptr_eq(&now, &then)) {
                        return;
                    }
                }
                // The channel cannot close, because `self` holds its sender.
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
            let dismissal = async {
                match &manager {
                    Some(manager) => manager.dismissed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                address = dismissal => return address,
                // The channel cannot close, because `self` holds its sender.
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
        dir: &NodeDir,
        credentials: &Credentials,
        key: Option<DataKey>,
    ) -> anyhow::Result<()> {
        let key = match key {
            Some(key) => key,
            None => keys::load_or_create(dir.path(), None)?,
        };
        let state = ManagerState {
            raft_id: dir.raft_id()?.context("the manager's raft-id file is missing")?,
            key,
            unlock: None,
            mode: BootstrapMode::Join,
            bootstrap: None,
        };
        self.start_manager(dir, credentials, state).await
    }

    /// Starts a manager.
    pub(crate) async fn start_manager(
        &self,
        dir: &NodeDir,
        credentials: &Credentials,
        state: ManagerState,
    ) -> anyhow::Result<()> {
        // A restore also forces a new cluster. Recording that would cause the next
        // `--force-new-cluster` to be ignored as already applied.
        let is_forced_by_flag = self.setup.force_new_cluster
            && state.bootstrap.as_ref().is_some_and(|bootstrap| bootstrap.force_new_cluster);
        let loops = LoopConfig {
            is_paused: self.setup.pause_control_loops,
            crash_alert_until: self
                .setup
                .crashes
                .record_start()
                .map(|remaining| Instant::now() + remaining),
        };

        let manager = Manager::start(ManagerConfig {
            data_dir: self.setup.data_dir.clone(),
            node: self.setup.node,
            info: self.setup.info.clone(),
            address: self.setup.address.clone(),
            seeds: self.managers.addresses(),
            raft_id: state.raft_id,
            bootstrap_mode: state.mode,
            bootstrap: state.bootstrap,
            credentials: credentials.clone(),
            key: state.key.clone(),
            election_timeout: self.setup.election_timeout,
            git: Some(Arc::clone(&self.setup.git)),
            loops,
        })
        .await
        .inspect_err(|_| self.setup.crashes.record_stop())?;
        let manager = Arc::new(manager);

        let key = state.key.clone();
        let unlock = state.unlock;
        let running = RunningManager {
            raft_id: state.raft_id,
            key: state.key,
            control: manager.control_service(),
            gate: manager.gate(),
            routes: manager.node_routes(),
            upkeep: shoal_spawn::task(maintain_files(
                dir.clone(),
                Arc::clone(&manager),
                key,
                unlock,
                is_forced_by_flag,
            )),
            findings: shoal_spawn::task(manager_findings::report(
                loops,
                manager.raft().status().lost_entries,
                manager.stalled_loops(),
            )),
            manager,
        };

        self.current.send_replace(Role::Manager(OpaqueArc::new(running)));
        self.managers.set_is_manager(true);
        Ok(())
    }

    /// Stops the local manager, if any, and waits until it has released its files.
    pub(crate) async fn stop_manager(&self) {
        if let Some(running) = self.running() {
            self.managers.set_is_manager(false);
            self.set_worker();
            self.setup.crashes.record_stop();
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
async fn maintain_files(
    dir: NodeDir,
    manager: Arc<Manager>,
    key: DataKey,
    mut unlock: Option<UnlockKey>,
    is_forced_by_flag: bool,
) {
    if !manager.wait_bootstrapped().await {
        return;
    }
    dir.finish_bootstrap();
    if is_forced_by_flag && let Err(error) = dir.mark_forced() {
        tracing::warn!(
            error = format!("{error:#}"),
            fix = "remove the flag before the next start",
            "cannot record that --force-new-cluster was applied; it would run again at the next \
             start with that flag"
        );
    }

    while manager.unlock_key_differs(unlock.as_ref()).await {
        let state = manager.store();
        let wanted = state.cluster().and_then(|cluster| UnlockKey::from_state(&cluster.state));
        match keys::store(dir.path(), &key, wanted.as_ref()) {
            Ok(()) => {
                tracing::info!(
                    locked = wanted.is_some(),
                    "updated the manager's data key for the autolock setting"
                );
                unlock = wanted;
            }
            Err(error) => {
                tracing::error!(%error, "cannot save the manager's data key");
                tokio::time::sleep(KEY_WRITE_RETRY_INTERVAL).await;
            }
        }
    }
}
