//! Stops a container, and what else is done to one that runs.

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

/// For the end of what was killed.
const KILL_PATIENCE: Duration = Duration::from_secs(10);
const HURRY_AGAIN: Duration = Duration::from_millis(200);

/// The image's stop signal, if it names one.
fn image_signal(record: &ContainerRecord) -> Option<String> {
    let value: serde_json::Value = serde_json::from_str(&record.image_config).ok()?;
    value["config"]["StopSignal"].as_str().map(str::to_owned)
}

/// A stop, as the next agent is to go on with it.
pub(super) fn pending(grace: Option<Duration>, signal: Option<i32>) -> PendingStop {
    PendingStop { grace: grace.map(proto_duration), signal }
}

fn not_running(single: &Single) -> SingleError {
    SingleError::NotRunning(single.name())
}

impl Singles {
    /// The stop signal, the grace time, then SIGKILL for everything. Waits until it has ended;
    /// fine when it has already.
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

    /// Cuts an earlier stop or start short that takes longer than the grace time of this one. Never ends.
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
                // Where this fails, that one is waited for.
                let _ = self.kill_for(single, request, Signal::SIGKILL as i32).await;
            }
            // Several may stand in line.
            tokio::time::sleep(HURRY_AGAIN).await;
        }
    }

    /// Stops all with their host: an agent that begins with it starts those that are to run then.
    pub(crate) async fn end_all(&self) {
        let up = self.all().into_iter().filter(|single| single.is_up());
        let mut ends: JoinSet<()> = up.map(|single| self.clone().end_with_host(single)).collect();
        while ends.join_next().await.is_some() {}
    }

    async fn end_with_host(self, single: Arc<Single>) {
        let _busy = single.busy.lock().await;
        self.stop_now(&single, None, None, Ending::Stop).await;
    }

    /// How long that may take.
    pub(crate) fn longest_stop(&self) -> Duration {
        let up = self.all().into_iter().filter(|single| single.is_up());
        let specs = up.filter_map(|single| single.record().config?.spec);
        specs.map(|spec| container::longest_stop(&spec)).max().unwrap_or_default()
    }

    /// With [`Single::busy`] held.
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

    /// Sends a signal. After SIGKILL and its stop signal no start follows that was asked for before.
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
        // At one time, and before the signal: its end, and its next run, may come before the answer does.
        let mut found = None;
        self.change(single, |record| {
            let is_between_runs = match record.state.as_ref().map(ContainerStateInfo::status) {
                Some(ContainerStatus::Running | ContainerStatus::Paused) => false,
                Some(ContainerStatus::Restarting) => true,
                _ if is_end && record.restarting => true,
                _ => return,
            };
            let run = single.run();
            // As docker kill: an end that somebody wanted.
            if is_end || is_between_runs {
                single.requests.cancel_before(request);
                run.end(Ending::Stop);
                record.stopped_by_user = true;
                // No start follows a restart's stop by the next agent either.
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
            // It may be on its way up.
            let is_over = |_: &_| !single.may_run() || is_replaced();
            container::kill(self.node(), &single.id, || async {
                drop(single.until(is_over).await)
            })
            .await;
            return Ok(());
        }
        self.note(single, "kill", &[("signal", number.to_string())]);
        match container::send_signal(self.node(), &single.id, number).await {
            // It has just ended by itself.
            Ok(()) | Err(RuntimeError::Missing(_)) => {}
            Err(error) => return Err(SingleError::Failed(error.to_string())),
        }
        if is_kill {
            // As Docker does: whoever starts it next would find that it runs.
            let is_over = |_: &_| !single.is_up() || is_replaced();
            let killed =
                container::killed(self.node(), || async { drop(single.until(is_over).await) });
            if tokio::time::timeout(KILL_PATIENCE, killed).await.is_err() {
                return Err(SingleError::Failed(format!(
                    "container {} was killed, and has not ended yet: `ctl wait` tells when it has",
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
        // Not as a task of its own: it would go on when its client has gone, and nobody would record that.
        tokio::task::block_in_place(|| self.node().runtime.pause(&single.id, paused))
            .map_err(|error| SingleError::Failed(error.to_string()))?;
        self.change_state(single, |state| {
            // It may have ended meanwhile.
            if state.status() == from {
                state.set_status(to);
            }
        });
        if single.state().status() == to { Ok(()) } else { Err(refused()) }
    }
}
