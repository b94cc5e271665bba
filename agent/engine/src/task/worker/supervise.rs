//! Watches a task's running container, and reports its health and its ports.

use std::time::SystemTime;

use shoal_proto::v1::{
    Health, HostShutdownStep, ManualState, RoutedPort, TaskActivity, TaskState, UnhealthyAction,
};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::{StopReason, TaskError, Worker};
use crate::container::health;
use crate::task::routed_ports::{self, PortWatcher};
use crate::task::{container, file_copies, host_shutdown, storage_reuse};

impl Worker {
    /// Supervises the container until it exits, is shut down or becomes unhealthy.
    pub(super) async fn supervise(
        &mut self,
        started_at: SystemTime,
    ) -> Result<StopReason, TaskError> {
        let check = self.resolve_health_check().await;
        let mut ports = PortWatcher::new(&self.node);
        self.report_start(started_at, check.is_some(), &ports);

        let node = self.node.clone();
        let id = self.task.id.clone();
        let mut desired = self.desired.clone();

        let (verdicts, mut inbox) = mpsc::channel(1);
        let command = check.as_ref().map(health::Check::command).unwrap_or_default();
        let checks = check
            .map(|check| health::run(self.node.clone(), id.clone(), check, verdicts))
            .map(|run| AbortOnDropHandle::new(shoal_spawn::task(run.in_current_span())));
        let (written_sender, mut written) = mpsc::channel(1);
        let copies = file_copies::watch(&node, &self.task, written_sender);
        self.watch_oom_kills();
        let exit = node.runtime.wait(&id);
        tokio::pin!(exit);

        let end = loop {
            let watches_ports =
                self.status.state() == TaskState::Running || self.status.awaits_ports();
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
                found = ports.changed(&self.task, &self.status), if watches_ports => {
                    self.update_ports(found, started_at);
                }
                step = self.oom_watch.next() => self.take_oom_step(&step),
                Some(volumes) = written.recv() => {
                    if self.add_anonymous_volumes(volumes) {
                        self.publish();
                    }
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
        drop((checks, copies));

        if matches!(end, StopReason::Shutdown) {
            self.prepare_shutdown().await;
        }
        match end {
            // The exit follows a `kill` with the stop signal, so it counts as a manual stop.
            StopReason::Exited(_) if self.commands.was_signaled => {
                self.status.set_manual_state(ManualState::Stopped);
                return Ok(Box::pin(self.record_stop()).await);
            }
            StopReason::Exited(_) | StopReason::Interrupted(_) | StopReason::Manual => {}
            StopReason::Shutdown | StopReason::Unhealthy(_) => self.stop_container().await,
        }
        Ok(end)
    }

    /// Returns the health check from the task's spec or from its image.
    async fn resolve_health_check(&self) -> Option<health::Check> {
        let image = container::image_of(&self.node, &self.task.id).await;
        if let Some(image) = &image {
            // A previous agent may have started the container.
            self.node.events.set_image_labels(&self.task.id, &image.config);
        }
        let of_image = image.as_ref().and_then(|image| image.health_check.as_ref());
        health::Check::resolve(&self.spec(), of_image)
    }

    /// Reports the task as running, or as waiting for its ports or its first health check.
    fn report_start(
        &mut self,
        started_at: SystemTime,
        has_health_check: bool,
        ports: &PortWatcher,
    ) {
        let is_restart = self.status.manual_state() == ManualState::Restarting;
        if is_restart {
            self.status.set_manual_state(ManualState::Unspecified);
        }

        if self.status.state() == TaskState::Running && !is_restart {
            // A previous agent already reported it as running, so keep that timestamp.
            self.publish();
            return;
        }

        if has_health_check {
            self.status.set_health(Health::Starting);
        }
        let has_port_gate = self.has_port_gate();
        if has_port_gate {
            self.status.routed_ports = ports.initial_ports(&self.task, &self.status.routed_ports);
        }

        if let Some(port) = self.status.missing_port().filter(|_| has_port_gate) {
            let message = describe_wait(port);
            self.report_since(
                started_at,
                TaskState::Starting,
                TaskActivity::AwaitingPorts,
                message,
            );
        } else if has_health_check {
            self.report_health_wait(started_at);
        } else {
            self.report_since(started_at, TaskState::Running, TaskActivity::None, "running");
        }

        if is_restart {
            self.complete_start();
        }
    }

    /// Returns whether the task waits for its routed ports. A health check does not replace the
    /// wait, because it can pass while the application listens on another port or on localhost.
    fn has_port_gate(&self) -> bool {
        let check = self.spec().healthcheck.unwrap_or_default();
        let is_disabled = check.test.first().is_some_and(|kind| kind == "NONE");
        self.task.port_gate.is_some() && !is_disabled
    }

    fn report_health_wait(&mut self, started_at: SystemTime) {
        self.report_since(
            started_at,
            TaskState::Starting,
            TaskActivity::AwaitingHealthCheck,
            "waiting for its first health check",
        );
    }

    /// Reports the state of the routed ports, and ends the wait for them once they are open.
    fn update_ports(&mut self, ports: Vec<RoutedPort>, started_at: SystemTime) {
        self.status.routed_ports = ports;
        if !self.status.awaits_ports() {
            self.publish();
            return;
        }

        if let Some(gate) = &self.task.port_gate {
            routed_ports::waive_closed_ports(&mut self.status, gate);
        }
        match (self.status.missing_port().map(describe_wait), self.status.health()) {
            (Some(message), _) => {
                self.status.message = message;
                self.publish();
            }
            (None, Health::Starting) => self.report_health_wait(started_at),
            (None, Health::Unhealthy) => self.report(TaskState::Running, "unhealthy"),
            (None, Health::None | Health::Healthy) => self.report(TaskState::Running, "running"),
        }
    }

    /// Drains the task's ingress connections, and decides whether its data is still needed.
    async fn prepare_shutdown(&mut self) {
        // Record the cause first, in case the host does not wait for the exit.
        if self.is_host_stopping() {
            self.report_host_shutdown(HostShutdownStep::Stop).await;
        }

        let (node, id, pid) = (self.node.clone(), self.task.id.clone(), self.status.pid);
        let drained = Box::pin(async move {
            tokio::select! {
                () = node.ingress_drain.wait(&id, pid) => {}
                () = host_shutdown::drain_deadline(&node) => {}
            }
        });
        self.report_oom_kills_during(drained).await;

        let desired = *self.desired.borrow();
        if !self.is_host_stopping()
            && Box::pin(storage_reuse::leaves_no_data(&self.node, &self.task, desired)).await
        {
            self.leaves_data = false;
            self.node.runtime.defer_unmount(&self.task.id);
        }
    }

    /// Reports a health check's verdict. Returns a stop reason if the container must be stopped.
    fn update_health(&mut self, verdict: health::HealthUpdate) -> Option<StopReason> {
        let is_running =
            self.status.state() == TaskState::Running && self.status.health() != Health::Starting;
        let action = self.task.spec.as_ref().map(|spec| spec.on_unhealthy()).unwrap_or_default();

        let (health, message) = match (verdict, action) {
            (health::HealthUpdate::Starting(output), _) => {
                if !is_running && !self.status.awaits_ports() {
                    self.status.message = format!("health check: {output}");
                    self.publish();
                }
                return None;
            }
            (health::HealthUpdate::Unhealthy(output), UnhealthyAction::Restart) => {
                // Leave the health of a task that never became healthy unchanged, so that the
                // managers can tell that it never came up.
                if self.status.health() != Health::Starting {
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

        if self.status.awaits_ports() {
            self.publish();
        } else if is_running {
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
}

fn describe_wait(port: &RoutedPort) -> String {
    port.describe_not_accepting().unwrap_or_else(|| {
        format!("waiting for port {} to open; {}", port.port, port.describe_listeners())
    })
}
