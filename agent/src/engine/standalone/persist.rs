//! Brings a container's record to the disk: before its command runs, after its end, and before anybody is answered
//! who has changed it or waited for it (docs/decisions/0036).

use std::io;
use std::sync::Arc;

use super::{Single, Singles, lock};

impl Singles {
    /// Returns when a power cut would change neither what it is, nor whether it is to run: at once, where that is so already.
    /// Gives a warning for people where the disk does not take it.
    pub(crate) async fn keep_for_good(&self, single: &Arc<Single>) -> Option<String> {
        // It goes with its host's end.
        if lock(&single.record).config.as_ref().is_some_and(|config| config.auto_remove) {
            return None;
        }
        let (this, kept) = (self.clone(), single.clone());
        let written = tokio::task::spawn_blocking(move || this.write_for_good(&kept)).await;
        let error = written.map_err(io::Error::from).flatten().err()?;
        tracing::warn!(container.id = single.id, %error, "its record is not on the disk");
        Some(format!(
            "a reboot would undo what was last done to {}, until the node's disk takes it: {error}",
            single.name()
        ))
    }

    fn write_for_good(&self, single: &Single) -> io::Result<()> {
        let (store, id) = (&self.shared.store, &single.id);
        let mut is_behind = lock(&single.is_behind);
        // Not locked meanwhile: each change of its state would wait for the disk.
        let is_forgotten = || *lock(&single.is_forgotten);
        let mut saved = Ok(());
        if !is_forgotten() && (*is_behind || !store.is_saved_for_good(id)) {
            saved = self.node().images.sync_snapshot(id).and_then(|()| store.save_for_good(id));
            *is_behind = saved.is_err() || !store.is_saved_for_good(id);
        }
        if is_forgotten() { store.remove_for_good(id) } else { saved }
    }
}
