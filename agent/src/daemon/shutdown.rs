//! Turns a shutdown of the host into a planned stop of its containers.
//!
//! Left alone, systemd would first stop the network, then send SIGTERM, which PID 1 ignores without
//! a handler, and send SIGKILL after 90 seconds. The agent therefore stops the containers while its
//! session and its manager still run. Every wait for the managers is bounded.

use std::time::Duration;

use shoal_core::ingress::floating_address;
use shoal_core::rules::node_shutdown::{is_handed_over, suspends_quorum};
use shoal_engine::{Mirrors, Node, StandaloneContainers, Tasks};
use shoal_proto::v1::MirrorState;
use shoal_runtime::uptime;
use shoal_spawn::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::cluster::managers::Managers;
use crate::cluster::role::RoleHandle;
use crate::host::systemd;

/// Time added to the longest grace period, for killed containers to exit.
const MARGIN: Duration = Duration::from_secs(20);
/// Maximum shutdown time, matching systemd's own limit (reboot.target).
const MAX_SHUTDOWN_TIME: Duration = Duration::from_secs(30 * 60);
/// Time without an acknowledged heartbeat after which the managers count as unreachable.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a manager that the quorum needs waits for its tasks to start on other nodes.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the managers get to hand the mirrored volumes over to their other nodes.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a primary waits for the resync of a standby that has just returned to begin.
const RESYNC_START_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a primary waits for its standbys to catch up.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The parts of the agent that take part in a host shutdown.
pub(crate) struct HostShutdown<'a> {
    pub(crate) node: &'a Node,
    pub(crate) tasks: &'a Mutex<Tasks>,
    pub(crate) standalone: &'a StandaloneContainers,
    pub(crate) mirrors: &'a Mirrors,
    pub(crate) managers: &'a Managers,
    pub(crate) role: &'a RoleHandle,
}

impl HostShutdown<'_> {
    /// Announces the shutdown, stops all containers and reports their exits.
    pub(crate) async fn run(&self) {
        systemd::extend_timeout(MAX_SHUTDOWN_TIME);
        self.await_standbys().await;
        tracing::info!("host is shutting down; stopping containers");
        tokio::join!(self.node.ingress.announce_shutdown(), async {
            self.managers.announce_host_shutdown().await;
            self.stop_containers().await;
        });

        if timeout(SWITCH_TIMEOUT, self.wait_until(|| !self.mirrors.is_paired())).await.is_err() {
            tracing::warn!("timed out waiting for the mirrored volumes to be handed over");
        }
        self.flush_session().await;

        // Without this manager, nothing would start the replacements or publish their endpoints.
        if let Some(manager) = self.role.running()
            && suspends_quorum(&manager.store())
        {
            let is_done = || {
                let store = manager.store();
                is_handed_over(&store, self.node.id) && !floating_address::is_moving(&store)
            };
            if !is_done() && timeout(REPLACEMENT_TIMEOUT, self.wait_until(is_done)).await.is_ok() {
                self.flush_session().await;
            }
        }
    }

    /// Stops the containers that are still running.
    pub(crate) async fn stop_containers(&self) {
        let tasks = async {
            loop {
                let has_managers = self.managers.has_confirmed() && self.has_contact();
                if self.tasks.lock().await.advance_host_shutdown(has_managers) {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let limit = self.standalone.max_stop_duration().saturating_add(MARGIN);
        let standalone = timeout(limit.min(MAX_SHUTDOWN_TIME), self.standalone.stop_all());
        let ((), stopped) = tokio::join!(tasks, standalone);
        if stopped.is_err() || !self.tasks.lock().await.is_idle() {
            tracing::error!("timed out waiting for containers to stop");
        }
    }

    /// Keeps serving while standbys catch up, as in a rolling reboot. Their volumes can then switch,
    /// instead of being unavailable until this host returns.
    async fn await_standbys(&self) {
        for (state, limit) in [
            (MirrorState::Standalone, RESYNC_START_TIMEOUT),
            (MirrorState::Syncing, RESYNC_TIMEOUT),
        ] {
            let is_done = || !self.mirrors.has_live_standby(state);
            if !is_done() {
                tracing::info!(
                    ?limit,
                    "delaying the shutdown for the standby of a mirrored volume"
                );
                // After a timeout, the volume returns with the host.
                let _ = timeout(limit, self.wait_until(is_done)).await;
            }
        }
    }

    /// Waits until the leader has acknowledged a heartbeat that follows all earlier reports.
    async fn flush_session(&self) {
        let start = uptime() + POLL_INTERVAL;
        self.wait_until(|| self.node.lease.renewed_at().is_some_and(|at| at > start)).await;
    }

    /// Waits until `is_done` or until the managers are unreachable.
    async fn wait_until(&self, is_done: impl Fn() -> bool) {
        while !is_done() && self.has_contact() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn has_contact(&self) -> bool {
        self.node.lease.renewed_at().is_some_and(|at| uptime() < at + CONTACT_TIMEOUT)
    }
}
