//! Holds a ready task back while another task writes to its data.

use std::time::Duration;

use shoal_lock::Mutex;
use shoal_proto::v1::TaskState;

use super::{TaskError, Worker};
use crate::task::writers::{self, Blocker};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Makes the last search for another writer and the change to the starting state one step.
static STARTS: Mutex<()> = Mutex::new(());

impl Worker {
    /// Waits until no task that must stop first writes to this task's data.
    pub(super) async fn until_sole_writer(&mut self) -> Result<(), TaskError> {
        let mut desired = self.desired.clone();
        let end = loop {
            let Some(Blocker { task_id, message }) = self.blocker() else { break Ok(()) };
            if self.status.awaited_writer != task_id || self.status.message != message {
                self.status.awaited_writer = task_id;
                self.report(TaskState::Ready, message);
            }

            let shutdown = tokio::time::timeout(POLL_INTERVAL, Self::until_shutdown(&mut desired));
            if shutdown.await.is_ok() || self.is_host_stopping() {
                break Err(TaskError::Shutdown);
            }
        };
        self.status.awaited_writer.clear();
        end
    }

    /// Reports the task as starting, from when on other tasks count it as a writer. Waits first if
    /// another writer has started since [`Self::until_sole_writer`].
    pub(super) async fn begin_writing(&mut self) -> Result<(), TaskError> {
        while !self.try_begin_writing() {
            self.until_sole_writer().await?;
        }
        Ok(())
    }

    fn try_begin_writing(&mut self) -> bool {
        let _step = writers::may_write(&self.task, &self.status).then(|| STARTS.lock());
        let is_free = self.blocker().is_none();
        if is_free {
            self.report(TaskState::Starting, "starting");
        }
        is_free
    }

    fn blocker(&self) -> Option<Blocker> {
        if !writers::may_write(&self.task, &self.status) {
            return None;
        }
        writers::blocker(&self.node, &self.task, &self.status)
    }
}
