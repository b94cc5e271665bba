//! Supervises the proxy process: starts it on demand, restarts it when it exits, and replaces one
//! of another version without downtime.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::ProxyOptions;
use super::config::Config;
use super::control_conn::ControlConn;
use super::dns::DnsCounters;

/// Time after which an unresponsive proxy is considered hung. On a busy host it may not be
/// scheduled for seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before restarting a proxy that exited right after it started.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// A request for the DNS counters. It is dropped if no proxy is running.
pub(super) type CounterRequest = oneshot::Sender<DnsCounters>;

pub(super) struct Supervisor {
    setup: ProxyOptions,
    version: String,
    config: watch::Receiver<Arc<Config>>,
    /// Generation of the last configuration that the proxy applied.
    done: watch::Sender<u64>,
    conn: Option<ControlConn>,
    /// A proxy of another version, which keeps serving until its replacement is ready.
    outdated: Option<ControlConn>,
}

async fn with_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(RESPONSE_TIMEOUT, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn wait_for_exit(conn: Option<&ControlConn>) {
    match conn {
        Some(conn) => conn.closed().await,
        None => std::future::pending().await,
    }
}

impl Supervisor {
    /// Creates the supervisor and adopts the previous agent's proxy, if any. Also returns that
    /// proxy's listening sockets.
    pub(super) async fn adopt(
        setup: ProxyOptions,
        config: watch::Receiver<Arc<Config>>,
        done: watch::Sender<u64>,
        version: String,
    ) -> (Self, Vec<OwnedFd>) {
        let mut supervisor = Self { setup, version, config, done, conn: None, outdated: None };
        let Ok(mut found) = ControlConn::find(&supervisor.setup.dir) else {
            return (supervisor, Vec::new());
        };
        match with_timeout(found.take_sockets()).await {
            Ok(sockets) => {
                let is_ours = found.has_version(&supervisor.version);
                let slot = if is_ours { &mut supervisor.conn } else { &mut supervisor.outdated };
                *slot = Some(found);
                (supervisor, sockets)
            }
            Err(error) => {
                tracing::warn!(%error, "proxy is not responding; replacing it");
                found.kill().await;
                (supervisor, Vec::new())
            }
        }
    }

    /// Supervises the proxy until the agent stops. The proxy keeps running afterwards.
    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<CounterRequest>) {
        loop {
            let config = Arc::clone(&self.config.borrow_and_update());
            if config.generation > 0 {
                if let Err(error) = self.apply(&config).await {
                    tracing::error!(%error, "cannot start or configure the proxy; container DNS and published ports \
                         on loopback are unavailable");
                    self.replace().await;
                    continue;
                }
                self.done.send_replace(config.generation);
            }
            // Do not keep sockets open that the next configuration removes.
            drop(config);
            tokio::select! {
                changed = self.config.changed() => if changed.is_err() {
                    return;
                },
                Some(reply) = requests.recv() => self.send_counters(reply).await,
                () = wait_for_exit(self.conn.as_ref()) => {
                    tracing::warn!("proxy exited; restarting it");
                    self.replace().await;
                }
            }
        }
    }

    async fn send_counters(&mut self, reply: CounterRequest) {
        let Some(conn) = &mut self.conn else { return };
        match with_timeout(conn.dns_counters()).await {
            Ok(counters) => {
                // The caller may have stopped waiting.
                let _ = reply.send(counters);
            }
            Err(error) => {
                tracing::warn!(%error, "proxy is not responding; replacing it");
                self.replace().await;
            }
        }
    }

    async fn apply(&mut self, config: &Config) -> io::Result<()> {
        if config.sockets.is_empty() {
            for conn in [self.conn.take(), self.outdated.take()].into_iter().flatten() {
                drain(conn).await;
            }
            return Ok(());
        }
        let conn = match &mut self.conn {
            Some(conn) => conn,
            None => self.conn.insert(ControlConn::start(&self.setup, &self.version)?),
        };
        with_timeout(conn.send_config(config)).await?;
        if let Some(outdated) = self.outdated.take() {
            drain(outdated).await;
        }
        Ok(())
    }

    /// Kills the proxy so that it can be restarted, and backs off if it had only just started.
    async fn replace(&mut self) {
        let conn = self.conn.take();
        let is_old = conn.as_ref().is_some_and(|conn| conn.age() > RESTART_DELAY);
        if let Some(conn) = conn {
            // The process may be hung rather than dead.
            conn.kill().await;
        }
        if !is_old {
            sleep(RESTART_DELAY).await;
        }
    }
}

async fn drain(mut conn: ControlConn) {
    if let Err(error) = with_timeout(conn.drain()).await {
        tracing::warn!(%error, "proxy did not acknowledge the drain request; killing it");
        conn.kill().await;
    }
}
