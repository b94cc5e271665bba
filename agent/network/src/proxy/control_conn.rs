//! The agent's connection with one process of the proxy's.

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
    /// What it knows.
    sockets: BTreeSet<SocketId>,
    names: Arc<[u8]>,
    fronts: Arc<[u8]>,
}

impl Link {
    /// With the process that an agent before this one has left.
    ///
    /// # Errors
    /// There is none, or it no longer listens.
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

    /// With a new process. Whoever looks for one finds this from now on.
    pub(super) fn start(setup: &Setup, version: &str) -> io::Result<Self> {
        let listener = listen(&setup.dir)?;
        let mut child = Command::new(&setup.program)
            .arg0(NAME)
            // For people, who see it in `ps`.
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
            // Before it is told anything: one that nobody knows of ends by itself while it has nothing to do.
            pid_file::add(&setup.dir, &process)?;
            Self::with(process, &setup.dir)
        };
        let link = recorded();
        if link.is_err() {
            // It has ended, or does now.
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

    /// Once more all that it listens on.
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

    /// Tells what it does not know yet. It goes by that on the return.
    pub(super) async fn tell(&mut self, config: &Config) -> io::Result<()> {
        for socket in &config.sockets {
            if self.sockets.insert(socket.id()) {
                protocol::send_socket(&self.stream, socket).await?;
            }
        }
        // First: who connects to a new gateway is to be known.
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

    /// It listens no more on the return, and ends with what clients have open by it.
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

    /// Returns when the process has gone. It says nothing unless it is asked.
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

/// Says why a process has ended, while this agent is there to hear it.
async fn report(child: Child) {
    match child.wait_with_output().await {
        Ok(output) if output.status.success() => {}
        Ok(output) => {
            let said = String::from_utf8_lossy(&output.stderr);
            tracing::warn!(status = %output.status, "a process of the proxy's has ended: {}", said.trim());
        }
        Err(error) => tracing::warn!(%error, "nothing is known of a process of the proxy's"),
    }
}

/// In the place of the one before, which is never missing.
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

/// A socket's path may have 107 bytes; one through an open folder is always short enough.
fn short_path(dir: &Path, name: &str) -> io::Result<(File, PathBuf)> {
    let handle = File::open(dir)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}/{name}", handle.as_raw_fd()));
    Ok((handle, path))
}
