//! Streams rollout progress to clients.

use std::pin::Pin;
use std::time::{Duration, SystemTime};

use shoal_core::operation::stack_rollout;
use shoal_core::orchestrator::rollout::{RolloutTarget, Tracker};
use shoal_core::store::{Key, Store};
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{AwaitedService, RolloutState, RolloutStatus, WatchRolloutRequest};
use shoal_proto::{ServiceId, StackId};
use tokio::sync::broadcast::Receiver;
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

/// Follows the requested services, or the leader's record of a stack's rollout.
struct Watcher {
    services: Tracker,
    /// The stack and the number of its rollout.
    recorded: Option<(StackId, u64)>,
    started: Instant,
}

impl Watcher {
    /// Returns the status, and the time after which it must be evaluated again.
    fn poll(&mut self, store: &Store) -> (RolloutStatus, Duration) {
        let now = SystemTime::now();
        let uptime = self.started.elapsed();
        let recorded =
            self.recorded.and_then(|(id, number)| stack_rollout::status(store, id, number, now));
        if let Some(status) = recorded {
            return (status, POLL_INTERVAL);
        }

        let mut status = self.services.poll(store, now, uptime);
        if let Some((id, number)) = self.recorded
            && status.state() == RolloutState::Failed
        {
            status.reasons.extend(stack_rollout::replacement(store, id, number));
        }
        let left = self.services.ends_at().map_or(POLL_INTERVAL, |at| at.saturating_sub(uptime));
        (status, left.min(POLL_INTERVAL))
    }

    /// Waits until the status may have changed, for at most `limit`.
    async fn wait(
        &self,
        mut commits: Receiver<Box<Commit>>,
        limit: Duration,
    ) -> Result<(), Status> {
        let stack = self.recorded.map(|(id, _)| Key::Stack(id));
        let mut deadline = Instant::now() + limit;
        while let Ok(received) = tokio::time::timeout_at(deadline, commits.recv()).await {
            match received {
                Ok(commit) if commit.touches(|object| Some(object.key()) == stack) => break,
                Ok(commit) if !commit.touches(|object| self.services.concerns(object)) => {}
                // Missed commits are harmless, because everything is reevaluated.
                Ok(_) | Err(RecvError::Lagged(_)) => {
                    deadline = deadline.min(Instant::now() + DEBOUNCE_INTERVAL);
                }
                Err(RecvError::Closed) => return Err(super::error::shutting_down()),
            }
        }
        Ok(())
    }
}

type Statuses = Pin<Box<dyn Stream<Item = Result<RolloutStatus, Status>> + Send>>;

/// Streams each change in rollout status, ending with the final outcome.
pub(super) fn stream(raft: Raft, request: WatchRolloutRequest) -> Result<Statuses, Status> {
    let monitor = request.monitor.as_ref().map(std_duration).unwrap_or_default();
    let awaited = request.services.into_iter().map(awaited).collect::<Result<_, _>>()?;
    let stack = (!request.stack_id.is_empty()).then(|| request.stack_id.parse::<StackId>());
    let stack = stack.transpose().map_err(|error| Status::invalid_argument(error.to_string()))?;
    let mut watcher = Watcher {
        services: Tracker::new(awaited, monitor),
        recorded: stack.map(|id| (id, request.rollout_number)),
        started: Instant::now(),
    };
    Ok(Box::pin(async_stream::try_stream! {
        let mut last_sent = None;
        loop {
            let (store, commits) = raft.commits();
            let (mut status, limit) = watcher.poll(&store);
            drop(store);
            let is_over = status.state() != RolloutState::InProgress;
            // Without a leader, the local state may be stale.
            if !is_over && raft.status().leader == 0 {
                status.reasons = vec![linearizable_read::no_leader(&raft).message().to_owned()];
                status.held = false;
            }
            if last_sent.as_ref() != Some(&status) {
                last_sent = Some(status.clone());
                yield status;
            }
            if is_over {
                return;
            }
            watcher.wait(commits, limit).await?;
        }
    }))
}
