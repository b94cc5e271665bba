//! Continues a task that a previous agent has left in the starting or the running state.

use shoal_proto::v1::{HostShutdownStep, ManualState, TaskActivity, TaskState};
use shoal_runtime::{ContainerState, RuntimeError};

use super::{StopReason, TaskError, Worker};
use crate::task::{container, start_marker, writers};

impl Worker {
    /// Returns `false` only if it is certain that no agent has started the task's command.
    pub(super) async fn may_have_run(&self) -> bool {
        if self.status.state() != TaskState::Starting || self.status.pid != 0 {
            return self.status.state() >= TaskState::Starting;
        }
        // The container ID is synced before the command starts, so it is reliable after a reboot.
        !self.status.container_id.is_empty()
            && !start_marker::exists(&self.node, &self.task.id)
            && !matches!(self.state().await, Ok(ContainerState::Created { .. }))
    }

    /// Resumes supervising a container that a previous agent started.
    pub(super) async fn resume(&mut self) -> Result<StopReason, TaskError> {
        if matches!(self.status.manual_state(), ManualState::Stopped | ManualState::Restarting) {
            return Box::pin(self.resume_stop()).await;
        }

        let is_interrupted =
            self.status.is_stopped_by_host() || self.node.runtime.was_terminated(&self.task.id);
        let ended = if is_interrupted { StopReason::Interrupted } else { StopReason::Exited };

        match self.state().await {
            Ok(ContainerState::Running { pid, started_at }) => {
                self.status.pid = pid;
                self.status.set_host_shutdown(HostShutdownStep::Unspecified);
                self.reclaim_ports().await;
                // Like all that a node reports, they are reported again by each agent.
                if let Some(image) = container::image_of(&self.node, &self.task.id).await {
                    self.status.exclusive_mounts =
                        writers::exclusive_targets(&self.node, &self.task, &image);
                }

                // The shim knows which hooks have run, and does not repeat them.
                let was_interrupted = self.status.state() == TaskState::Starting
                    && self.status.activity() != TaskActivity::AwaitingHealthCheck
                    && !self.status.awaits_ports();
                if was_interrupted && let Some(end) = self.post_start().await? {
                    return Ok(end);
                }
                self.supervise(started_at).await
            }
            Ok(ContainerState::Exited(exit)) => Ok(ended(Some(exit))),
            Err(RuntimeError::Missing(_)) if self.node.statuses.follows_clean_stop => {
                Ok(StopReason::Interrupted(None))
            }
            Err(RuntimeError::Missing(_)) => {
                self.status.lost_in_host_failure = !is_interrupted;
                Ok(ended(None))
            }
            Ok(ContainerState::Created { .. } | ContainerState::Dead) => Ok(ended(None)),
            Err(error) => Err(TaskError::Failed(error.to_string(), 137)),
        }
    }

    /// Claims the host ports of a running container again.
    async fn reclaim_ports(&self) {
        for port in self.status.host_ports(&self.task.ports) {
            let port = std::slice::from_ref(port);
            if let Err(error) = container::claim_ports(&self.node, &self.task, port).await {
                tracing::warn!(
                    task.id = self.task.id,
                    %error,
                    fix = "free the port and restart the service",
                    "cannot reopen a published port of the task"
                );
            }
        }
    }
}
