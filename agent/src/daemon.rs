//! Runs the agent: starts its components in order, connects them, and stops them in order.

mod listeners;
mod member;
mod services;
pub(crate) mod shutdown;
pub(crate) mod startup;
mod termination;
pub(crate) mod uninstall;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use shoal_engine::{Mirrors, StandaloneContainers, Tasks};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{OnceCell, mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::listeners::{open_api_port, open_registry};
use self::member::{load_membership, run_member};
use self::services::{ServiceSetup, Services};
use self::startup::{manager_payload, manager_setup, open_node, prepare_host, remove_leftovers};
use self::termination::{close, finish_work, handle_termination};
use crate::cluster::managers::Managers;
use crate::cluster::role::RoleHandle;
use crate::cluster::{address, membership};
use crate::config::Config;
use crate::git_runner::LocalGitRunner;
use crate::host::{self, systemd};
use crate::metrics::{self, Exporter};
use crate::server::docker::DockerServer;
use crate::server::{self, registry};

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
