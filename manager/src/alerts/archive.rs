//! Expires resolved alerts and job runs. The rules are in [`shoal_core::alert::archive`].

use std::time::Duration;

use shoal_core::alert::archive;
use shoal_core::store::{Changes, Object, Store};

use crate::loops::{Loop, Now, Step};
use crate::raft::Commit;

const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// Prunes the archive periodically. It has no timer while the archive is empty.
#[derive(Default)]
pub(crate) struct PruneLoop {
    has_entries: bool,
}

impl Loop for PruneLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        self.has_entries =
            store.past_alerts().next().is_some() || store.job_runs().next().is_some();
        let mut changes = Changes::default();
        archive::prune(store, now.context.now, &mut changes);
        let pause = if changes.is_empty() { PRUNE_INTERVAL } else { Duration::ZERO };
        Step::new(changes, self.has_entries.then(|| now.uptime + pause))
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        !self.has_entries
            && commit.touches(|object| matches!(object, Object::PastAlert(_) | Object::JobRun(_)))
    }
}
