//! Runs the orchestrator, allocator and scheduler. The logic is in [`shoal_core::control_loops`].

use std::sync::Arc;
use std::time::Duration;

use shoal_core::control_loops::Control;
use shoal_core::image::missing;
use shoal_core::store::{Change, Store};

use super::{Environment, Loop, Now, Step};
use crate::raft::{Commit, ProposeError};

/// Maximum sleep while a timer is pending.
const MAX_SLEEP: Duration = Duration::from_secs(60);
const LOG_TARGET: &str = "shoal_manager::leader";

pub(super) struct ControlLoop {
    env: Arc<dyn Environment>,
    control: Control,
}

impl ControlLoop {
    pub(super) fn new(env: &Arc<dyn Environment>) -> Self {
        let mut control = Control::new(&Store::default());
        control.take_over(env.uptime());
        Self { env: Arc::clone(env), control }
    }
}

impl Drop for ControlLoop {
    /// Ends the watches, which would be outdated if this manager became the leader again.
    fn drop(&mut self) {
        self.env.with_traffic(&mut |reports| reports.watch([]));
    }
}

impl Loop for ControlLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let is_missing = |image| self.env.is_image_missing(store, image);
        self.control.observe_images(store, |spec| {
            missing::check_specs(store, std::iter::once(spec), &is_missing).is_err()
        });
        self.control.observe_ports(store, |node| self.env.ports_reported_through(node));
        self.control.observe_sessions(store, |id| self.env.liveness().lock().is_accepted(id));
        self.env.with_traffic(&mut |reports| self.control.observe_traffic(reports, now.uptime));

        let pass = self.control.run(store, now.uptime, &mut now.context);
        self.env.with_traffic(&mut |reports| self.control.watch_traffic(reports));
        Step { changes: pass.changes, wake_at: pass.wake_at.map(|at| now.uptime_at(at, MAX_SLEEP)) }
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        self.control.observe(&commit.store, &commit.events);
        true
    }

    fn resync(&mut self, store: &Store) {
        self.control.resync(store);
    }

    fn committed(&mut self, commit: Option<&Commit>) {
        if commit.is_some() {
            self.control.committed();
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
                if let Some(remaining) = self.control.handle_conflict(store, changes, conflict) {
                    return remaining;
                }
            }
            ProposeError::TooLarge { .. } => self.control.shrink_batch(),
            ProposeError::Storage(_) | ProposeError::Members(_) => {
                tracing::error!(target: LOG_TARGET, %error, "the control loops cannot commit");
            }
            _ => {}
        }
        self.control.resync(store);
        Vec::new()
    }
}
