//! Assignments between their coming and their being followed. That takes the disk and the firewall, which a container can
//! keep busy: sessions go on and begin meanwhile, or the node would count as down, and all of its tasks be made anew.

use std::sync::Arc;

use shoal_proto::v1::Assignments;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;

use crate::engine::task::Tasks;

/// The sequence of the last of a session's assignments that were followed.
pub(super) type Followed = watch::Sender<u64>;

/// None: the same as before.
type Order = Option<(Assignments, Followed)>;

/// Has them followed in their order, as long as this is there.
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
        // The work lasts as long as this.
        let _ = self.waiting.send(Some((assignments, followed.clone())));
    }

    /// Has the last ones followed again: other nodes are elsewhere now.
    pub(super) fn repeat(&self) {
        let _ = self.waiting.send(None);
    }
}

async fn follow(tasks: Arc<Mutex<Tasks>>, mut queue: mpsc::UnboundedReceiver<Order>) {
    let mut come = Vec::new();
    // All that has come meanwhile at once: a slow node does not fall behind.
    while queue.recv_many(&mut come, usize::MAX).await > 0 {
        let (all, sessions): (Vec<Assignments>, Vec<Followed>) = come.drain(..).flatten().unzip();
        let sequences: Vec<u64> = all.iter().map(|one| one.sequence).collect();
        tasks.lock().await.apply(all).await;
        for (session, sequence) in sessions.into_iter().zip(sequences) {
            session.send_replace(sequence);
        }
    }
}
