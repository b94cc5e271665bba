//! Stops, kills and pauses standalone containers.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{ContainerRecord, ContainerStateInfo, ContainerStatus, PendingStop};
use shoal_runtime::RuntimeError;
use tokio::task::JoinSet;

use super::exit::{Ending, Request};
use super::{Single, SingleError, Singles};
use crate::engine::container;

/// How long to wait for a killed container to exit.
const KILL_PATIENCE: Duration = Duration::from_secs(10);
const HURRY_AGAIN: Duration = Duration::from_millis(200);

/// Returns the image's stop signal, if any.
fn image_signal(record: &ContainerRecord) -> Option<String> {
    let value: serde_json::Value = serde_json::from_str(&record.image_config).ok()?;
    value["config"]["StopSignal"].as_str().map(str::to_owned)
}

/// Returns the record of a stop in progress, from which a restarted agent resumes it.
pub(super) fn pending(grace: Option<Duration>, signal: Option<i32>) -> PendingStop {
    PendingStop { grace: grace.map(proto_duration), signal }
}

fn not_running(single: &Single) -> SingleError {
    SingleError::NotRunning(single.name())
}

impl Singles {
    /// Sends the stop signal, waits for the grace period, then kills all processes. Returns once
    /// the container has exited, or immediately if it is not running.
    pub(crate) async fn stop(
        &self,
        single: &Arc<Single>,
        grace: Option<Duration>,
        signal: Option<i32>,
    ) -> Result<(), SingleError> {
        let request = single.requests.next();
        let _busy = tokio::select! {
            biased;
            busy = single.busy.lock() => busy,
            never = self.hurry(single, request, grace) => match never {},
        };
        let was_up = single.is_up();
        self.change(single, |record| {
            record.stopped_by_user = true;
            record.stopping = Some(pending(grace, signal));
        });
        self.stop_now(single, grace, signal, Ending::Stop).await;
        if was_up {
            self.note(single, "stop", &[]);
        }
        Ok(())
    }

    /// Once this stop's grace period has passed, kills any earlier stop or start that is blocking
    /// it. Never returns.
    async fn hurry(
        &self,
        single: &Single,
        request: Request,
        grace: Option<Duration>,
    ) -> Infallible {
        let spec = single.record().config.and_then(|config| config.spec).unwrap_or_default();
        tokio::time::sleep(grace.unwrap_or_else(|| container::longest_stop(&spec))).await;
        loop {
            if single.is_on_its_way() {
                // If the kill fails, keep waiting for the earlier operation.
                let _ = self.kill_for(single, request, Signal::SIGKILL as i32).await;
            }
            // Several operations may be queued.
            tokio::time::sleep(HURRY_AGAIN).await;
        }
    }

    /// Stops all containers for a host shutdown. Their restart policies apply at the next boot.
    pub(crate) async fn end_all(&self) {
        let up = self.all().into_iter().filter(|single| single.is_up());
        let mut ends: JoinSet<()> = up.map(|single| self.clone().end_with_host(single)).collect();
        while ends.join_next().await.is_some() {}
    }

    async fn end_with_host(self, single: Arc<Single>) {
        let _busy = single.busy.lock().await;
        self.stop_now(&single, None, None, Ending::Stop).await;
    }

    /// Returns the longest time that stopping any running container can take.
    pub(crate) fn longest_stop(&self) -> Duration {
        let up = self.all().into_iter().filter(|single| single.is_up());
        let specs = up.filter_map(|single| single.record().config?.spec);
        specs.map(|spec| container::longest_stop(&spec)).max().unwrap_or_default()
    }

    /// Stops a container. The caller must hold [`Single::busy`].
    pub(super) async fn stop_now(
        &self,
        single: &Arc<Single>,
        grace: Option<Duration>,
        signal: Option<i32>,
        ending: Ending,
    ) {
        if !single.is_up() {
            return;
        }
        single.run().end(ending);
        let record = single.record();
        let spec = record.config.as_ref().and_then(|config| config.spec.clone());
        let spec = spec.unwrap_or_default();
        let grace = grace.unwrap_or_else(|| container::grace(&spec));
        let own = || container::stop_signal(&spec, image_signal(&record).as_deref());
        let signal = signal.unwrap_or_else(own);
        let ended = || async { drop(single.until(|_| !single.is_up()).await) };
        self.note(single, "kill", &[("signal", signal.to_string())]);
        container::stop(self.node(), &single.id, &spec.pre_stop, signal, grace, ended).await;
    }

    /// Sends a signal. SIGKILL and the container's stop signal also cancel earlier start requests.
    pub(crate) async fn kill(&self, single: &Single, number: i32) -> Result<(), SingleError> {
        self.kill_for(single, single.requests.next(), number).await
    }

    async fn kill_for(
        &self,
        single: &Single,
        request: Request,
        number: i32,
    ) -> Result<(), SingleError> {
        let record = single.record();
        let spec = record.config.as_ref().and_then(|config| config.spec.clone());
        let own =
            container::stop_signal(&spec.unwrap_or_default(), image_signal(&record).as_deref());
        let is_kill = number == Signal::SIGKILL as i32;
        let is_end = is_kill || number == own;
        // Update atomically and before signaling, because the container may exit and restart before
        // the call returns.
        let mut found = None;
        self.change(single, |record| {
            let is_between_runs = match record.state.as_ref().map(ContainerStateInfo::status) {
                Some(ContainerStatus::Running | ContainerStatus::Paused) => false,
                Some(ContainerStatus::Restarting) => true,
                _ if is_end && record.restarting => true,
                _ => return,
            };
            let run = single.run();
            // As with docker kill, this counts as a manual stop.
            if is_end || is_between_runs {
                single.requests.cancel_before(request);
                run.end(Ending::Stop);
                record.stopped_by_user = true;
                // Also keep a restarted agent from completing a pending restart.
                record.restarting &= is_between_runs;
            }
            if is_kill || is_between_runs {
                record.stopping = Some(pending(Some(Duration::ZERO), None));
            }
            found = Some((run, is_between_runs));
        });
        let (run, is_between_runs) = found.ok_or_else(|| not_running(single))?;
        let is_replaced = || !Arc::ptr_eq(&run, &single.run());
        if is_between_runs {
            // The container may be starting.
            let is_over = |_: &_| !single.may_run() || is_replaced();
            container::kill(self.node(), &single.id, || async {
                drop(single.until(is_over).await)
            })
            .await;
            return Ok(());
        }
        self.note(single, "kill", &[("signal", number.to_string())]);
        match container::send_signal(self.node(), &single.id, number).await {
            // The container has just exited by itself.
            Ok(()) | Err(RuntimeError::Missing(_)) => {}
            Err(error) => return Err(SingleError::Failed(error.to_string())),
        }
        if is_kill {
            // Wait for the exit, as Docker does. A following start would otherwise find the
            // container still running.
            let is_over = |_: &_| !single.is_up() || is_replaced();
            let killed =
                container::killed(self.node(), || async { drop(single.until(is_over).await) });
            if tokio::time::timeout(KILL_PATIENCE, killed).await.is_err() {
                return Err(SingleError::Failed(format!(
                    "container {} was killed but has not exited yet; use `ctl wait` to wait for it",
                    single.name()
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn running(&self, single: &Single) -> Result<(), SingleError> {
        match single.state().status() {
            ContainerStatus::Running | ContainerStatus::Paused => Ok(()),
            _ => Err(not_running(single)),
        }
    }

    pub(crate) async fn pause(&self, single: &Single, paused: bool) -> Result<(), SingleError> {
        let _busy = single.busy.lock().await;
        let (from, to) = match paused {
            true => (ContainerStatus::Running, ContainerStatus::Paused),
            false => (ContainerStatus::Paused, ContainerStatus::Running),
        };
        let refused = || match paused {
            true => SingleError::NotRunning(single.name()),
            false => SingleError::Conflict(format!("container {} is not paused", single.name())),
        };
        if single.state().status() != from {
            return Err(refused());
        }
        // Do not spawn a task: it would continue after cancellation without its result being
        // recorded.
        tokio::task::block_in_place(|| self.node().runtime.pause(&single.id, paused))
            .map_err(|error| SingleError::Failed(error.to_string()))?;
        self.change_state(single, |state| {
            // The container may have exited in the meantime.
            if state.status() == from {
                state.set_status(to);
            }
        });
        if single.state().status() == to { Ok(()) } else { Err(refused()) }
    }
}
