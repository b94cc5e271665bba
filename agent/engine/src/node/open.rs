//! Opens the node's stores and services when the agent starts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use futures_util::future::BoxFuture;
use shoal_image::build::Builder;
use shoal_image::{ImageStore, RegistryConfig};
use shoal_ingress::{Ingress, IngressOptions};
use shoal_lock::Mutex;
use shoal_network::{Engine, Protocol};
use shoal_proto::NodeId;
use shoal_proto::v1::{GenericResource, LogDriver, NodeWarnings, Ulimit};
use shoal_runtime::Runtime;
use shoal_spawn::OpaqueArc;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

use super::{
    DockerSockets, HealthResults, IngressDrain, Lease, Node, NodeNetwork, Payloads, PeerAddresses,
    Ports, Reports, Restarts, Shared, StateFiles, StatusStore, UsernsPolicy, WritableDirStore,
};
use crate::host::memory_limits::MemoryLimits;
use crate::log_shipper::LogShipper;
use crate::request_logs::RequestLogs;
use crate::task_logs::TaskLogs;
use crate::volume::Volumes;
use crate::volume::local_copies::LocalCopies;

/// Configuration for a [`Node`].
pub struct NodeConfig {
    /// The node's permanent ID.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The advertised address, as `HOST:PORT`.
    pub advertised: watch::Receiver<String>,
    /// Directory for persistent state.
    pub data_dir: PathBuf,
    /// Directory for state that must not survive a reboot.
    pub run_dir: PathBuf,
    /// Run directory of the ingress proxy.
    pub ingress_dir: PathBuf,
    /// The container runtime.
    pub runtime: Runtime,
    /// The network engine.
    pub network: Engine,
    /// Settings of the registry client.
    pub registries: RegistryConfig,
    /// The store for secrets and configs.
    pub payloads: Payloads,
    /// Settings for mounts of the Docker socket.
    pub docker_sockets: DockerSockets,
    /// Address of the cluster port.
    pub listen: SocketAddr,
    /// Address of the public API port, if it is enabled.
    pub api_listen: Option<SocketAddr>,
    /// Address of the Prometheus endpoint, if it is enabled.
    pub metrics_listen: Option<SocketAddr>,
    /// External address of the cluster registry, if it is enabled.
    pub registry_listen: Option<SocketAddr>,
    /// Resources that services can reserve.
    pub generic_resources: Vec<GenericResource>,
    /// Engine labels.
    pub labels: BTreeMap<String, String>,
    /// The value of `--userns-remap`.
    pub userns_remap: Option<String>,
    /// Whether symlinks that a container could have created in host paths are refused.
    pub strict_mounts: bool,
    /// Limits for containers that do not set a limit of the same name.
    pub default_ulimits: Vec<Ulimit>,
    /// The memory limits of helpers and builds.
    pub memory_limits: MemoryLimits,
    /// Log driver for containers that do not name one.
    pub log_driver: LogDriver,
}

impl Node {
    /// Opens the node's state.
    ///
    /// # Errors
    ///
    /// Returns an error if a directory cannot be used or a setting is invalid.
    pub fn open(config: NodeConfig) -> BoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(open(config))
    }
}

async fn open(config: NodeConfig) -> anyhow::Result<Node> {
    let NodeConfig { runtime, network, advertised, .. } = config;
    let images = ImageStore::open(&config.data_dir.join("images"), config.registries).await?;
    let builder = Builder::new(images.clone()).await?;
    let statuses = open_statuses(&config.data_dir, &config.run_dir)?;

    let subnet = config.data_dir.join("agent/subnet");
    let fabric = NodeNetwork::open(network.clone(), &subnet).await?;
    isolate_registry_requests(&images, &fabric);

    let peer_addresses = PeerAddresses::open(config.data_dir.join("agent/hosts"));
    peer_addresses.resolve_own(&advertised.borrow());
    let writable_dirs = open_writable_dirs(&config.data_dir, &config.run_dir);

    let mut ports = Ports::open(&statuses);
    let api = config.api_listen;
    let metrics = config.metrics_listen;
    let registry = config.registry_listen;
    ports.reserve_for_agent(&network, config.listen, api, metrics, registry).await;

    let warnings = watch::Sender::default();
    let running = runtime.list()?;
    let log_shipper = LogShipper::open(config.data_dir.join("logs"), &running, warnings.clone());
    let request_logs = RequestLogs::open(config.data_dir.join("requests"));
    let ingress = open_ingress(
        &config.data_dir,
        config.ingress_dir,
        &runtime,
        network.clone(),
        request_logs.clone(),
        warnings.clone(),
    )
    .await?;

    let shared = Shared {
        id: config.id,
        name: config.name,
        advertised,
        peer_addresses,
        peers: watch::Sender::default(),
        data_dir: config.data_dir.clone(),
        run_dir: config.run_dir,
        runtime,
        builder,
        images,
        network,
        fabric,
        ingress,
        ingress_drain: IngressDrain::default(),
        routed_ports: watch::Sender::default(),
        generic_resources: config.generic_resources,
        labels: config.labels,
        listen: config.listen,
        metrics_listen: config.metrics_listen,
        userns: UsernsPolicy::from_setting(config.userns_remap.as_deref())
            .map_err(|error| anyhow::anyhow!("userns-remap: {error}"))?,
        addresses: Default::default(),
        ports,
        local_copies: LocalCopies::new(&config.data_dir),
        volumes: Volumes::open(config.data_dir.join("volumes"))?,
        volume_steps: watch::Sender::default(),
        wal_assignments: watch::Sender::default(),
        writable_dirs: writable_dirs?,
        strict_mounts: config.strict_mounts,
        default_ulimits: config.default_ulimits,
        memory_limits: config.memory_limits,
        log_driver: config.log_driver,
        log_shipper,
        task_logs: TaskLogs::open(config.data_dir.join("logs")),
        request_logs,
        warnings,
        payloads: config.payloads,
        docker_sockets: config.docker_sockets,
        reports: Reports::default(),
        events: Default::default(),
        health_results: HealthResults::default(),
        lease: Lease::default(),
        statuses,
        leader_client: Arc::default(),
        cluster: watch::Sender::default(),
        network_error: watch::Sender::default(),
        is_synced: watch::Sender::default(),
        stopping: tokio_util::sync::CancellationToken::new(),
        host_shutdown: watch::Sender::default(),
        unschedulable_reason: watch::Sender::default(),
        restarts: Restarts::default(),
        timeout_kills: super::TimeoutKills::default(),
        kill_tally: super::KillTally::default(),
        sampled_oom_kills: watch::Sender::default(),
        task_commands: Default::default(),
        leaving: Mutex::default(),
    };
    Ok(Node { shared: OpaqueArc::new(shared) })
}

fn open_statuses(data_dir: &Path, run_dir: &Path) -> anyhow::Result<StatusStore> {
    let records = |name: &str, fallback: &str| {
        let fallback = run_dir.join("records").join(fallback);
        StateFiles::open(data_dir.join(name), fallback)
            .with_context(|| format!("cannot use {}", data_dir.join(name).display()))
    };
    StatusStore::open(records("agent", "agent")?, records("agent/tasks", "tasks")?)
        .context("cannot read the tasks' statuses")
}

/// Blocks registry requests to the cluster's networks. Unlike build commands, they are also blocked
/// from the node-local network (SSRF).
fn isolate_registry_requests(images: &ImageStore, fabric: &NodeNetwork) {
    let is_isolated = fabric.cluster_address_filter();
    let local_subnet = ipnet::IpNet::from(fabric.network().subnet);
    images.set_isolated_addresses(move |address| {
        is_isolated(address) || local_subnet.contains(&address)
    });
}

fn open_writable_dirs(data_dir: &Path, run_dir: &Path) -> anyhow::Result<WritableDirStore> {
    let opened = WritableDirStore::open(
        data_dir.join("agent/written.list"),
        run_dir.join(shoal_files::writable_dirs::FILE),
        ["images", "files", "copies", "logs", "containers"]
            .map(|name| data_dir.join(name))
            .into_iter()
            // With `--ipc host`, containers can write to /dev/shm without an explicit mount.
            .chain([run_dir.to_owned(), "/dev/shm".into()]),
    );
    opened.context("cannot open the list of container-writable directories")
}

async fn open_ingress(
    data_dir: &Path,
    run_dir: PathBuf,
    runtime: &Runtime,
    network: Engine,
    request_logs: RequestLogs,
    warnings: watch::Sender<NodeWarnings>,
) -> anyhow::Result<Ingress> {
    let options = IngressOptions {
        program: runtime.binary_path(),
        run_dir,
        access_log: data_dir.join("ingress-access.log"),
        request_log: Arc::new(move |record| request_logs.append(record)),
        port_owner: |port| shoal_network::port_owner(Protocol::Tcp, port),
        report_ports: Box::new(move |ports| network.set_http_ports(ports)),
        report: Box::new(move |error| warnings.modify(|all| error.clone_into(&mut all.ingress))),
    };
    Ingress::open(options).await.context("cannot supervise the ingress proxy")
}
