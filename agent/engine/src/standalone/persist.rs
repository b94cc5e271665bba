//! Syncs a container's record to disk before its command runs, after it exits, and before
//! responding to a client that changed it or waited for it (docs/internals/runtime.md#durability).

use std::io;
use std::sync::Arc;

use super::{StandaloneContainer, StandaloneContainers, lock};
use crate::span;

impl StandaloneContainers {
    /// Makes the container's configuration and desired state durable, unless they already are.
    /// Returns a warning for the user if that fails.
    pub(crate) async fn persist(&self, standalone: &Arc<StandaloneContainer>) -> Option<String> {
        // An auto-removed container does not survive a reboot anyway.
        if lock(&standalone.record).config.as_ref().is_some_and(|config| config.auto_remove) {
            return None;
        }
        let (this, target) = (self.clone(), standalone.clone());
        let written = span::spawn_blocking(move || this.write_durably(&target)).await;
        let error = written.map_err(io::Error::from).flatten().err()?;
        tracing::warn!(container.id = standalone.id, %error, "cannot sync the container's record to disk");
        Some(format!(
            "the last change to {} is not saved to disk yet, and a reboot would undo it: {error}",
            standalone.name()
        ))
    }

    fn write_durably(&self, container: &StandaloneContainer) -> io::Result<()> {
        let (store, id) = (&self.shared.store, &container.id);
        let mut needs_sync = lock(&container.needs_sync);
        // Do not hold this lock during the sync, or every state change would wait for the disk.
        let is_deleted = || *lock(&container.is_deleted);
        let mut saved = Ok(());
        if !is_deleted() && (*needs_sync || !store.is_durable(id)) {
            saved = self.node().images.sync_snapshot(id).and_then(|()| store.save_durably(id));
            *needs_sync = saved.is_err() || !store.is_durable(id);
        }
        if is_deleted() { store.remove_durably(id) } else { saved }
    }
}
