//! The end of the host. Containers outlive their agent, but not their host, and nobody else ends them well: systemd takes
//! the network away first. Then it sends SIGTERM, which a container's first process is not told without a handler for
//! it, and after 90 seconds SIGKILL. So the agent stops them while it is stopped itself.

use std::time::Duration;

use crate::engine::standalone::Singles;
use crate::engine::task::Tasks;
use crate::host::systemd;

/// Beside the containers' own times: for those that are killed to be gone.
const MARGIN: Duration = Duration::from_secs(20);
/// systemd itself waits no longer for a host to go down (reboot.target).
const LONGEST: Duration = Duration::from_secs(30 * 60);

/// Stops all containers as "ctl stop" does.
pub(crate) async fn end_containers(tasks: &Tasks, singles: &Singles) {
    let longest = tasks.longest_stop().max(singles.longest_stop());
    let time = longest.saturating_add(MARGIN).min(LONGEST);
    systemd::ask_for(time);
    tracing::info!("the host goes down: its containers are stopped");
    let ends = async { tokio::join!(tasks.end_all(), singles.end_all()) };
    if tokio::time::timeout(time, ends).await.is_err() {
        tracing::error!(?time, "not all containers have ended in time");
    }
}
