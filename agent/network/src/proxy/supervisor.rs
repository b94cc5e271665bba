//! Keeps the proxy process running with the latest configuration.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};

use super::config::{Config, encoded};
use super::dns::{DnsCounters, DnsUpdate};
use super::sockets::{self, SocketId};
use super::{GET_COUNTERS, PROFILE, ProxyOptions, SET_DNS, SET_LISTENERS};

/// A request for the DNS counters. It is dropped if no proxy is running.
pub(super) type CounterRequest = oneshot::Sender<DnsCounters>;

pub(super) struct Supervisor {
    process: shoal_proxy_process::Supervisor,
    config: watch::Receiver<Arc<Config>>,
    /// Generation of the last configuration that the proxy applied.
    done: watch::Sender<u64>,
    sent: SentConfig,
    resolv_conf: PathBuf,
}

/// The configuration that the current process has received.
#[derive(Default)]
struct SentConfig {
    /// Sockets that a previous agent passed. Used only for the first configuration.
    inherited: BTreeSet<SocketId>,
    config: Option<Arc<Config>>,
}

impl Supervisor {
    /// Creates the supervisor and adopts the previous agent's proxy, if any. Also returns that
    /// proxy's listening sockets.
    pub(super) async fn adopt(
        setup: &ProxyOptions,
        config: watch::Receiver<Arc<Config>>,
        done: watch::Sender<u64>,
    ) -> io::Result<(Self, Vec<OwnedFd>)> {
        let program = setup.program.clone();
        let dir = setup.dir.clone();
        let (mut process, inherited) =
            shoal_proxy_process::Supervisor::adopt(PROFILE, program, dir).await?;
        let mut sent = SentConfig::default();
        if process.current().is_some() {
            sent.inherited.extend(inherited.iter().flat_map(sockets::id));
        }
        Ok((
            Self { process, config, done, sent, resolv_conf: setup.resolv_conf.clone() },
            inherited,
        ))
    }

    /// Supervises the proxy until the agent stops. The proxy keeps running afterwards.
    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<CounterRequest>) {
        loop {
            let config = Arc::clone(&self.config.borrow_and_update());
            if config.generation > 0 {
                let applied = self.apply(&config).await;
                let finding = applied.as_ref().err().map(|_| {
                    shoal_findings::HostCheck::Network.error(
                        "container DNS and published ports on loopback are unavailable",
                        "read why the proxy cannot start with \"journalctl -u shoal\"",
                    )
                });
                shoal_findings::set("proxy", finding);
                if let Err(error) = applied {
                    tracing::error!(%error, "cannot start or configure the proxy");
                    self.replace().await;
                    continue;
                }
                self.done.send_replace(config.generation);
            }

            tokio::select! {
                changed = self.config.changed() => if changed.is_err() {
                    return;
                },
                Some(reply) = requests.recv() => self.send_counters(reply).await,
                () = self.process.exited() => {
                    tracing::warn!("proxy exited; restarting it");
                    self.replace().await;
                }
            }
        }
    }

    async fn send_counters(&mut self, reply: CounterRequest) {
        let Some(connection) = self.process.current() else { return };
        let response = connection.request(GET_COUNTERS, &[]).await;
        match response.and_then(|json| Ok(serde_json::from_slice(&json)?)) {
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

    /// Sends the changed parts of `config` and waits until the proxy has applied them.
    async fn apply(&mut self, config: &Arc<Config>) -> io::Result<()> {
        if config.listeners.is_empty() && config.upstream.is_empty() {
            self.sent = SentConfig::default();
            self.process.drain_all().await;
            return Ok(());
        }

        let connection = self.process.start()?;
        let sent = self.sent.config.as_deref();
        // Send the DNS records first, so that clients of a new gateway are already known.
        let before = sent.map(|sent| &*sent.desired);
        if let Some(update) = DnsUpdate::between(before, &config.desired, &self.resolv_conf) {
            connection.request(SET_DNS, &encoded(&update)).await?;
        }

        if let Some((update, mut sockets)) = config.listeners_since(sent) {
            sockets.retain(|socket| !self.sent.inherited.contains(&socket.id()));
            for socket in sockets {
                connection.send_socket(socket.as_fd()).await?;
            }
            connection.request(SET_LISTENERS, &encoded(&update)).await?;
        }

        // This closes the agent's copies of the removed sockets.
        self.sent = SentConfig { inherited: BTreeSet::new(), config: Some(Arc::clone(config)) };
        self.process.drain_outdated().await;
        Ok(())
    }

    /// Kills the proxy, so that the next [`Self::apply`] starts a new one and sends it everything.
    async fn replace(&mut self) {
        self.sent = SentConfig::default();
        self.process.discard().await;
    }
}
