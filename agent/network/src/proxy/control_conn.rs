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
use super::pid_file::{self, Process};
use super::protocol::{self, FINISH, FRONTS, HAND_OVER, NAMES, OK, SOCKET};
use super::sockets::SocketId;
use super::{NAME, Setup};

const SOCKET_NAME: &str = "socket";

pub(super) struct Link {
    stream: UnixStream,
    process: Process,
    since: Instant,
    /// The sockets already sent to the proxy. The next fields hold the last configuration sent.
    sockets: BTreeSet<SocketId>,
    names: Arc<[u8]>,
    fronts: Arc<[u8]>,
}

impl Link {
    /// Connects to the proxy left by a previous agent.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such process or it no longer accepts connections.
    pub(super) fn find(dir: &Path) -> io::Result<Self> {
        let process = pid_file::list(dir).pop().ok_or(io::ErrorKind::NotFound)?;
        Self::with(process, dir)
    }

    fn with(process: Process, dir: &Path) -> io::Result<Self> {
        let (_dir, path) = short_path(dir, SOCKET_NAME)?;
        let stream = StdUnixStream::connect(path)?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream: UnixStream::from_std(stream)?,
            process,
            since: Instant::now(),
            sockets: BTreeSet::new(),
            names: Arc::default(),
            fronts: Arc::default(),
        })
    }

    /// Spawns a new proxy, records it as the current one and connects to it.
    pub(super) fn start(setup: &Setup, version: &str) -> io::Result<Self> {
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
            let process = Process::of(pid, version)?;
            // Record the process before configuring it. An unconfigured proxy exits by itself, so
            // none can leak.
            pid_file::add(&setup.dir, &process)?;
            Self::with(process, &setup.dir)
        };
        let link = recorded();
        if link.is_err() {
            // The process may already have exited.
            let _ = child.start_kill();
        }
        tokio::spawn(report(child));
        link
    }

    pub(super) fn is_of(&self, version: &str) -> bool {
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
    pub(super) async fn tell(&mut self, config: &Config) -> io::Result<()> {
        for socket in &config.sockets {
            if self.sockets.insert(socket.id()) {
                protocol::send_socket(&self.stream, socket).await?;
            }
        }
        // Send the DNS records first, so that clients of a new gateway are already known.
        if self.names != config.names {
            self.ask(NAMES, &config.names).await?;
            self.names = Arc::clone(&config.names);
        }
        if self.fronts != config.fronts {
            self.ask(FRONTS, &config.fronts).await?;
            self.fronts = Arc::clone(&config.fronts);
            self.sockets = config.sockets.iter().map(super::sockets::Socket::id).collect();
        }
        Ok(())
    }

    /// Makes the proxy stop listening. It exits once its client connections have closed.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        self.ask(FINISH, &[]).await
    }

    async fn ask(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        protocol::send(&mut self.stream, kind, payload).await?;
        match protocol::receive(&mut self.stream).await?.kind {
            OK => Ok(()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Waits for the proxy to exit. It never sends unsolicited data, so readability means EOF.
    pub(super) async fn ended(&self) {
        while self.stream.readable().await.is_ok() {
            match self.stream.try_read(&mut [0]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => return,
            }
        }
    }

    pub(super) async fn end(self) {
        self.process.end().await;
    }
}

/// Reaps the proxy and logs its stderr if it failed.
async fn report(child: Child) {
    match child.wait_with_output().await {
        Ok(output) if output.status.success() => {}
        Ok(output) => {
            let said = String::from_utf8_lossy(&output.stderr);
            tracing::warn!(status = %output.status, "proxy process failed: {}", said.trim());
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
