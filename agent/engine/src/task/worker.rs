//! Drives a task through its states: accepted, preparing, ready, starting, running and a terminal
//! state. The status is also saved, so that a restarted agent can resume the task.

mod manual;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    ContainerSpec, Health, HostShutdownStep, ManualState, Network, Task, TaskActivity, TaskState,
    TaskStatus, UnhealthyAction,
};
use shoal_runtime::{ContainerState, ExitStatus, RuntimeError};
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::routed_ports::{self, PortWatcher};
use super::stop::stop;
use super::{
    cleanup, container, events, fencing, host_shutdown, orphaned, startup, storage_reuse,
    volume_claims, volume_files,
};
use crate::container::{UNKNOWN_EXIT_CODE, health, hook, host_mounts};
use crate::node::{Node, TaskRequest, shorten};

/// How long a job retry waits for the managers to learn that the job completed while this node was
/// unreachable.
const JOB_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The reason that a task did not reach supervision.
pub(super) enum TaskError {
    /// The task cannot be started: [`TaskState::Rejected`].
    Rejected(String),
    /// The task failed while starting: [`TaskState::Failed`], with Docker's exit code.
    Failed(String, i32),
    /// The task was shut down.
    Shutdown,
}

impl From<anyhow::Error> for TaskError {
    fn from(error: anyhow::Error) -> Self {
        Self::Rejected(error.to_string())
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
    };
    if worker.status.state().is_terminal() {
        // The task finished before this agent started, but the manager may not know yet.
        worker.node.reports.put(&worker.task.id, worker.status.clone());
        return;
    }
    tracing::debug!(slot = worker.task.slot, state = %worker.status.state(), "assigned");
    // Renew the lease in every state, because hooks and stopping can outlast it.
    let (node, id, is_fenced) = (worker.node.clone(), worker.task.id.clone(), worker.is_fenced());
    let outcome = tokio::select! {
        outcome = worker.execute() => outcome,
        never = fencing::keep_renewed(&node.lease, &node.runtime, &id), if is_fenced => match never {},
    };
    if matches!(outcome, Ok(StopReason::Manual)) {
        // The host is shutting down. The next agent resumes the task with its container stopped.
        return;
    }
    volume_files::restore_after(&node, &worker.task).await;
    worker.finish(outcome).await;
    // Make the final status durable, because no manager may be reachable. Otherwise, the managers
    // have already removed or replaced the task.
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
}

impl Worker {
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
        // The task remains running while its container is started again.
        if self.status.state() != TaskState::Running || state.is_terminal() {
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

    fn publish(&self) {
        self.save();
        let (reports, status) = (&self.node.reports, self.status.clone());
        // The managers act on the desired state, on a started command and on a starting job.
        let awaited = TaskState::Running.min(*self.desired.borrow());
        match status.state() < awaited && status.pid == 0 && self.task.job_iteration == 0 {
            true => reports.put_progress(&self.task.id, status),
            false => reports.put(&self.task.id, status),
        }
    }

    fn save(&self) {
        let before = self.node.statuses.status(&self.task.id).unwrap_or_default();
        // Without a saved status, a restarted agent would run the task again.
        if let Err(error) = self.node.statuses.save_status(&self.task.id, &self.status) {
            tracing::warn!(task.id = self.task.id, %error, "cannot save the task's status");
        }
        events::emit_changes(&self.node.events, &self.task, &before, &self.status);
    }

    fn spec(&self) -> ContainerSpec {
        self.task.spec().container().clone()
    }

    async fn until_shutdown(desired: &mut watch::Receiver<TaskState>) {
        // If the sender is gone, no shutdown can be requested.
        if desired.wait_for(|state| *state > TaskState::Running).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn execute(&mut self) -> Result<StopReason, TaskError> {
        let mut end = self.first_run().await?;
        while matches!(end, StopReason::Manual) && self.until_started().await? {
            end = Box::pin(self.run_again()).await?;
        }
        Ok(end)
    }

    async fn first_run(&mut self) -> Result<StopReason, TaskError> {
        if self.status.state() >= TaskState::Starting {
            return self.resume().await;
        }
        if *self.desired.borrow() > TaskState::Running || self.is_host_stopping() {
            return Err(TaskError::Shutdown);
        }
        // Clean up after an attempt that a crash interrupted.
        if self.status.state() == TaskState::Ready || self.node.runtime.exists(&self.task.id) {
            cleanup::release(&self.node, &self.task.id).await;
        }
        self.report(TaskState::Accepted, "accepted");
        let image = self.spec().image;
        let shown = image_name::without_digest(&image);
        self.report_activity(
            TaskState::Preparing,
            TaskActivity::PullingImage,
            format!("pulling image {shown}"),
        );
        let mut desired = self.desired.clone();
        let prepared = tokio::select! {
            prepared = Box::pin(container::prepare(&self.node, &self.task)) => prepared?,
            () = Self::until_shutdown(&mut desired) => return Err(TaskError::Shutdown),
        };
        tracing::debug!(image, image.id = %prepared.id, "image ready");
        self.node.events.set_image_labels(&self.task.id, &prepared.config);
        Box::pin(self.until_mounted()).await?;
        // An update stops the old task as soon as this task is ready.
        self.status.mount_warning = container::check_mounts(&self.node, &self.task, &prepared)?;
        volume_files::warn(&self.node, &self.task, &mut self.status.mount_warning).await;
        self.report(TaskState::Ready, "ready");
        let go = self.desired.wait_for(|state| *state >= TaskState::Running).await;
        match go.map(|state| *state) {
            Ok(TaskState::Running) => {}
            Ok(_) => return Err(TaskError::Shutdown),
            // The agent is stopping. The task resumes from here after a restart.
            Err(_) => std::future::pending().await,
        }
        tokio::select! {
            () = orphaned::wait_for_orphans(&self.node, &self.task) => {}
            () = Self::until_shutdown(&mut desired) => return Err(TaskError::Shutdown),
        }
        if storage_reuse::completed_locally(&self.node, &self.task)
            && tokio::time::timeout(JOB_RETRY_DELAY, Self::until_shutdown(&mut desired))
                .await
                .is_ok()
        {
            return Err(TaskError::Shutdown);
        }
        // Wait before entering `Starting`, in which a restarted agent would consider the task lost.
        self.until_on_disk().await?;
        // Save the ports before starting, so that the task keeps them across an agent restart.
        self.status.ports = container::pick_ports(&self.node, &self.task).await?;
        self.report(TaskState::Starting, "starting");
        self.until_on_disk().await?;
        let inherited = storage_reuse::take_over(&self.node, &self.task, &prepared).await?;
        // From here on this task owns the storage, even if it fails.
        self.status.lineage = inherited.lineage;
        self.status.anonymous_volumes = inherited.anonymous_volumes;
        self.status.container_id.clone_from(&self.task.id);
        if self.inherits_stop() {
            return Box::pin(self.create_stopped(&prepared)).await;
        }
        self.save();
        // Boxing frees the large state of a step when it ends, rather than when the task exits.
        let pid = Box::pin(container::start(
            &self.node,
            &self.task,
            &self.networks,
            prepared,
            &self.desired,
        ))
        .await;
        // Unused volumes must not pin the slot to a node that cannot start it.
        if pid.is_err() && !inherited.were_volumes_used {
            self.status.anonymous_volumes.clear();
        }
        self.status.pid = pid?;
        let started_at = SystemTime::now();
        match self.post_start().await? {
            Some(end) => Ok(end),
            None => self.supervise(started_at).await,
        }
    }

    /// Waits for the filesystems of the task's host paths.
    async fn until_mounted(&mut self) -> Result<(), TaskError> {
        let (node, mut desired) = (self.node.clone(), self.desired.clone());
        let spec = container::effective_spec(&node, &self.task).unwrap_or_else(|_| self.spec());
        // A rejected task can move to another node that has the shared storage.
        let waits_for_repair = !spec.mounts.iter().any(|mount| mount.shared_storage);
        let report = |path: &str| {
            self.report(TaskState::Preparing, format!("waiting for {path} to be mounted"));
        };
        tokio::select! {
            mounted = host_mounts::wait(&node, &spec, waits_for_repair, report) => Ok(mounted?),
            () = Self::until_shutdown(&mut desired) => Err(TaskError::Shutdown),
        }
    }

    /// Waits until the task's state is on disk. Its files would otherwise be garbage collected
    /// after a reboot.
    async fn until_on_disk(&mut self) -> Result<(), TaskError> {
        if self.node.statuses.is_on_disk() {
            return Ok(());
        }
        self.report_activity(
            self.status.state(),
            TaskActivity::AwaitingDiskSpace,
            "waiting for free space on the node's disk",
        );
        let mut desired = self.desired.clone();
        tokio::select! {
            () = self.node.statuses.until_on_disk() => Ok(()),
            () = Self::until_shutdown(&mut desired) => Err(TaskError::Shutdown),
        }
    }

    /// Runs the post-start hooks before the task counts as running. Returns the stop reason if it
    /// is shut down meanwhile.
    async fn post_start(&mut self) -> Result<Option<StopReason>, TaskError> {
        let hooks = self.spec().post_start;
        if hooks.is_empty() {
            return Ok(None);
        }
        self.report_activity(
            TaskState::Starting,
            TaskActivity::PostStartHooks,
            "executing post_start hooks",
        );
        let mut desired = self.desired.clone();
        let done = tokio::select! {
            done = hook::run(&self.node, &self.task.id, "post_start", &hooks, None) => Some(done),
            () = Self::until_shutdown(&mut desired) => None,
            request = self.commands.next_stop() => return Ok(Box::pin(self.handle(request)).await),
        };
        let error = match done {
            Some(Ok(())) => return Ok(None),
            Some(Err(error)) => error,
            None => {
                stop(&self.node, &self.task, None, None).await;
                return Ok(Some(StopReason::Shutdown));
            }
        };
        match self.state().await {
            Ok(ContainerState::Running { .. }) => {
                stop(&self.node, &self.task, None, None).await;
                Err(TaskError::Failed(error.to_string(), 1))
            }
            // The container's own exit is more informative than the resulting hook failure.
            _ => Ok(None),
        }
    }

    /// Resumes supervising a container that a previous agent started.
    async fn resume(&mut self) -> Result<StopReason, TaskError> {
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
                // An interrupted commit or backup may have left the container paused.
                if self.node.runtime.is_paused(&self.task.id)
                    && self.status.manual_state() != ManualState::Paused
                    && let Err(error) = self.node.runtime.pause(&self.task.id, false)
                {
                    tracing::warn!(task.id = self.task.id, %error, "cannot unpause the container");
                }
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
                // Rerun interrupted hooks, since their progress is unknown.
                let was_interrupted = self.status.activity() == TaskActivity::PostStartHooks;
                if was_interrupted && let Some(end) = self.post_start().await? {
                    return Ok(end);
                }
                self.supervise(started_at).await
            }
            Ok(ContainerState::Exited(exit)) => Ok(ended(Some(exit))),
            Ok(ContainerState::Created { .. }) => Err(TaskError::Failed(
                "the agent stopped while the container was starting".to_owned(),
                137,
            )),
            Err(RuntimeError::Missing(_)) if self.node.statuses.follows_clean_stop => {
                Ok(StopReason::Interrupted(None))
            }
            Ok(ContainerState::Dead) | Err(RuntimeError::Missing(_)) => Ok(ended(None)),
            Err(error) => Err(TaskError::Failed(error.to_string(), 137)),
        }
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

    /// Supervises the container until it exits, is shut down or becomes unhealthy.
    async fn supervise(&mut self, started_at: SystemTime) -> Result<StopReason, TaskError> {
        let image = container::image_of(&self.node, &self.task.id).await;
        if let Some(image) = &image {
            // A previous agent may have started the container.
            self.node.events.set_image_labels(&self.task.id, &image.config);
        }
        let image = image.as_ref().and_then(|image| image.health_check.as_ref());
        let check = health::Check::resolve(&self.spec(), image);
        let is_restart = self.status.manual_state() == ManualState::Restarting;
        if is_restart {
            self.status.set_manual_state(ManualState::Unspecified);
        }
        match &check {
            // A previous agent already reported it as running, so keep that timestamp.
            _ if self.status.state() == TaskState::Running && !is_restart => self.publish(),
            None => {
                self.report_since(started_at, TaskState::Running, TaskActivity::None, "running")
            }
            Some(_) => {
                self.status.set_health(Health::Starting);
                let message = "waiting for its first health check";
                self.report_since(
                    started_at,
                    TaskState::Starting,
                    TaskActivity::AwaitingHealthCheck,
                    message,
                );
            }
        }
        if is_restart {
            self.complete_start();
        }
        let node = self.node.clone();
        let id = self.task.id.clone();
        let mut desired = self.desired.clone();
        let (verdicts, mut inbox) = mpsc::channel(1);
        let command = check.as_ref().map(health::Check::command).unwrap_or_default();
        let mut ports = PortWatcher::new(&node);
        let checks = check
            .map(|check| health::run(self.node.clone(), id.clone(), check, verdicts))
            .map(|run| AbortOnDropHandle::new(shoal_spawn::task(run.in_current_span())));
        let exit = node.runtime.wait(&id);
        tokio::pin!(exit);
        let end = loop {
            let (pid, is_running) = (self.status.pid, self.status.state() == TaskState::Running);
            tokio::select! {
                exit = &mut exit => break StopReason::Exited(exit.ok().flatten()),
                () = Self::until_shutdown(&mut desired) => break StopReason::Shutdown,
                request = self.commands.next() => {
                    if let Some(end) = Box::pin(self.handle(request)).await {
                        break end;
                    }
                }
                step = host_shutdown::next_step(&node, &id, self.status.host_shutdown()) => {
                    self.report_host_shutdown(step).await;
                }
                found = ports.changed(&self.task, pid, &self.status.routed_ports), if is_running => {
                    self.status.routed_ports = found;
                    self.publish();
                }
                Some(verdict) = inbox.recv() => {
                    self.status.health_command = match verdict {
                        health::HealthUpdate::Healthy => String::new(),
                        _ => command.clone(),
                    };
                    if let Some(end) = self.update_health(verdict) {
                        break end;
                    }
                }
            }
        };
        drop(checks);
        if matches!(end, StopReason::Shutdown) {
            // Record the cause first, in case the host does not wait for the exit.
            if self.is_host_stopping() {
                self.report_host_shutdown(HostShutdownStep::Stop).await;
            }
            tokio::select! {
                () = node.ingress_drain.wait(&id, self.status.pid) => {}
                () = host_shutdown::drain_deadline(&node) => {}
            }
            let desired = *self.desired.borrow();
            if !self.is_host_stopping()
                && Box::pin(storage_reuse::leaves_no_data(&node, &self.task, desired)).await
            {
                self.leaves_data = false;
                node.runtime.defer_unmount(&id);
            }
        }
        match end {
            StopReason::Exited(_) if self.commands.was_signaled => {
                self.status.set_manual_state(ManualState::Stopped);
                return Ok(Box::pin(self.record_stop()).await);
            }
            StopReason::Exited(_) | StopReason::Interrupted(_) | StopReason::Manual => {}
            StopReason::Shutdown | StopReason::Unhealthy(_) => {
                stop(&self.node, &self.task, None, None).await;
            }
        }
        Ok(end)
    }

    /// Reports a health check's verdict. Returns a stop reason if the container must be stopped.
    fn update_health(&mut self, verdict: health::HealthUpdate) -> Option<StopReason> {
        let is_running =
            self.status.state() == TaskState::Running && self.status.health() != Health::Starting;
        let action = self.task.spec.as_ref().map(|spec| spec.on_unhealthy()).unwrap_or_default();
        let (health, message) = match (verdict, action) {
            (health::HealthUpdate::Starting(output), _) => {
                if !is_running {
                    self.status.message = format!("health check: {output}");
                    self.publish();
                }
                return None;
            }
            (health::HealthUpdate::Unhealthy(output), UnhealthyAction::Restart) => {
                // Leave the health of a task that never became healthy unchanged, so that the
                // managers can tell that it never came up.
                if is_running {
                    self.status.set_health(Health::Unhealthy);
                }
                return Some(StopReason::Unhealthy(output));
            }
            (health::HealthUpdate::Unhealthy(output), UnhealthyAction::Report) => {
                (Health::Unhealthy, format!("unhealthy: {output}"))
            }
            (health::HealthUpdate::Healthy, _) => (Health::Healthy, "running".to_owned()),
        };
        // Report only transitions, because every report is written to the Raft log.
        if health == self.status.health() {
            return None;
        }
        tracing::debug!("{}", if health == Health::Healthy { "healthy" } else { "unhealthy" });
        self.status.set_health(health);
        self.was_never_healthy = !is_running && health == Health::Unhealthy;
        if is_running {
            self.status.message = message;
            self.publish();
        } else {
            self.report(TaskState::Running, message);
        }
        None
    }

    async fn report_host_shutdown(&mut self, step: HostShutdownStep) {
        // An open port shows that the task is a server, even if no route uses the port.
        if self.status.is_unrepeatable(self.task.spec(), &self.task.ports) {
            let open = routed_ports::any_open(&self.task, self.status.pid).await;
            self.status.routed_ports.extend(open);
        }
        self.status.set_host_shutdown(step);
        self.publish();
    }

    fn is_host_stopping(&self) -> bool {
        self.node.host_shutdown.borrow().is_some()
    }

    fn is_fenced(&self) -> bool {
        self.task.spec.as_ref().is_some_and(|spec| spec.fenced)
    }

    fn is_fenced_off(&self, exit: ExitStatus) -> bool {
        let killed = exit.signal == Some(Signal::SIGKILL as i32) && !exit.oom_killed;
        self.is_fenced() && killed && self.node.lease.is_expired()
    }

    /// Saves the final status, releases the container's resources, and then reports the status,
    /// which frees its address. Saving comes first because the exit status is otherwise lost if the
    /// agent restarts.
    async fn finish(&mut self, outcome: Result<StopReason, TaskError>) {
        let exit = match &outcome {
            Ok(StopReason::Exited(exit) | StopReason::Interrupted(exit)) => *exit,
            // Collect the exit status of the stopped container.
            Ok(StopReason::Shutdown | StopReason::Unhealthy(_)) => {
                self.node.runtime.wait(&self.task.id).await.unwrap_or_default()
            }
            Ok(StopReason::Manual) | Err(_) => None,
        };
        let from = self.status.state();
        let ran = outcome.is_ok();
        let command_failed = match &outcome {
            Ok(StopReason::Exited(Some(exit))) => {
                exit.oom_killed || startup::is_own_failure(exit.code)
            }
            Err(TaskError::Failed(_, code)) => startup::is_own_failure(*code),
            _ => false,
        };
        if !self.status.is_stopped_manually() {
            self.status.set_manual_state(ManualState::Unspecified);
            self.status.exit_code = exit.map(|exit| exit.code).or(ran.then_some(UNKNOWN_EXIT_CODE));
        }
        self.status.oom_killed = exit.is_some_and(|exit| exit.oom_killed);
        self.status.pid = 0;
        self.status.ports.clear();
        // A former primary can kill the container before the task's shutdown arrives.
        let unwanted = *self.desired.borrow() > TaskState::Running
            || volume_claims::has_lost_mirror(&self.node, &self.task);
        let restarted = self.node.restarts.take(&self.task.id);
        // A command that succeeded before it got the stop signal must not run again.
        let has_succeeded = matches!(outcome, Ok(StopReason::Exited(Some(exit))) if exit.code == 0);
        let outcome = match self.is_host_stopping() && !has_succeeded {
            true => Ok(StopReason::Interrupted(exit)),
            false => outcome,
        };
        if matches!(outcome, Ok(StopReason::Interrupted(_))) {
            // The routed ports remain, to show that the task was a server.
            self.status.set_host_shutdown(HostShutdownStep::Stop);
        } else {
            self.status.set_host_shutdown(HostShutdownStep::Unspecified);
            self.status.routed_ports.clear();
        }
        let (state, message, error) = match outcome {
            Ok(StopReason::Interrupted(_)) => {
                (TaskState::Shutdown, "stopped by a host shutdown", String::new())
            }
            Ok(StopReason::Shutdown | StopReason::Manual) | Err(TaskError::Shutdown) => {
                (TaskState::Shutdown, "shut down", String::new())
            }
            Ok(StopReason::Exited(_)) if unwanted => {
                (TaskState::Shutdown, "shut down", String::new())
            }
            // A shutdown that the managers did not request makes them replace the task.
            Ok(StopReason::Exited(_)) if restarted => {
                (TaskState::Shutdown, "restarted manually", String::new())
            }
            // A failover ignores the restart policy. A reboot that is quicker must do so too.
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
            Ok(StopReason::Exited(exit)) => (TaskState::Failed, "failed", describe(exit)),
            Ok(StopReason::Unhealthy(output)) => {
                (TaskState::Failed, "failed", format!("health check failed: {output}"))
            }
            Err(TaskError::Failed(error, code)) => {
                self.status.exit_code = Some(code);
                (TaskState::Failed, "failed", error)
            }
            Err(TaskError::Rejected(error)) => (TaskState::Rejected, "rejected", error),
        };
        let ended_at = exit.map_or_else(SystemTime::now, |exit| exit.finished_at);
        self.status.failed_during_startup = state == TaskState::Failed
            && command_failed
            && !self.commands.has_restarted
            && (self.was_never_healthy || startup::is_in_progress(&self.status, ended_at));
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
}

fn describe(exit: Option<ExitStatus>) -> String {
    match exit {
        None => "the container is gone: its host restarted, or its shim was killed".to_owned(),
        Some(ExitStatus { oom_killed: true, code, .. }) => {
            format!("out of memory: the kernel killed it (exit code {code})")
        }
        Some(ExitStatus { signal: Some(signal), code, .. }) => {
            // Real-time signals have no names.
            let name = Signal::try_from(signal)
                .map_or_else(|_| format!("signal {signal}"), |signal| signal.as_str().to_owned());
            format!("killed by {name} (exit code {code})")
        }
        Some(exit) => format!("exit code {}", exit.code),
    }
}
