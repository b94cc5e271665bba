//! Supervises the proxy process: starts it on demand, restarts it when it exits, and replaces one
//! of another version without downtime.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Setup;
use super::config::Config;
use super::control_conn::Link;

/// Time after which an unresponsive proxy is considered hung. On a busy host it may not be
/// scheduled for seconds.
const PATIENCE: Duration = Duration::from_secs(30);
/// Delay before restarting a proxy that exited right after it started.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Keeper {
    setup: Setup,
    version: String,
    config: watch::Receiver<Arc<Config>>,
    /// Generation of the last configuration that the proxy applied.
    done: watch::Sender<u64>,
    link: Option<Link>,
    /// A proxy of another version, which keeps serving until its replacement is ready.
    former: Option<Link>,
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(PATIENCE, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn ended(link: Option<&Link>) {
    match link {
        Some(link) => link.ended().await,
        None => std::future::pending().await,
    }
}

impl Keeper {
    /// Creates the supervisor and adopts the previous agent's proxy, if any. Also returns that
    /// proxy's listening sockets.
    pub(super) async fn find(
        setup: Setup,
        config: watch::Receiver<Arc<Config>>,
        done: watch::Sender<u64>,
        version: String,
    ) -> (Self, Vec<OwnedFd>) {
        let mut keeper = Self { setup, version, config, done, link: None, former: None };
        let Ok(mut found) = Link::find(&keeper.setup.dir) else { return (keeper, Vec::new()) };
        match in_time(found.take_sockets()).await {
            Ok(sockets) => {
                let is_ours = found.is_of(&keeper.version);
                let place = if is_ours { &mut keeper.link } else { &mut keeper.former };
                *place = Some(found);
                (keeper, sockets)
            }
            Err(error) => {
                tracing::warn!(%error, "proxy is not responding; replacing it");
                found.end().await;
                (keeper, Vec::new())
            }
        }
    }

    /// Supervises the proxy until the agent stops. The proxy keeps running afterwards.
    pub(super) async fn run(mut self) {
        loop {
            let config = Arc::clone(&self.config.borrow_and_update());
            if config.number > 0 {
                if let Err(error) = self.bring_about(&config).await {
                    tracing::error!(%error, "cannot start or configure the proxy; container DNS and published ports \
                         on loopback are unavailable");
                    self.replace().await;
                    continue;
                }
                self.done.send_replace(config.number);
            }
            // Do not keep sockets open that the next configuration removes.
            drop(config);
            tokio::select! {
                changed = self.config.changed() => if changed.is_err() {
                    return;
                },
                () = ended(self.link.as_ref()) => {
                    tracing::warn!("proxy exited; restarting it");
                    self.replace().await;
                }
            }
        }
    }

    async fn bring_about(&mut self, config: &Config) -> io::Result<()> {
        if config.sockets.is_empty() {
            for link in [self.link.take(), self.former.take()].into_iter().flatten() {
                finish(link).await;
            }
            return Ok(());
        }
        let link = match &mut self.link {
            Some(link) => link,
            None => self.link.insert(Link::start(&self.setup, &self.version)?),
        };
        in_time(link.tell(config)).await?;
        if let Some(former) = self.former.take() {
            finish(former).await;
        }
        Ok(())
    }

    /// Kills the proxy so that it can be restarted, and backs off if it had only just started.
    async fn replace(&mut self) {
        let link = self.link.take();
        let is_old = link.as_ref().is_some_and(|link| link.age() > PAUSE);
        if let Some(link) = link {
            // The process may be hung rather than dead.
            link.end().await;
        }
        if !is_old {
            sleep(PAUSE).await;
        }
    }
}

async fn finish(mut link: Link) {
    if let Err(error) = in_time(link.finish()).await {
        tracing::warn!(%error, "proxy did not acknowledge the drain request; killing it");
        link.end().await;
    }
}
