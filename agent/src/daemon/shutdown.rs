//! Stops containers gracefully when the host shuts down.
//!
//! Left alone, systemd would first stop the network, then send SIGTERM, which PID 1 ignores without
//! a handler, and send SIGKILL after 90 seconds. The agent therefore stops the containers during
//! its own shutdown.

use std::time::Duration;

use crate::engine::standalone::Singles;
use crate::engine::task::Tasks;
use crate::host::systemd;

/// Time added to the longest grace period, for killed containers to exit.
const MARGIN: Duration = Duration::from_secs(20);
/// Maximum shutdown time, matching systemd's own limit (reboot.target).
const LONGEST: Duration = Duration::from_secs(30 * 60);

/// Stops all containers as "ctl stop" does.
pub(crate) async fn end_containers(tasks: &Tasks, singles: &Singles) {
    let longest = tasks.longest_stop().max(singles.longest_stop());
    let time = longest.saturating_add(MARGIN).min(LONGEST);
    systemd::ask_for(time);
    tracing::info!("host is shutting down; stopping containers");
    let ends = async { tokio::join!(tasks.end_all(), singles.end_all()) };
    if tokio::time::timeout(time, ends).await.is_err() {
        tracing::error!(?time, "timed out waiting for containers to stop");
    }
}
