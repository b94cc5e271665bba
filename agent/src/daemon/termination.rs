//! Handles the signals that stop the agent, and cleans up before the process exits.

use shoal_engine::usage::UsageMonitor;
use shoal_engine::{CommandRunner, Mirrors, Node, StandaloneContainers, Tasks};
use tokio::signal::unix::Signal;
use tokio::sync::OnceCell;

use super::{REGISTRY_SOCKET, shutdown};
use crate::config::Config;
use crate::host::systemd;

/// Waits for a signal to terminate. Then stops all containers if the host is shutting down, and
/// otherwise announces a restart. `host_state` caches whether the host is shutting down.
pub(super) async fn handle_termination(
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
pub(super) async fn finish_work(node: &Node, commands: &CommandRunner, usage: &UsageMonitor) {
    commands.finish().await;
    usage.save().await;
    if let Err(error) = node.images.flush().await {
        tracing::error!(%error, "cannot sync images to disk; recent images may be lost if the host shuts down");
    }
}

/// Cleans up at shutdown. Host state is kept if containers or mirrors remain or the node forwards
/// traffic to other nodes, and is removed otherwise.
pub(super) async fn close(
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
