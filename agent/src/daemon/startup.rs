//! Prepares the host and opens the node, before the agent serves requests.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use shoal_engine::{
    DockerSockets, Node, NodeConfig, PayloadLookup, Payloads, StandaloneContainers, Tasks,
    collect_garbage,
};
use shoal_manager::NodeInfo;
use shoal_network::{Engine, EngineConfig};
use shoal_runtime::{Runtime, RuntimeConfig};
use shoal_spawn::timer;
use tokio::sync::watch;

use super::{INGRESS_DIR, REGISTRY_SOCKET};
use crate::cluster::crashes::CrashLog;
use crate::cluster::membership;
use crate::cluster::role::{ManagerSetup, RoleHandle};
use crate::config::Config;
use crate::git_runner::LocalGitRunner;
use crate::host::identity::Identity;
use crate::host::{self, data_version, dir_lock, private_dirs};

/// Interval between searches for new binfmt_misc rules, of which the kernel sends no notification.
const EMULATOR_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between checks of the sysctl limits that all containers share.
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Checks and migrates the data directory, and prepares the host. Returns the locks of the data
/// directory and of the run directory.
pub(super) async fn prepare_host(
    config: &Config,
) -> anyhow::Result<(dir_lock::Lock, dir_lock::Lock)> {
    wait_for_data_dir(config).await?;
    // Check before locking, which writes to the directory.
    let version = data_version::check(&config.data_dir)?;
    membership::check_upgrade(config, version)?;

    host::raise_sysctl_limits();
    // Fails only if a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let data = dir_lock::acquire(&config.data_dir, 0o700, "--data-dir and --run-dir")?;
    let run = dir_lock::acquire(&config.run_dir, 0o755, "--run-dir")?;
    host::data_watch::spawn(&config.data_dir, &data)?;
    data_version::migrate(&config.data_dir)?;
    Ok((data, run))
}

pub(super) fn manager_setup(
    config: &Config,
    identity: &Identity,
    node: &Node,
    listen: SocketAddr,
    advertised: watch::Receiver<String>,
    git: Arc<LocalGitRunner>,
) -> ManagerSetup {
    ManagerSetup {
        git,
        data_dir: config.data_dir.clone(),
        node: identity.node,
        info: node_info(config, node, listen),
        address: advertised,
        election_timeout: config.election_timeout,
        pause_control_loops: config.pause_control_loops,
        force_new_cluster: config.force_new_cluster,
        crashes: CrashLog::new(&config.run_dir),
    }
}

/// Removes what the previous run has left of containers that no longer exist or run.
pub(super) async fn remove_leftovers(
    node: &Node,
    tasks: &Tasks,
    standalone: &StandaloneContainers,
) {
    if node.statuses.has_lost_assignments() {
        tracing::error!("cannot read this node's task assignments; skipping garbage collection");
    } else {
        let ids = tasks.saved_ids().into_iter().chain(standalone.ids());
        let running = tasks.active_ids().into_iter().chain(standalone.running_ids());
        collect_garbage(node, &ids.collect(), &running.collect()).await;
    }
}

pub(super) fn manager_payload(role: RoleHandle) -> PayloadLookup {
    Box::new(move |id| role.payload(id))
}

/// Waits for the mounts of the data directory, and fails if data that it once held is missing.
pub(crate) async fn wait_for_data_dir(config: &Config) -> anyhow::Result<()> {
    check_privileges()?;
    host::data_mounts::wait(config).await?;
    host::data_record::verify(config)?;
    host::data_record::verify_path(config)
}

pub(super) fn check_privileges() -> anyhow::Result<()> {
    match shoal_engine::check::missing_privilege() {
        Some(finding) => bail!(finding.summary()),
        None => Ok(()),
    }
}

pub(super) fn open_payloads(config: &Config) -> anyhow::Result<Payloads> {
    Payloads::open(config.run_dir.join("payloads")).context("cannot create the secrets tmpfs")
}

/// Periodically protects binfmt emulators, which can be installed while containers run, and raises
/// sysctl limits that were lowered again.
async fn watch_kernel_settings() {
    let mut emulators = timer::interval(EMULATOR_CHECK_INTERVAL);
    let mut limits = timer::interval(LIMIT_CHECK_INTERVAL);
    loop {
        tokio::select! {
            _ = emulators.tick() => {
                if shoal_spawn::blocking(shoal_runtime::protect_emulators).await.is_err() {
                    return;
                }
            }
            _ = limits.tick() => host::raise_sysctl_limits(),
        }
    }
}

/// Opens the container runtime and the network engine.
pub(super) async fn open_host(config: &Config) -> anyhow::Result<(Runtime, Engine)> {
    let instance = config.instance();
    let cgroup_parent = match instance.as_str() {
        "" => "shoal".to_owned(),
        instance => format!("shoal-{instance}"),
    };
    let runtime =
        Runtime::open(RuntimeConfig { run_dir: config.run_dir.join("containers"), cgroup_parent })?;
    shoal_spawn::task(watch_kernel_settings());

    let network = Engine::open(EngineConfig {
        instance,
        state_dir: config.run_dir.join("network"),
        // The key belongs to the node's identity, so a reset must delete it too.
        key_file: config.data_dir.join("node/wireguard.key"),
        kept_ports_file: Some(config.data_dir.join(data_version::KEPT_PORTS_FILE)),
        resolv_conf: PathBuf::from("/etc/resolv.conf"),
        program: runtime.binary_path(),
        firewall: config.firewall,
        allow_forwarding: config.allow_forwarding,
        load_classifier: shoal_runtime::load_classifier,
    })
    .await?;
    shoal_engine::restore_dns_clients(&runtime, &network).await;
    Ok((runtime, network))
}

pub(super) async fn open_node(
    config: &Config,
    identity: &Identity,
    listen: SocketAddr,
    advertised: watch::Receiver<String>,
    docker_sockets: DockerSockets,
) -> anyhow::Result<Node> {
    private_dirs::restrict_all(config)?;
    let (runtime, network) = open_host(config).await?;

    let registries = config.registry_config(config.run_dir.join(REGISTRY_SOCKET))?;
    let node = Node::open(NodeConfig {
        id: identity.node,
        name: config.name.clone().unwrap_or_else(host::name),
        advertised,
        data_dir: config.data_dir.clone(),
        run_dir: config.run_dir.clone(),
        ingress_dir: config.run_dir.join(INGRESS_DIR),
        runtime,
        network,
        registries,
        payloads: open_payloads(config)?,
        docker_sockets,
        listen,
        api_listen: config.api.listen,
        metrics_listen: config.metrics_listen,
        registry_listen: config.registry,
        generic_resources: config.generic_resources.clone(),
        labels: config.labels.clone(),
        userns_remap: config.userns_remap.clone(),
        strict_mounts: config.strict_mounts,
        default_ulimits: config.default_ulimits.clone(),
        memory_limits: config.memory_limits,
        log_driver: config.log_driver.clone(),
    });
    node.await
}

fn node_info(config: &Config, node: &Node, listen: SocketAddr) -> NodeInfo {
    NodeInfo {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        name: node.name.clone(),
        description: node.describe(),
        data_dir: config.data_dir.display().to_string(),
        listen_address: listen.to_string(),
        cgroups: node.runtime.cgroup_mode().to_string(),
        firewall: node.network.driver().to_string(),
        boot_id: host::boot_id(),
    }
}
