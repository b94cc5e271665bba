//! Supervises running standalone containers: runs health checks, records exits and applies the
//! restart policy.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::backoff::Backoff;
use shoal_proto::v1::{
    ContainerRecord, ContainerRestart, ContainerStateInfo, ContainerStatus, Health, ManualState,
    Removal,
};
use shoal_runtime::ExitStatus;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::exit::{ExitAction, Run};
use super::{StandaloneContainer, StandaloneContainers, now};
use crate::container::health::{self, Check};
use crate::container::{UNKNOWN_EXIT_CODE, oom};

/// Initial restart delay. Doubles on each restart up to [`MAX_RESTART_DELAY`], as in Docker.
const MIN_RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(60);
/// Run time after which the restart delay is reset.
const BACKOFF_RESET_TIME: Duration = Duration::from_secs(10);
/// How long startup waits for shims to report their state. After that, a hung shim blocks only
/// operations on its own container.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before auto-removing a container after an agent restart, so that attached clients can
/// reconnect for the remaining output.
const REATTACH_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Spawns a task that supervises a container until it exits without being restarted.
pub(super) fn spawn(standalone: &StandaloneContainers, container: &Arc<StandaloneContainer>) {
    shoal_spawn::task(supervise(standalone.clone(), container.clone(), container.run(), None));
}

/// An operation that a previous agent did not complete.
enum PendingOperation {
    Removal {
        volumes: bool,
    },
    /// Automatic removal after exit (`--rm`).
    AutoRemove,
    Restart,
    Stop,
    /// The container stopped with the host, and its policy restarts it.
    Start,
}

/// Returns the operation that `record` shows as interrupted, if any.
fn pending_operation(record: &ContainerRecord, is_up: bool) -> Option<PendingOperation> {
    let config = record.config.clone().unwrap_or_default();
    let state = record.state.clone().unwrap_or_default();
    let policy = config.restart.unwrap_or_default().condition();
    if super::temporary::is_temporary(record) {
        // Its client was connected to the previous agent.
        return Some(PendingOperation::Removal { volumes: true });
    }
    match record.removal() {
        Removal::None => {}
        removal => {
            return Some(PendingOperation::Removal { volumes: removal == Removal::WithVolumes });
        }
    }

    if record.restarting {
        Some(PendingOperation::Restart)
    } else if is_up {
        record.stopping.map(|_| PendingOperation::Stop)
    } else if config.auto_remove && state.finished_at.is_some() {
        Some(PendingOperation::AutoRemove)
    } else {
        // With the policy `always`, even a container that the user has stopped starts again.
        let is_stopped = record.stopped_by_user && policy != ContainerRestart::Always;
        let is_wanted = !is_stopped && should_restart(record, &state, &Run::default());
        (is_wanted && state.started_at.is_some()).then_some(PendingOperation::Start)
    }
}

impl StandaloneContainers {
    /// Resumes supervision and interrupted operations after an agent restart.
    pub fn resume(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let reattach_deadline = Instant::now() + REATTACH_GRACE_PERIOD;
            let all = self.all().into_iter();
            let mut adopted: JoinSet<Arc<StandaloneContainer>> =
                all.map(|container| self.clone().adopt(container, reattach_deadline)).collect();

            let mut recovered = Vec::new();
            let collect_recovered = async {
                while let Some(container) = adopted.join_next().await {
                    recovered.extend(container);
                }
            };
            // The remaining containers are resumed in the background.
            let _ = tokio::time::timeout(RECOVERY_TIMEOUT, collect_recovered).await;
            self.finish_pending(recovered).await;

            if !adopted.is_empty() {
                let this = self.clone();
                shoal_spawn::task(async move {
                    while let Some(container) = adopted.join_next().await {
                        this.finish_pending(container).await;
                    }
                });
            }
        })
    }

    /// Recovers a container's state and supervises it if it is up.
    async fn adopt(
        self,
        container: Arc<StandaloneContainer>,
        reattach_deadline: Instant,
    ) -> Arc<StandaloneContainer> {
        {
            // Block other operations until the state is known.
            let _busy = container.busy.lock().await;
            self.recover_run(&container).await;
            self.report_oom_kills(&container.record());
            if !container.is_up() {
                return container.clone();
            }

            // No need to query the shim: if the container has exited, its ports are released right
            // away.
            if self.node().runtime.exists(&container.id) {
                self.reclaim_ports(&container).await;
            }

            if container.record().stopped_by_user {
                container.run().set_exit_action(ExitAction::Stop);
            }
            shoal_spawn::task(supervise(
                self.clone(),
                container.clone(),
                container.run(),
                Some(reattach_deadline),
            ));
        }
        container
    }

    /// Claims the host ports of a running container again.
    async fn reclaim_ports(&self, container: &StandaloneContainer) {
        let ports: Vec<_> =
            container.record().ports.iter().filter_map(crate::node::host_port).collect();
        let holder = super::network::port_holder(container);
        let claimed = self.node().network.claim_ports(&container.id, &holder, &ports).await;
        if let Err(error) = claimed {
            tracing::warn!(
                container.id = container.id,
                %error,
                fix = "free the ports and restart the container",
                "cannot reopen the container's published ports"
            );
        }
    }

    /// Applies the network state, then finishes the containers' interrupted operations.
    async fn finish_pending(&self, containers: impl IntoIterator<Item = Arc<StandaloneContainer>>) {
        self.apply_network().await;
        for container in containers {
            if let Some(unfinished) = pending_operation(&container.record(), container.is_up()) {
                shoal_spawn::task(finish(self.clone(), container, unfinished));
            }
        }
    }

    /// Ends the holds of interrupted commits and backups, in the containers of tasks too. Call this
    /// before any request is served, because it would also end a new hold.
    pub fn recover_pauses(&self) {
        let node = self.node();
        let mut paused = self.all();
        paused.retain(|container| container.state().status() == ContainerStatus::Paused);

        for id in node.runtime.list().unwrap_or_default() {
            let task_state = node.statuses.status(&id).map(|status| status.manual_state());
            let is_paused_by_user = task_state == Some(ManualState::Paused)
                || paused.iter().any(|container| container.id == id);
            if let Err(error) = node.runtime.recover_pause(&id, is_paused_by_user) {
                tracing::warn!(container.id = id, %error, "cannot unpause the container");
            }
        }
    }
}

/// Completes an operation that a previous agent began, and logs a failure.
async fn finish(
    standalone: StandaloneContainers,
    container: Arc<StandaloneContainer>,
    unfinished: PendingOperation,
) {
    let request = container.record().stopping.unwrap_or_default();
    let grace = request.grace.as_ref().map(std_duration);
    let signal = request.signal;

    let done = match unfinished {
        PendingOperation::Removal { volumes } => {
            let force = true;
            standalone.remove(&container, force, volumes).await.map_err(|error| error.to_string())
        }
        PendingOperation::AutoRemove => {
            tokio::time::sleep(REATTACH_GRACE_PERIOD).await;
            let force = false;
            let with_volumes = true;
            standalone
                .remove(&container, force, with_volumes)
                .await
                .map_err(|error| error.to_string())
        }
        PendingOperation::Restart => {
            standalone.restart(&container, grace, signal).await.map_err(|failure| failure.message)
        }
        PendingOperation::Stop => {
            standalone.stop(&container, grace, signal).await.map_err(|error| error.to_string())
        }
        PendingOperation::Start => {
            standalone.start(&container, None).await.map(drop).map_err(|failure| failure.message)
        }
    };

    if let Err(error) = done {
        tracing::warn!(
            container.id = container.id,
            error,
            "cannot finish an interrupted container operation"
        );
    }
    standalone.persist(&container).await;
}

/// Supervises a container. `reattach_deadline` is the time by which clients have reattached after
/// an agent restart.
async fn supervise(
    standalone: StandaloneContainers,
    container: Arc<StandaloneContainer>,
    run: Arc<Run>,
    reattach_deadline: Option<Instant>,
) {
    let mut backoff = Backoff::new(MIN_RESTART_DELAY, MAX_RESTART_DELAY);
    loop {
        // A previous agent may already have recorded the exit.
        if !is_between_runs(&container) {
            let checks = watch_health(&standalone, &container).map(AbortOnDropHandle::new);
            let exit = tokio::select! {
                exit = standalone.node().runtime.wait(&container.id) => exit.ok().flatten(),
                never = standalone.watch_oom_kills(&container) => match never {},
            };
            drop(checks);
            record_exit(&standalone, &container, &run, exit).await;
            if run_time(&container.state()) >= BACKOFF_RESET_TIME {
                backoff.reset();
            }
        }

        if !restart_after_backoff(&standalone, &container, &run, &mut backoff).await {
            break;
        }
    }

    // After `restart`, the new run has its own supervisor, which does the rest.
    let is_over = run.exit_action() != ExitAction::Replace;
    if is_over && container.record().removal() == Removal::None {
        standalone.persist(&container).await;
    }
    if is_over && container.record().config.is_some_and(|config| config.auto_remove) {
        if let Some(reattach_deadline) = reattach_deadline {
            tokio::time::sleep_until(reattach_deadline).await;
        }
        standalone.auto_remove(&container).await;
    }
}

/// Tries to start a container that is between runs, with a longer delay each time. Returns
/// whether the container runs again.
async fn restart_after_backoff(
    standalone: &StandaloneContainers,
    container: &Arc<StandaloneContainer>,
    run: &Arc<Run>,
    backoff: &mut Backoff,
) -> bool {
    let mut is_running = false;
    while is_between_runs(container) && !is_running {
        let delay = backoff.next_delay();
        // As for any start, prevent concurrent changes to networks and limits.
        let ready = async {
            tokio::time::sleep(delay).await;
            container.settings.lock().await
        };
        let settings = tokio::select! {
            biased;
            () = run.stop_requested() => None,
            settings = ready => Some(settings),
        };

        let is_stop_requested = settings.is_none();
        // The restart policy may have changed.
        if is_stop_requested || !should_restart(&container.record(), &container.state(), run) {
            // A previous agent may have left a partial start.
            standalone.release(container).await;
            standalone.change_state(container, |state| state.set_status(ContainerStatus::Exited));
            standalone.release_kept_ports(container).await;
            break;
        }

        standalone.change_state(container, |state| state.restart_count += 1);
        is_running = standalone.start_once(container, None, Some(run)).await.is_ok();
    }
    is_running
}

fn is_between_runs(container: &StandaloneContainer) -> bool {
    container.state().status() == ContainerStatus::Restarting
}

/// Records an exit and releases the run's resources. The record is saved first, because it is then
/// the only source of the exit status.
async fn record_exit(
    standalone: &StandaloneContainers,
    container: &StandaloneContainer,
    run: &Run,
    exit: Option<ExitStatus>,
) {
    let known = container.state().oom_kills;
    let oom_kills = oom::at_exit(&standalone.node().runtime, &container.id, known, exit);
    standalone.change(container, |record| {
        let mut state = record.state.clone().unwrap_or_default();
        state.pid = 0;
        state.exit_code = exit.map_or(UNKNOWN_EXIT_CODE, |exit| exit.code);
        state.oom_killed = oom_kills.is_some();
        state.oom_kills = oom_kills;
        state.error = match exit {
            None => "exit status unknown: the host restarted or the container's shim was killed"
                .to_owned(),
            Some(_) if oom_kills.is_some_and(|kills| kills.caused_exit) => {
                "out of memory".to_owned()
            }
            Some(_) => String::new(),
        };

        let finished = exit.map(|exit| shoal_proto::api::time::timestamp(exit.finished_at));
        state.finished_at = finished.or_else(now);
        if state.health() != Health::None {
            // An exited container must not appear healthy.
            state.set_health(Health::Unhealthy);
        }

        state.set_status(match should_restart(record, &state, run) {
            true => ContainerStatus::Restarting,
            false => ContainerStatus::Exited,
        });
        record.exit_state = Some(state);
    });

    standalone.release(container).await;
    standalone.change_with_state(container, |record| record.state = record.exit_state.take());
}

fn run_time(state: &ContainerStateInfo) -> Duration {
    let time = |stamp: &Option<shoal_proto::Timestamp>| {
        stamp.as_ref().map_or(SystemTime::UNIX_EPOCH, system_time)
    };
    time(&state.finished_at).duration_since(time(&state.started_at)).unwrap_or_default()
}

/// Returns whether the restart policy restarts a container in this state.
pub(super) fn should_restart(
    record: &ContainerRecord,
    state: &ContainerStateInfo,
    run: &Run,
) -> bool {
    let policy = record.config.as_ref().and_then(|config| config.restart).unwrap_or_default();
    run.exit_action() == ExitAction::Policy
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
    let spec = record.config().spec();
    let image = shoal_image::read_health_check(record.image_config.as_bytes());
    Check::resolve(spec, image.as_ref())
}

fn watch_health(
    standalone: &StandaloneContainers,
    container: &Arc<StandaloneContainer>,
) -> Option<tokio::task::JoinHandle<()>> {
    let check = check(&container.record())?;
    let state = container.state();
    if state.health() == Health::None {
        standalone.change_state(container, |state| state.set_health(Health::Starting));
    }

    let span = container.span();
    let standalone = standalone.clone();
    let container = container.clone();

    let watch = async move {
        let (verdicts, mut inbox) = mpsc::channel(1);
        let run_checks =
            health::run(standalone.node().clone(), container.id.clone(), check, verdicts);
        let record_verdicts = async {
            while let Some(verdict) = inbox.recv().await {
                standalone.change_state(&container, |state| match verdict {
                    health::HealthUpdate::Healthy => {
                        if state.health() != Health::Healthy {
                            tracing::debug!("healthy");
                        }
                        state.set_health(Health::Healthy);
                        state.health_output.clear();
                    }
                    health::HealthUpdate::Starting(output) => state.health_output = output,
                    health::HealthUpdate::Unhealthy(output) => {
                        state.set_health(Health::Unhealthy);
                        state.health_output = output;
                    }
                });
            }
        };
        tokio::join!(run_checks, record_verdicts);
    };
    Some(shoal_spawn::task(watch.instrument(span)))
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
            matches!(pending_operation(&record, false), Some(PendingOperation::Start))
        };
        assert!(starts(Always, 0, false) && starts(Always, 0, true));
        assert!(starts(UnlessStopped, 0, false) && !starts(UnlessStopped, 0, true));
        assert!(starts(OnFailure, 143, false) && !starts(OnFailure, 143, true));
        assert!(!starts(OnFailure, 0, false) && !starts(No, 143, false));
    }
}
