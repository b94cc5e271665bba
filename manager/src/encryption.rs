//! Turns network encryption on once all ready nodes have verified their handshakes, or abandons the
//! attempt. The decisions are in `shoal_core::encryption`.

use std::time::Duration;

use shoal_core::encryption;
use shoal_proto::v1::EncryptionMode;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep};

use crate::raft::{ProposeError, Raft};
use crate::transaction;

/// Time for all handshakes. WireGuard repeats a lost handshake after five seconds.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(15);
/// Additional time for each node of the cluster.
const VERIFY_TIMEOUT_PER_NODE: Duration = Duration::from_millis(50);
/// Interval between checks of a running verification. Each check visits all nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Concludes verifications for as long as this manager is the leader.
pub(crate) async fn run(raft: &Raft) {
    loop {
        let (store, mut commits) = raft.commits();
        let mut setting = encryption::setting(&store);
        drop(store);
        while setting.mode() != EncryptionMode::Verifying {
            setting = match commits.recv().await {
                Ok(commit) => encryption::setting(&commit.store),
                Err(RecvError::Lagged(_)) => encryption::setting(&raft.store()),
                Err(RecvError::Closed) => return,
            };
        }
        drop(commits);
        let nodes = raft.store().nodes().count() as u32;
        let deadline = Instant::now() + VERIFY_TIMEOUT + VERIFY_TIMEOUT_PER_NODE * nodes;
        loop {
            sleep(CHECK_INTERVAL).await;
            let step = transaction::commit(raft, raft.store(), |store, context, changes| {
                let is_running = encryption::setting(store) == setting;
                if is_running
                    && let Some(cluster) = store.cluster()
                    && let Some(outcome) = encryption::conclude(store, Instant::now() > deadline)
                {
                    let mut cluster = (**cluster).clone();
                    cluster.state.encryption = Some(outcome);
                    changes.update(context, cluster);
                }
                Ok(is_running)
            });
            match step.await {
                Ok((false, _)) => break,
                Ok((true, _)) | Err(ProposeError::Conflict(_) | ProposeError::Storage(_)) => {}
                Err(_) => return,
            }
        }
    }
}
