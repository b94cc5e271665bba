//! Tracks the tasks with Swarm semantics that an operator restarted with `ctl restart`.

use std::collections::BTreeSet;

use shoal_lock::Mutex;

/// Tasks that are being stopped for a manual restart.
#[derive(Debug, Default)]
pub(crate) struct Restarts(Mutex<BTreeSet<String>>);

impl Restarts {
    pub(crate) fn request(&self, task: &str) {
        self.0.lock().insert(task.to_owned());
    }

    /// Returns whether a restart was requested for the task, and clears the request.
    pub(crate) fn take(&self, task: &str) -> bool {
        self.0.lock().remove(task)
    }
}
