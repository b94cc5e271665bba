//! The agent's control connection to a proxy process.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream as StdUnixStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::pid_file::{self, Process};
use crate::protocol::{self, DRAIN, HAND_OVER, OK, SOCKET};

const SOCKET_NAME: &str = "socket";
/// Time after which an unresponsive proxy is considered hung. On a busy host it may not be
/// scheduled for seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A control connection. After any error, the process must be replaced.
pub struct Connection {
    stream: UnixStream,
    process: Process,
    since: Instant,
}

pub(super) async fn with_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(RESPONSE_TIMEOUT, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

impl Connection {
    /// Connects to the proxy left by a previous agent.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such process or it no longer accepts connections.
    pub(super) fn find(dir: &Path) -> io::Result<Self> {
        let process = pid_file::list(dir).pop().ok_or(io::ErrorKind::NotFound)?;
        Self::connect(process, dir)
    }

    fn connect(process: Process, dir: &Path) -> io::Result<Self> {
        let (_dir, path) = short_path(dir, SOCKET_NAME)?;
        let stream = StdUnixStream::connect(path)?;
        stream.set_nonblocking(true)?;
        Ok(Self { stream: UnixStream::from_std(stream)?, process, since: Instant::now() })
    }

    /// Spawns a new proxy, records it as the current one and connects to it.
    pub(super) fn start(program: &Path, name: &str, dir: &Path, version: &str) -> io::Result<Self> {
        let listener = listen(dir)?;
        let mut child = Command::new(program)
            .arg0(name)
            // Unused by the proxy. Identifies it in `ps` output.
            .arg(dir)
            .env_clear()
            .current_dir("/")
            .stdin(OwnedFd::from(listener))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let record_and_connect = || {
            let pid = child.id().ok_or(io::ErrorKind::NotFound)?;
            let process = Process::from_pid(pid, version)?;
            // Record the process before configuring it. An unconfigured proxy exits by itself, so
            // none can leak.
            pid_file::add(dir, &process)?;
            Self::connect(process, dir)
        };
        let conn = record_and_connect();
        if conn.is_err() {
            // The process may already have exited.
            let _ = child.start_kill();
        }
        tokio::spawn(log_exit(child));
        conn
    }

    pub(super) fn has_version(&self, version: &str) -> bool {
        self.process.version == version
    }

    pub(super) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Fetches duplicates of all of the proxy's listening sockets.
    pub(super) async fn take_sockets(&mut self) -> io::Result<Vec<OwnedFd>> {
        protocol::send(&mut self.stream, HAND_OVER, &[]).await?;
        let mut sockets = Vec::new();
        loop {
            let frame = protocol::receive(&mut self.stream).await?;
            match (frame.kind, frame.socket) {
                (SOCKET, Some(socket)) => sockets.push(socket),
                (OK, _) => return Ok(sockets),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }

    /// Makes the proxy stop listening. It exits once its client connections have closed.
    pub(super) async fn drain(mut self) {
        if let Err(error) = self.request(DRAIN, &[]).await {
            tracing::warn!(%error, "proxy did not acknowledge the drain request; killing it");
            self.kill().await;
        }
    }

    /// Passes a duplicate of a descriptor to the proxy.
    ///
    /// # Errors
    ///
    /// Returns an error if the proxy has exited or is hung.
    pub async fn send_socket(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        with_timeout(protocol::send_socket(&self.stream, socket)).await
    }

    /// Sends a frame and returns the payload of the response.
    ///
    /// # Errors
    ///
    /// Returns an error if the proxy has exited, is hung or sends an invalid response.
    pub async fn request(&mut self, kind: u8, payload: &[u8]) -> io::Result<Vec<u8>> {
        with_timeout(protocol::send(&mut self.stream, kind, payload)).await?;
        let response = with_timeout(protocol::receive(&mut self.stream)).await?;
        match response.kind {
            OK => Ok(response.payload),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Waits for the proxy to exit. It never sends unsolicited data, so readability means EOF.
    pub(super) async fn closed(&self) {
        while self.stream.readable().await.is_ok() {
            match self.stream.try_read(&mut [0]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => return,
            }
        }
    }

    pub(super) async fn kill(self) {
        self.process.kill().await;
    }
}

/// Reaps the proxy and logs its stderr if it failed.
async fn log_exit(child: Child) {
    match child.wait_with_output().await {
        Ok(output) if output.status.success() => {}
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            tracing::warn!(status = %output.status, "proxy process failed: {}", stderr.trim());
        }
        Err(error) => tracing::warn!(%error, "cannot wait for the proxy process"),
    }
}

/// Binds a new control socket and atomically replaces the previous one.
fn listen(dir: &Path) -> io::Result<UnixListener> {
    let new = dir.join("socket.new");
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (_dir, path) = short_path(dir, "socket.new")?;
    let listener = UnixListener::bind(path)?;
    fs::rename(new, dir.join(SOCKET_NAME))?;
    Ok(listener)
}

/// Returns a path to `name` through /proc/self/fd, which always fits the 107-byte limit for socket
/// paths. The path is valid while the returned file is open.
fn short_path(dir: &Path, name: &str) -> io::Result<(File, PathBuf)> {
    let handle = File::open(dir)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}/{name}", handle.as_raw_fd()));
    Ok((handle, path))
}
