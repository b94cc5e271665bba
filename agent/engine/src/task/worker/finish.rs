//! Turns the end of a task's container into the task's terminal state.

use std::time::SystemTime;

use nix::sys::signal::Signal;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{HostShutdownStep, ManualState, TaskActivity, TaskState};
use shoal_runtime::ExitStatus;

use super::{StopReason, TaskError, Worker};
use crate::container::UNKNOWN_EXIT_CODE;
use crate::node::shorten;
use crate::task::{cleanup, startup, storage_reuse, volume_claims};

impl Worker {
    /// Returns whether the container was killed because its fencing lease expired.
    fn is_fenced_off(&self, exit: ExitStatus) -> bool {
        let killed = exit.signal == Some(Signal::SIGKILL as i32) && !self.status.oom_killed;
        self.is_fenced() && killed && self.node.lease.is_expired()
    }

    /// Saves the final status, releases the container's resources, and then reports the status,
    /// which frees its address. Saving comes first because the exit status is otherwise lost if the
    /// agent restarts.
    pub(super) async fn finish(&mut self, outcome: Result<StopReason, TaskError>) {
        let exit = self.exit_status(&outcome).await;
        let from = self.status.state();
        self.record_exit(exit, outcome.is_ok());
        let command_failed = self.status.oom_killed || has_command_failed(&outcome);

        // A former primary can kill the container before the task's shutdown arrives.
        let is_unwanted = *self.desired.borrow() > TaskState::Running
            || volume_claims::has_lost_mirror(&self.node, &self.task);
        let was_restarted = self.node.restarts.take(&self.task.id);
        let outcome = self.record_host_shutdown(outcome, exit);
        let (state, message, error) = self.terminal_state(outcome, is_unwanted, was_restarted);

        let ended_at = exit.map_or_else(SystemTime::now, |exit| exit.finished_at);
        self.status.failed_during_startup =
            state == TaskState::Failed && command_failed && self.was_starting_up(ended_at);
        let since = self.status.since.filter(|_| from == TaskState::Running);
        let run_time = since.and_then(|at| ended_at.duration_since(system_time(&at)).ok());
        self.status.run_seconds = run_time.map_or(0, |time| time.as_secs() as u32);

        self.status.error = error;
        shorten(&mut self.status);
        tracing::debug!(exit_code = self.status.exit_code, error = self.status.error, "{message}");
        self.set(SystemTime::now(), state, TaskActivity::None, message);
        self.save();

        cleanup::release_run(&self.node, &self.task.id).await;
        let desired = *self.desired.borrow();
        storage_reuse::release_layer(&self.node, &self.task, desired).await;

        self.log(from);
        self.node.reports.put(&self.task.id, self.status.clone());
    }

    async fn exit_status(&self, outcome: &Result<StopReason, TaskError>) -> Option<ExitStatus> {
        match outcome {
            Ok(StopReason::Exited(exit) | StopReason::Interrupted(exit)) => *exit,
            // Collect the exit status of the stopped container.
            Ok(StopReason::Shutdown | StopReason::Unhealthy(_)) => {
                self.node.runtime.wait(&self.task.id).await.unwrap_or_default()
            }
            Ok(StopReason::Manual) | Err(_) => None,
        }
    }

    /// Records in the status that the container's process is gone.
    fn record_exit(&mut self, exit: Option<ExitStatus>, has_run: bool) {
        if !self.status.is_stopped_manually() {
            self.status.set_manual_state(ManualState::Unspecified);
            self.status.exit_code =
                exit.map(|exit| exit.code).or(has_run.then_some(UNKNOWN_EXIT_CODE));
        }
        self.record_kill(exit);
        self.record_final_oom_kills(exit);
        self.status.oom_killed = self.status.oom_kills.is_some_and(|kills| kills.caused_exit);
        self.status.pid = 0;
        // The routed ports remain. They show that the task was a server, and what to expect of its
        // successor.
        self.status.ports.clear();
    }

    /// Records in the status if the container was killed after its grace period.
    pub(super) fn record_kill(&mut self, exit: Option<ExitStatus>) {
        if let Some(grace_period) = self.node.timeout_kills.take(&self.task.id, exit) {
            self.status.killed_after = Some(grace_period);
        }
    }

    /// Records whether a host shutdown has interrupted the task, and returns the resulting outcome.
    fn record_host_shutdown(
        &mut self,
        outcome: Result<StopReason, TaskError>,
        exit: Option<ExitStatus>,
    ) -> Result<StopReason, TaskError> {
        // A command that succeeded before it got the stop signal must not run again.
        let has_succeeded = matches!(outcome, Ok(StopReason::Exited(Some(exit))) if exit.code == 0);
        let outcome = match self.is_host_stopping() && !has_succeeded {
            true => Ok(StopReason::Interrupted(exit)),
            false => outcome,
        };

        if matches!(outcome, Ok(StopReason::Interrupted(_))) {
            self.status.set_host_shutdown(HostShutdownStep::Stop);
        } else {
            self.status.set_host_shutdown(HostShutdownStep::Unspecified);
        }
        outcome
    }

    /// Returns the task's terminal state, message and error. Also records the exit code of a failed
    /// start.
    fn terminal_state(
        &mut self,
        outcome: Result<StopReason, TaskError>,
        is_unwanted: bool,
        was_restarted: bool,
    ) -> (TaskState, &'static str, String) {
        match outcome {
            Ok(StopReason::Interrupted(_)) => {
                (TaskState::Shutdown, "stopped by a host shutdown", String::new())
            }
            Ok(StopReason::Shutdown | StopReason::Manual) | Err(TaskError::Shutdown) => {
                (TaskState::Shutdown, "shut down", String::new())
            }
            Ok(StopReason::Exited(_)) if is_unwanted => {
                (TaskState::Shutdown, "shut down", String::new())
            }
            // A shutdown that the managers did not request makes them replace the task.
            Ok(StopReason::Exited(_)) if was_restarted => {
                (TaskState::Shutdown, "restarted manually", String::new())
            }
            // A failover replaces the task whatever its restart policy. The same must happen if the
            // host reboots before the failover begins.
            Ok(StopReason::Exited(None))
                if self.node.statuses.assignments().is_tied_to_mirror(&self.task) =>
            {
                (TaskState::Shutdown, "lost in a host failure", String::new())
            }
            Ok(StopReason::Exited(Some(exit))) if exit.code == 0 => {
                (TaskState::Complete, "finished", String::new())
            }
            Ok(StopReason::Exited(Some(exit))) if self.is_fenced_off(exit) => (
                TaskState::Failed,
                "failed",
                "the fencing lease expired because no manager was reachable".to_owned(),
            ),
            Ok(StopReason::Exited(Some(exit))) if self.status.oom_killed => (
                TaskState::Failed,
                "failed",
                format!("out of memory: the kernel killed it (exit code {})", exit.code),
            ),
            Ok(StopReason::Exited(exit)) => (TaskState::Failed, "failed", describe(exit)),
            Ok(StopReason::Unhealthy(output)) => {
                (TaskState::Failed, "failed", format!("health check failed: {output}"))
            }
            Err(TaskError::Failed(error, code)) => {
                self.status.exit_code = Some(code);
                (TaskState::Failed, "failed", error)
            }
            Err(TaskError::Rejected(error) | TaskError::NoSpace(error)) => {
                (TaskState::Rejected, "rejected", error)
            }
            Err(TaskError::NeedsLogin(error, login)) => {
                self.status.remedy = Some(*login);
                (TaskState::Rejected, "rejected", error)
            }
        }
    }

    /// Returns whether the container's first run had not finished starting up at `ended_at`.
    fn was_starting_up(&self, ended_at: SystemTime) -> bool {
        if self.commands.has_restarted {
            return false;
        }
        self.was_never_healthy || startup::is_in_progress(&self.status, ended_at)
    }
}

/// Returns whether the command itself failed, rather than being terminated by an operator or a host
/// shutdown.
fn has_command_failed(outcome: &Result<StopReason, TaskError>) -> bool {
    match outcome {
        Ok(StopReason::Exited(Some(exit))) => startup::is_own_failure(exit.code),
        Err(TaskError::Failed(_, code)) => startup::is_own_failure(*code),
        _ => false,
    }
}

fn describe(exit: Option<ExitStatus>) -> String {
    match exit {
        None => "the container is gone: its host restarted, or its shim was killed".to_owned(),
        Some(ExitStatus { signal: Some(signal), code, .. }) => {
            // Real-time signals have no names.
            let name = Signal::try_from(signal)
                .map_or_else(|_| format!("signal {signal}"), |signal| signal.as_str().to_owned());
            format!("killed by {name} (exit code {code})")
        }
        Some(exit) => format!("exit code {}", exit.code),
    }
}
