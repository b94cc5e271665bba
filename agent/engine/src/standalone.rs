//! Standalone containers, created on this node with `run` and `create`. Each has an on-disk record
//! from which a restarted agent resumes. While it runs, a supervisor task records its exit and
//! applies its restart policy.

mod attach;
mod build_lease;
mod connect;
mod create;
mod debug;
mod events;
mod exit;
mod firewall;
mod lookup;
mod manager_sync;
mod name;
mod network;
mod network_attachment;
mod oom;
mod persist;
mod remove;
mod secrets_configs;
mod start;
mod static_addresses;
mod stop;
mod store;
mod supervisor;
mod temporary;
mod update;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::SystemTime;

use shoal_lock::{Mutex, MutexGuard};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{ContainerRecord, ContainerStateInfo, ContainerStatus, Payload};
use shoal_spawn::OpaqueArc;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

use exit::{RequestSequence, Run};
pub(crate) use lookup::Target;
pub(crate) use network::{port_warning, shown_ports, unpublished_ports};
pub(crate) use network_attachment::Attachment;
use store::Store;

use crate::container::UnknownMode;
use crate::node::{Node, StateFiles};

/// An error from a standalone container operation. The variants map to gRPC status codes.
#[derive(Debug, thiserror::Error)]
pub enum StandaloneError {
    /// No container has this name or ID.
    #[error("no such container: {0}")]
    Missing(String),
    /// No network has this name or ID.
    #[error("no such network: {0}")]
    NetworkNotFound(String),
    /// The image is not on this node.
    #[error("{message}")]
    ImageNotFound {
        /// The image name.
        name: String,
        /// The message for the user.
        message: String,
    },
    /// Another container has the name.
    #[error("{message}")]
    NameInUse {
        /// The requested name.
        name: String,
        /// The ID of the other container.
        id: String,
        /// The message for the user.
        message: String,
    },
    /// The operation needs a running container.
    #[error("container {0} is not running")]
    NotRunning(String),
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// A namespace mode is not supported.
    #[error(transparent)]
    Mode(#[from] UnknownMode),
    /// The container's state does not allow the operation.
    #[error("{0}")]
    Conflict(String),
    /// The request was valid, but carrying it out failed.
    #[error("{0}")]
    Failed(String),
}

/// Looks up a secret or config by ID in the local manager's store. Returns `None` on a worker.
pub type PayloadLookup = Box<dyn Fn(&str) -> Option<Payload> + Send + Sync>;

/// The node's standalone containers. Clones share state.
#[derive(Clone)]
pub struct StandaloneContainers {
    shared: OpaqueArc<Shared>,
}

struct Shared {
    node: Node,
    manager_payload: PayloadLookup,
    store: Store,
    list: Mutex<BTreeMap<String, Arc<StandaloneContainer>>>,
    /// IDs of containers whose records are unreadable.
    lost: Vec<String>,
    /// Serializes name changes so that names stay unique.
    naming: shoal_spawn::sync::Mutex<()>,
    /// The network settings of running build steps, by container ID.
    leased: Mutex<BTreeMap<String, ContainerRecord>>,
    /// IDs of containers being created, which the managers may already know.
    creating: Mutex<BTreeSet<String>>,
    /// Notified when network attachments must be synced to the managers.
    sync_needed: tokio::sync::Notify,
    /// ID, name and exit code of recently removed containers.
    removed: Mutex<VecDeque<(String, String, i32)>>,
}

/// A standalone container.
pub struct StandaloneContainer {
    pub(crate) id: String,
    record: Mutex<ContainerRecord>,
    /// Whether this agent created the container and has not yet tried to start it.
    is_new: AtomicBool,
    /// Whether the record has been deleted. The lock is held while the record is saved.
    is_deleted: Mutex<bool>,
    /// Whether the last durable save was incomplete. The lock serializes durable saves.
    needs_sync: Mutex<bool>,
    /// Notifies waiters of each state change.
    changed: watch::Sender<u64>,
    /// Held while the container is being started, stopped or removed.
    busy: shoal_spawn::sync::Mutex<()>,
    /// Held while networks or limits change, and during a policy restart. Separate from `busy` so
    /// that a hung restart does not block a stop.
    settings: shoal_spawn::sync::Mutex<()>,
    /// The most recent run.
    run: Mutex<Arc<Run>>,
    requests: RequestSequence,
    /// The exit code of the latest exit or failed start.
    last_exit: watch::Sender<i32>,
    /// Clients to attach at the next start.
    pending_attaches: Mutex<Vec<attach::PendingAttach>>,
    /// The secrets and configs that a manager sent with the request to create the container.
    sent_payloads: Mutex<Vec<Payload>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl StandaloneContainer {
    fn new(record: ContainerRecord, is_new: bool) -> Arc<Self> {
        Arc::new(Self {
            id: record.id.clone(),
            record: Mutex::new(record),
            is_new: AtomicBool::new(is_new),
            is_deleted: Mutex::new(false),
            needs_sync: Mutex::default(),
            changed: watch::Sender::new(0),
            busy: shoal_spawn::sync::Mutex::default(),
            settings: shoal_spawn::sync::Mutex::default(),
            run: Mutex::default(),
            requests: RequestSequence::default(),
            last_exit: watch::Sender::new(0),
            pending_attaches: Mutex::default(),
            sent_payloads: Mutex::default(),
        })
    }

    pub(crate) fn record(&self) -> ContainerRecord {
        lock(&self.record).clone()
    }

    pub(crate) fn state(&self) -> ContainerStateInfo {
        lock(&self.record).state.clone().unwrap_or_default()
    }

    fn span(&self) -> tracing::Span {
        let record = lock(&self.record);
        let config = record.config.as_ref();
        let name = config.map_or("", |config| &config.name);
        crate::span::task(config.and_then(|config| config.spec.as_ref()), name, &self.id)
    }

    /// Returns whether a start or stop is in progress.
    fn is_transitioning(&self) -> bool {
        let record = lock(&self.record);
        record.restarting || record.stopping.is_some()
    }

    pub(crate) fn name(&self) -> String {
        lock(&self.record).config.as_ref().map(|config| config.name.clone()).unwrap_or_default()
    }

    /// Returns whether the container is running, paused or waiting to restart.
    pub(crate) fn is_up(&self) -> bool {
        use ContainerStatus::{Paused, Restarting, Running};
        matches!(self.state().status(), Running | Paused | Restarting)
    }

    /// Returns whether the container is up or has a start in progress, including one that a
    /// previous agent did not finish recording.
    pub(crate) fn may_run(&self) -> bool {
        self.is_up() || lock(&self.record).restarting
    }

    /// Returns guards that exclude all starts, stops and removals.
    pub(crate) async fn lock_lifecycle(&self) -> [shoal_spawn::sync::MutexGuard<'_, ()>; 2] {
        [self.settings.lock().await, self.busy.lock().await]
    }

    fn run(&self) -> Arc<Run> {
        lock(&self.run).clone()
    }

    /// Returns a future for the exit code of the first exit or failed start after this call. Unlike
    /// [`Self::wait_until`], it cannot miss an exit that is followed by a restart.
    pub(crate) fn next_exit(&self) -> impl Future<Output = i32> + Send + use<> {
        let mut exits = self.last_exit.subscribe();
        async move {
            // Fails only if the container has been dropped.
            let _ = exits.changed().await;
            *exits.borrow()
        }
    }

    /// Waits until the state satisfies `done`, and returns that state.
    pub(crate) async fn wait_until(
        &self,
        done: impl Fn(&ContainerStateInfo) -> bool,
    ) -> ContainerStateInfo {
        let mut changes = self.changed.subscribe();
        loop {
            changes.mark_unchanged();
            let state = self.state();
            if done(&state) {
                return state;
            }
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }
}

impl StandaloneContainers {
    /// Loads the container records from disk.
    pub fn open(node: Node, manager_payload: PayloadLookup) -> std::io::Result<Self> {
        let fallback = node.run_dir.join("records/containers");
        // The run directory does not survive a reboot.
        let is_first_start_since_boot = !fallback.exists();
        let newest = StateFiles::open(node.data_dir.join("containers"), fallback)?;
        let durable = node.data_dir.join("containers/made");
        let durable = StateFiles::open(durable, node.run_dir.join("records/made"))?;
        let store = Store::new(newest, durable);

        if is_first_start_since_boot {
            store.abandon_pending_starts()?;
        }
        let loaded = store.load()?;
        for record in &loaded.records {
            let image = serde_json::from_str(&record.image_config).unwrap_or_default();
            node.events.set_image_labels(&record.id, &image);
        }

        let is_new = false;
        let list: BTreeMap<String, Arc<StandaloneContainer>> = loaded
            .records
            .into_iter()
            .map(|record| (record.id.clone(), StandaloneContainer::new(record, is_new)))
            .collect();
        for container in list.values().filter(|container| container.may_run()) {
            node.ports.insert(&container.id, container.record().ports);
        }

        let shared = Shared {
            node,
            manager_payload,
            store,
            list: Mutex::new(list),
            lost: loaded.lost,
            naming: shoal_spawn::sync::Mutex::default(),
            leased: Mutex::default(),
            creating: Mutex::default(),
            sync_needed: tokio::sync::Notify::new(),
            removed: Mutex::default(),
        };
        Ok(Self { shared: OpaqueArc::new(shared) })
    }

    /// Starts the tasks that report containers to the managers and follow the cluster's networks.
    pub fn spawn_cluster_sync(&self) {
        shoal_spawn::task(self.clone().run_manager_sync());
        shoal_spawn::task(self.clone().watch_networks());
    }

    /// Returns the node that the containers run on.
    pub fn node(&self) -> &Node {
        &self.shared.node
    }

    pub(crate) fn all(&self) -> Vec<Arc<StandaloneContainer>> {
        lock(&self.shared.list).values().cloned().collect()
    }

    /// Returns the IDs of all containers, including those with unreadable records.
    pub fn ids(&self) -> Vec<String> {
        let all = self.all().into_iter().map(|container| container.id.clone());
        all.chain(self.shared.lost.iter().cloned()).collect()
    }

    /// Returns the IDs of the containers that may be running.
    pub fn running_ids(&self) -> Vec<String> {
        let all = self.all().into_iter().filter(|container| container.may_run());
        all.map(|container| container.id.clone()).chain(self.shared.lost.iter().cloned()).collect()
    }

    /// Returns whether no container is up.
    pub fn is_idle(&self) -> bool {
        self.all().iter().all(|container| !container.is_up())
    }

    /// Looks up a container by exact name or ID.
    pub fn find_exact(&self, text: &str) -> Option<Arc<StandaloneContainer>> {
        let text = text.trim_start_matches('/');
        let by_id = lock(&self.shared.list).get(shoal_proto::native_id(text)).cloned();
        by_id.or_else(|| self.all().into_iter().find(|container| container.name() == text))
    }

    /// Looks up a container by name, ID or unique ID prefix.
    pub fn find(&self, text: &str) -> Result<Arc<StandaloneContainer>, StandaloneError> {
        if let Some(found) = self.find_exact(text) {
            return Ok(found);
        }
        let text = text.trim_start_matches('/');
        let all = self.all();
        let mut matching =
            all.iter().filter(|container| !text.is_empty() && container.id.starts_with(text));
        match (matching.next(), matching.next()) {
            (Some(found), None) => Ok(found.clone()),
            (Some(_), Some(_)) => Err(StandaloneError::Invalid(format!(
                "ID prefix {text:?} matches several containers; use a longer prefix"
            ))),
            (None, _) => Err(StandaloneError::Missing(text.to_owned())),
        }
    }

    /// Modifies a container's record, saves it and notifies waiters.
    fn change(&self, container: &StandaloneContainer, change: impl FnOnce(&mut ContainerRecord)) {
        change(&mut lock(&container.record));
        {
            let is_deleted = lock(&container.is_deleted);
            // Read the record again, in case it was changed concurrently.
            let saved =
                if *is_deleted { Ok(()) } else { self.shared.store.save(&container.record()) };
            if let Err(error) = saved {
                tracing::warn!(
                    container.id = container.id,
                    %error,
                    fix = "check the disk of the data directory",
                    "cannot save the container's state"
                );
            }
        }
        container.changed.modify(|count| *count += 1);
    }

    /// Like [`Self::change_with_state`], for a change that affects only the container's state.
    fn change_state(
        &self,
        container: &StandaloneContainer,
        change: impl FnOnce(&mut ContainerStateInfo),
    ) {
        self.change_with_state(container, |record| change(record.state.get_or_insert_default()));
    }

    /// Modifies a container's record, and emits events and a log line for any state change.
    fn change_with_state(
        &self,
        standalone: &StandaloneContainer,
        change: impl FnOnce(&mut ContainerRecord),
    ) {
        let before = standalone.state().status();
        self.change(standalone, |record| {
            let old = record.state.clone().unwrap_or_default();
            change(record);
            // Emit under the record's lock, so that `die` precedes the `stop` that waits for it.
            self.emit_state_events(record, &old);
            if let Some(new) = &record.state
                && new.finished_at.is_some_and(|at| Some(at) != old.finished_at)
            {
                standalone.last_exit.send_replace(new.exit_code);
            }
        });

        let after = standalone.state();
        if after.status() != before {
            tracing::info!(
                container.id = standalone.id,
                container.name = standalone.name(),
                state.from = before.as_str_name(),
                state.to = after.status().as_str_name(),
                error = after.error,
                "container"
            );
        }
    }
}

fn now() -> Option<shoal_proto::Timestamp> {
    Some(timestamp(SystemTime::now()))
}
