//! Streams rollout progress to clients.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use shoal_core::orchestrator::rollout::{
    self, PORT_CONFLICT_TIMEOUT, PORT_REPORT_DELAY, RolloutOutcome, RolloutTarget,
};
use shoal_core::store::{Object, Store};
use shoal_proto::ServiceId;
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{
    AwaitedService, RolloutState, RolloutStatus, ServiceProgress, WatchRolloutRequest,
};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::Status;

use crate::linearizable_read;
use crate::raft::{Commit, Raft};

/// Debounce interval for store changes.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(50);
/// Fallback polling interval, because a manager without a leader receives no commits.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum monitor period.
const MAX_MONITOR: Duration = Duration::from_secs(86_400);

fn awaited(service: AwaitedService) -> Result<RolloutTarget, Status> {
    let id: ServiceId = service
        .id
        .parse()
        .map_err(|error| Status::invalid_argument(format!("service {}: {error}", service.name)))?;
    Ok(RolloutTarget {
        service: id,
        name: service.name,
        spec_version: service.spec_version,
        job_iteration: service.job_iteration,
        since: service.since.as_ref().map_or_else(SystemTime::now, system_time),
        is_paused: service.paused,
        is_stopped: service.stopped,
    })
}

/// Evaluates the combined rollout status of all services, and whether it waits only for ports.
fn evaluate(store: &Store, awaited: &[RolloutTarget]) -> (RolloutStatus, bool) {
    let now = SystemTime::now();
    let mut status = RolloutStatus::default();
    let (mut failures, mut missing, mut all_converged) = (Vec::new(), Vec::new(), true);
    let mut others_converged = true;
    for service in awaited {
        let (outcome, progress) = rollout::evaluate(store, service, now);
        status.services.extend(progress.map(|progress| ServiceProgress {
            name: service.name.clone(),
            up: progress.up as u64,
            desired: progress.desired as u64,
            state: progress.state.into(),
            activity: progress.activity,
            warnings: rollout::warnings(store, service),
        }));
        let conflicts = rollout::port_conflicts(store, service);
        let is_converged = outcome == RolloutOutcome::Converged;
        all_converged &= is_converged && conflicts.is_empty();
        others_converged &= match conflicts.is_empty() {
            true => is_converged,
            // The failure is reported once the rollback finishes.
            false => !rollout::awaits_port_rollback(store, service),
        };
        match outcome {
            RolloutOutcome::Failed(reasons) => failures.extend(reasons),
            RolloutOutcome::InProgress(reasons) if conflicts.is_empty() => missing.extend(reasons),
            RolloutOutcome::InProgress(_) | RolloutOutcome::Converged => missing.extend(conflicts),
        }
    }
    let (state, reasons) = match (failures.is_empty(), all_converged) {
        (false, _) => (RolloutState::Failed, failures),
        (true, true) => (RolloutState::Done, Vec::new()),
        (true, false) => (RolloutState::InProgress, missing),
    };
    status.set_state(state);
    status.reasons = reasons;
    (status, state == RolloutState::InProgress && others_converged)
}

/// Returns how long all current tasks have been running. Returns the maximum if nothing is running,
/// since nothing can then exit.
fn running_for(store: &Store, awaited: &[RolloutTarget]) -> Duration {
    let since = awaited.iter().filter_map(|service| rollout::up_since(store, service)).max();
    since.map_or(MAX_MONITOR, |since| since.elapsed().unwrap_or_default())
}

type Statuses = Pin<Box<dyn Stream<Item = Result<RolloutStatus, Status>> + Send>>;

/// Streams each change in rollout status, ending with the final outcome.
pub(super) fn stream(raft: Raft, request: WatchRolloutRequest) -> Result<Statuses, Status> {
    let monitor = request.monitor.as_ref().map(std_duration).unwrap_or_default().min(MAX_MONITOR);
    let awaited: Vec<RolloutTarget> =
        request.services.into_iter().map(awaited).collect::<Result<_, _>>()?;
    let ids: BTreeSet<ServiceId> = awaited.iter().map(|service| service.service).collect();
    let concerns = move |commit: &Commit| {
        commit.touches(|object| match object {
            Object::Service(service) => ids.contains(&service.id),
            Object::Task(task) => ids.contains(&task.service),
            // A node going down causes rescheduling.
            Object::Node(_) => true,
            _ => false,
        })
    };
    let is_new = |one| rollout::has_new_ingress_port(&raft.store(), one, SystemTime::now());
    let delay = if awaited.iter().any(is_new) { PORT_REPORT_DELAY } else { Duration::ZERO };
    let reported_at = Instant::now() + delay;
    Ok(Box::pin(async_stream::try_stream! {
        let mut last_sent = None;
        let mut conflict_since: Option<Instant> = None;
        let mut done_since: Option<Instant> = None;
        loop {
            let (store, mut commits) = raft.commits();
            let (mut status, waits_for_ports) = evaluate(&store, &awaited);
            let uptime = running_for(&store, &awaited);
            conflict_since = waits_for_ports.then(|| conflict_since.unwrap_or_else(Instant::now));
            if conflict_since.is_some_and(|since| since.elapsed() >= PORT_CONFLICT_TIMEOUT) {
                status.set_state(RolloutState::Failed);
                let hint = |one| rollout::port_rollback_hint(&store, one);
                status.reasons.extend(awaited.iter().filter_map(hint));
            }
            drop(store);
            if status.state() == RolloutState::Done {
                // Time that the tasks have already been running counts toward the monitor period.
                let begun = || {
                    let now = Instant::now();
                    now.checked_sub(uptime.min(monitor)).unwrap_or(now)
                };
                let since = *done_since.get_or_insert_with(begun);
                if since.elapsed() < monitor || Instant::now() < reported_at {
                    status.set_state(RolloutState::InProgress);
                }
            } else {
                done_since = None;
            }
            let is_over = status.state() != RolloutState::InProgress;
            // Without a leader, the local state may be stale.
            if !is_over && raft.status().leader == 0 {
                status.reasons = vec![linearizable_read::no_leader(&raft).message().to_owned()];
            }
            if last_sent.as_ref() != Some(&status) {
                last_sent = Some(status.clone());
                yield status;
            }
            if is_over {
                return;
            }
            let stable = done_since.map(|since| reported_at.max(since + monitor));
            let changed = async {
                loop {
                    match commits.recv().await {
                        Ok(commit) if !concerns(&commit) => {}
                        // Missed commits are harmless, because everything is reevaluated.
                        Ok(_) | Err(RecvError::Lagged(_)) => return true,
                        Err(RecvError::Closed) => return false,
                    }
                }
            };
            let pause = tokio::select! {
                goes_on = changed => goes_on.then_some(DEBOUNCE_INTERVAL),
                () = tokio::time::sleep(POLL_INTERVAL) => Some(Duration::ZERO),
                () = tokio::time::sleep_until(stable.unwrap_or_else(Instant::now)), if stable.is_some() => {
                    Some(Duration::ZERO)
                }
            };
            match pause {
                Some(pause) => tokio::time::sleep(pause).await,
                None => Err(Status::unavailable("this manager is shutting down; try again"))?,
            }
        }
    }))
}
