//! Decides what happens when a container exits. A run lasts from an explicit start, through all
//! policy restarts, to the final exit.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// The action to take when the container exits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Ending {
    /// Apply the restart policy.
    #[default]
    Policy,
    /// Leave the container stopped, as requested.
    Stop,
    /// Do nothing, because an explicit restart starts the next run.
    Replace,
}

/// One run. Each explicit start creates a new one, so that a stop request cannot affect the next.
#[derive(Debug, Default)]
pub(super) struct Run {
    ending: watch::Sender<Ending>,
}

impl Run {
    pub(super) fn end(&self, ending: Ending) {
        self.ending.send_replace(ending);
    }

    pub(super) fn ending(&self) -> Ending {
        *self.ending.borrow()
    }

    /// Waits until a stop or restart is requested.
    pub(super) async fn unwanted(&self) {
        let mut ending = self.ending.subscribe();
        // The sender lives as long as `self`.
        let _ = ending.wait_for(|ending| *ending != Ending::Policy).await;
    }
}

/// Sequence of a container's start and stop requests. Starts are queued while kills take effect
/// immediately, so a kill cancels the starts requested before it.
#[derive(Debug, Default)]
pub(super) struct Requests {
    count: AtomicU64,
    /// Sequence number of the latest kill.
    last_kill: AtomicU64,
}

/// A request's sequence number.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request(u64);

impl Requests {
    /// Assigns a sequence number to a new request.
    pub(super) fn next(&self) -> Request {
        Request(self.count.fetch_add(1, Ordering::SeqCst) + 1)
    }

    pub(super) fn cancel_before(&self, kill: Request) {
        self.last_kill.fetch_max(kill.0, Ordering::SeqCst);
    }

    pub(super) fn is_cancelled(&self, start: Request) -> bool {
        start.0 < self.last_kill.load(Ordering::SeqCst)
    }
}
