//! Queue of assignments waiting to be applied. Applying them needs the disk and the firewall, which
//! a container can keep busy. The session must not wait for that, or the node would be marked down
//! and its tasks rescheduled.

use std::sync::Arc;

use shoal_engine::Tasks;
use shoal_proto::v1::Assignments;
use shoal_spawn::sync::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// Channel for the sequence number of a session's last applied assignments.
pub(super) type AppliedSequence = watch::Sender<u64>;

/// A queue entry. `None` reapplies the current assignments.
type QueueEntry = Option<(Assignments, AppliedSequence)>;

/// Applies assignments in order on a background task until dropped.
pub(super) struct AssignmentQueue {
    waiting: mpsc::UnboundedSender<QueueEntry>,
    _work: JoinSet<()>,
}

impl AssignmentQueue {
    pub(super) fn new(tasks: Arc<Mutex<Tasks>>) -> Self {
        let (waiting, queue) = mpsc::unbounded_channel();
        let mut work = JoinSet::new();
        work.spawn(apply_queued(tasks, queue));
        Self { waiting, _work: work }
    }

    pub(super) fn push(&self, assignments: Assignments, applied: &AppliedSequence) {
        // The receiver lives as long as `self`.
        let _ = self.waiting.send(Some((assignments, applied.clone())));
    }

    /// Reapplies the current assignments, after a peer's address has changed.
    pub(super) fn reapply(&self) {
        let _ = self.waiting.send(None);
    }
}

async fn apply_queued(tasks: Arc<Mutex<Tasks>>, mut queue: mpsc::UnboundedReceiver<QueueEntry>) {
    let mut batch = Vec::new();
    // Apply all queued updates together, so that a slow node does not fall behind.
    while queue.recv_many(&mut batch, usize::MAX).await > 0 {
        let (all, sessions): (Vec<Assignments>, Vec<AppliedSequence>) =
            batch.drain(..).flatten().unzip();
        let sequences: Vec<u64> = all.iter().map(|assignments| assignments.sequence).collect();
        tasks.lock().await.apply(all).await;
        for (session, sequence) in sessions.into_iter().zip(sequences) {
            session.send_replace(sequence);
        }
    }
}
