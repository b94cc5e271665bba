//! Starts a proxy process on demand, and replaces one that has failed or has another version.

use std::fs::DirBuilder;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use crate::connection::{Connection, with_timeout};
use crate::{Profile, pid_file};

/// Delay before restarting a proxy that exited right after it started.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// The agent's handle to the processes of one profile. They keep running when it is dropped.
pub struct Supervisor {
    name: &'static str,
    program: PathBuf,
    dir: PathBuf,
    version: String,
    current: Option<Connection>,
    /// A proxy of another version, which keeps serving until its replacement is ready.
    outdated: Option<Connection>,
}

impl Supervisor {
    /// Creates the supervisor and adopts the previous agent's proxy, if any. Also returns that
    /// proxy's listening sockets. `dir` is a runtime directory that must not survive a reboot.
    ///
    /// # Errors
    ///
    /// Returns an error if `dir` cannot be created or the agent's executable cannot be inspected.
    pub async fn adopt(
        profile: Profile,
        program: PathBuf,
        dir: PathBuf,
    ) -> io::Result<(Self, Vec<OwnedFd>)> {
        // Keep the directory private: access to the control socket allows redirecting connections.
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let (name, version) = (profile.name, pid_file::executable_version()?);
        let mut supervisor = Self { name, program, dir, version, current: None, outdated: None };
        let Ok(mut found) = Connection::find(&supervisor.dir) else {
            return Ok((supervisor, Vec::new()));
        };
        match with_timeout(found.take_sockets()).await {
            Ok(sockets) => {
                match found.has_version(&supervisor.version) {
                    true => supervisor.current = Some(found),
                    false => supervisor.outdated = Some(found),
                }
                Ok((supervisor, sockets))
            }
            Err(error) => {
                tracing::warn!(name, %error, "proxy is not responding; replacing it");
                found.kill().await;
                Ok((supervisor, Vec::new()))
            }
        }
    }

    /// Returns the connection to the proxy of this version, if it is running.
    pub fn current(&mut self) -> Option<&mut Connection> {
        self.current.as_mut()
    }

    /// Returns the connection to the proxy of this version, and starts the proxy if necessary.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be started.
    pub fn start(&mut self) -> io::Result<&mut Connection> {
        let start = || Connection::start(&self.program, self.name, &self.dir, &self.version);
        let connection = self.current.take().map_or_else(start, Ok)?;
        Ok(self.current.insert(connection))
    }

    /// Drains the proxy of another version, once its replacement has been configured.
    pub async fn drain_outdated(&mut self) {
        if let Some(outdated) = self.outdated.take() {
            outdated.drain().await;
        }
    }

    /// Makes all proxies stop listening. They exit once their client connections have closed.
    pub async fn drain_all(&mut self) {
        if let Some(current) = self.current.take() {
            current.drain().await;
        }
        self.drain_outdated().await;
    }

    /// Drains all proxies, and kills those that still run after `grace_period`.
    pub async fn stop_all(&mut self, grace_period: Duration) {
        let drained = async {
            self.drain_all().await;
            pid_file::all_exited(&self.dir).await;
        };
        let _ = tokio::time::timeout(grace_period, drained).await;
        self.kill_all().await;
    }

    /// Kills all proxies, including those that are draining.
    pub async fn kill_all(&mut self) {
        (self.current, self.outdated) = (None, None);
        pid_file::kill_all(&self.dir).await;
    }

    /// Waits until the current proxy exits. Never returns if there is none.
    pub async fn exited(&self) {
        match &self.current {
            Some(connection) => connection.closed().await,
            None => std::future::pending().await,
        }
    }

    /// Kills the current proxy so that it can be restarted, and backs off if it had only just
    /// started.
    pub async fn discard(&mut self) {
        let current = self.current.take();
        let is_old = current.as_ref().is_some_and(|current| current.age() > RESTART_DELAY);
        if let Some(current) = current {
            // The process may be hung rather than dead.
            current.kill().await;
        }
        if !is_old {
            tokio::time::sleep(RESTART_DELAY).await;
        }
    }
}
