//! Queue of the latest task statuses to send to the managers. A new session sends all of them, and
//! then only changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message as _;
use shoal_lock::Mutex;
use shoal_proto::v1::{TaskStatus, TaskStatusUpdate};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Maximum characters in a status message, matching the managers' limit. Errors can quote arbitrary
/// image content.
const MAX_MESSAGE_CHARS: usize = 4096;
/// Batch size in bytes at which no more statuses are added. Managers close the session on a message
/// four times as large.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// How long an intermediate status waits for the next one to replace it. Every report costs the
/// managers a Raft commit.
const PROGRESS_DELAY: Duration = Duration::from_millis(100);

/// Truncates a status's messages to the maximum length.
pub(crate) fn shorten(status: &mut TaskStatus) {
    for text in [&mut status.message, &mut status.error, &mut status.mount_warning] {
        if let Some((end, _)) = text.char_indices().nth(MAX_MESSAGE_CHARS) {
            *text = text[..end].to_owned();
        }
    }
}

#[derive(Default)]
pub struct Reports {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    newest: BTreeMap<String, TaskStatus>,
    unsent: BTreeSet<String>,
    /// When the unsent statuses must be sent.
    due: Option<Instant>,
}

impl Reports {
    pub(crate) fn put(&self, task: &str, status: TaskStatus) {
        self.queue(task, status, Instant::now());
    }

    /// Queues an intermediate status, which is sent with the next report or after a short delay.
    pub(crate) fn put_progress(&self, task: &str, status: TaskStatus) {
        self.queue(task, status, Instant::now() + PROGRESS_DELAY);
    }

    fn queue(&self, task: &str, mut status: TaskStatus, due: Instant) {
        shorten(&mut status);
        let mut state = self.state.lock();
        state.newest.insert(task.to_owned(), status);
        state.unsent.insert(task.to_owned());
        state.due = Some(state.due.map_or(due, |earlier| earlier.min(due)));
        drop(state);
        self.changed.notify_one();
    }

    pub(crate) fn remove(&self, task: &str) {
        let mut state = self.state.lock();
        state.newest.remove(task);
        state.unsent.remove(task);
    }

    /// Marks all statuses as unsent, for a new session.
    pub fn resend_all(&self) {
        let mut state = self.state.lock();
        state.unsent = state.newest.keys().cloned().collect();
        state.due = None;
        drop(state);
        self.changed.notify_one();
    }

    /// Waits for unsent statuses and returns the next batch.
    pub async fn take(&self) -> Vec<TaskStatusUpdate> {
        loop {
            let due = self.state.lock().due;
            if let Some(due) = due.filter(|due| *due > Instant::now()) {
                // An urgent status ends the wait early.
                let _ = timeout_at(due, self.changed.notified()).await;
                continue;
            }
            let batch = self.take_now();
            if !batch.is_empty() {
                return batch;
            }
            self.changed.notified().await;
        }
    }

    fn take_now(&self) -> Vec<TaskStatusUpdate> {
        let mut state = self.state.lock();
        state.due = None;
        let (mut batch, mut size) = (Vec::new(), 0);
        while size < MAX_BATCH_BYTES
            && let Some(task_id) = state.unsent.pop_first()
        {
            let Some(status) = state.newest.get(&task_id).cloned() else { continue };
            let update = TaskStatusUpdate { task_id, status: Some(status) };
            size += update.encoded_len();
            batch.push(update);
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn progress_is_sent_late_or_with_the_next_report() {
        let (reports, started) = (Reports::default(), Instant::now());
        reports.put_progress("a", TaskStatus::default());
        assert_eq!(reports.take().await.len(), 1);
        assert!(started.elapsed() >= PROGRESS_DELAY);
        reports.put_progress("a", TaskStatus::default());
        reports.put("b", TaskStatus::default());
        reports.put_progress("c", TaskStatus::default());
        assert_eq!(reports.take().now_or_never().unwrap().len(), 3);
    }

    #[tokio::test]
    async fn limits_batch_size() {
        let reports = Reports::default();
        for (task, length) in [5 << 20].into_iter().chain([4000; 2000]).enumerate() {
            let status = TaskStatus { error: "e".repeat(length), ..TaskStatus::default() };
            reports.put(&task.to_string(), status);
        }
        let mut received = 0;
        while received < 2001 {
            let updates = reports.take().await;
            let size: usize = updates.iter().map(TaskStatusUpdate::encoded_len).sum();
            assert!(size < 2 * MAX_BATCH_BYTES, "{size}");
            received += updates.len();
        }
    }
}
