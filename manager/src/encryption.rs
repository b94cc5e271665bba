//! Turns network encryption on once all ready nodes have verified their handshakes, or abandons the
//! attempt. The decisions are in `shoal_core::rules::encryption`.

use std::time::Duration;

use shoal_core::rules::encryption;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{ClusterEncryption, EncryptionMode};

use crate::loops::{Loop, Now, Step};
use crate::raft::Commit;

/// Time for all handshakes. WireGuard repeats a lost handshake after five seconds.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(15);
/// Additional time for each node of the cluster.
const VERIFY_TIMEOUT_PER_NODE: Duration = Duration::from_millis(50);
/// Interval between checks of a running verification. Each check visits all nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Concludes verifications.
#[derive(Default)]
pub(crate) struct EncryptionLoop {
    /// The setting that is being verified, and the uptime at which that times out.
    running: Option<(ClusterEncryption, Duration)>,
}

impl Loop for EncryptionLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let setting = encryption::setting(store);
        if setting.mode() != EncryptionMode::Verifying {
            self.running = None;
            return Step::default();
        }
        let mut changes = Changes::default();
        match &self.running {
            Some((running, deadline)) if *running == setting => {
                if let Some(cluster) = store.cluster()
                    && let Some(outcome) = encryption::conclude(store, now.uptime > *deadline)
                {
                    let mut cluster = (**cluster).clone();
                    cluster.state.encryption = Some(outcome);
                    changes.update(&now.context, cluster);
                }
            }
            _ => {
                let nodes = store.nodes().count() as u32;
                let deadline = now.uptime + VERIFY_TIMEOUT + VERIFY_TIMEOUT_PER_NODE * nodes;
                self.running = Some((setting, deadline));
            }
        }
        Step::new(changes, Some(now.uptime + CHECK_INTERVAL))
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        self.running.is_none()
            && encryption::setting(&commit.store).mode() == EncryptionMode::Verifying
    }
}
