//! Stops, starts and pauses the container of a task with Compose semantics
//! (docs/internals/orchestration.md#manual-stops).
//!
//! The task stays in the running state, so it keeps its ID, addresses, storage and log. Its saved
//! [`ManualState`] is the authority, and no command needs a manager.
//!
//! The reply to a request is `Ok(true)` if it had an effect, and `Ok(false)` if it changed nothing.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::{Instant, SystemTime};

use anyhow::anyhow;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nix::sys::signal::Signal;
use shoal_image::Image;
use shoal_proto::v1::{Health, HostShutdownStep, ManualState, ManualStop, Task, TaskState};
use shoal_runtime::PauseHolder;
use tokio::sync::mpsc;

use super::{StopReason, TaskError, Worker};
use crate::container::{
    UNKNOWN_EXIT_CODE, blocking, host_mounts, kill, may_run, mirrored_volumes, send_signal,
};
use crate::node::{Node, TaskCommand, TaskRequest};
use crate::task::stop::{is_controlled_in_place, stop, stop_manually, stop_signal};
use crate::task::{cleanup, container, emit_event, start_marker};

const SIGKILL: i32 = Signal::SIGKILL as i32;

/// The commands for one task, and their effects that are not saved.
pub(super) struct Commands {
    queue: mpsc::UnboundedReceiver<TaskRequest>,
    /// Requests that arrived while the container was starting or stopping.
    deferred: VecDeque<TaskRequest>,
    /// The request that waits for the container to run again.
    starter: Option<TaskRequest>,
    /// Whether `kill` has sent the stop signal, so that the next exit counts as a manual stop.
    pub(super) was_signaled: bool,
    /// Whether a command has started the container again.
    pub(super) has_restarted: bool,
}

impl Commands {
    pub(super) fn new(queue: mpsc::UnboundedReceiver<TaskRequest>) -> Self {
        let deferred = VecDeque::new();
        Self { queue, deferred, starter: None, was_signaled: false, has_restarted: false }
    }

    /// Waits for a new request, ignoring deferred ones. Never returns once the queue is closed.
    async fn receive(&mut self) -> TaskRequest {
        match self.queue.recv().await {
            Some(request) => request,
            None => std::future::pending().await,
        }
    }

    /// Waits for the next request. Cancel safe.
    pub(super) async fn next(&mut self) -> TaskRequest {
        match self.deferred.pop_front() {
            Some(request) => request,
            None => self.receive().await,
        }
    }

    /// Waits for a request that ends the process, while the container runs its hooks. Cancel safe.
    pub(super) async fn next_stop(&mut self) -> TaskRequest {
        loop {
            let request = self.receive().await;
            match request.command {
                command if ends_process(command) => return request,
                TaskCommand::Start => request.reply(Ok(false)),
                _ => self.deferred.push_back(request),
            }
        }
    }
}

fn ends_process(command: TaskCommand) -> bool {
    matches!(command, TaskCommand::Stop(_) | TaskCommand::Restart(_) | TaskCommand::Kill(SIGKILL))
}

/// Carries out a command that [`ends_process`], and waits for the exit.
async fn end_process(node: &Node, task: &Task, command: TaskCommand) {
    let emit =
        |signal: i32| emit_event(&node.events, task, "kill", &[("signal", signal.to_string())]);
    if let TaskCommand::Stop((signal, grace)) | TaskCommand::Restart((signal, grace)) = command {
        let signal = signal.unwrap_or(stop_signal(node, task).await);
        emit(signal);
        stop(node, task, Some(signal), grace).await;
    } else {
        emit(SIGKILL);
        kill(&node.runtime, &task.id, || async { drop(node.runtime.wait(&task.id).await) }).await;
    }
}

impl Worker {
    fn emit(&self, action: &str) {
        emit_event(&self.node.events, &self.task, action, &[]);
    }

    /// Makes the saved status survive a power failure.
    async fn sync(&self) {
        // The sync logs its own errors.
        let _ = container::sync_in_background(self.node.clone(), self.task.id.clone()).await;
    }

    /// Handles a request for a running container. Returns a reason if the container has stopped.
    pub(super) async fn handle(&mut self, request: TaskRequest) -> Option<StopReason> {
        let result = match request.command {
            TaskCommand::Stop(_) | TaskCommand::Restart(_) | TaskCommand::Kill(SIGKILL) => {
                return Some(self.stop_on_request(request).await);
            }
            TaskCommand::Start => Ok(false),
            TaskCommand::Kill(signal) => self.send_stop_signal(signal).await,
            TaskCommand::Pause(paused) => self.pause(paused).await,
        };
        request.reply(result);
        None
    }

    async fn send_stop_signal(&mut self, signal: i32) -> anyhow::Result<bool> {
        emit_event(&self.node.events, &self.task, "kill", &[("signal", signal.to_string())]);
        send_signal(&self.node.runtime, &self.task.id, signal).await?;
        self.commands.was_signaled = true;
        Ok(true)
    }

    async fn pause(&mut self, paused: bool) -> anyhow::Result<bool> {
        let is_unchanged = match paused {
            true => self.node.runtime.paused_by(&self.task.id).contains(&PauseHolder::User),
            false => self.status.manual_state() != ManualState::Paused,
        };
        if is_unchanged {
            return Ok(false);
        }

        let runtime = self.node.runtime.clone();
        let id = self.task.id.clone();
        blocking(move || runtime.pause(&id, paused)).await?;

        let (state, action) = match paused {
            true => (ManualState::Paused, "pause"),
            false => (ManualState::Unspecified, "unpause"),
        };
        self.status.set_manual_state(state);
        self.publish();
        self.emit(action);
        Ok(true)
    }

    /// Stops the container for a stop, restart or kill. A restart gets its reply after the start.
    async fn stop_on_request(&mut self, request: TaskRequest) -> StopReason {
        let is_restart = matches!(request.command, TaskCommand::Restart(_));
        if let Some(earlier) = self.commands.starter.take() {
            earlier.reply(Err(anyhow!("the container was stopped while it was starting")));
        }
        // Record the intent first, so that a restarted agent does not take the exit for a failure.
        let state = if is_restart { ManualState::Restarting } else { ManualState::Stopped };
        self.status.set_manual_state(state);
        self.publish();

        let node = self.node.clone();
        let task = self.task.clone();
        let mut stops = FuturesUnordered::new();
        stops.push(end_process(&node, &task, request.command));
        loop {
            tokio::select! {
                _ = stops.next() => break,
                step = self.oom_watch.next() => self.take_oom_step(&step),
                // A kill, or a stop with a shorter timeout, does not wait for the first stop.
                other = self.commands.receive() => {
                    if ends_process(other.command) {
                        stops.push(end_process(&node, &task, other.command));
                    }
                    self.commands.deferred.push_back(other);
                }
            }
        }
        drop(stops);

        let end = self.record_stop().await;
        if request.command != TaskCommand::Kill(SIGKILL) {
            self.emit("stop");
        }
        match is_restart {
            true => self.commands.starter = Some(request),
            false => request.reply(Ok(true)),
        }
        end
    }

    /// Reports that the container has no process, and releases what only a process needs.
    pub(super) async fn record_stop(&mut self) -> StopReason {
        if self.status.pid != 0 {
            let exit = self.node.runtime.wait(&self.task.id).await.unwrap_or_default();
            self.status.exit_code = Some(exit.map_or(UNKNOWN_EXIT_CODE, |exit| exit.code));
            self.record_kill(exit);
            self.record_final_oom_kills(exit);
        }
        self.commands.was_signaled = false;
        self.status.pid = 0;
        self.status.set_health(Health::None);
        self.status.set_host_shutdown(HostShutdownStep::Unspecified);
        self.status.health_command.clear();
        // The next start waits for the ports that were open.
        for port in &mut self.status.routed_ports {
            port.open = false;
            port.tls_checks.clear();
        }
        let message =
            if self.status.is_stopped_manually() { "stopped manually" } else { "restarting" };
        self.report(TaskState::Running, message);
        self.release_run().await;
        self.sync().await;
        StopReason::Manual
    }

    async fn release_run(&self) {
        cleanup::release_run(&self.node, &self.task.id).await;
        // The task keeps the port numbers that the node has chosen for it.
        self.node.ports.insert(&self.task.id, self.status.ports.clone());
    }

    /// Continues a stop or restart that a previous agent began.
    pub(super) async fn resume_stop(&mut self) -> Result<StopReason, TaskError> {
        if may_run(&self.node.runtime, &self.task.id).await {
            stop(&self.node, &self.task, None, None).await;
        }
        if !self.status.is_stopped_manually() {
            // Only the managers know whether the slot has moved meanwhile. They replace the task.
            return Err(TaskError::Shutdown);
        }
        if self.status.pid != 0 {
            return Ok(self.record_stop().await);
        }
        self.release_run().await;
        self.publish();
        Ok(StopReason::Manual)
    }

    /// Returns whether the task replaces a stopped container. A local predecessor decides, because
    /// the managers do not learn of the commands that it received after it terminated.
    pub(super) fn inherits_stop(&self) -> bool {
        let is_inherited = self.task.manual_stop() == ManualStop::Inherited;
        let predecessor =
            self.task.predecessors.first().filter(|predecessor| predecessor.same_spec);
        match predecessor.and_then(|predecessor| self.node.statuses.status(&predecessor.task_id)) {
            Some(status) => {
                status.is_stopped_manually() && (is_inherited || self.task.failures > 0)
            }
            None => is_inherited,
        }
    }

    /// Creates the container's filesystem without starting its command.
    pub(super) async fn create_stopped(&mut self, image: &Image) -> Result<StopReason, TaskError> {
        self.status.set_manual_state(ManualState::Stopped);
        self.node
            .images
            .prepare_snapshot(&self.task.id, image)
            .await
            .map_err(container::rejected)?;
        Ok(self.record_stop().await)
    }

    /// Waits for a request to start the container. Returns `false` if the host shuts down first.
    pub(super) async fn until_started(&mut self) -> Result<bool, TaskError> {
        let mut host = self.node.host_shutdown.subscribe();
        let mut host_stops = pin!(async { host.wait_for(Option::is_some).await.is_ok() });

        while self.commands.starter.is_none() {
            let request = tokio::select! {
                biased;
                _ = &mut host_stops => return Ok(false),
                () = Self::until_shutdown(&mut self.desired) => return Err(TaskError::Shutdown),
                request = self.commands.next() => request,
            };
            match request.command {
                TaskCommand::Start | TaskCommand::Restart(_) => {
                    self.commands.starter = Some(request)
                }
                _ => request.reply(Ok(false)),
            }
        }
        Ok(true)
    }

    /// Starts the container again and supervises it. If it cannot start, a stopped container stays
    /// stopped, whereas a restart fails the task, so that the restart policy applies.
    pub(super) async fn run_again(&mut self) -> Result<StopReason, TaskError> {
        let was_stopped = self.status.is_stopped_manually();
        self.commands.has_restarted = true;
        self.status.set_manual_state(ManualState::Restarting);
        self.status.error.clear();
        self.report(TaskState::Running, "starting");

        let error = loop {
            let began = Instant::now();
            start_marker::create(&self.node, &self.task.id);
            match self.start_again(was_stopped).await {
                Ok(None) => return self.supervise(SystemTime::now()).await,
                Ok(Some(end)) => return Ok(end),
                Err(TaskError::Rejected(error))
                    if self.was_mirror_unavailable(began)
                        && start_marker::exists(&self.node, &self.task.id)
                        && !self.is_host_stopping() =>
                {
                    tracing::info!(task.id = self.task.id, error, "repeating the start");
                    self.release_run().await;
                }
                Err(error) => break error,
            }
        };

        let (TaskError::Rejected(message)
        | TaskError::NoSpace(message)
        | TaskError::Failed(message, _)) = &error
        else {
            return Err(error);
        };
        self.status.error.clone_from(message);
        let end = if was_stopped {
            self.status.set_manual_state(ManualState::Stopped);
            Ok(self.record_stop().await)
        } else {
            Err(error)
        };
        if let Some(request) = self.commands.starter.take() {
            request.reply(Err(anyhow!("{}", self.status.error)));
        }
        end
    }

    /// Makes one start attempt. Returns the stop reason if it is stopped during its post-start
    /// hooks.
    async fn start_again(&mut self, was_stopped: bool) -> Result<Option<StopReason>, TaskError> {
        let node = &self.node;
        let task = &self.task;
        let spec = container::effective_spec(node, task)?;

        let prepare = async {
            let report = |path: &str| tracing::info!(path, "waiting for a mount");
            // A timeout would turn a restart during a long pause into a failed task.
            let waits_for_mirror_repair = !was_stopped;
            mirrored_volumes::wait(node, &spec, waits_for_mirror_repair, report)
                .await
                .map_err(container::rejected)?;
            let waits_for_repair = false;
            host_mounts::wait(node, &spec, waits_for_repair, report).await?;
            container::prepare(node, task).await
        };
        let image = tokio::select! {
            image = Box::pin(prepare) => image?,
            () = Self::until_shutdown(&mut self.desired) => return Err(TaskError::Shutdown),
        };

        container::claim_ports(node, task, &self.status.ports)
            .await
            .map_err(container::rejected)?;
        self.status.pid =
            Box::pin(container::start(node, task, &self.networks, image, &self.desired)).await?;
        self.status.exit_code = None;
        self.post_start().await
    }

    /// Answers the request that started the container, and restarts the tasks that are still in the
    /// namespaces of its previous process.
    pub(super) fn complete_start(&mut self) {
        for other in crate::task::all(&self.node) {
            let shares_namespaces =
                other.colocated_tasks.iter().any(|colocated| colocated.task_id == self.task.id)
                    && other.spec().namespace_services().contains(&self.task.service_name.as_str());
            let status = self.node.statuses.status(&other.id).unwrap_or_default();
            if !shares_namespaces || status.pid == 0 || status.is_stopped_manually() {
                continue;
            }

            let node = self.node.clone();
            if is_controlled_in_place(&other) {
                // The command is queued at once. Its reply is not awaited.
                drop(node.task_commands.send(&other.id, TaskCommand::Restart((None, None))));
            } else {
                shoal_spawn::task(async move {
                    // This fails only if the container has already exited.
                    let _ = stop_manually(&node, &other, (None, None), true).await;
                });
            }
        }

        if let Some(request) = self.commands.starter.take() {
            if request.command != TaskCommand::Start {
                self.emit("restart");
            }
            request.reply(Ok(true));
        }
    }
}
