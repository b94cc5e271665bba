//! Runs one loop: wakes it, commits its changes and retries after a failure.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use shoal_core::clock_random::Context;
use shoal_core::store::{Change, Store};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::oneshot;
use tracing::{Instrument, Span};

use super::{Environment, Loop, Now, Step, trace};
use crate::raft::{Commit, Leadership, ProposeError};

/// Retry delay after a storage error, and the maximum for other failures.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Increase of the retry delay with each consecutive failure.
const RETRY_DELAY_STEP: Duration = Duration::from_millis(10);
/// Retry delay while a leadership transfer, which may still fail, blocks proposals.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Leadership was lost, or Raft has stopped.
struct Deposed;

/// Decides whether a loop must not step.
pub(crate) type PauseRule = fn(&Store) -> bool;

struct Driver {
    name: &'static str,
    is_paused: PauseRule,
    body: Box<dyn Loop>,
    env: Arc<dyn Environment>,
    /// The store of the last commit that `body` has observed.
    store: Store,
    commits: Receiver<Box<Commit>>,
    /// Number of consecutive proposals that have failed.
    failures: u32,
}

/// Runs `body` until leadership is lost.
pub(crate) async fn run(
    name: &'static str,
    body: Box<dyn Loop>,
    is_paused: PauseRule,
    env: Arc<dyn Environment>,
) {
    let (store, commits) = env.raft().subscribe();
    let driver = Driver { name, is_paused, body, env, store, commits, failures: 0 };
    // The driver returns only when leadership is lost.
    let Err(Deposed) = driver.run().await;
}

impl Driver {
    async fn run(self) -> Result<Infallible, Deposed> {
        let (mut driver, ()) = self.offload(|driver| driver.body.resync(&driver.store)).await?;
        loop {
            let span = tracing::debug_span!("step", name = %driver.name);
            let (stepped, wake_at) = driver.step().instrument(span).await?;
            driver = stepped;
            driver.wait(wake_at).await?;
        }
    }

    /// Runs `work` through [`Environment::run_step`], unless the loop is trivial.
    async fn offload<T: Send + 'static>(
        mut self,
        work: fn(&mut Self) -> T,
    ) -> Result<(Self, T), Deposed> {
        if self.body.is_trivial() {
            let result = work(&mut self);
            return Ok((self, result));
        }

        let (sender, receiver) = oneshot::channel();
        let (env, name) = (Arc::clone(&self.env), self.name);
        let span = Span::current();
        let step = move || {
            let result = span.in_scope(|| work(&mut self));
            // The receiver is gone if leadership was lost in the meantime.
            let _ = sender.send((self, result));
        };
        env.run_step(name, Box::new(step)).await;
        receiver.await.map_err(|_| Deposed)
    }

    fn decide(&mut self) -> Step {
        let env = &*self.env;
        let context = Context { now: env.now(), random: &mut || env.random() };
        self.body.step(&self.store, &mut Now { context, uptime: env.uptime() })
    }

    /// Runs a step and commits its changes. Returns the uptime at which to step again.
    async fn step(self) -> Result<(Self, Option<Duration>), Deposed> {
        if (self.is_paused)(&self.store) {
            return Ok((self, None));
        }

        let (mut driver, step) = self.offload(Self::decide).await?;
        if step.changes.is_empty() {
            driver.failures = 0;
            driver.body.committed(None);
            return Ok((driver, step.wake_at));
        }

        let retry_at = driver.commit(step.changes).await?;
        Ok((driver, retry_at.or(step.wake_at)))
    }

    /// Proposes `changes`. Returns the uptime at which to retry if any of them did not commit.
    async fn commit(&mut self, mut changes: Vec<Change>) -> Result<Option<Duration>, Deposed> {
        let mut retry_at = None;
        while !changes.is_empty() {
            match self.env.propose(changes.clone()).await {
                Ok(commit) => {
                    self.failures = 0;
                    trace::log(&self.store, &commit);
                    self.body.committed(Some(&commit));
                    break;
                }
                Err(error) => {
                    retry_at = Some(self.env.uptime() + self.retry_delay(&error)?);
                    self.failures = self.failures.saturating_add(1);
                    tracing::debug!(%error, "cannot commit the step; retrying");
                    changes = self.body.rejected(&self.store, changes, &error);
                }
            }
        }
        Ok(retry_at)
    }

    fn retry_delay(&self, error: &ProposeError) -> Result<Duration, Deposed> {
        match error {
            ProposeError::Conflict(_) | ProposeError::TooLarge { .. } => {
                Ok((RETRY_DELAY_STEP * self.failures).min(MAX_RETRY_DELAY))
            }
            ProposeError::Storage(_) | ProposeError::Members(_) => Ok(MAX_RETRY_DELAY),
            ProposeError::NotLeader { .. } => match self.env.raft().leadership() {
                Leadership::Leader { .. } => Ok(TRANSFER_RETRY_DELAY),
                Leadership::Follower { .. } => Err(Deposed),
            },
            ProposeError::LeaderChanged | ProposeError::Stopped => Err(Deposed),
        }
    }

    /// Observes commits until the next step is due. That step covers all commits so far.
    async fn wait(&mut self, wake_at: Option<Duration>) -> Result<(), Deposed> {
        let env = Arc::clone(&self.env);
        let mut timer = match wake_at {
            Some(uptime) => env.sleep_until(uptime),
            None => Box::pin(pending()),
        };
        let mut is_due = false;
        while !is_due {
            is_due = tokio::select! {
                // The default order is random, which the simulation could not reproduce.
                biased;
                () = poll_fn(|context| self.body.poll_jobs(context)) => true,
                () = &mut timer => true,
                received = self.commits.recv() => match received {
                    Ok(commit) => self.observe(*commit),
                    Err(RecvError::Lagged(_)) => {
                        self.resubscribe();
                        true
                    }
                    Err(RecvError::Closed) => return Err(Deposed),
                },
            };
        }

        // Catch up with the commits that are already queued.
        loop {
            match self.commits.try_recv() {
                Ok(commit) => _ = self.observe(*commit),
                Err(TryRecvError::Lagged(_)) => self.resubscribe(),
                Err(TryRecvError::Empty) => return Ok(()),
                Err(TryRecvError::Closed) => return Err(Deposed),
            }
        }
    }

    /// Advances the store together with the loop. Returns whether the commit requires a step.
    fn observe(&mut self, commit: Commit) -> bool {
        if commit.from_snapshot {
            self.body.resync(&commit.store);
        } else if commit.index <= self.store.version() {
            // The initial store already includes this commit.
            return false;
        }
        let is_due = commit.from_snapshot || self.body.observe(&commit);
        let resumes = (self.is_paused)(&self.store) && !(self.is_paused)(&commit.store);
        self.store = commit.store;
        is_due || resumes
    }

    fn resubscribe(&mut self) {
        (self.store, self.commits) = self.env.raft().subscribe();
        self.body.resync(&self.store);
    }
}
