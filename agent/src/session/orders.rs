//! Assignments between their coming and their being followed. That takes the disk and the firewall, which a container can
//! keep busy: the session goes on meanwhile, or the node would count as down, and all of its tasks be made anew.

use shoal_proto::v1::Assignments;
use tokio::sync::{mpsc, watch};

use crate::task::Tasks;

/// The session's end.
pub(super) struct Orders {
    /// None: the same as before.
    waiting: mpsc::UnboundedSender<Option<Assignments>>,
    /// The sequence of the last that was followed.
    followed: watch::Receiver<Option<u64>>,
}

impl Orders {
    /// With the work that follows them, in their order. That ends when this is dropped, but not in the midst of one.
    pub(super) fn new(tasks: &mut Tasks) -> (Self, impl Future<Output = ()>) {
        let (waiting, mut queue) = mpsc::unbounded_channel::<Option<Assignments>>();
        let (done, followed) = watch::channel(None);
        let work = async move {
            let mut all = Vec::new();
            // All that has come meanwhile at once: a slow node does not fall behind.
            while queue.recv_many(&mut all, usize::MAX).await > 0 {
                let all: Vec<Assignments> = all.drain(..).flatten().collect();
                let sequence = all.last().map(|last| last.sequence);
                tasks.apply(all).await;
                if sequence.is_some() {
                    done.send_replace(sequence);
                }
            }
        };
        (Self { waiting, followed }, work)
    }

    pub(super) fn give(&self, assignments: Assignments) {
        // The work outlives this.
        let _ = self.waiting.send(Some(assignments));
    }

    /// Has the last ones followed again: other nodes are elsewhere now.
    pub(super) fn repeat(&self) {
        let _ = self.waiting.send(None);
    }

    /// Waits until more have been followed; returns the sequence of the last.
    pub(super) async fn followed(&mut self) -> Option<u64> {
        self.followed.changed().await.ok()?;
        *self.followed.borrow_and_update()
    }
}
