//! Stops, kills and pauses standalone containers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nix::sys::signal::Signal;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{ContainerRecord, ContainerStateInfo, ContainerStatus, PendingStop};
use shoal_runtime::RuntimeError;
use tokio::task::JoinSet;

use super::exit::{ExitAction, RequestTicket, Run};
use super::{StandaloneContainer, StandaloneContainers, StandaloneError};
use crate::container;

/// How long to wait for a killed container to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the image's stop signal, if any.
fn image_signal(record: &ContainerRecord) -> Option<String> {
    let value: serde_json::Value = serde_json::from_str(&record.image_config).ok()?;
    value["config"]["StopSignal"].as_str().map(str::to_owned)
}

/// Returns the record of a stop in progress, from which a restarted agent resumes it.
pub(super) fn pending(grace: Option<Duration>, signal: Option<i32>) -> PendingStop {
    PendingStop { grace: grace.map(proto_duration), signal }
}

fn not_running(container: &StandaloneContainer) -> StandaloneError {
    StandaloneError::NotRunning(container.name())
}

impl StandaloneContainers {
    /// Sends the stop signal, waits for the grace period, then kills all processes. Returns once
    /// the container has exited, or immediately if it is not running.
    pub(crate) async fn stop(
        &self,
        container: &Arc<StandaloneContainer>,
        grace: Option<Duration>,
        signal: Option<i32>,
    ) -> Result<(), StandaloneError> {
        let request = container.requests.next();
        let _busy = tokio::select! {
            biased;
            busy = container.busy.lock() => busy,
            never = self.enforce_timeout(container, request, grace) => match never {},
        };
        let was_up = container.is_up();
        self.change(container, |record| {
            record.stopped_by_user = true;
            record.stopping = Some(pending(grace, signal));
        });
        self.stop_now(container, grace, signal, ExitAction::Stop).await;
        if was_up {
            self.emit_event(container, "stop", &[]);
        }
        Ok(())
    }

    /// Once this stop's grace period has passed, kills any earlier stop or start that is blocking
    /// it. Never returns.
    async fn enforce_timeout(
        &self,
        container: &StandaloneContainer,
        request: RequestTicket,
        grace: Option<Duration>,
    ) -> Infallible {
        let spec = container.record().config.and_then(|config| config.spec).unwrap_or_default();
        tokio::time::sleep(
            grace.unwrap_or_else(|| container::max_stop_duration(&spec, spec.grace_period())),
        )
        .await;
        loop {
            if container.is_transitioning() {
                // If the kill fails, keep waiting for the earlier operation.
                let _ = self.kill_for(container, request, Signal::SIGKILL as i32).await;
            }
            // Several operations may be queued.
            tokio::time::sleep(KILL_RETRY_INTERVAL).await;
        }
    }

    /// Stops all containers for a host shutdown. Their restart policies apply at the next boot.
    pub fn stop_all(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let up = self.all().into_iter().filter(|container| container.is_up());
            let mut stops: JoinSet<()> =
                up.map(|container| self.clone().stop_for_shutdown(container)).collect();
            while stops.join_next().await.is_some() {}
        })
    }

    async fn stop_for_shutdown(self, container: Arc<StandaloneContainer>) {
        let _busy = container.busy.lock().await;
        self.stop_now(&container, None, None, ExitAction::Stop).await;
    }

    /// Returns the longest time that stopping any running container can take.
    pub fn max_stop_duration(&self) -> Duration {
        let up = self.all().into_iter().filter(|container| container.is_up());
        let specs = up.filter_map(|container| container.record().config?.spec);
        specs
            .map(|spec| container::max_stop_duration(&spec, spec.grace_period()))
            .max()
            .unwrap_or_default()
    }

    /// Stops a container. The caller must hold [`StandaloneContainer::busy`].
    pub(super) async fn stop_now(
        &self,
        container: &Arc<StandaloneContainer>,
        grace: Option<Duration>,
        signal: Option<i32>,
        exit_action: ExitAction,
    ) {
        if !container.is_up() {
            return;
        }
        container.run().set_exit_action(exit_action);
        let record = container.record();
        let spec = record.config.as_ref().and_then(|config| config.spec.clone());
        let spec = spec.unwrap_or_default();
        let grace = grace.unwrap_or_else(|| spec.grace_period());
        let stop_signal = || container::stop_signal(&spec, image_signal(&record).as_deref());
        let signal = signal.unwrap_or_else(stop_signal);
        let exited = || async { drop(container.wait_until(|_| !container.is_up()).await) };
        self.emit_event(container, "kill", &[("signal", signal.to_string())]);
        container::stop(self.node(), &container.id, &spec.pre_stop, signal, grace, exited, || ())
            .await;
    }

    /// Sends a signal. SIGKILL and the container's stop signal also cancel earlier start requests.
    pub(crate) async fn kill(
        &self,
        container: &StandaloneContainer,
        number: i32,
    ) -> Result<(), StandaloneError> {
        self.kill_for(container, container.requests.next(), number).await
    }

    /// Sends the signal `number`. If it stops the container, start requests before `request` are
    /// canceled.
    async fn kill_for(
        &self,
        container: &StandaloneContainer,
        request: RequestTicket,
        number: i32,
    ) -> Result<(), StandaloneError> {
        let record = container.record();
        let spec = record.config.as_ref().and_then(|config| config.spec.clone());
        let stop_signal =
            container::stop_signal(&spec.unwrap_or_default(), image_signal(&record).as_deref());
        let is_kill = number == Signal::SIGKILL as i32;
        let is_stop = is_kill || number == stop_signal;

        let recorded = self.record_kill(container, request, is_kill, is_stop);
        let (run, is_between_runs) = recorded.ok_or_else(|| not_running(container))?;
        let is_replaced = || !Arc::ptr_eq(&run, &container.run());

        if is_between_runs {
            // The container may be starting.
            let is_over = |_: &_| !container.may_run() || is_replaced();
            container::kill(&self.node().runtime, &container.id, || async {
                drop(container.wait_until(is_over).await)
            })
            .await;
            return Ok(());
        }

        self.emit_event(container, "kill", &[("signal", number.to_string())]);
        match container::send_signal(&self.node().runtime, &container.id, number).await {
            // The container has just exited by itself.
            Ok(()) | Err(RuntimeError::Missing(_)) => {}
            Err(error) => return Err(StandaloneError::Failed(error.to_string())),
        }

        if is_kill {
            // Wait for the exit, as Docker does. A following start would otherwise find the
            // container still running.
            let is_over = |_: &_| !container.is_up() || is_replaced();
            let killed = container::wait_killed(&self.node().runtime, || async {
                drop(container.wait_until(is_over).await)
            });
            if tokio::time::timeout(KILL_TIMEOUT, killed).await.is_err() {
                return Err(StandaloneError::Failed(format!(
                    "container {} was killed but has not exited yet; use `ctl wait` to wait for it",
                    container.name()
                )));
            }
        }
        Ok(())
    }

    /// Records the effect of a signal, atomically and before it is sent, because the container may
    /// exit and restart before the signaling call returns. Returns the current run and whether the
    /// container is between runs, or `None` if it is not running.
    fn record_kill(
        &self,
        container: &StandaloneContainer,
        request: RequestTicket,
        is_kill: bool,
        is_stop: bool,
    ) -> Option<(Arc<Run>, bool)> {
        let mut found = None;
        self.change(container, |record| {
            let is_between_runs = match record.state.as_ref().map(ContainerStateInfo::status) {
                Some(ContainerStatus::Running | ContainerStatus::Paused) => false,
                Some(ContainerStatus::Restarting) => true,
                // A start is in progress, which only a stopping signal interrupts.
                _ if is_stop && record.restarting => true,
                _ => return,
            };

            let run = container.run();
            // As with docker kill, this counts as a manual stop.
            if is_stop || is_between_runs {
                container.requests.cancel_before(request);
                run.set_exit_action(ExitAction::Stop);
                record.stopped_by_user = true;
                // Also keep a restarted agent from completing a pending restart.
                if !is_between_runs {
                    record.restarting = false;
                }
            }
            if is_kill || is_between_runs {
                record.stopping = Some(pending(Some(Duration::ZERO), None));
            }
            found = Some((run, is_between_runs));
        });
        found
    }

    pub(crate) fn require_running(
        &self,
        container: &StandaloneContainer,
    ) -> Result<(), StandaloneError> {
        match container.state().status() {
            ContainerStatus::Running | ContainerStatus::Paused => Ok(()),
            _ => Err(not_running(container)),
        }
    }

    pub(crate) async fn pause(
        &self,
        container: &StandaloneContainer,
        paused: bool,
    ) -> Result<(), StandaloneError> {
        let _busy = container.busy.lock().await;
        let (from, to) = match paused {
            true => (ContainerStatus::Running, ContainerStatus::Paused),
            false => (ContainerStatus::Paused, ContainerStatus::Running),
        };
        let refused = || match paused {
            true if container.state().status() == to => StandaloneError::Conflict(format!(
                "container {} is already paused",
                container.name()
            )),
            true => StandaloneError::NotRunning(container.name()),
            false => {
                StandaloneError::Conflict(format!("container {} is not paused", container.name()))
            }
        };

        if container.state().status() != from {
            return Err(refused());
        }
        // Do not spawn a task: it would continue after cancellation without its result being
        // recorded.
        tokio::task::block_in_place(|| self.node().runtime.pause(&container.id, paused))
            .map_err(|error| StandaloneError::Failed(error.to_string()))?;
        self.change_state(container, |state| {
            // The container may have exited in the meantime.
            if state.status() == from {
                state.set_status(to);
            }
        });
        if container.state().status() == to { Ok(()) } else { Err(refused()) }
    }
}
