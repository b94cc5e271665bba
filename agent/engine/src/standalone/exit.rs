//! Decides what happens when a container exits. A run lasts from an explicit start, through all
//! policy restarts, to the final exit.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// The action to take when the container exits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ExitAction {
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
    exit_action: watch::Sender<ExitAction>,
}

impl Run {
    pub(super) fn set_exit_action(&self, exit_action: ExitAction) {
        self.exit_action.send_replace(exit_action);
    }

    pub(super) fn exit_action(&self) -> ExitAction {
        *self.exit_action.borrow()
    }

    /// Waits until a stop or restart is requested.
    pub(super) async fn stop_requested(&self) {
        let mut exit_action = self.exit_action.subscribe();
        // The sender lives as long as `self`.
        let _ = exit_action.wait_for(|exit_action| *exit_action != ExitAction::Policy).await;
    }
}

/// Sequence of a container's start and stop requests. Starts are queued while kills take effect
/// immediately, so a kill cancels the starts requested before it.
#[derive(Debug, Default)]
pub(super) struct RequestSequence {
    count: AtomicU64,
    /// Sequence number of the latest kill.
    last_kill: AtomicU64,
}

/// A request's sequence number.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestTicket(u64);

impl RequestSequence {
    /// Assigns a sequence number to a new request.
    pub(super) fn next(&self) -> RequestTicket {
        RequestTicket(self.count.fetch_add(1, Ordering::SeqCst) + 1)
    }

    pub(super) fn cancel_before(&self, kill: RequestTicket) {
        self.last_kill.fetch_max(kill.0, Ordering::SeqCst);
    }

    pub(super) fn is_cancelled(&self, start: RequestTicket) -> bool {
        start.0 < self.last_kill.load(Ordering::SeqCst)
    }
}
