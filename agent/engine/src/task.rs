//! Applies task assignments to this node. Each task has a worker that drives it through its states.

mod accept_probe;
mod assignments;
mod cleanup;
mod container;
mod events;
mod fencing;
pub(crate) mod file_copies;
pub(crate) mod file_images;
mod host_shutdown;
mod kept_data;
pub(crate) mod mount_changes;
pub(crate) mod names;
mod orphaned;
mod pre_start;
mod prefetch;
mod preflight;
mod project_files;
mod routed_ports;
pub(crate) mod secrets_configs;
mod standby;
mod start_marker;
mod startup;
mod stop;
mod storage_reuse;
mod template;
mod volume_claims;
mod volume_files;
mod volumes_from;
mod worker;
mod writers;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use shoal_findings::HostCheck;
use shoal_ingress::IngressConfig;
use shoal_network::Desired;
use shoal_proto::lookup::{self, LookupError, TaskNames};
use shoal_proto::v1::{Assignments, Network, Task, TaskState};
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, Span};

pub(crate) use assignments::mtu;
pub use cleanup::collect_garbage;
pub(crate) use cleanup::{purge_files, release, release_run};
pub(crate) use container::{effective_spec, image_with, labels, name, settings};
pub(crate) use events::emit_event;
pub(crate) use stop::{is_controlled_in_place, live_successor, stop_manually, stop_signal};
pub(crate) use template::expand_templates;

use self::assignments::NetworkState;
use crate::container::drill;
use crate::node::{Assigned, Node, OutboundLimits};

/// Looks up a local task by container name or full ID.
///
/// # Errors
///
/// Returns an error if no task matches or the name is ambiguous.
pub(crate) fn find(node: &Node, text: &str) -> Result<Task, LookupError> {
    let assigned = node.statuses.assignments();
    let named = assigned.tasks().map(|task| {
        let service = assigned.frontends.get(&task.service_id);
        let spec = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
        let named = TaskNames {
            id: task.id.clone(),
            service: &task.service_name,
            short: service
                .map_or_else(|| names::short_name(task), |frontend| frontend.short_name.as_str()),
            container: spec.map_or("", |spec| &spec.name),
            slot: task.slot,
            desired: task.desired_state(),
            state: node.statuses.status(&task.id).unwrap_or_default().state(),
            created_version: task.meta.map_or(0, |meta| meta.created_version),
        };
        (named, task)
    });

    lookup::resolve_name(text, named).cloned()
}

/// Looks up a local task by a unique ID prefix of at least six characters. Shorter prefixes are
/// unsafe: a task could restart until its ID matches a short name that this node does not know.
pub(crate) fn find_by_id(node: &Node, text: &str) -> Option<Task> {
    const MIN_PREFIX_LEN: usize = 6;
    let text = shoal_proto::native_id(text);
    let assigned = node.statuses.assignments();
    let mut matching = assigned.tasks().filter(|task| task.id.starts_with(text));
    let task = matching.next()?;
    let is_safe_match = text.len() >= MIN_PREFIX_LEN && matching.next().is_none();
    is_safe_match.then(|| task.clone())
}

/// Returns all tasks assigned to this node.
pub(crate) fn all(node: &Node) -> Vec<Task> {
    node.statuses.assignments().tasks().cloned().collect()
}

/// The node's assignments and task workers.
pub struct Tasks {
    node: Node,
    assigned: Assigned,
    network: NetworkState,
    workers: BTreeMap<String, Worker>,
    standby: standby::Standby,
    prefetch: prefetch::Prefetch,
    shutdown: Option<host_shutdown::Progress>,
    /// Runs once the node has had a volume with a record.
    write_watch: Option<AbortOnDropHandle<()>>,
}

struct Worker {
    task: Task,
    desired: watch::Sender<TaskState>,
    handle: JoinHandle<()>,
}

impl Worker {
    fn with_desired_state(&self) -> Task {
        Task { desired_state: (*self.desired.borrow()).into(), ..self.task.clone() }
    }
}

impl Tasks {
    /// Creates an empty set of tasks. See [`Self::resume`].
    pub fn new(node: Node) -> Self {
        let network = NetworkState::new(node.id.to_string()).with_node_port(node.listen);
        Self {
            node,
            assigned: Assigned::default(),
            network,
            workers: BTreeMap::new(),
            standby: standby::Standby::default(),
            prefetch: prefetch::Prefetch::default(),
            shutdown: None,
            write_watch: None,
        }
    }

    /// Resumes the assignments saved by the previous run.
    pub async fn resume(&mut self) {
        self.assigned = Assigned::clone(&self.node.statuses.assignments());
        if self.assigned != Assigned::default() {
            self.apply(Vec::new()).await;
        }
    }

    /// Applies assignments from a manager. The network is updated first, so that no task starts
    /// without its rules and no endpoint stops while it still gets traffic.
    pub fn apply(&mut self, assignments: Vec<Assignments>) -> BoxFuture<'_, ()> {
        Box::pin(self.reconcile(assignments))
    }

    async fn reconcile(&mut self, assignments: Vec<Assignments>) {
        let epoch = self.assigned.epoch;
        let mirror_epochs = self.assigned.mirror_epochs();
        let is_full_snapshot = assignments.iter().any(|message| message.full);
        self.merge(assignments);

        self.update_network(is_full_snapshot).await;
        self.remove_unassigned(self.assigned.epoch != epoch).await;

        // Save before starting workers, so that they do not allocate a port that a service has just
        // published.
        self.save();
        // A mirror's device ignores records of an older epoch. If a reboot brought those back, it
        // could not start without the managers.
        if self.assigned.mirror_epochs() != mirror_epochs {
            self.sync();
        }

        self.update_volumes().await;
        self.update_workers();
        if is_full_snapshot {
            self.node.is_synced.send_replace(true);
        }

        self.standby.assign(&self.node, &self.assigned.standby_tasks);
        self.prefetch.assign(&self.node, &self.assigned.upcoming_tasks);
        self.release_layers().await;
    }

    /// Merges the managers' messages into the node's assignments.
    fn merge(&mut self, assignments: Vec<Assignments>) {
        let node_id = self.node.id.to_string();
        let epoch = self.assigned.epoch;
        let was_encrypted = self.assigned.is_encrypted();
        let was_private = self.assigned.is_private(&node_id);
        let blocked_metadata = self.assigned.blocks_cloud_metadata();
        let was_isolated = drill::is_requested(&self.assigned.peers);

        for message in assignments {
            self.assigned.update(message);
        }
        self.assigned.merge_terminal_statuses(|task| self.node.statuses.status(task));
        self.store_payloads();

        // A restored cluster is isolated from the start, but has tasks only in a drill.
        let is_isolated = drill::is_requested(&self.assigned.peers);
        if is_isolated && self.assigned.tasks().next().is_some() {
            drill::set_marker(&self.node, true);
        } else if was_isolated && !is_isolated {
            drill::set_marker(&self.node, false);
        }

        // Once the node has reported that it encrypts, a reboot must not resume in plaintext.
        // Neither must it open the cloud metadata service, or the ports that a private node closed.
        let starts_encrypting = self.assigned.is_encrypted() && !was_encrypted;
        let starts_blocking_metadata = self.assigned.blocks_cloud_metadata() && !blocked_metadata;
        let becomes_private = self.assigned.is_private(&node_id) && !was_private;
        let is_stricter = starts_encrypting || starts_blocking_metadata || becomes_private;
        if is_stricter && self.assigned.epoch == epoch {
            self.save();
            self.sync();
        }
    }

    /// Updates the cluster's networks, the ingress proxy and the floating addresses.
    async fn update_network(&mut self, is_full_snapshot: bool) {
        let allocated = |task: &str| self.node.ports.get(task);
        self.node.peer_addresses.retain(self.assigned.peer_addresses());
        let find = |host: &str| self.node.peer_addresses.address(host);
        let desired = self.network.update(&self.assigned, self.node.address(), allocated, find);
        self.node.ingress_drain.update(self.assigned.routed_tasks(), &desired);
        routed_ports::assign(&self.node, &self.assigned);

        // The ingress proxy stops before its firewall rules are removed, and starts after they are
        // added.
        if desired.http_backends.is_none() {
            self.node.ingress.apply(IngressConfig::default()).await;
        }
        self.apply_cluster_network(desired).await;
        if *self.node.peers.borrow() != *self.assigned.peers {
            self.node.peers.send_replace(BTreeMap::clone(&self.assigned.peers));
        }
        if let Some(config) = self.network.ingress_config(self.node.fabric.network(), find) {
            self.node.ingress.apply(config).await;
        }

        // Clients connect as soon as a floating address is up, so the ports and the proxy go first.
        if is_full_snapshot || self.assigned.ingress.is_some() {
            self.assign_floating_addresses();
        }
        if *self.node.cluster.borrow() != *self.network.view() {
            self.node.cluster.send_replace(self.network.view().clone());
        }
    }

    /// Applies `desired` to the host, and publishes the error that impairs connectivity, if any.
    async fn apply_cluster_network(&self, desired: Desired) {
        let limits = OutboundLimits {
            is_isolated: drill::is_requested(&self.assigned.peers),
            metadata_blocked_at: self.assigned.metadata_blocked_at(),
        };
        let network_error = match self.node.fabric.set_cluster(desired, limits).await {
            Ok(report) => {
                for error in report.ports {
                    tracing::warn!(%error, "cannot open a published port");
                }
                report
                    .overlay
                    .map(|error| format!("containers on other nodes cannot be reached: {error}"))
            }
            Err(error) => Some(format!("cannot configure the node's network: {error}")),
        };

        let fix = "correct the cause, and run \"systemctl restart shoal\"";
        let finding = network_error.as_ref().map(|problem| HostCheck::Network.error(problem, fix));
        shoal_findings::set("cluster-network", finding);
        if network_error.is_some() {
            tracing::error!(error = network_error, "cannot apply the cluster's networks");
        }
        self.node.network_error.send_replace(network_error);
    }

    fn assign_floating_addresses(&self) {
        let is_private = self.assigned.is_private(&self.node.id.to_string());
        let settings = self.assigned.ingress.iter().filter(|_| !is_private);
        let addresses = settings.flat_map(|ingress| ingress.address_assignments.clone());
        self.node.addresses.assign(addresses.collect());
    }

    /// Stops and deletes the tasks that are no longer assigned to this node.
    async fn remove_unassigned(&mut self, is_new_epoch: bool) {
        let removed: Vec<Task> = self
            .workers
            .iter()
            .filter(|(id, _)| self.assigned.task(id).is_none())
            .map(|(_, worker)| worker.with_desired_state())
            .collect();

        if is_new_epoch {
            orphaned::keep_volumes(&self.node, &removed, &self.assigned).await;
        }
        kept_data::mark(&self.node, &removed, &self.assigned).await;
        for task in removed {
            self.remove(&task.id);
        }
    }

    /// Applies the volume records, and publishes the steps of the running volume operations.
    async fn update_volumes(&mut self) {
        volume_claims::apply_records(&self.node, BTreeMap::clone(&self.assigned.volumes)).await;
        if self.write_watch.is_none() && !self.assigned.volumes.is_empty() {
            let watch = shoal_spawn::task(volume_claims::watch_writes(self.node.clone()));
            self.write_watch = Some(AbortOnDropHandle::new(watch));
        }

        // Steps rely on the records to keep containers off their volumes, so they come second.
        let steps = self.assigned.volume_steps().filter(|_| self.shutdown.is_none());
        if *self.node.volume_steps.borrow() != steps {
            self.node.volume_steps.send_replace(steps);
        }
        let backups = self.assigned.wal_assignments.clone().filter(|_| self.shutdown.is_none());
        if *self.node.wal_assignments.borrow() != backups {
            self.node.wal_assignments.send_replace(backups);
        }
    }

    /// Starts a worker for each new task, and passes the desired state to the other workers.
    fn update_workers(&mut self) {
        for task in self.assigned.tasks() {
            let desired = storage_reuse::desired(task);
            match self.workers.get(&task.id) {
                // A host shutdown must not start a task or cancel its stop.
                Some(_) if self.shutdown.is_some() && desired <= TaskState::Running => {}
                Some(worker) => {
                    worker.desired.modify_if(|old| std::mem::replace(old, desired) != desired);
                }
                None => {
                    let worker = start_worker(self.node.clone(), task.clone(), &self.assigned);
                    self.workers.insert(task.id.clone(), worker);
                }
            }
        }
    }

    /// Writes the assignments without waiting for the disk, and logs a failure.
    fn save(&self) {
        if let Err(error) = self.node.statuses.save_assignments(self.assigned.clone()) {
            tracing::warn!(
                %error,
                fix = "check the disk of the data directory",
                "cannot save the task assignments"
            );
        }
    }

    /// Makes the saved assignments survive a power failure, and logs a failure.
    fn sync(&self) {
        if let Err(error) = self.node.statuses.sync_assignments() {
            tracing::warn!(%error, "cannot sync the task assignments to disk");
        }
    }

    /// Moves received secrets and configs to the tmpfs. They are never written to disk.
    fn store_payloads(&mut self) {
        // Failures are retried with the next assignment.
        self.assigned.drain_payloads(|payload| {
            let saved = self.node.payloads.store(payload);
            if let Err(error) = &saved {
                let name = payload.spec.as_ref().map(|spec| spec.name.as_str());
                tracing::error!(%error, name, "cannot store a secret or config in memory");
            }
            saved.is_ok()
        });
        if let Err(error) = self.node.payloads.retain(&self.assigned.payloads()) {
            tracing::warn!(%error, "cannot delete a secret or config");
        }
    }

    /// Removes the storage of finished tasks that no successor will reuse.
    async fn release_layers(&self) {
        for id in self.node.images.snapshots().await.unwrap_or_default() {
            let is_over = self.workers.get(&id).is_some_and(|worker| worker.handle.is_finished());
            if let Some(task) = self.assigned.task(&id).filter(|_| is_over) {
                storage_reuse::release_layer(&self.node, task, storage_reuse::desired(task)).await;
            }
        }
    }

    /// Stops a task that is no longer assigned, then deletes its local state.
    fn remove(&mut self, id: &str) {
        let Some(worker) = self.workers.remove(id) else { return };
        worker.desired.send_replace(TaskState::Remove);
        self.node.task_commands.close(id);

        let node = self.node.clone();
        let id = id.to_owned();
        node.leaving().insert(id.clone(), worker.task);
        shoal_spawn::task(async move {
            // Clean up even if the worker panicked.
            let _ = worker.handle.await;
            let task = node.leaving().remove(&id);
            let status = node.statuses.status(&id).unwrap_or_default();
            if let Some(task) = task.filter(|_| !status.container_id.is_empty()) {
                emit_event(&node.events, &task, "destroy", &[]);
            }
            node.ingress_drain.remove(&id);
            cleanup::purge(&node, &id).await;
        });
    }

    fn running(&self) -> impl Iterator<Item = &Worker> {
        self.workers.values().filter(|worker| !worker.handle.is_finished())
    }

    /// Returns whether all task workers have finished.
    pub fn is_idle(&self) -> bool {
        self.running().next().is_none()
    }

    /// Returns the IDs of the saved tasks that may still have a container.
    pub fn active_ids(&self) -> BTreeSet<String> {
        let mut tasks = self.saved_ids();
        tasks.retain(|id| {
            let status = self.node.statuses.status(id).unwrap_or_default();
            !status.state().is_terminal()
        });
        tasks
    }

    /// Returns the IDs of all tasks in the saved assignments.
    pub fn saved_ids(&self) -> BTreeSet<String> {
        self.node.statuses.assignments().tasks().map(|task| task.id.clone()).collect()
    }
}

/// Spawns the worker that drives `task` through its states.
fn start_worker(node: Node, mut task: Task, assigned: &Assigned) -> Worker {
    // The service's record may override the numbered host ports of the task.
    let fixed = assigned.fixed_host_ports(&task);
    task.ports.retain(|port| !port.is_fixed_host_port());
    task.ports.extend(fixed);

    let networks = task
        .networks
        .iter()
        .filter_map(|attachment| assigned.networks.get(&attachment.network_id))
        .map(|network| (network.id.clone(), Network::clone(network)))
        .collect();

    let (desired, wanted) = watch::channel(storage_reuse::desired(&task));
    let commands = node.task_commands.open(&task.id);
    let run = worker::run(node, task.clone(), networks, wanted, commands);
    let handle = shoal_spawn::task(run.instrument(span(&task)));
    Worker { task, desired, handle }
}

fn span(task: &Task) -> Span {
    let spec = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    crate::span::task(spec, &task.service_name, &task.id)
}
