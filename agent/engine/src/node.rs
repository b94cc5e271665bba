//! Node-wide services and state, shared by all containers.

mod assignments;
mod cluster_view;
pub(crate) mod disk;
mod docker_sockets;
mod events;
mod floating_addresses;
mod health_results;
mod ingress_drain;
mod kill_tally;
mod leader_client;
mod lease;
mod manual_restarts;
mod network;
pub(crate) mod network_paths;
mod open;
mod peer_addresses;
mod ports;
pub(crate) mod registry_auth;
mod routed_task;
mod secrets_configs;
mod state_files;
mod status_reports;
mod task_commands;
mod task_status_store;
mod timeout_kills;
pub(crate) mod userns;
mod writable_dirs;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use shoal_image::ImageStore;
use shoal_image::build::Builder;
use shoal_ingress::Ingress;
use shoal_lock::{Mutex, MutexGuard};
use shoal_network::Engine;
use shoal_proto::NodeId;
use shoal_proto::v1::{
    GenericResource, HostShutdownStep, LogDriver, NodeDescription, NodeWarnings, Peer, Task,
    Ulimit, UnschedulableReason, VolumeStep, WalAssignment,
};
use shoal_runtime::Runtime;
use shoal_spawn::OpaqueArc;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::host::memory_limits::MemoryLimits;
use crate::log_shipper::LogShipper;
use crate::request_logs::RequestLogs;
use crate::task_logs::TaskLogs;
use crate::volume::Volumes;
use crate::volume::local_copies::LocalCopies;

pub(crate) use assignments::Assigned;
pub(crate) use cluster_view::ClusterView;
pub use docker_sockets::DockerSockets;
pub(crate) use events::{EventLog, is_ownership_label};
pub use floating_addresses::FloatingAddresses;
pub(crate) use health_results::HealthResults;
pub(crate) use ingress_drain::IngressDrain;
use kill_tally::KillTally;
pub use leader_client::LeaderClient;
pub(crate) use leader_client::LeaderError;
pub(crate) use lease::Lease;
pub(crate) use manual_restarts::Restarts;
pub(crate) use network::{LocalNetwork, NodeNetwork, OutboundLimits, OutboundRule};
pub use open::NodeConfig;
pub(crate) use peer_addresses::PeerAddresses;
pub(crate) use ports::{PortError, Ports, Publisher, host_port, port};
pub(crate) use routed_task::RoutedTask;
pub use secrets_configs::Payloads;
pub(crate) use state_files::StateFiles;
pub(crate) use status_reports::{Reports, shorten};
pub(crate) use task_commands::{StopOptions, TaskCommand, TaskCommands, TaskRequest};
pub(crate) use task_status_store::StatusStore;
use timeout_kills::TimeoutKills;
pub(crate) use userns::UsernsPolicy;
pub(crate) use writable_dirs::WritableDirStore;

/// Handle to the node's shared state.
#[derive(Clone)]
pub struct Node {
    shared: OpaqueArc<Shared>,
}

/// The node's services and state, which [`Node`] dereferences to.
pub struct Shared {
    /// This node's ID.
    pub id: NodeId,
    /// The name from the agent's configuration, or the hostname.
    pub name: String,
    /// The advertised address, as `HOST:PORT`.
    pub advertised: watch::Receiver<String>,
    /// The address that the node port is bound to.
    pub(crate) listen: SocketAddr,
    /// The resolved addresses of other nodes.
    pub peer_addresses: PeerAddresses,
    /// The cluster's nodes by ID, including this node.
    pub(crate) peers: watch::Sender<BTreeMap<String, Peer>>,
    pub(crate) data_dir: PathBuf,
    pub(crate) run_dir: PathBuf,
    /// The container runtime.
    pub runtime: Runtime,
    /// The image store.
    pub images: ImageStore,
    pub(crate) builder: Builder,
    /// The network engine.
    pub network: Engine,
    /// The desired state of the cluster's networks and the node-local network.
    pub fabric: NodeNetwork,
    /// The proxy of the HTTP(S) ingress.
    pub ingress: Ingress,
    pub(crate) ingress_drain: IngressDrain,
    /// The container ports that HTTP routes use, by the ID of the local task.
    pub(crate) routed_ports: watch::Sender<BTreeMap<String, RoutedTask>>,
    /// The floating addresses of the cluster.
    pub addresses: FloatingAddresses,
    /// The allocated host ports.
    pub ports: Ports,
    /// The volumes on this node.
    pub volumes: Volumes,
    /// The copies of volumes that backups have left for the next backup.
    pub(crate) local_copies: LocalCopies,
    /// Running volume operations by ID, or `None` until a manager has sent them.
    pub(crate) volume_steps: watch::Sender<Option<BTreeMap<String, VolumeStep>>>,
    /// The continuous backups of this node's volumes, or `None` until a manager has sent them.
    pub(crate) wal_assignments: watch::Sender<Option<Arc<[WalAssignment]>>>,
    pub(crate) writable_dirs: WritableDirStore,
    /// Whether symlinks that a container could have created in host paths are refused.
    pub(crate) strict_mounts: bool,
    /// Limits for containers that do not set a limit of the same name.
    pub(crate) default_ulimits: Vec<Ulimit>,
    /// The memory limits of helpers and builds.
    pub memory_limits: MemoryLimits,
    /// Log driver for containers that do not name one.
    pub(crate) log_driver: LogDriver,
    /// Sends container logs to collectors.
    pub log_shipper: LogShipper,
    /// The logs of current and removed tasks.
    pub task_logs: TaskLogs,
    /// The requests that the ingress has logged.
    pub request_logs: RequestLogs,
    /// Problems for which the managers raise alerts.
    pub warnings: watch::Sender<NodeWarnings>,
    /// Secrets and configs, in memory.
    pub payloads: Payloads,
    pub(crate) docker_sockets: DockerSockets,
    /// Generic resources from the agent's configuration.
    pub(crate) generic_resources: Vec<GenericResource>,
    /// Engine labels from the agent's configuration.
    pub(crate) labels: BTreeMap<String, String>,
    /// Address of the Prometheus endpoint, if it is enabled.
    pub metrics_listen: Option<SocketAddr>,
    pub(crate) userns: UsernsPolicy,
    /// Task statuses that the session must send.
    pub reports: Reports,
    pub(crate) events: Arc<EventLog>,
    pub(crate) health_results: HealthResults,
    /// The lease of fenced tasks.
    pub lease: Lease,
    /// The saved assignments and task statuses.
    pub statuses: StatusStore,
    /// Sends requests over the current session.
    pub leader_client: Arc<LeaderClient>,
    /// The cluster's network state, published once it has been applied.
    pub(crate) cluster: watch::Sender<ClusterView>,
    /// Error that is impairing container connectivity, if any.
    pub(crate) network_error: watch::Sender<Option<String>>,
    /// Why this node accepts no new tasks, or `None` if it accepts them.
    pub unschedulable_reason: watch::Sender<Option<UnschedulableReason>>,
    pub(crate) restarts: Restarts,
    pub(crate) timeout_kills: TimeoutKills,
    pub(crate) kill_tally: KillTally,
    /// The OOM kills in the latest usage sample, by the ID of each container that had any.
    pub(crate) sampled_oom_kills: watch::Sender<BTreeMap<String, u64>>,
    pub(crate) task_commands: TaskCommands,
    /// Whether a manager has sent the assignments since the agent started.
    pub(crate) is_synced: watch::Sender<bool>,
    /// Canceled when the agent begins to stop and leaves the tasks to its successor.
    pub stopping: CancellationToken,
    /// The steps of the tasks whose turn to stop has come, or `None` unless the host shuts down.
    pub(crate) host_shutdown: watch::Sender<Option<BTreeMap<String, HostShutdownStep>>>,
    /// Tasks that are no longer assigned to this node but have not exited yet.
    pub(crate) leaving: Mutex<BTreeMap<String, Task>>,
}

impl Node {
    /// Returns the address at which peers reach this node, if it is a non-loopback IPv4 address.
    pub(crate) fn address(&self) -> Option<Ipv4Addr> {
        self.peer_addresses.address(&self.advertised.borrow())
    }

    /// Describes this node, including the operator's resources and labels. The caller fills in
    /// routes, volumes and trusted root CAs.
    pub fn describe(&self) -> NodeDescription {
        crate::host::describe(&self.generic_resources, &self.labels, &self.log_driver.name)
    }

    /// Monitors the disk, the routes and the paths to other nodes. Never returns. `has_stuck_log`
    /// reports whether the local manager cannot write its Raft log.
    pub fn monitor<'a>(
        &'a self,
        has_stuck_log: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let report = |routes| self.warnings.modify(|all| all.failing_routes = routes);
            tokio::select! {
                () = self.ingress.monitor(&report) => {}
                () = self.ingress.monitor_partition(|| !self.lease.is_expired()) => {}
                () = floating_addresses::monitor(self) => {}
                () = disk::watch(self, has_stuck_log) => {}
                () = disk::evict_images(&self.images) => {}
                () = self.task_logs.enforce_limits() => {}
                () = self.request_logs.enforce_limits() => {}
                () = network_paths::monitor(self) => {}
                () = self.peer_addresses.run() => {}
            }
        })
    }

    /// Locks the tasks that are no longer assigned to this node but have not exited yet.
    pub(crate) fn leaving(&self) -> MutexGuard<'_, BTreeMap<String, Task>> {
        self.leaving.lock()
    }

    /// Returns a container's log directory.
    pub(crate) fn log_dir(&self, task: &str) -> PathBuf {
        self.data_dir.join("logs").join(task)
    }

    /// Returns the path of a container's log file.
    pub fn log_path(&self, task: &str) -> PathBuf {
        self.log_dir(task).join("log")
    }

    /// Returns the directory of a container's generated hosts and resolv.conf files. The container
    /// can write to them, so they are on disk rather than in the memory-backed run directory
    /// (CVE-2020-8557).
    pub(crate) fn files_dir(&self, task: &str) -> PathBuf {
        self.data_dir.join("files").join(task)
    }

    /// Returns the directory of a container's hostname, hosts and resolv.conf. Its path ends as in
    /// Docker, because programs find their container's ID by that pattern in /proc/self/mountinfo.
    pub(crate) fn etc_dir(&self, id: &str) -> PathBuf {
        let files = self.files_dir(id);
        // A container that Shoal 0.1 started has these files mounted until it exits.
        if files.join("hostname").exists() {
            return files;
        }
        files.join("containers").join(shoal_proto::docker_id(id))
    }

    /// Returns the directory of a task's writable copies of project files. It is kept as long as
    /// the task is listed, so that an operator can recover what the task wrote.
    pub(crate) fn copies_dir(&self, task: &str) -> PathBuf {
        self.data_dir.join("copies").join(task)
    }
}

impl std::ops::Deref for Node {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}
