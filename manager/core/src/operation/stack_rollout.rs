//! Follows a stack's deploy or rollback to its result, and undoes a failed deploy on request.
//!
//! The rollout is recorded on the stack in the same commit as the change, and each later step is one
//! commit that also advances the record. A new leader therefore neither repeats nor skips a step.
//! The orchestrator orders and replaces the tasks; this module only judges the outcome.

mod cancellation;
mod supervisor;
#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime};

use shoal_proto::StackId;
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{RolloutState, RolloutStatus, StackRollout, StackRolloutState};

pub(crate) use cancellation::{cancel, cancel_migration, end_replaced, pause_update};
pub use supervisor::Supervisor;

use crate::alert::deploy_notice;
use crate::clock_random::Context;
use crate::orchestrator::rollout::{RolloutTarget, Tracker};
use crate::store::{Changes, Stack, Store};

const DEFAULT_MONITOR: Duration = Duration::from_secs(1);

/// Returns the progress of a stack's rollout with the leader's verdict, or `None` if rollout `number`
/// is no longer the latest.
#[must_use]
pub fn status(
    store: &Store,
    stack: StackId,
    number: u64,
    now: SystemTime,
) -> Option<RolloutStatus> {
    let rollout =
        store.stack(stack)?.rollout.as_ref().filter(|rollout| rollout.number == number)?;
    let mut status = tracker(rollout).poll(store, now, Duration::ZERO);
    status.set_state(match rollout.state() {
        _ if rollout.is_active() => RolloutState::InProgress,
        StackRolloutState::Succeeded => RolloutState::Done,
        _ => RolloutState::Failed,
    });
    if !rollout.is_active() {
        status.held = false;
        status.approval = None;
        status.reasons.clone_from(&rollout.reasons);
        status.remedies.clone_from(&rollout.remedies);
    }
    status.rollout = Some(StackRollout { services: Vec::new(), ..rollout.clone() });
    Some(status)
}

/// Names the request whose rollout has taken the place of the stack's rollout `number`.
#[must_use]
pub fn replacement(store: &Store, stack: StackId, number: u64) -> Option<String> {
    let stack = store.stack(stack)?;
    let later = stack.rollout.as_ref().filter(|rollout| rollout.number > number)?;
    let request = if later.restored_revision == 0 { "deploy" } else { "rollback" };
    let author = later.author.as_ref().map(|author| format!(" by {}", author.user));
    let (name, author) = (&stack.spec.name, author.unwrap_or_default());
    Some(format!("replaced by the {request} of stack {name}{author}"))
}

fn targets(rollout: &StackRollout) -> impl Iterator<Item = RolloutTarget> {
    rollout.services.iter().filter_map(|service| {
        Some(RolloutTarget {
            service: service.id.parse().ok()?,
            name: service.name.clone(),
            spec_version: service.spec_version,
            job_iteration: service.job_iteration,
            since: system_time(&rollout.started_at?),
            // An update that was paused earlier fails the deploy too: the service does not match it.
            is_paused: false,
            is_stopped: false,
        })
    })
}

fn tracker(rollout: &StackRollout) -> Tracker {
    let monitor = rollout.options.and_then(|options| options.monitor);
    Tracker::new(targets(rollout).collect(), monitor.as_ref().map_or(DEFAULT_MONITOR, std_duration))
        .with_conversions(rollout.converted_volumes.clone())
}

/// Records the result of a rollout, whose final state is already set.
fn finish(
    store: &Store,
    stack: &Stack,
    rollout: StackRollout,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let rollout = StackRollout { ended_at: Some(context.stamp()), access: None, ..rollout };
    deploy_notice::publish(store, &stack.spec.name, &rollout, context, changes);
    crate::git_source::machine::record_rollout(store, stack, &rollout, context, changes);

    changes.update(context, Stack { rollout: Some(rollout), ..stack.clone() });
}
