//! Delivers container commands, such as `docker stop`, to the workers of tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_lock::Mutex;
use tokio::sync::{mpsc, oneshot};

/// Overrides of a container's stop signal and grace period.
pub(crate) type StopOptions = (Option<i32>, Option<Duration>);

/// An operator's command for a task's container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskCommand {
    Start,
    Stop(StopOptions),
    Restart(StopOptions),
    /// Sends SIGKILL or the container's stop signal.
    Kill(i32),
    /// Pauses the container if `true`, and otherwise unpauses it.
    Pause(bool),
}

/// A command whose sender may be waiting for the result.
pub(crate) struct TaskRequest {
    pub(crate) command: TaskCommand,
    reply: oneshot::Sender<anyhow::Result<bool>>,
}

impl TaskRequest {
    /// Reports whether the command has changed the container.
    pub(crate) fn reply(self, result: anyhow::Result<bool>) {
        // The client may have disconnected.
        let _ = self.reply.send(result);
    }
}

/// The command queues of the workers, by task ID.
#[derive(Default)]
pub(crate) struct TaskCommands(Mutex<BTreeMap<String, mpsc::UnboundedSender<TaskRequest>>>);

impl TaskCommands {
    pub(crate) fn open(&self, task: &str) -> mpsc::UnboundedReceiver<TaskRequest> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().insert(task.to_owned(), sender);
        receiver
    }

    pub(crate) fn close(&self, task: &str) {
        self.0.lock().remove(task);
    }

    /// Queues a command, which runs even if the result is dropped. The result's channel closes if
    /// the task terminates first.
    pub(crate) fn send(
        &self,
        task: &str,
        command: TaskCommand,
    ) -> oneshot::Receiver<anyhow::Result<bool>> {
        let (reply, result) = oneshot::channel();
        if let Some(queue) = self.0.lock().get(task) {
            let _ = queue.send(TaskRequest { command, reply });
        }
        result
    }
}
