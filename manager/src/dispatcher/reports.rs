//! Commits the reports of all sessions in batches. Reports that arrive while one Raft entry commits
//! form the next entry, subject to per-node rate limits.

use std::sync::Arc;
use std::time::Duration;

use shoal_core::dispatch::status_reports::Reports;
use shoal_core::store::{Change, Node};
use shoal_lock::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::raft::{ProposeError, Raft};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Handle to the report queue. Dropping it stops the writer task.
pub(super) struct Writer {
    waiting: Arc<Mutex<Reports>>,
    wake: watch::Sender<()>,
}

impl Writer {
    pub(super) fn start(raft: Raft) -> Self {
        let (wake, receiver) = watch::channel(());
        let waiting = Arc::default();
        shoal_spawn::task(write(raft, Arc::clone(&waiting), receiver));
        Self { waiting, wake }
    }

    /// Updates the queue and wakes the writer task.
    pub(super) fn update(&self, update: impl FnOnce(&mut Reports)) {
        update(&mut lock(&self.waiting));
        self.wake.send_replace(());
    }

    pub(super) fn has_unwritten_port_conflict(&self, node: &Node) -> bool {
        lock(&self.waiting).has_unwritten_port_conflict(node)
    }
}

fn lock(waiting: &Mutex<Reports>) -> MutexGuard<'_, Reports> {
    waiting.lock()
}

async fn write(raft: Raft, waiting: Arc<Mutex<Reports>>, mut wake: watch::Receiver<()>) {
    let origin = Instant::now();
    loop {
        let (batch, next) = {
            let mut waiting = lock(&waiting);
            (waiting.take(&raft.store(), origin.elapsed()), waiting.next_due())
        };
        for (node, error) in batch.refused {
            tracing::warn!(node.id = %node, %error, "cannot record the node's inventory");
        }
        if !batch.changes.is_empty() {
            commit(&raft, batch.changes).await;
            continue;
        }
        let pause = next.map(|next| next.saturating_sub(origin.elapsed()));
        tokio::select! {
            changed = wake.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}

async fn commit(raft: &Raft, changes: Vec<Change>) {
    let mut parts = vec![changes];
    while let Some(mut part) = parts.pop() {
        match raft.propose(part.clone()).await {
            Ok(_) => {}
            Err(ProposeError::Storage(error)) => {
                tracing::warn!(error, "cannot write task statuses to disk; retrying");
                tokio::time::sleep(RETRY_INTERVAL).await;
                parts.push(part);
            }
            // A leadership transfer in progress may still fail.
            Err(ProposeError::NotLeader { .. }) if raft.is_leader() => {
                tokio::time::sleep(RETRY_INTERVAL).await;
                parts.push(part);
            }
            Err(ProposeError::TooLarge { .. }) if part.len() > 1 => {
                let rest = part.split_off(part.len() / 2);
                parts.extend([rest, part]);
            }
            Err(error @ ProposeError::TooLarge { .. }) => {
                tracing::warn!(%error, "dropping an oversized status report");
            }
            // Reports are unversioned and cannot conflict. Agents resend everything to a new
            // leader.
            Err(
                ProposeError::Conflict(_)
                | ProposeError::NotLeader { .. }
                | ProposeError::LeaderChanged
                | ProposeError::Members(_)
                | ProposeError::Stopped,
            ) => {}
        }
    }
}
