//! Supervises running standalone containers: runs health checks, records exits and applies the
//! restart policy.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{
    ContainerRecord, ContainerRestart, ContainerStateInfo, ContainerStatus, Health, Removal,
};
use shoal_runtime::ExitStatus;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::exit::{Ending, Run};
use super::{Single, Singles, now};
use crate::engine::container::UNKNOWN_END;
use crate::engine::container::health::{self, Check};

/// Initial restart delay. Doubles on each restart up to [`LAST_WAIT`], as in Docker.
const FIRST_WAIT: Duration = Duration::from_millis(100);
const LAST_WAIT: Duration = Duration::from_secs(60);
/// Run time after which the restart delay is reset.
const GOOD_RUN: Duration = Duration::from_secs(10);
/// How long startup waits for shims to report their state. After that, a hung shim blocks only
/// operations on its own container.
const SHIMS: Duration = Duration::from_secs(3);
/// Delay before auto-removing a container after an agent restart, so that attached clients can
/// reconnect for the remaining output.
const RETURN: Duration = Duration::from_secs(5);

/// Spawns a task that supervises a container until it exits without being restarted.
pub(super) fn spawn(singles: &Singles, single: &Arc<Single>) {
    tokio::spawn(keep(singles.clone(), single.clone(), single.run(), None));
}

/// An operation that a previous agent did not complete.
enum Unfinished {
    Removal {
        volumes: bool,
    },
    /// Automatic removal after exit (`--rm`).
    Leaving,
    Restart,
    Stop,
    /// The container stopped with the host, and its policy restarts it.
    Start,
}

fn unfinished(record: &ContainerRecord, is_up: bool) -> Option<Unfinished> {
    let config = record.config.clone().unwrap_or_default();
    let state = record.state.clone().unwrap_or_default();
    let policy = config.restart.unwrap_or_default().condition();
    match record.removal() {
        Removal::None => {}
        removal => return Some(Unfinished::Removal { volumes: removal == Removal::WithVolumes }),
    }
    if record.restarting {
        Some(Unfinished::Restart)
    } else if is_up {
        record.stopping.map(|_| Unfinished::Stop)
    } else if config.auto_remove && state.finished_at.is_some() {
        Some(Unfinished::Leaving)
    } else {
        let is_stopped = record.stopped_by_user && policy != ContainerRestart::Always;
        let is_wanted = !is_stopped && is_to_restart(record, &state, &Run::default());
        (is_wanted && state.started_at.is_some()).then_some(Unfinished::Start)
    }
}

impl Singles {
    /// Resumes supervision and interrupted operations after an agent restart.
    pub(crate) async fn resume(&self) {
        let returned = Instant::now() + RETURN;
        self.let_go();
        let all = self.all().into_iter();
        let mut taken_up: JoinSet<Arc<Single>> =
            all.map(|single| self.clone().take_up(single, returned)).collect();
        let mut known = Vec::new();
        let in_time = async {
            while let Some(single) = taken_up.join_next().await {
                known.extend(single);
            }
        };
        // The remaining containers are resumed in the background.
        let _ = tokio::time::timeout(SHIMS, in_time).await;
        self.go_on(known).await;
        if !taken_up.is_empty() {
            let this = self.clone();
            tokio::spawn(async move {
                while let Some(single) = taken_up.join_next().await {
                    this.go_on(single).await;
                }
            });
        }
    }

    /// Recovers a container's state and supervises it if it is up.
    async fn take_up(self, single: Arc<Single>, returned: Instant) -> Arc<Single> {
        {
            // Block other operations until the state is known.
            let _busy = single.busy.lock().await;
            self.find_run(&single).await;
            if !single.is_up() {
                return single.clone();
            }
            // No need to query the shim: if the container has exited, its ports are released right
            // away.
            if self.node().runtime.exists(&single.id) {
                let ports: Vec<_> =
                    single.record().ports.iter().filter_map(crate::engine::node::port).collect();
                let claimed = self.node().network.claim_ports(&single.id, &ports).await;
                if let Err(error) = claimed {
                    tracing::warn!(container.id = single.id, %error, "cannot reopen the container's published ports");
                }
            }
            if single.record().stopped_by_user {
                single.run().end(Ending::Stop);
            }
            tokio::spawn(keep(self.clone(), single.clone(), single.run(), Some(returned)));
        }
        single
    }

    /// Applies the network state, then finishes the containers' interrupted operations.
    async fn go_on(&self, known: impl IntoIterator<Item = Arc<Single>>) {
        self.apply_network().await;
        for single in known {
            if let Some(unfinished) = unfinished(&single.record(), single.is_up()) {
                tokio::spawn(finish(self.clone(), single, unfinished));
            }
        }
    }

    /// Unpauses containers left paused by an interrupted commit. Task containers are never paused
    /// for any other reason.
    fn let_go(&self) {
        let runtime = &self.node().runtime;
        let is_meant = |id: &String| {
            let single = self.all().into_iter().find(|single| single.id == *id);
            single.is_some_and(|single| single.state().status() == ContainerStatus::Paused)
        };
        for id in runtime.list().unwrap_or_default() {
            if runtime.is_paused(&id)
                && !is_meant(&id)
                && let Err(error) = runtime.pause(&id, false)
            {
                tracing::warn!(container.id = id, %error, "cannot unpause the container");
            }
        }
    }
}

async fn finish(singles: Singles, single: Arc<Single>, unfinished: Unfinished) {
    let asked = single.record().stopping.unwrap_or_default();
    let (grace, signal) = (asked.grace.as_ref().map(std_duration), asked.signal);
    let done = match unfinished {
        Unfinished::Removal { volumes } => {
            singles.remove(&single, true, volumes).await.map_err(|error| error.to_string())
        }
        Unfinished::Leaving => {
            tokio::time::sleep(RETURN).await;
            singles.remove(&single, false, true).await.map_err(|error| error.to_string())
        }
        Unfinished::Restart => {
            singles.restart(&single, grace, signal).await.map_err(|failure| failure.message)
        }
        Unfinished::Stop => {
            singles.stop(&single, grace, signal).await.map_err(|error| error.to_string())
        }
        Unfinished::Start => {
            singles.start(&single, None).await.map(drop).map_err(|failure| failure.message)
        }
    };
    if let Err(error) = done {
        tracing::warn!(container.id = single.id, error, "cannot finish an interrupted container operation");
    }
    singles.keep_for_good(&single).await;
}

/// Supervises a container. `returned` is the time by which clients have reattached after an agent
/// restart.
async fn keep(singles: Singles, single: Arc<Single>, run: Arc<Run>, returned: Option<Instant>) {
    let mut wait = FIRST_WAIT;
    loop {
        // A previous agent may already have recorded the exit.
        if !is_between_runs(&single) {
            let checks = watch_health(&singles, &single).map(AbortOnDropHandle::new);
            let exit = singles.node().runtime.wait(&single.id).await.ok().flatten();
            drop(checks);
            end(&singles, &single, &run, exit).await;
            if run_time(&single.state()) >= GOOD_RUN {
                wait = FIRST_WAIT;
            }
        }
        let mut runs = false;
        while is_between_runs(&single) && !runs {
            // As for any start, prevent concurrent changes to networks and limits.
            let turn = async {
                tokio::time::sleep(wait).await;
                single.settings.lock().await
            };
            let settings = tokio::select! {
                biased;
                () = run.unwanted() => None,
                settings = turn => Some(settings),
            };
            // The restart policy may have changed.
            if settings.is_none() || !is_to_restart(&single.record(), &single.state(), &run) {
                // A previous agent may have left a partial start.
                singles.release(&single).await;
                singles.change_state(&single, |state| state.set_status(ContainerStatus::Exited));
                break;
            }
            wait = (wait * 2).min(LAST_WAIT);
            singles.change_state(&single, |state| state.restart_count += 1);
            runs = singles.start_once(&single, None, Some(&run)).await.is_ok();
        }
        if !runs {
            break;
        }
    }
    let is_over = run.ending() != Ending::Replace;
    if is_over && single.record().removal() == Removal::None {
        singles.keep_for_good(&single).await;
    }
    if is_over && single.record().config.is_some_and(|config| config.auto_remove) {
        if let Some(returned) = returned {
            tokio::time::sleep_until(returned).await;
        }
        singles.remove_ended(&single).await;
    }
}

fn is_between_runs(single: &Single) -> bool {
    single.state().status() == ContainerStatus::Restarting
}

/// Records an exit and releases the run's resources. The record is saved first, because it is then
/// the only source of the exit status.
async fn end(singles: &Singles, single: &Single, run: &Run, exit: Option<ExitStatus>) {
    singles.change(single, |record| {
        let mut state = record.state.clone().unwrap_or_default();
        state.pid = 0;
        state.exit_code = exit.map_or(UNKNOWN_END, |exit| exit.code);
        state.oom_killed = exit.is_some_and(|exit| exit.oom_killed);
        state.error = match exit {
            None => {
                "exit status unknown: the host restarted or the container's shim was killed".to_owned()
            }
            Some(exit) if exit.oom_killed => "out of memory".to_owned(),
            Some(_) => String::new(),
        };
        let finished = exit.map(|exit| shoal_proto::api::time::timestamp(exit.finished_at));
        state.finished_at = finished.or_else(now);
        if state.health() != Health::None {
            // An exited container must not appear healthy.
            state.set_health(Health::Unhealthy);
        }
        state.set_status(match is_to_restart(record, &state, run) {
            true => ContainerStatus::Restarting,
            false => ContainerStatus::Exited,
        });
        record.ended = Some(state);
    });
    singles.release(single).await;
    singles.change_with_state(single, |record| record.state = record.ended.take());
}

fn run_time(state: &ContainerStateInfo) -> Duration {
    let time = |stamp: &Option<shoal_proto::Timestamp>| {
        stamp.as_ref().map_or(SystemTime::UNIX_EPOCH, system_time)
    };
    time(&state.finished_at).duration_since(time(&state.started_at)).unwrap_or_default()
}

/// Returns whether the restart policy restarts a container in this state.
pub(super) fn is_to_restart(
    record: &ContainerRecord,
    state: &ContainerStateInfo,
    run: &Run,
) -> bool {
    let policy = record.config.as_ref().and_then(|config| config.restart).unwrap_or_default();
    run.ending() == Ending::Policy
        && match policy.condition() {
            ContainerRestart::No => false,
            ContainerRestart::Always => true,
            ContainerRestart::UnlessStopped => !record.stopped_by_user,
            ContainerRestart::OnFailure => {
                let tries_left =
                    policy.max_retries == 0 || state.restart_count < policy.max_retries;
                state.exit_code != 0 && tries_left
            }
        }
}

/// Returns the container's effective health check.
fn check(record: &ContainerRecord) -> Option<Check> {
    let spec = record.config.clone().unwrap_or_default().spec.unwrap_or_default();
    let image = shoal_image::read_health_check(record.image_config.as_bytes());
    Check::of(&spec, image.as_ref())
}

fn watch_health(singles: &Singles, single: &Arc<Single>) -> Option<tokio::task::JoinHandle<()>> {
    let check = check(&single.record())?;
    let state = single.state();
    if state.health() == Health::None {
        singles.change_state(single, |state| state.set_health(Health::Starting));
    }
    let (singles, single) = (singles.clone(), single.clone());
    Some(tokio::spawn(async move {
        let (verdicts, mut inbox) = mpsc::channel(1);
        let runs = health::run(singles.node().clone(), single.id.clone(), check, verdicts);
        let listens = async {
            while let Some(verdict) = inbox.recv().await {
                singles.change_state(&single, |state| match verdict {
                    health::Verdict::Healthy => {
                        state.set_health(Health::Healthy);
                        state.health_output.clear();
                    }
                    health::Verdict::NotYet(output) => state.health_output = output,
                    health::Verdict::Unhealthy(output) => {
                        state.set_health(Health::Unhealthy);
                        state.health_output = output;
                    }
                });
            }
        };
        tokio::join!(runs, listens);
    }))
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ContainerConfig, ContainerRestartPolicy};

    use super::*;

    #[test]
    fn restart_policy_applies_after_reboot() {
        use ContainerRestart::{Always, No, OnFailure, UnlessStopped};
        let starts = |condition: ContainerRestart, exit_code, stopped_by_user| {
            let restart = ContainerRestartPolicy { condition: condition.into(), max_retries: 0 };
            let config = ContainerConfig { restart: Some(restart), ..ContainerConfig::default() };
            let state = ContainerStateInfo {
                exit_code,
                started_at: now(),
                finished_at: now(),
                ..ContainerStateInfo::default()
            };
            let record = ContainerRecord {
                config: Some(config),
                state: Some(state),
                stopped_by_user,
                ..ContainerRecord::default()
            };
            matches!(unfinished(&record, false), Some(Unfinished::Start))
        };
        assert!(starts(Always, 0, false) && starts(Always, 0, true));
        assert!(starts(UnlessStopped, 0, false) && !starts(UnlessStopped, 0, true));
        assert!(starts(OnFailure, 143, false) && !starts(OnFailure, 143, true));
        assert!(!starts(OnFailure, 0, false) && !starts(No, 143, false));
    }
}
