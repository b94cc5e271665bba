//! Agent startup, component wiring and shutdown.

mod services;
pub(crate) mod shutdown;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use shoal_engine::usage::UsageMonitor;
use shoal_engine::{
    CommandRunner, DockerSockets, Mirrors, Node, NodeConfig, PayloadLookup, Payloads,
    StandaloneContainers, Tasks, collect_garbage,
};
use shoal_manager::NodeInfo;
use shoal_manager::ca::Credentials;
use shoal_manager::keys::UnlockKey;
use shoal_network::{Engine, EngineConfig};
use shoal_runtime::{Runtime, RuntimeConfig};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{OnceCell, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::services::{ServiceSetup, Services};
use crate::api::{UnlockAttempt, UserApi};
use crate::cluster::address;
use crate::cluster::crashes::CrashLog;
use crate::cluster::managers::Managers;
use crate::cluster::membership::{self, LoadOutcome, Membership, MembershipReconciler, NodeDir};
use crate::cluster::role::{ManagerSetup, RoleHandle};
use crate::config::Config;
use crate::distribution::registry::Registry;
use crate::git_runner::LocalGitRunner;
use crate::host::identity::Identity;
use crate::host::{data_version, dir_lock, private_dirs, systemd};
use crate::metrics::{self, Exporter};
use crate::server::api_port::ApiPort;
use crate::server::docker::DockerServer;
use crate::server::external_tls::{ListenerConfig, PortKind};
use crate::server::registry;
use crate::{host, server, session};

/// Name of the local socket through which this node pulls from the cluster registry.
const REGISTRY_SOCKET: &str = "registry.sock";
/// Directory of the ingress proxy within the run directory.
const INGRESS_DIR: &str = "ingress";
/// Time allowed for open connections to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The next action of the process once the agent has stopped.
pub(crate) enum Exit {
    Stop,
    /// Start again, as the manager of a restored cluster.
    Restart,
}

pub(crate) async fn run(config: Config) -> anyhow::Result<Exit> {
    let (_data_lock, _run_lock) = prepare_host(&config).await?;

    membership::check(&config)?;
    let listener = address::listen(&config).await?;
    let listen = listener.local_addr()?;
    let metrics_listener = server::metrics::bind(config.metrics_listen).await?;
    let advertised = address::advertise(&config, listen);
    let address = advertised.borrow().clone();
    let identity = membership::establish(&config, &address).await?;
    host::data_record::save(&config);

    // Until here a signal ends the process, so that Ctrl-C works at the token prompt.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut power_off = signal(SignalKind::from_raw(nix::libc::SIGPWR))?;

    let (docker_api, docker_sockets, _docker_files) = DockerServer::bind(&config)?;
    let node = open_node(&config, &identity, listen, advertised.clone(), docker_sockets).await?;
    shoal_engine::check::spawn_monitor(node.clone());

    let managers = Managers::new(advertised.clone());
    let git = LocalGitRunner::new(node.clone());
    let setup = manager_setup(&config, &identity, &node, listen, advertised, git.clone());
    let role = RoleHandle::new(setup, managers.clone());

    let stop = CancellationToken::new();
    // Bind early, because tasks may pull from the cluster registry as soon as they resume.
    let registry_socket = server::bind_socket(&config.run_dir.join(REGISTRY_SOCKET), Some("root"))?;
    let socket = server::bind_socket(&config.run_dir.join("shoal.sock"), config.group.as_deref())?;
    let standalone = StandaloneContainers::open(node.clone(), manager_payload(role.clone()))
        .context("cannot read the container state files")?;

    let (unlock_tx, mut unlock_rx) = mpsc::channel(1);
    let (credentials_tx, credentials) = watch::channel(None);
    let restart = CancellationToken::new();

    let setup = ServiceSetup {
        config: &config,
        node: &node,
        standalone: &standalone,
        role: &role,
        managers: &managers,
        credentials: &credentials,
        stop: &stop,
        restart: &restart,
    };
    standalone.recover_pauses();
    let Services { commands, volume_steps, registry, usage, handlers, api } =
        setup.open(unlock_tx).await;
    git.connect(api.clone());

    let mirrors = Mirrors::spawn(node.clone());
    let mut tasks = Tasks::new(node.clone());
    remove_leftovers(&node, &tasks, &standalone).await;

    shoal_spawn::task(registry::serve_socket(registry.clone(), registry_socket, stop.clone()));
    open_registry(&config, &registry, &role, &node, &address, &stop).await?;
    let (passthrough, _api_port) =
        open_api_port(&config, &api, &role, &node, &address).await?.serve_domain();

    let saving_node = node.clone();
    shoal_spawn::task(async move { saving_node.statuses.retry_failed_saves().await });
    tasks.resume().await;
    let tasks = Arc::new(shoal_spawn::sync::Mutex::new(tasks));
    standalone.resume().await;
    usage.spawn();

    if let Some(listener) = metrics_listener {
        let exporter = Exporter::start(metrics::Sources {
            node: node.clone(),
            role: role.clone(),
            usage: usage.clone(),
            api_calls: api.metrics(),
            sessions: managers.session_counters().clone(),
            credentials: credentials.clone(),
        });
        shoal_spawn::task(server::metrics::serve(listener, exporter));
    }

    // Start serving only now. Anything created earlier would have been mistaken for a leftover of
    // the previous run.
    let local_api = server::serve_local(socket, api.clone(), node.name.clone(), stop.clone());
    let node_api = server::serve_nodes(
        server::NodePort { listener, passthrough },
        role.clone(),
        handlers,
        registry,
        managers.clone(),
        credentials,
        stop.clone(),
    );
    let mut local_api = shoal_spawn::task(local_api);
    let mut node_api = shoal_spawn::task(node_api);
    let docker_api = shoal_spawn::task(docker_api.serve(node.clone(), api.clone()));

    node.network.finish_recovery();
    systemd::notify_ready();
    standalone.spawn_cluster_sync();
    volume_steps.spawn();

    // This future runs the node as a worker or a manager, and completes only on failure.
    let member = async {
        let membership =
            load_membership(&config, &identity, &address, &role, &mut unlock_rx).await?;
        run_member(&config, membership, &node, Arc::clone(&tasks), &role, &managers, credentials_tx)
            .await
    };

    // Whether the host is shutting down is decided once, so that all steps below agree.
    let host_state = OnceCell::new();
    let is_host_shutdown = || host_state.get_or_init(systemd::is_shutting_down);
    let host_shutdown = shutdown::HostShutdown {
        node: &node,
        tasks: &tasks,
        standalone: &standalone,
        mirrors: &mirrors,
        managers: &managers,
        role: &role,
    };
    // The session and the manager keep running until this has finished.
    let terminated =
        handle_termination(&mut terminate, &mut power_off, &host_state, &host_shutdown);

    let result = tokio::select! {
        result = &mut local_api => result.map_err(anyhow::Error::from),
        result = &mut node_api => result.map_err(anyhow::Error::from),
        failed = member => failed.map(|never| match never {}),
        () = terminated => Ok(()),
        () = restart.cancelled() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    };

    if !*is_host_shutdown().await {
        node.stopping.cancel();
    }
    stop.cancel();
    docker_api.abort();
    role.stop_manager().await;
    // Close node connections immediately so that they fail over to another manager.
    node_api.abort();
    // An open watch stream must not block shutdown.
    if !local_api.is_finished() {
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, local_api).await;
    }
    finish_work(&node, &commands, &usage).await;

    if *is_host_shutdown().await {
        // A client may have started a container in the meantime.
        host_shutdown.stop_containers().await;
        mirrors.shut_down().await;
    } else {
        let tasks = tasks.lock().await;
        if result.is_ok() && !tasks.is_idle() {
            node.statuses.record_clean_stop();
        }
        close(&config, &node, &tasks, &standalone, &mirrors).await;
    }
    node.log_shipper.shutdown().await;
    result.map(|()| if restart.is_cancelled() { Exit::Restart } else { Exit::Stop })
}

/// Checks and migrates the data directory, and prepares the host. Returns the locks of the data
/// directory and of the run directory.
async fn prepare_host(config: &Config) -> anyhow::Result<(dir_lock::Lock, dir_lock::Lock)> {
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

fn manager_setup(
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
async fn remove_leftovers(node: &Node, tasks: &Tasks, standalone: &StandaloneContainers) {
    if node.statuses.has_lost_assignments() {
        tracing::error!("cannot read this node's task assignments; skipping garbage collection");
    } else {
        let ids = tasks.saved_ids().into_iter().chain(standalone.ids());
        let running = tasks.active_ids().into_iter().chain(standalone.running_ids());
        collect_garbage(node, &ids.collect(), &running.collect()).await;
    }
}

/// Waits for a signal to terminate. Then stops all containers if the host is shutting down, and
/// otherwise announces a restart. `host_state` caches whether the host is shutting down.
async fn handle_termination(
    terminate: &mut Signal,
    power_off: &mut Signal,
    host_state: &OnceCell<bool>,
    host_shutdown: &shutdown::HostShutdown<'_>,
) {
    tokio::select! {
        _ = terminate.recv() => {}
        // Other init systems report a host shutdown with this signal.
        _ = power_off.recv() => {
            host_state.get_or_init(|| async { true }).await;
        }
    }
    match *host_state.get_or_init(systemd::is_shutting_down).await {
        true => host_shutdown.run().await,
        false => host_shutdown.managers.announce_restart().await,
    }
}

/// Waits for the running build commands, and saves the usage history and the images.
async fn finish_work(node: &Node, commands: &CommandRunner, usage: &UsageMonitor) {
    commands.finish().await;
    usage.save().await;
    if let Err(error) = node.images.flush().await {
        tracing::error!(%error, "cannot sync images to disk; recent images may be lost if the host shuts down");
    }
}

fn manager_payload(role: RoleHandle) -> PayloadLookup {
    Box::new(move |id| role.payload(id))
}

/// Starts blob replication for the cluster registry and, if configured, its external listener.
async fn open_registry(
    config: &Config,
    registry: &Registry,
    role: &RoleHandle,
    node: &Node,
    address: &str,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let replicator = registry.clone();
    shoal_spawn::task(async move { replicator.run_replication().await });
    let Some(listen) = config.registry else { return Ok(()) };
    let port = ListenerConfig {
        kind: PortKind::Registry,
        listen,
        certificate: config.registry_cert.clone(),
        names: server_names(node, address),
    };
    let (listener, tls) = port.open(role.clone()).await?;
    tracing::info!(address = %listener.local_addr()?, "cluster registry is listening");
    shoal_spawn::task(registry::serve_port(registry.clone(), tls, listener, stop.clone()));
    Ok(())
}

/// Opens the public API port, if it is configured. It serves no call before the manager has started.
async fn open_api_port(
    config: &Config,
    api: &UserApi,
    role: &RoleHandle,
    node: &Node,
    address: &str,
) -> anyhow::Result<ApiPort> {
    let mut server = ApiPort::new(role.clone(), api.clone());
    let Some(listen) = config.api.listen else { return Ok(server) };
    let mut names = [server_names(node, address), config.api.names.clone()].concat();
    if !listen.ip().is_unspecified() {
        names.push(listen.ip().to_string());
    }
    let certificate = config.api.cert.clone().zip(config.api.key.clone());
    let port = ListenerConfig { kind: PortKind::Api, listen, certificate, names };
    server.listen(port).await?;
    Ok(server)
}

/// Returns the names by which external clients reach a node that advertises `address`.
fn server_names(node: &Node, address: &str) -> Vec<String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let names =
        [host.trim_matches(['[', ']']), &host::name(), &node.name, "localhost", "127.0.0.1"];
    names.map(str::to_owned).to_vec()
}

/// Loads the stored membership. A locked manager waits for its unlock key.
async fn load_membership(
    config: &Config,
    identity: &Identity,
    address: &str,
    role: &RoleHandle,
    attempts: &mut mpsc::Receiver<UnlockAttempt>,
) -> anyhow::Result<Membership> {
    let load = |key: Option<&UnlockKey>| membership::load(config, identity, address, key);
    if let LoadOutcome::Member(membership) = load(config.unlock_key.as_ref())? {
        return Ok(*membership);
    }

    tracing::warn!("this manager is locked; unlock it with \"ctl cluster unlock\"");
    role.lock();
    loop {
        // The service lives as long as the agent.
        let Some((key, reply)) = attempts.recv().await else { std::future::pending().await };
        let message = match load(Some(&key)) {
            Ok(LoadOutcome::Member(membership)) => {
                role.unlock();
                // The client may have disconnected.
                let _ = reply.send(Ok(()));
                return Ok(*membership);
            }
            Ok(LoadOutcome::Locked) => "the manager is still locked".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        let _ = reply.send(Err(message));
    }
}

/// Runs the node as a worker or a manager. Returns only on failure.
async fn run_member(
    config: &Config,
    membership: Membership,
    node: &Node,
    tasks: Arc<shoal_spawn::sync::Mutex<Tasks>>,
    role: &RoleHandle,
    managers: &Managers,
    credentials_tx: watch::Sender<Option<Credentials>>,
) -> anyhow::Result<Infallible> {
    let Membership { certificate, managers: addresses, manager } = membership;
    let dir = NodeDir::new(&config.data_dir);
    let credentials = Credentials::new(certificate);
    managers.set_addresses(addresses);

    match manager {
        Some(state) => role.start_manager(&dir, &credentials, state).await?,
        None => role.set_worker(),
    }
    credentials_tx.send_replace(Some(credentials.clone()));
    tracing::info!(node.id = %node.id, manager = role.raft_id().is_some(), "ready");

    // The session needs a task of its own. The futures below share one, so each is delayed whenever
    // another waits for the disk or a lock, even in `block_in_place`.
    let session = AbortOnDropHandle::new(shoal_spawn::task({
        let (node, managers) = (node.clone(), managers.clone());
        let (credentials, dir) = (credentials.clone(), dir.clone());
        async move { session::run(node, tasks, &managers, &credentials, &dir).await }
    }));

    let reconciler =
        MembershipReconciler { dir: dir.clone(), credentials: credentials.clone(), managers, role };
    let has_stuck_log = || role.has_stuck_log();
    tokio::select! {
        _ = session => {}
        () = reconciler.run() => {}
        () = node.monitor(&has_stuck_log) => {}
        () = role.wait_for_failure() => {}
    }
    // Exit, so that the service manager restarts the agent.
    bail!("the manager on this node has stopped; see the log for the cause")
}

/// Cleans up at shutdown. Host state is kept if containers or mirrors remain or the node forwards
/// traffic to other nodes, and is removed otherwise.
async fn close(
    config: &Config,
    node: &Node,
    tasks: &Tasks,
    standalone: &StandaloneContainers,
    mirrors: &Mirrors,
) {
    for socket in ["shoal.sock", REGISTRY_SOCKET] {
        if let Err(error) = std::fs::remove_file(config.run_dir.join(socket)) {
            tracing::warn!(socket, %error, "cannot remove the socket");
        }
    }

    let remaining = node.runtime.list().unwrap_or_default();
    if !remaining.is_empty() || !tasks.is_idle() || !standalone.is_idle() {
        tracing::info!(containers = remaining.len(), "stopping; containers keep running");
        return;
    }
    if !mirrors.is_idle() || node.network.has_mirrors().await {
        tracing::info!("stopping; mirrored volumes keep replicating");
        return;
    }
    if node.network.is_forwarding().await {
        tracing::info!("stopping; published ports keep forwarding to other nodes");
        return;
    }

    if let Err(error) = node.payloads.close() {
        tracing::warn!(%error, "cannot unmount the secrets tmpfs");
    }
    if let Err(error) = node.network.close().await {
        tracing::warn!(%error, "cannot remove the network configuration");
    }
    node.runtime.close();
    tracing::info!("stopping; host cleanup is complete");
}

/// Stops all containers on this host and removes their networking, for uninstalling Shoal.
pub(crate) async fn end_containers(config: &Config) -> anyhow::Result<()> {
    // Containers outlive a data directory that was unmounted or deleted.
    let is_lost = host::data_record::verify(config).is_err();
    if !is_lost && !config.data_dir.exists() {
        return Ok(());
    }

    check_privileges()?;
    let lock_data = || dir_lock::acquire(&config.data_dir, 0o700, "--data-dir and --run-dir");
    let _data = (!is_lost).then(lock_data).transpose()?;
    let _run = dir_lock::acquire(&config.run_dir, 0o755, "--run-dir")?;
    let (runtime, network) = open_host(config).await?;

    shoal_engine::FloatingAddresses::release_all(&runtime, &config.run_dir).await;
    let containers = runtime.list()?;
    futures_util::future::join_all(containers.iter().map(|id| runtime.stop_gracefully(id))).await;
    // A process that writes to a suspended mirror exits only when the device is stopped.
    let mirrors = Mirrors::stop_all(&runtime, &config.data_dir);
    // Continue with the other containers if one fails.
    let deleted: Vec<_> = containers.iter().map(|container| runtime.delete(container)).collect();

    let volumes = shoal_engine::unmount_volumes(&config.data_dir);
    let payloads = open_payloads(config)?.close().context("cannot unmount the secrets tmpfs");
    shoal_ingress::kill_all(&config.run_dir.join(INGRESS_DIR)).await;
    let network = network.remove_all().await;
    if let Ok(Some(warning)) = &network {
        tracing::warn!("{warning}");
    }
    runtime.close();

    // Report errors only now that every step has been attempted.
    deleted.into_iter().collect::<Result<(), _>>()?;
    network?;
    mirrors.context("cannot stop a mirrored volume")?;
    volumes.context("cannot unmount a volume")?;
    payloads
}

/// Waits for the mounts of the data directory, and fails if data that it once held is missing.
pub(crate) async fn wait_for_data_dir(config: &Config) -> anyhow::Result<()> {
    check_privileges()?;
    host::data_mounts::wait(config).await?;
    host::data_record::verify(config)?;
    host::data_record::verify_path(config)
}

fn check_privileges() -> anyhow::Result<()> {
    match shoal_engine::check::missing_privilege() {
        Some(finding) => bail!(finding.summary()),
        None => Ok(()),
    }
}

fn open_payloads(config: &Config) -> anyhow::Result<Payloads> {
    Payloads::open(config.run_dir.join("payloads")).context("cannot create the secrets tmpfs")
}

/// Periodically protects binfmt emulators, which can be installed while containers run, and raises
/// sysctl limits that were lowered again.
async fn watch_kernel_settings() {
    while shoal_spawn::blocking(shoal_runtime::protect_emulators).await.is_ok() {
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        host::raise_sysctl_limits();
    }
}

/// Opens the container runtime and the network engine.
async fn open_host(config: &Config) -> anyhow::Result<(Runtime, Engine)> {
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

async fn open_node(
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
