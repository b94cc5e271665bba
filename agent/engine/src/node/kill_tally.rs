//! Passes OOM kills from the tasks to the usage history. The history cannot sample them, because a
//! kill may end the container and remove its cgroup.

use std::collections::BTreeMap;

use shoal_lock::Mutex;

/// The kills that the history has not recorded yet, by service ID.
#[derive(Debug, Default)]
pub(crate) struct KillTally(Mutex<BTreeMap<String, u32>>);

impl KillTally {
    /// Counts `kills` new kills in a task of the service `service_id`.
    pub(crate) fn add(&self, service_id: &str, kills: u32) {
        let mut tally = self.0.lock();
        let count = tally.entry(service_id.to_owned()).or_default();
        *count = count.saturating_add(kills);
    }

    /// Removes and returns the kills.
    pub(crate) fn take(&self) -> BTreeMap<String, u32> {
        std::mem::take(&mut *self.0.lock())
    }
}
