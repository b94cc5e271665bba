//! Runs the steps of the leader's loops on blocking threads, and detects steps that do not return.
//!
//! On a worker thread of the async runtime, such a step would also stop the API, the agent sessions
//! and the alerts of a host with few cores.

use std::sync::Arc;
use std::time::Duration;

use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

/// How long one step may run before its loop counts as stalled. A step handles a bounded batch and
/// does no I/O, so load alone does not come near this.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of sleeps that make up the timeout. If the whole process is suspended, as in the
/// migration of a virtual machine, only one of them elapses.
const TICKS: u32 = 60;

/// Runs steps, and publishes the names of the loops that are stalled. Clones share their state.
#[derive(Clone)]
pub(crate) struct Watchdog {
    timeout: Duration,
    /// The loop of each stalled step. A loop can have such a step from each term as the leader.
    stalled: watch::Sender<Vec<&'static str>>,
}

/// Lists a loop as stalled until it is dropped.
struct Stall {
    name: &'static str,
    stalled: watch::Sender<Vec<&'static str>>,
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.stalled.modify(|names| {
            if let Some(index) = names.iter().position(|name| *name == self.name) {
                names.remove(index);
            }
        });
    }
}

impl Watchdog {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, stalled: watch::Sender::default() }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Vec<&'static str>> {
        self.stalled.subscribe()
    }

    /// Runs a step of the loop `name`, and waits until it returns.
    ///
    /// A step cannot be interrupted. Once it is stalled, it stays listed for as long as it runs,
    /// even if this future is dropped because leadership was lost.
    pub(crate) async fn run(&self, name: &'static str, step: Box<dyn FnOnce() + Send>) {
        let stall = Arc::new(std::sync::OnceLock::new());
        let held_by_step = Arc::clone(&stall);
        let mut running = shoal_spawn::blocking(move || {
            step();
            drop(held_by_step);
        });

        for _ in 0..TICKS {
            if tokio::time::timeout(self.timeout / TICKS, &mut running).await.is_ok() {
                return;
            }
        }

        self.stalled.modify(|names| names.push(name));
        stall.get_or_init(|| Stall { name, stalled: self.stalled.clone() });
        // The driver notices a step that did not complete by its missing result.
        let _ = running.await;
    }
}
