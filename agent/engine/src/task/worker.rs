//! Drives a task through its states: accepted, preparing, ready, starting, running and a terminal
//! state. The status is also saved, so that a restarted agent can resume the task.

mod finish;
mod full_disk;
mod launch;
mod manual;
mod oom;
mod resume;
mod sole_writer;
mod supervise;

use std::collections::BTreeMap;
use std::time::SystemTime;

use shoal_image::ImageError;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{ContainerSpec, Network, Remedy, Task, TaskActivity, TaskState, TaskStatus};
use shoal_runtime::{ContainerState, ExitStatus, RuntimeError};
use tokio::sync::{mpsc, watch};

use super::stop::stop;
use super::{container, events, fencing, volume_files};
use crate::node::{Node, TaskRequest};

/// The reason that a task did not reach supervision.
pub(super) enum TaskError {
    /// The task cannot be started: [`TaskState::Rejected`].
    Rejected(String),
    /// Like [`Self::Rejected`], because a registry needs the login that the remedy names.
    NeedsLogin(String, Box<Remedy>),
    /// Like [`Self::Rejected`], because an image does not fit on the disk.
    NoSpace(String),
    /// The task failed while starting: [`TaskState::Failed`], with Docker's exit code.
    Failed(String, i32),
    /// The task was shut down.
    Shutdown,
}

impl From<anyhow::Error> for TaskError {
    fn from(error: anyhow::Error) -> Self {
        let cause = error.downcast_ref::<ImageError>();
        if matches!(cause, Some(ImageError::DiskFull { .. })) {
            return Self::NoSpace(error.to_string());
        }
        match cause.and_then(ImageError::remedy) {
            Some(login) => Self::NeedsLogin(error.to_string(), Box::new(login)),
            None => Self::Rejected(error.to_string()),
        }
    }
}

/// The reason that a running container stopped.
enum StopReason {
    Exited(Option<ExitStatus>),
    Shutdown,
    /// A host shutdown stopped the container, and no agent recorded its exit.
    Interrupted(Option<ExitStatus>),
    Unhealthy(String),
    /// An operator stopped the container, which does not end the task.
    Manual,
}

/// Drives a task from its saved state to a terminal state.
pub(super) async fn run(
    node: Node,
    task: Task,
    networks: BTreeMap<String, Network>,
    desired: watch::Receiver<TaskState>,
    commands: mpsc::UnboundedReceiver<TaskRequest>,
) {
    let status = node.statuses.status(&task.id).unwrap_or_default();
    let mut worker = Worker {
        node,
        task,
        networks,
        desired,
        status,
        was_never_healthy: false,
        leaves_data: true,
        commands: manual::Commands::new(commands),
        oom_watch: oom::OomWatch::default(),
    };

    if worker.status.state().is_terminal() {
        // The task finished before this agent started, but the manager may not know yet.
        worker.node.reports.put(&worker.task.id, worker.status.clone());
        return;
    }
    tracing::debug!(slot = worker.task.slot, state = %worker.status.state(), "assigned");

    // Renew the lease in every state, because hooks and stopping can outlast it.
    let node = worker.node.clone();
    let id = worker.task.id.clone();
    let is_fenced = worker.is_fenced();
    let outcome = tokio::select! {
        outcome = worker.execute() => outcome,
        never = fencing::keep_renewed(&node.lease, &node.runtime, &id), if is_fenced => match never {},
    };

    if matches!(outcome, Ok(StopReason::Manual)) {
        // The host is shutting down. The next agent resumes the task with its container stopped.
        return;
    }
    let was_cut_short = matches!(
        outcome,
        Err(TaskError::Rejected(_) | TaskError::NeedsLogin(..) | TaskError::NoSpace(_))
            | Ok(StopReason::Exited(None))
    );
    if node.stopping.is_cancelled() && was_cut_short {
        // The agent's own stop breaks pulls and runtime calls. The next agent repeats them.
        return std::future::pending().await;
    }

    volume_files::restore_after(&node, &worker.task).await;
    let (written, _) = super::file_copies::written::keep(&node, &worker.task).await;
    worker.add_anonymous_volumes(written);
    worker.finish(outcome).await;
    // Make the final status durable, because no manager may be reachable. A task that leaves no
    // data needs no sync: the managers have already removed or replaced it.
    if worker.leaves_data {
        container::sync_in_background(node, id);
    }
}

struct Worker {
    node: Node,
    task: Task,
    networks: BTreeMap<String, Network>,
    desired: watch::Receiver<TaskState>,
    status: TaskStatus,
    /// Whether the task was reported as unhealthy and has not passed a single check.
    was_never_healthy: bool,
    /// Whether anything that the task wrote is needed after it has stopped.
    leaves_data: bool,
    commands: manual::Commands,
    oom_watch: oom::OomWatch,
}

impl Worker {
    /// Updates the task's status, then logs, saves and publishes it.
    fn report(&mut self, state: TaskState, message: impl Into<String>) {
        self.report_activity(state, TaskActivity::None, message);
    }

    fn report_activity(
        &mut self,
        state: TaskState,
        activity: TaskActivity,
        message: impl Into<String>,
    ) {
        self.report_since(SystemTime::now(), state, activity, message);
    }

    fn report_since(
        &mut self,
        at: SystemTime,
        state: TaskState,
        activity: TaskActivity,
        message: impl Into<String>,
    ) {
        let from = self.status.state();
        self.set(at, state, activity, message);
        self.log(from);
        self.publish();
    }

    fn set(
        &mut self,
        since: SystemTime,
        state: TaskState,
        activity: TaskActivity,
        message: impl Into<String>,
    ) {
        // A task that has storage keeps its state while it repeats earlier steps.
        if self.status.state() < TaskState::Starting || state > self.status.state() {
            self.status.set_state(state);
        }
        self.status.set_activity(activity);
        self.status.since = Some(timestamp(since));
        self.status.message = message.into();
    }

    fn log(&self, from: TaskState) {
        tracing::info!(
            task.id = self.task.id,
            task.name = %format_args!("{}.{}", self.task.service_name, self.task.slot),
            state.from = %from,
            state.to = %self.status.state(),
            error = self.status.error,
            "task"
        );
    }

    /// Saves the status and queues it for the managers.
    fn publish(&self) {
        self.save();

        // The managers act when a task reaches its desired state, starts its command, waits for another
        // writer or is a job. Any other status only shows progress.
        let status = self.status.clone();
        let awaited = TaskState::Running.min(*self.desired.borrow());
        let is_progress = status.state() < awaited
            && status.pid == 0
            && status.awaited_writer.is_empty()
            && self.task.job_iteration == 0;
        match is_progress {
            true => self.node.reports.put_progress(&self.task.id, status),
            false => self.node.reports.put(&self.task.id, status),
        }
    }

    /// Saves the status, and emits the container events for what has changed.
    fn save(&self) {
        let before = self.node.statuses.status(&self.task.id).unwrap_or_default();
        // Without a saved status, a restarted agent would run the task again.
        if let Err(error) = self.node.statuses.save_status(&self.task.id, &self.status) {
            tracing::warn!(task.id = self.task.id, %error, "cannot save the task's status");
        }
        events::emit_changes(&self.node.events, &self.task, &before, &self.status);
    }

    /// Lists the volumes that keep written project files in the status. Returns whether one is new.
    fn add_anonymous_volumes(&mut self, mut names: Vec<String>) -> bool {
        names.retain(|name| !self.status.anonymous_volumes.contains(name));
        self.leaves_data |= !names.is_empty();
        self.status.anonymous_volumes.extend_from_slice(&names);
        !names.is_empty()
    }

    fn spec(&self) -> ContainerSpec {
        self.task.spec().container().clone()
    }

    /// Waits until the desired state asks for the task to stop.
    async fn until_shutdown(desired: &mut watch::Receiver<TaskState>) {
        // If the sender is gone, no shutdown can be requested.
        if desired.wait_for(|state| *state > TaskState::Running).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Launches or resumes the task, and runs it again after each manual stop and start.
    async fn execute(&mut self) -> Result<StopReason, TaskError> {
        let mut end = match self.may_have_run().await {
            true => self.resume().await?,
            false => self.launch().await?,
        };
        while matches!(end, StopReason::Manual) && self.until_started().await? {
            self.status.killed_after = None;
            // Each start has a new cgroup, which counts from zero.
            self.status.oom_kills = None;
            end = Box::pin(self.run_again()).await?;
        }
        Ok(end)
    }

    /// Returns the container's state, retrying while its shim is unresponsive, as on a busy host.
    async fn state(&self) -> Result<ContainerState, RuntimeError> {
        loop {
            match crate::container::state(&self.node.runtime, &self.task.id).await {
                Err(error @ RuntimeError::Shim { .. }) => {
                    tracing::warn!(task.id = self.task.id, %error, "cannot query the container's state; retrying");
                    if *self.desired.borrow() > TaskState::Running {
                        // The state no longer matters. Stopping also kills a hung shim.
                        stop(&self.node, &self.task, None, None).await;
                    }
                }
                known => return known,
            }
        }
    }

    fn is_host_stopping(&self) -> bool {
        self.node.host_shutdown.borrow().is_some()
    }

    fn is_fenced(&self) -> bool {
        self.task.spec.as_ref().is_some_and(|spec| spec.fenced)
    }
}
