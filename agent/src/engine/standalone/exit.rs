//! What becomes of a container when its run ends. A run goes from a start that somebody asked for,
//! over all restarts by its policy, to the end that stays.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// What is wanted of the end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Ending {
    /// Its restart policy decides.
    #[default]
    Policy,
    /// Somebody wants it to be over.
    Stop,
    /// Somebody wants another run, and starts it.
    Replace,
}

/// One run. Each start makes a new one, so that nothing that is said of it reaches the next.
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

    /// Waits until somebody wants it to end.
    pub(super) async fn unwanted(&self) {
        let mut ending = self.ending.subscribe();
        // The sender is this run's own: it is there as long as `self` is.
        let _ = ending.wait_for(|ending| *ending != Ending::Policy).await;
    }
}

/// The order in which starts and ends of a container were asked for. Starts wait for their turn, and a kill does not: one that it has
/// overtaken is not carried out.
#[derive(Debug, Default)]
pub(super) struct Requests {
    count: AtomicU64,
    /// The latest that has killed it.
    last_kill: AtomicU64,
}

/// The place of one in that order.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request(u64);

impl Requests {
    /// For one that has just come.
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
