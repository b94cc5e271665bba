//! Runs the orchestrator, allocator and scheduler. The logic is in [`shoal_core::control_loops`].

use std::time::Duration;

use shoal_core::control_loops::Control;
use shoal_core::store::{Change, Store};

use super::{Loop, Now, Step};
use crate::raft::{Commit, ProposeError};

/// Maximum sleep while a timer is pending.
const MAX_SLEEP: Duration = Duration::from_secs(60);
const LOG_TARGET: &str = "shoal_manager::leader";

pub(super) struct ControlLoop(Control);

impl ControlLoop {
    pub(super) fn new(uptime: Duration) -> Self {
        let mut control = Control::new(&Store::default());
        control.take_over(uptime);
        Self(control)
    }
}

impl Loop for ControlLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let pass = self.0.run(store, now.uptime, &mut now.context);
        Step { changes: pass.changes, wake_at: pass.wake_at.map(|at| now.uptime_at(at, MAX_SLEEP)) }
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        self.0.observe(&commit.store, &commit.events);
        true
    }

    fn resync(&mut self, store: &Store) {
        self.0.resync(store);
    }

    fn committed(&mut self, commit: Option<&Commit>) {
        if commit.is_some() {
            self.0.committed();
        }
    }

    fn rejected(
        &mut self,
        store: &Store,
        changes: Vec<Change>,
        error: &ProposeError,
    ) -> Vec<Change> {
        match error {
            ProposeError::Conflict(conflict) => {
                if let Some(remaining) = self.0.handle_conflict(store, changes, conflict) {
                    return remaining;
                }
            }
            ProposeError::TooLarge { .. } => self.0.shrink_batch(),
            ProposeError::Storage(_) | ProposeError::Members(_) => {
                tracing::error!(target: LOG_TARGET, %error, "the control loops cannot commit");
            }
            _ => {}
        }
        self.0.resync(store);
        Vec::new()
    }
}
