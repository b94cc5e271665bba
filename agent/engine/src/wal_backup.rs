//! Saves the write-ahead log of the databases in this node's volumes
//! (docs/internals/continuous-backups.md).
//!
//! A backup runs while the managers assign it. It keeps nothing across a restart of the agent, and
//! continues at the end that the managers have recorded. No database ever waits for it.

mod expiry;
mod follower;
mod keep_size;
mod repository;
mod spool;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_lock::Mutex;

use crate::node::Node;
use worker::Handle;

/// The continuous backups of this node. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct WalBackups {
    /// The running backups by volume ID.
    running: Arc<Mutex<BTreeMap<String, Handle>>>,
}

impl WalBackups {
    /// Starts and ends backups as the assignments change.
    pub(crate) async fn run(self, node: Node) {
        let mut assigned = node.wal_assignments.subscribe();
        assigned.mark_changed();
        while assigned.changed().await.is_ok() {
            let assignments = assigned.borrow_and_update().clone();
            let mut running = self.running.lock();

            // Dropping a handle ends its backup, after a last upload.
            let mut previous = std::mem::take(&mut *running);
            for assignment in assignments.iter().flat_map(|all| all.iter()) {
                let kept = previous.remove(&assignment.volume_id);
                let handle = match kept.filter(|handle| handle.can_continue_as(assignment)) {
                    Some(handle) => handle,
                    None => Handle::start(node.clone(), assignment.clone()),
                };
                handle.update(assignment);
                running.insert(assignment.volume_id.clone(), handle);
            }

            // Unknown assignments, as during a shutdown of the host, turn no backup off.
            if assignments.is_some() {
                previous.into_values().for_each(Handle::turn_off);
            }
        }
    }

    /// Waits until a volume's log has been read, uploaded and reported once more. A failure is in
    /// that report.
    pub(crate) async fn save_now(&self, volume_id: &str) {
        let saved = self.running.lock().get(volume_id).map(Handle::save_now);
        if let Some(saved) = saved {
            saved.await;
        }
    }
}
