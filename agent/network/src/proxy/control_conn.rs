//! The agent's control connection to a proxy process.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream as StdUnixStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use super::config::Config;
use super::dns::DnsCounters;
use super::pid_file::{self, Process};
use super::protocol::{self, DRAIN, GET_COUNTERS, HAND_OVER, OK, SET_DNS, SET_LISTENERS, SOCKET};
use super::sockets::SocketId;
use super::{NAME, ProxyOptions};

const SOCKET_NAME: &str = "socket";

pub(super) struct ControlConn {
    stream: UnixStream,
    process: Process,
    since: Instant,
    /// The sockets already sent to the proxy. The next fields hold the last configuration sent.
    sockets: BTreeSet<SocketId>,
    names: Arc<[u8]>,
    listeners: Arc<[u8]>,
}

impl ControlConn {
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
        Ok(Self {
            stream: UnixStream::from_std(stream)?,
            process,
            since: Instant::now(),
            sockets: BTreeSet::new(),
            names: Arc::default(),
            listeners: Arc::default(),
        })
    }

    /// Spawns a new proxy, records it as the current one and connects to it.
    pub(super) fn start(setup: &ProxyOptions, version: &str) -> io::Result<Self> {
        let listener = listen(&setup.dir)?;
        let mut child = Command::new(&setup.program)
            .arg0(NAME)
            // Unused by the proxy. Identifies it in `ps` output.
            .arg(&setup.dir)
            .env_clear()
            .current_dir("/")
            .stdin(OwnedFd::from(listener))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let recorded = || {
            let pid = child.id().ok_or(io::ErrorKind::NotFound)?;
            let process = Process::from_pid(pid, version)?;
            // Record the process before configuring it. An unconfigured proxy exits by itself, so
            // none can leak.
            pid_file::add(&setup.dir, &process)?;
            Self::connect(process, &setup.dir)
        };
        let conn = recorded();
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
                (SOCKET, Some(socket)) => {
                    self.sockets.insert(super::sockets::id(&socket)?);
                    sockets.push(socket);
                }
                (OK, _) => return Ok(sockets),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }

    /// Sends the changed parts of `config` and waits until the proxy has applied them.
    pub(super) async fn send_config(&mut self, config: &Config) -> io::Result<()> {
        for socket in &config.sockets {
            if self.sockets.insert(socket.id()) {
                protocol::send_socket(&self.stream, socket).await?;
            }
        }
        // Send the DNS records first, so that clients of a new gateway are already known.
        if self.names != config.names {
            self.request(SET_DNS, &config.names).await?;
            self.names = Arc::clone(&config.names);
        }
        if self.listeners != config.listeners {
            self.request(SET_LISTENERS, &config.listeners).await?;
            self.listeners = Arc::clone(&config.listeners);
            self.sockets = config.sockets.iter().map(super::sockets::Socket::id).collect();
        }
        Ok(())
    }

    pub(super) async fn dns_counters(&mut self) -> io::Result<DnsCounters> {
        protocol::send(&mut self.stream, GET_COUNTERS, &[]).await?;
        Ok(serde_json::from_slice(&protocol::receive(&mut self.stream).await?.payload)?)
    }

    /// Makes the proxy stop listening. It exits once its client connections have closed.
    pub(super) async fn drain(&mut self) -> io::Result<()> {
        self.request(DRAIN, &[]).await
    }

    async fn request(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        protocol::send(&mut self.stream, kind, payload).await?;
        match protocol::receive(&mut self.stream).await?.kind {
            OK => Ok(()),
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
/// paths.
fn short_path(dir: &Path, name: &str) -> io::Result<(File, PathBuf)> {
    let handle = File::open(dir)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}/{name}", handle.as_raw_fd()));
    Ok((handle, path))
}
