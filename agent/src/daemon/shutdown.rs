//! Stops containers gracefully when the host shuts down.
//!
//! Left alone, systemd would first stop the network, then send SIGTERM, which PID 1 ignores without
//! a handler, and send SIGKILL after 90 seconds. The agent therefore stops the containers during
//! its own shutdown.

use std::time::Duration;

use shoal_engine::{StandaloneContainers, Tasks};

use crate::host::systemd;

/// Time added to the longest grace period, for killed containers to exit.
const MARGIN: Duration = Duration::from_secs(20);
/// Maximum shutdown time, matching systemd's own limit (reboot.target).
const MAX_SHUTDOWN_TIME: Duration = Duration::from_secs(30 * 60);

/// Stops all containers as "ctl stop" does.
pub(crate) async fn stop_containers(tasks: &Tasks, standalone: &StandaloneContainers) {
    let longest = tasks.max_stop_duration().max(standalone.max_stop_duration());
    let time = longest.saturating_add(MARGIN).min(MAX_SHUTDOWN_TIME);
    systemd::extend_timeout(time);
    tracing::info!("host is shutting down; stopping containers");
    let stops = async { tokio::join!(tasks.stop_all(), standalone.stop_all()) };
    if tokio::time::timeout(time, stops).await.is_err() {
        tracing::error!(?time, "timed out waiting for containers to stop");
    }
}
