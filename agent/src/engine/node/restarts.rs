//! Tracks the tasks that an operator restarted with `ctl restart`.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// Tasks whose end is somebody's wish to have them anew.
#[derive(Debug, Default)]
pub(crate) struct Restarts(Mutex<BTreeSet<String>>);

impl Restarts {
    pub(crate) fn ask(&self, task: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(task.to_owned());
    }

    /// Whether that was asked for; it is done then.
    pub(crate) fn take(&self, task: &str) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(task)
    }
}
