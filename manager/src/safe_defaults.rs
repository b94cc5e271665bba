//! Gives an upgraded cluster the defaults of a new one: it blocks cloud metadata services and turns
//! encryption on. The decisions are in `shoal_core::rules::{cloud_metadata, encryption}`.

use std::time::Duration;

use shoal_core::rules::{cloud_metadata, encryption};
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::EncryptionMode;

use crate::loops::{Loop, Now, Step};
use crate::raft::Commit;

/// Interval between checks for nodes that have yet to be upgraded.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the first attempt to turn encryption on, in which an upgrade or an election settles.
const SETTLE_DELAY: Duration = Duration::from_secs(30);
/// Interval between further attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Applies the pending defaults. It is idle in a cluster that has none.
#[derive(Default)]
pub(crate) struct SafeDefaultsLoop {
    is_active: bool,
    /// The uptime of the next attempt to turn encryption on.
    next_attempt: Option<Duration>,
}

fn has_work(store: &Store) -> bool {
    cloud_metadata::is_block_pending(store) || encryption::is_overdue(store)
}

impl SafeDefaultsLoop {
    fn attempt_encryption(&mut self, store: &Store, now: &Now<'_>, changes: &mut Changes) {
        let (Some(cluster), Some(next)) = (store.cluster(), encryption::attempt(store)) else {
            return;
        };
        if now.uptime < *self.next_attempt.get_or_insert(now.uptime + SETTLE_DELAY) {
            return;
        }

        // Waiting for an absent node is no attempt, and ends when the node is back.
        if next.mode() == EncryptionMode::Verifying {
            self.next_attempt = Some(now.uptime + RETRY_INTERVAL);
        }
        if next != encryption::setting(store) {
            let mut cluster = (**cluster).clone();
            cluster.state.encryption = Some(next);
            changes.update(&now.context, cluster);
        }
    }
}

impl Loop for SafeDefaultsLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        self.is_active = has_work(store);
        if !self.is_active {
            return Step::default();
        }

        let mut changes = Changes::default();
        cloud_metadata::continue_block(store, &now.context, &mut changes);
        if changes.is_empty() {
            self.attempt_encryption(store, now, &mut changes);
        }
        let delay = if changes.is_empty() { CHECK_INTERVAL } else { Duration::ZERO };
        Step::new(changes, Some(now.uptime + delay))
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        !self.is_active && has_work(&commit.store)
    }
}
