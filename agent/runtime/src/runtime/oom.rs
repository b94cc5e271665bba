//! The facts about a container's OOM kills. None comes from the shim, whose version may be older.

use std::fs::File;

use super::{Runtime, has_pending_sigkill};
use crate::cgroup::{OomCounter, OomEvents};
use crate::error::RuntimeError;
use crate::exit::ExitStatus;

/// File in the container's directory that shows that an agent has sent SIGKILL before the exit.
const SIGKILL_MARKER: &str = "sent-sigkill";

impl Runtime {
    /// Returns the container's OOM kills, which can be read until the container is deleted.
    #[must_use]
    pub fn oom_counter(&self, id: &str) -> OomCounter {
        self.group(id).oom_counter()
    }

    /// Subscribes to changes of [`Self::oom_counter`]. Must be called in a tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns an error if the container has no memory cgroup, or the kernel has no notifications.
    pub fn oom_events(&self, id: &str) -> Result<OomEvents, RuntimeError> {
        self.group(id).oom_events().map_err(RuntimeError::io("watch the memory of", &self.dir(id)))
    }

    /// Returns whether a process of the container was killed and has not finished exiting.
    #[must_use]
    pub fn has_dying_process(&self, id: &str) -> bool {
        self.processes(id).into_iter().any(has_pending_sigkill)
    }

    /// Returns whether any agent has sent SIGKILL to the container while it was running.
    #[must_use]
    pub fn has_sent_sigkill(&self, id: &str) -> bool {
        self.exists(id) && self.dir(id).join(SIGKILL_MARKER).exists()
    }

    pub(super) fn record_sigkill(&self, id: &str) {
        let dir = self.dir(id);
        if self.exists(id) && !ExitStatus::path(&dir).exists() {
            // Without the file, an OOM kill of the last second would be taken for the cause.
            let _ = File::create(dir.join(SIGKILL_MARKER));
        }
    }
}
