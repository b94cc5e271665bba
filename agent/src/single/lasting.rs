//! What people have said of a container outlasts a power cut. What it does by itself, which may be much, waits for no disk.

use std::sync::Arc;

use shoal_proto::v1::ContainerRestart;

use super::{Single, Singles, lock};

impl Singles {
    /// Returns when the disk has its name, its settings and whether it was stopped.
    pub(super) async fn keep_for_good(&self, single: &Single) {
        let Some(single) = lock(&self.shared.list).get(&single.id).map(Arc::clone) else { return };
        if single.record().config.is_some_and(|config| config.auto_remove) {
            return;
        }
        let this = self.clone();
        // It tells of its failures itself.
        let _ = tokio::task::spawn_blocking(move || this.write_for_good(&single)).await;
    }

    /// The same where a policy could start it: for no other does it matter whether it was stopped.
    pub(super) async fn keep_stop_for_good(&self, single: &Single) {
        let policy = single.record().config.and_then(|config| config.restart).unwrap_or_default();
        if policy.condition() != ContainerRestart::No {
            self.keep_for_good(single).await;
        }
    }

    fn write_for_good(&self, single: &Single) {
        let _lasting = lock(&single.lasting);
        // Not locked meanwhile: its start would wait for the disk.
        let is_forgotten = || *lock(&single.is_forgotten);
        if !is_forgotten()
            && let Err(error) = self.shared.store.save_for_good(&single.record())
        {
            tracing::warn!(container.id = single.id, %error, "a power cut would lose its settings");
        }
        if is_forgotten()
            && let Err(error) = self.shared.store.remove(&single.id)
        {
            tracing::warn!(container.id = single.id, %error, "the next agent will find it again");
        }
    }
}
