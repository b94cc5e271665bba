//! One task's way: accepted, preparing, ready, starting, running, and one of the ends. What it
//! reports is also on disk, so that an agent that starts anew knows how far the task was.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;
use shoal_proto::api::time::timestamp;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{ContainerSpec, Health, Network, Task, TaskActivity, TaskState, TaskStatus};
use shoal_runtime::{ContainerState, ExitStatus, RuntimeError};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::stop::stop;
use super::{cleanup, container, fencing, orphaned, storage_reuse};
use crate::engine::container::{UNKNOWN_END, health, hook};
use crate::engine::node::{Node, port, shorten};

/// For the managers to hear that a job was done while this node was out of their reach.
const HEARD: Duration = Duration::from_secs(30);

/// Why a task ends before its container does.
pub(super) enum Refusal {
    /// It can't be started: [`TaskState::Rejected`].
    Rejected(String),
    /// It was started and failed: [`TaskState::Failed`], with Docker's exit code.
    Failed(String, i32),
    /// It is no longer wanted.
    Unwanted,
}

/// How a container that ran came to its end.
enum End {
    Exited(Option<ExitStatus>),
    Unwanted,
    Unhealthy(String),
    /// A port that the node had picked for it is somebody else's by now; says whose.
    Overtaken(String),
}

/// Takes the task from where it is to its end.
pub(super) async fn run(
    node: Node,
    task: Task,
    networks: BTreeMap<String, Network>,
    desired: watch::Receiver<TaskState>,
    overtaken: watch::Receiver<Option<String>>,
) {
    let status = node.statuses.status(&task.id).unwrap_or_default();
    let mut worker = Worker { node, task, networks, desired, overtaken, status };
    if worker.status.state().is_terminal() {
        // Over before this agent began: the manager may not have heard.
        worker.node.reports.put(&worker.task.id, worker.status.clone());
        return;
    }
    // Whatever it is at: its hooks and its stop may take longer than a lease.
    let (node, id, is_fenced) = (worker.node.clone(), worker.task.id.clone(), worker.is_fenced());
    let outcome = tokio::select! {
        outcome = worker.live() => outcome,
        never = fencing::follow(&node, &id), if is_fenced => match never {},
    };
    worker.finish(outcome).await;
    // No manager may be in reach to hear of it.
    container::keep_for_good(node, id);
}

struct Worker {
    node: Node,
    task: Task,
    networks: BTreeMap<String, Network>,
    desired: watch::Receiver<TaskState>,
    overtaken: watch::Receiver<Option<String>>,
    status: TaskStatus,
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
        self.status.set_state(state);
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
        self.keep();
        self.node.reports.put(&self.task.id, self.status.clone());
    }

    fn keep(&self) {
        // Without its status on disk, an agent that restarts would start the task anew.
        if let Err(error) = self.node.statuses.save_status(&self.task.id, &self.status) {
            tracing::warn!(task.id = self.task.id, %error, "can't keep the status on disk");
        }
    }

    fn spec(&self) -> ContainerSpec {
        self.task.spec.clone().unwrap_or_default().container.unwrap_or_default()
    }

    async fn until_unwanted(desired: &mut watch::Receiver<TaskState>) {
        // Without a sender nobody will ever want it to stop.
        if desired.wait_for(|state| *state > TaskState::Running).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn until_overtaken(mut overtaken: watch::Receiver<Option<String>>) -> String {
        let by = overtaken.wait_for(Option::is_some).await.ok().and_then(|by| by.clone());
        match by {
            Some(by) => by,
            None => std::future::pending().await,
        }
    }

    async fn live(&mut self) -> Result<End, Refusal> {
        if self.status.state() >= TaskState::Starting {
            return self.resume().await;
        }
        if *self.desired.borrow() > TaskState::Running {
            return Err(Refusal::Unwanted);
        }
        // What a crash has left of an earlier try.
        cleanup::release(&self.node, &self.task.id).await;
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
            prepared = container::prepare(&self.node, &self.task) => prepared?,
            () = Self::until_unwanted(&mut desired) => return Err(Refusal::Unwanted),
        };
        self.report(TaskState::Ready, "ready");
        let go = self.desired.wait_for(|state| *state >= TaskState::Running).await;
        match go.map(|state| *state) {
            Ok(TaskState::Running) => {}
            Ok(_) => return Err(Refusal::Unwanted),
            // The agent ends: the next one goes on from here.
            Err(_) => std::future::pending().await,
        }
        tokio::select! {
            () = orphaned::until_ended(&self.node, &self.task) => {}
            () = Self::until_unwanted(&mut desired) => return Err(Refusal::Unwanted),
        }
        if storage_reuse::is_done_here(&self.node, &self.task)
            && tokio::time::timeout(HEARD, Self::until_unwanted(&mut desired)).await.is_ok()
        {
            return Err(Refusal::Unwanted);
        }
        // Before it counts as started, as an agent that starts anew would take it for lost.
        self.until_on_disk().await?;
        // On disk before it starts: they stay its own when the agent starts anew.
        self.status.ports = container::pick_ports(&self.node, &self.task).await?;
        self.report(TaskState::Starting, "starting");
        self.until_on_disk().await?;
        let taken_over = storage_reuse::take_over(&self.node, &self.task, &prepared).await;
        let inherited = taken_over.map_err(Refusal::Rejected)?;
        // From here on the files are this one's, whatever becomes of it.
        self.status.lineage = inherited.lineage;
        self.status.has_anonymous_volumes = inherited.has_anonymous_volumes;
        self.status.container_id.clone_from(&self.task.id);
        self.keep();
        let pid =
            container::start(&self.node, &self.task, &self.networks, prepared, &self.desired).await;
        // Those that nobody has written to keep no slot on a node that can't start it.
        self.status.has_anonymous_volumes &= pid.is_ok() || inherited.were_volumes_used;
        self.status.pid = pid?;
        let started_at = SystemTime::now();
        match self.post_start().await? {
            Some(end) => Ok(end),
            None => self.supervise(started_at).await,
        }
    }

    /// The files of a task that the disk does not tell of are taken for what a crash has left.
    async fn until_on_disk(&mut self) -> Result<(), Refusal> {
        if self.node.statuses.is_on_disk() {
            return Ok(());
        }
        self.report_activity(
            self.status.state(),
            TaskActivity::AwaitingDiskSpace,
            "waits for room on the node's disk",
        );
        let mut desired = self.desired.clone();
        tokio::select! {
            () = self.node.statuses.until_on_disk() => Ok(()),
            () = Self::until_unwanted(&mut desired) => Err(Refusal::Unwanted),
        }
    }

    /// Runs what is to be run once it has started, before it counts as running. Its end, where it is not
    /// wanted any more meanwhile.
    async fn post_start(&mut self) -> Result<Option<End>, Refusal> {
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
            () = Self::until_unwanted(&mut desired) => None,
        };
        let error = match done {
            Some(Ok(())) => return Ok(None),
            Some(Err(error)) => error,
            None => {
                stop(&self.node, &self.task, None, None).await;
                return Ok(Some(End::Unwanted));
            }
        };
        match self.state().await {
            Ok(ContainerState::Running { .. }) => {
                stop(&self.node, &self.task, None, None).await;
                Err(Refusal::Failed(error, 1))
            }
            // Its own end tells more than that a hook has not outlived it.
            _ => Ok(None),
        }
    }

    /// Goes on with a container that an agent before this one has started.
    async fn resume(&mut self) -> Result<End, Refusal> {
        match self.state().await {
            Ok(ContainerState::Running { pid, started_at }) => {
                self.status.pid = pid;
                // A commit that was cut off has left it so.
                if self.node.runtime.is_paused(&self.task.id)
                    && let Err(error) = self.node.runtime.pause(&self.task.id, false)
                {
                    tracing::warn!(task.id = self.task.id, %error, "it stays paused");
                }
                let mut ports = container::ports(&self.task);
                ports.extend(self.status.ports.iter().filter_map(port));
                if let Err(error) = self.node.network.claim_ports(&self.task.id, &ports).await {
                    tracing::warn!(task.id = self.task.id, %error, "a port of a running task");
                }
                // How far they had come nobody knows.
                let is_cut_off = self.status.activity() == TaskActivity::PostStartHooks;
                if is_cut_off && let Some(end) = self.post_start().await? {
                    return Ok(end);
                }
                self.supervise(started_at).await
            }
            Ok(ContainerState::Exited(exit)) => Ok(End::Exited(Some(exit))),
            Ok(ContainerState::Created { .. }) => Err(Refusal::Failed(
                "the agent ended while the container was being started".to_owned(),
                137,
            )),
            Ok(ContainerState::Dead) | Err(RuntimeError::Missing(_)) => Ok(End::Exited(None)),
            Err(error) => Err(Refusal::Failed(error.to_string(), 137)),
        }
    }

    /// What its container does, once that is known: on a busy host its shim may not answer for long.
    async fn state(&self) -> Result<ContainerState, RuntimeError> {
        loop {
            match crate::engine::container::state(&self.node, &self.task.id).await {
                Err(error @ RuntimeError::Shim { .. }) => {
                    tracing::warn!(task.id = self.task.id, %error, "its state is not known yet");
                    if *self.desired.borrow() > TaskState::Running {
                        // It need not be: this ends it, and a shim that hangs too.
                        stop(&self.node, &self.task, None, None).await;
                    }
                }
                known => return known,
            }
        }
    }

    /// Until the container, which runs since then, ends, is not wanted, or turns out ill.
    async fn supervise(&mut self, started_at: SystemTime) -> Result<End, Refusal> {
        let image = container::made_of(&self.node, &self.task.id).await;
        let image = image.as_ref().and_then(|image| image.health_check.as_ref());
        let check = health::Check::of(&self.spec(), image);
        match &check {
            // An agent before this one has seen it come up: it has been running since then.
            _ if self.status.state() == TaskState::Running => self.publish(),
            None => {
                self.report_since(started_at, TaskState::Running, TaskActivity::None, "running")
            }
            Some(_) => {
                self.status.set_health(Health::Starting);
                let message = "waits for its first health check";
                self.report_since(
                    started_at,
                    TaskState::Starting,
                    TaskActivity::AwaitingHealthCheck,
                    message,
                );
            }
        }
        let node = self.node.clone();
        let id = self.task.id.clone();
        let mut desired = self.desired.clone();
        let overtaken = Self::until_overtaken(self.overtaken.clone());
        tokio::pin!(overtaken);
        let (verdicts, mut inbox) = tokio::sync::mpsc::channel(1);
        let checks = check
            .map(|check| tokio::spawn(health::run(self.node.clone(), id.clone(), check, verdicts)))
            .map(AbortOnDropHandle::new);
        let exit = node.runtime.wait(&id);
        tokio::pin!(exit);
        let end = loop {
            tokio::select! {
                exit = &mut exit => break End::Exited(exit.ok().flatten()),
                () = Self::until_unwanted(&mut desired) => break End::Unwanted,
                by = &mut overtaken => break End::Overtaken(by),
                Some(verdict) = inbox.recv() => match verdict {
                    // One that was healthy before this agent began is running, since then.
                    health::Verdict::Healthy if self.status.state() == TaskState::Running => {
                        self.status.set_health(Health::Healthy);
                        self.publish();
                    }
                    health::Verdict::Healthy => {
                        self.status.set_health(Health::Healthy);
                        self.report(TaskState::Running, "running");
                    }
                    health::Verdict::NotYet(_) if self.status.state() == TaskState::Running => {}
                    health::Verdict::NotYet(output) => {
                        self.status.message = format!("health check: {output}");
                        self.publish();
                    }
                    health::Verdict::Unhealthy(output) => {
                        // One that never was healthy ends as what it was: managers know by that that it
                        // has not come up.
                        if self.status.state() == TaskState::Running {
                            self.status.set_health(Health::Unhealthy);
                        }
                        break End::Unhealthy(output);
                    }
                },
            }
        };
        drop(checks);
        match end {
            End::Exited(_) => {}
            End::Unwanted | End::Unhealthy(_) | End::Overtaken(_) => {
                stop(&self.node, &self.task, None, None).await;
            }
        }
        Ok(end)
    }

    fn is_fenced(&self) -> bool {
        self.task.spec.as_ref().is_some_and(|spec| spec.fenced)
    }

    fn is_fenced_off(&self, exit: ExitStatus) -> bool {
        let killed = exit.signal == Some(Signal::SIGKILL as i32) && !exit.oom_killed;
        self.is_fenced() && killed && self.node.lease.has_run_out()
    }

    /// Takes apart what the container had, then reports the end: its address is free from then on. It
    /// is on disk before: nothing else tells an agent that starts anew how it ended.
    async fn finish(&mut self, outcome: Result<End, Refusal>) {
        let exit = match &outcome {
            Ok(End::Exited(exit)) => *exit,
            // How it took the signal.
            Ok(End::Unwanted | End::Unhealthy(_) | End::Overtaken(_)) => {
                self.node.runtime.wait(&self.task.id).await.unwrap_or_default()
            }
            Err(_) => None,
        };
        let from = self.status.state();
        let ran = outcome.is_ok();
        self.status.exit_code = exit.map(|exit| exit.code).or(ran.then_some(UNKNOWN_END));
        self.status.oom_killed = exit.is_some_and(|exit| exit.oom_killed);
        self.status.pid = 0;
        self.status.ports.clear();
        let unwanted = *self.desired.borrow() > TaskState::Running;
        let restarted = self.node.restarts.take(&self.task.id);
        let (state, message, error) = match outcome {
            Ok(End::Unwanted) | Err(Refusal::Unwanted) => {
                (TaskState::Shutdown, "shut down", String::new())
            }
            Ok(End::Exited(_)) if unwanted => (TaskState::Shutdown, "shut down", String::new()),
            // Without a word of the managers: its slot gets another.
            Ok(End::Exited(_)) if restarted => {
                (TaskState::Shutdown, "restarted by hand", String::new())
            }
            Ok(End::Exited(Some(exit))) if exit.code == 0 => {
                (TaskState::Complete, "finished", String::new())
            }
            Ok(End::Exited(Some(exit))) if self.is_fenced_off(exit) => (
                TaskState::Failed,
                "failed",
                "no manager was reached for longer than the fencing lease".to_owned(),
            ),
            Ok(End::Exited(exit)) => (TaskState::Failed, "failed", describe(exit)),
            Ok(End::Unhealthy(output)) => {
                (TaskState::Failed, "failed", format!("health check failed: {output}"))
            }
            Ok(End::Overtaken(by)) => (TaskState::Failed, "failed", by),
            Err(Refusal::Failed(error, code)) => {
                self.status.exit_code = Some(code);
                (TaskState::Failed, "failed", error)
            }
            Err(Refusal::Rejected(error)) => (TaskState::Rejected, "rejected", error),
        };
        self.status.error = error;
        shorten(&mut self.status);
        self.set(SystemTime::now(), state, TaskActivity::None, message);
        self.keep();
        cleanup::release_run(&self.node, &self.task.id).await;
        let desired = *self.desired.borrow();
        storage_reuse::leave(&self.node, &self.task, desired).await;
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
