//! systemd integration: readiness notification (sd_notify(3)) and detection of host shutdown.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

/// Timeout for querying systemd, which can be slow during shutdown. It gives a service 90 seconds
/// to stop.
const QUERY_TIMEOUT: Duration = Duration::from_secs(40);

/// Notifies systemd that the agent is ready to serve requests.
pub(crate) fn notify_ready() {
    if let Err(error) = notify("READY=1") {
        tracing::warn!(%error, "cannot notify systemd of readiness");
    }
}

/// Asks systemd to wait this long before killing the stopping agent.
pub(crate) fn extend_timeout(time: Duration) {
    if let Err(error) = notify(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros())) {
        tracing::warn!(%error, "cannot extend the systemd stop timeout");
    }
}

/// Sets the text that `systemctl status` shows.
pub(super) fn notify_status(text: &str) {
    // The log has the same information.
    let _ = notify(&format!("STATUS={text}"));
}

fn notify(message: &str) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    UnixDatagram::unbound()?.send_to(message.as_bytes(), socket).map(drop)
}

/// Returns whether the host is shutting down. Always `false` without systemd.
pub(crate) async fn is_shutting_down() -> bool {
    if !Path::new("/run/systemd/system").exists() {
        return false;
    }
    // Look for a pending job. "is-system-running" would report "starting" for a shutdown during
    // boot.
    let mut command = Command::new("systemctl");
    command.args(["show", "--property=Job", "--value", "shutdown.target"]).kill_on_drop(true);
    let output = tokio::time::timeout(QUERY_TIMEOUT, command.output()).await;
    match output.map_err(io::Error::from).flatten() {
        Ok(output) => {
            let job = String::from_utf8_lossy(&output.stdout).trim().parse::<u32>();
            job.is_ok_and(|job| job > 0)
        }
        Err(error) => {
            tracing::warn!(%error, "cannot query systemd for a host shutdown; leaving containers running");
            false
        }
    }
}
