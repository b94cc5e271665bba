//! Queue of assignments waiting to be applied. Applying them needs the disk and the firewall, which
//! a container can keep busy. The session must not wait for that, or the node would be marked down
//! and its tasks rescheduled.

use std::sync::Arc;

use shoal_proto::v1::Assignments;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;

use crate::engine::task::Tasks;

/// Channel for the sequence number of a session's last applied assignments.
pub(super) type Followed = watch::Sender<u64>;

/// A queue entry. `None` reapplies the current assignments.
type Order = Option<(Assignments, Followed)>;

/// Applies assignments in order on a background task until dropped.
pub(super) struct Orders {
    waiting: mpsc::UnboundedSender<Order>,
    _work: JoinSet<()>,
}

impl Orders {
    pub(super) fn new(tasks: Arc<Mutex<Tasks>>) -> Self {
        let (waiting, queue) = mpsc::unbounded_channel();
        let mut work = JoinSet::new();
        work.spawn(follow(tasks, queue));
        Self { waiting, _work: work }
    }

    pub(super) fn give(&self, assignments: Assignments, followed: &Followed) {
        // The receiver lives as long as `self`.
        let _ = self.waiting.send(Some((assignments, followed.clone())));
    }

    /// Reapplies the current assignments, after a peer's address has changed.
    pub(super) fn repeat(&self) {
        let _ = self.waiting.send(None);
    }
}

async fn follow(tasks: Arc<Mutex<Tasks>>, mut queue: mpsc::UnboundedReceiver<Order>) {
    let mut come = Vec::new();
    // Apply all queued updates together, so that a slow node does not fall behind.
    while queue.recv_many(&mut come, usize::MAX).await > 0 {
        let (all, sessions): (Vec<Assignments>, Vec<Followed>) = come.drain(..).flatten().unzip();
        let sequences: Vec<u64> = all.iter().map(|one| one.sequence).collect();
        tasks.lock().await.apply(all).await;
        for (session, sequence) in sessions.into_iter().zip(sequences) {
            session.send_replace(sequence);
        }
    }
}
