//! Syncs a container's record to disk before its command runs, after it exits, and before
//! responding to a client that changed it or waited for it (docs/decisions/0036).

use std::io;
use std::sync::Arc;

use super::{Single, Singles, lock};

impl Singles {
    /// Makes the container's configuration and desired state durable, unless they already are.
    /// Returns a warning for the user if that fails.
    pub(crate) async fn keep_for_good(&self, single: &Arc<Single>) -> Option<String> {
        // An auto-removed container does not survive a reboot anyway.
        if lock(&single.record).config.as_ref().is_some_and(|config| config.auto_remove) {
            return None;
        }
        let (this, kept) = (self.clone(), single.clone());
        let written = tokio::task::spawn_blocking(move || this.write_for_good(&kept)).await;
        let error = written.map_err(io::Error::from).flatten().err()?;
        tracing::warn!(container.id = single.id, %error, "cannot sync the container's record to disk");
        Some(format!(
            "the last change to {} is not saved to disk yet, and a reboot would undo it: {error}",
            single.name()
        ))
    }

    fn write_for_good(&self, single: &Single) -> io::Result<()> {
        let (store, id) = (&self.shared.store, &single.id);
        let mut is_behind = lock(&single.is_behind);
        // Do not hold this lock during the sync, or every state change would wait for the disk.
        let is_forgotten = || *lock(&single.is_forgotten);
        let mut saved = Ok(());
        if !is_forgotten() && (*is_behind || !store.is_saved_for_good(id)) {
            saved = self.node().images.sync_snapshot(id).and_then(|()| store.save_for_good(id));
            *is_behind = saved.is_err() || !store.is_saved_for_good(id);
        }
        if is_forgotten() { store.remove_for_good(id) } else { saved }
    }
}
