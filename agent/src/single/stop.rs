//! Stops a container, and what else is done to one that runs.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use shoal_proto::time::proto_duration;
use shoal_proto::v1::{ContainerRecord, ContainerStatus, PendingStop};
use shoal_runtime::RuntimeError;
use tokio::task::JoinSet;

use super::run::Ending;
use super::{Single, SingleError, Singles, lock};
use crate::container;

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

impl Singles {
    /// The stop signal, the grace time, then SIGKILL for everything. Waits until it has ended;
    /// fine when it has already.
    pub(crate) async fn stop(
        &self,
        single: &Arc<Single>,
        grace: Option<Duration>,
        signal: Option<i32>,
    ) -> Result<(), SingleError> {
        let _busy = tokio::select! {
            biased;
            busy = single.busy.lock() => busy,
            never = self.hurry(single, grace) => match never {},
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

    /// Cuts an earlier stop or restart short that waits for longer than the grace time of this one. Never ends.
    async fn hurry(&self, single: &Single, grace: Option<Duration>) -> Infallible {
        let spec = single.record().config.and_then(|config| config.spec).unwrap_or_default();
        tokio::time::sleep(grace.unwrap_or_else(|| container::longest_stop(&spec))).await;
        loop {
            if lock(&single.record).stopping.is_some() {
                // Where this fails, that one is waited for.
                let _ = self.kill(single, Signal::SIGKILL as i32).await;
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

    pub(crate) async fn kill(&self, single: &Single, number: i32) -> Result<(), SingleError> {
        let record = single.record();
        let spec = record.config.as_ref().and_then(|config| config.spec.clone());
        let own =
            container::stop_signal(&spec.unwrap_or_default(), image_signal(&record).as_deref());
        let is_end = number == Signal::SIGKILL as i32 || number == own;
        let is_between_runs = single.state().status() == ContainerStatus::Restarting;
        if !is_between_runs {
            self.running(single)?;
        }
        if is_end || is_between_runs {
            // As docker kill: an end that somebody wanted.
            self.change(single, |record| {
                record.stopped_by_user = true;
                // No start follows a restart's stop, nor by the next agent.
                record.restarting &= is_between_runs;
                if number == Signal::SIGKILL as i32 || is_between_runs {
                    record.stopping = Some(pending(Some(Duration::ZERO), None));
                }
            });
            single.run().end(Ending::Stop);
        }
        if is_between_runs {
            // It may be on its way up.
            let ended = || async { drop(single.until(|_| !single.is_up()).await) };
            container::kill(self.node(), &single.id, ended).await;
            return Ok(());
        }
        // Both before the signal: its end, and its next run, may come before the answer does.
        let run = single.run();
        self.note(single, "kill", &[("signal", number.to_string())]);
        match container::send_signal(self.node(), &single.id, number).await {
            // It has just ended by itself.
            Ok(()) | Err(RuntimeError::Missing(_)) => {}
            Err(error) => return Err(SingleError::Failed(error.to_string())),
        }
        if number == Signal::SIGKILL as i32 {
            // As Docker does: whoever starts it next would find that it runs.
            let is_over = |_: &_| !single.is_up() || !Arc::ptr_eq(&run, &single.run());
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
            _ => Err(SingleError::Conflict(format!("container {} is not running", single.name()))),
        }
    }

    pub(crate) async fn pause(&self, single: &Single, paused: bool) -> Result<(), SingleError> {
        let _busy = single.busy.lock().await;
        let (from, to) = match paused {
            true => (ContainerStatus::Running, ContainerStatus::Paused),
            false => (ContainerStatus::Paused, ContainerStatus::Running),
        };
        let refused = || {
            let word = if paused { "not running" } else { "not paused" };
            SingleError::Conflict(format!("container {} is {word}", single.name()))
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
