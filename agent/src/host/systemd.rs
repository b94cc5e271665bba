//! What the agent and systemd tell each other, where that has started it (sd_notify(3)) or runs the host.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

/// For systemd to answer, on a host where everything ends at once. It gives a service 90 seconds to end.
const PATIENCE: Duration = Duration::from_secs(40);

/// `ctl` is answered from now on: who has waited for the agent's start goes on.
pub(crate) fn tell_ready() {
    if let Err(error) = tell("READY=1") {
        tracing::warn!(%error, "can't tell systemd that the agent has started");
    }
}

/// The agent's end may take so long before it is killed.
pub(crate) fn ask_for(time: Duration) {
    if let Err(error) = tell(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros())) {
        tracing::warn!(%error, "can't tell systemd how long the agent's end takes");
    }
}

fn tell(message: &str) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    UnixDatagram::unbound()?.send_to(message.as_bytes(), socket).map(drop)
}

/// Whether the host goes down. Without systemd nobody can be asked.
pub(crate) async fn ends_host() -> bool {
    if !Path::new("/run/systemd/system").exists() {
        return false;
    }
    // What has a job is about to be. "is-system-running" would say "starting" of a host that goes down early.
    let mut ask = Command::new("systemctl");
    ask.args(["show", "--property=Job", "--value", "shutdown.target"]).kill_on_drop(true);
    let answer = tokio::time::timeout(PATIENCE, ask.output()).await;
    match answer.map_err(io::Error::from).flatten() {
        Ok(answer) => {
            let job = String::from_utf8_lossy(&answer.stdout).trim().parse::<u32>();
            job.is_ok_and(|job| job > 0)
        }
        Err(error) => {
            tracing::warn!(%error, "can't ask systemd whether the host goes down; containers go on");
            false
        }
    }
}
