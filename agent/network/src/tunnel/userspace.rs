//! Runs wireguard-go and configures it over its control socket (wireguard.com/xplatform).
//!
//! The process outlives the agent. It exits when its interface is deleted, and the kernel deletes
//! the interface when the process dies.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use hex::FromHex;
use shoal_proto::net::WIREGUARD_PORT;
use tokio::process::Command;

use super::config::{Change, KEEPALIVE_INTERVAL, State, handshake_time};
use super::keys::PrivateKey;

/// Timeout for the process to start or to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the path of the control socket, which is fixed in wireguard-go.
pub(super) fn socket(device: &str) -> PathBuf {
    format!("/var/run/wireguard/{device}.sock").into()
}

/// Starts `program` and waits until it has created the interface `device`.
pub(super) async fn start(program: &Path, device: &str) -> io::Result<()> {
    let mut child = Command::new(program)
        .args(["--foreground", device])
        .env_clear()
        .current_dir("/")
        // Keep the process running when a terminal interrupts the agent.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;

    let begin = Instant::now();
    while UnixStream::connect(socket(device)).is_err() {
        if let Some(status) = child.try_wait()? {
            let message = format!("wireguard-go failed ({status}); it needs /dev/net/tun");
            return Err(io::Error::other(message));
        }
        if begin.elapsed() > RESPONSE_TIMEOUT {
            child.kill().await?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    shoal_spawn::task(async move { child.wait().await });
    Ok(())
}

pub(super) fn get(device: &str) -> io::Result<State> {
    let mut state = State::default();
    let mut peer = None;
    for line in call(device, "get=1\n\n")? {
        match (line.split_once('='), peer.map(|key| state.peers.entry(key).or_default())) {
            (Some(("private_key", key)), _) => {
                state.private_key = FromHex::from_hex(key).ok().map(PrivateKey)
            }
            (Some(("public_key", key)), _) => peer = FromHex::from_hex(key).ok(),
            (Some(("allowed_ip", net)), Some(peer)) => {
                peer.address = net.trim_end_matches("/32").parse().ok();
            }
            (Some(("last_handshake_time_sec", seconds)), Some(peer)) => {
                peer.handshake = seconds.parse().ok().and_then(handshake_time);
            }
            _ => {}
        }
    }
    Ok(state)
}

pub(super) fn set(device: &str, change: &Change) -> io::Result<()> {
    let lines = match change {
        Change::Reset(key) => {
            format!(
                "listen_port={WIREGUARD_PORT}\nreplace_peers=true\nprivate_key={}",
                hex::encode(key.0)
            )
        }
        Change::RemovePeer(key) => format!("public_key={}\nremove=true", hex::encode(key)),
        Change::AddPeer(key, address) => format!(
            "public_key={}\nendpoint={address}:{WIREGUARD_PORT}\nallowed_ip={address}/32\n\
             persistent_keepalive_interval={KEEPALIVE_INTERVAL}",
            hex::encode(key)
        ),
    };
    call(device, &format!("set=1\n{lines}\n\n")).map(drop)
}

/// Sends a request and returns the lines of a successful response.
fn call(device: &str, request: &str) -> io::Result<Vec<String>> {
    let mut stream = UnixStream::connect(socket(device))?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut lines = Vec::new();
    for line in BufReader::new(stream).lines() {
        let line = line?;
        match line.strip_prefix("errno=").and_then(|number| number.parse::<i32>().ok()) {
            Some(0) => return Ok(lines),
            Some(number) => return Err(io::Error::from_raw_os_error(number.saturating_abs())),
            None => lines.push(line),
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
