//! Keeps one process that goes by what it was told: started when there is something to serve, anew when it has
//! ended, and in the place of one of another version without a moment when nobody serves.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Setup;
use super::config::Config;
use super::control_conn::Link;

/// A process that has not answered by then hangs. On a busy host it may not run for seconds.
const PATIENCE: Duration = Duration::from_secs(30);
/// Between two that end as soon as they start.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Keeper {
    setup: Setup,
    version: String,
    config: watch::Receiver<Arc<Config>>,
    /// The number of the last that the process goes by.
    done: watch::Sender<u64>,
    link: Option<Link>,
    /// Of another version: it serves until ours does.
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
    /// With the process that an agent before this one has left, and what it listens on.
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
                tracing::warn!(%error, "the proxy hangs; another one takes its place");
                found.end().await;
                (keeper, Vec::new())
            }
        }
    }

    /// Ends with the agent; the process goes on.
    pub(super) async fn run(mut self) {
        loop {
            let config = Arc::clone(&self.config.borrow_and_update());
            if config.number > 0 {
                if let Err(error) = self.bring_about(&config).await {
                    tracing::error!(%error, "no proxy: names and ports on loopback are not served");
                    self.replace().await;
                    continue;
                }
                self.done.send_replace(config.number);
            }
            // Sockets that nobody needs any more are closed with the next, and not kept here.
            drop(config);
            tokio::select! {
                changed = self.config.changed() => if changed.is_err() {
                    return;
                },
                () = ended(self.link.as_ref()) => {
                    tracing::warn!("the proxy has ended; another one takes its place");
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

    /// Makes room for another one: at once, unless this one has just been started.
    async fn replace(&mut self) {
        let link = self.link.take();
        let is_old = link.as_ref().is_some_and(|link| link.age() > PAUSE);
        if let Some(link) = link {
            // It may be there still, and only not answer.
            link.end().await;
        }
        if !is_old {
            sleep(PAUSE).await;
        }
    }
}

async fn finish(mut link: Link) {
    if let Err(error) = in_time(link.finish()).await {
        tracing::warn!(%error, "a process of the proxy's does not finish; it is ended");
        link.end().await;
    }
}
