//! Follows a stack's deploy or rollback to its result, and undoes a failed deploy on request.
//!
//! The rollout is recorded on the stack in the same commit as the change, and each later step is one
//! commit that also advances the record. A new leader therefore neither repeats nor skips a step.
//! The orchestrator orders and replaces the tasks; this module only judges the outcome.

mod supervisor;
#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime};

use shoal_proto::StackId;
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{
    RolloutService, RolloutState, RolloutStatus, StackRollout, StackRolloutState,
};

pub use supervisor::Supervisor;

use crate::alert::deploy_notice;
use crate::clock_random::Context;
use crate::deploy::DeploySummary;
use crate::orchestrator::rollout::{RolloutTarget, Tracker};
use crate::stack::history::applied;
use crate::store::{Changes, Conflict, Stack, Store};

const DEFAULT_MONITOR: Duration = Duration::from_secs(1);

/// Records the start of the rollout of the deploy or rollback in `changes`. `requested` has the
/// user, the options, and the previous and restored revisions.
///
/// # Errors
/// Fails if `changes` cannot be applied to `store`.
pub fn begin(
    store: &Store,
    summary: &DeploySummary,
    requested: StackRollout,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), Conflict> {
    let next = applied(store, changes)?;
    let Some(stack) = changes.stack_mut() else { return Ok(()) };

    let mut rollout = StackRollout {
        number: stack.rollout.as_ref().map_or(0, |last| last.number) + 1,
        state: StackRolloutState::InProgress.into(),
        revision: stack.revision,
        changed: requested.previous_revision != 0
            || !summary.created.is_empty()
            || !summary.converted_volumes.is_empty()
            || !summary.updated.is_empty(),
        services: awaited_services(&next, stack, summary),
        started_at: Some(context.stamp()),
        ..requested
    };

    // The image of an interrupted update is untested, so a rollback must not return to it.
    if let Some(update) = stack.rollout.as_ref().filter(|last| !last.images.is_empty())
        && update.state() == StackRolloutState::InProgress
        && rollout.previous_revision == update.revision
    {
        rollout.previous_revision = update.previous_revision;
    }

    // A repeated request, as after a failover, joins the rollout and does not cancel its rollback.
    if let Some(last) = stack.rollout.take()
        && last.state() == StackRolloutState::InProgress
        && (!rollout.changed || rollout.revision == last.revision)
    {
        rollout = joined(last, rollout);
    }

    rollout.converted_volumes.clone_from(&summary.converted_volumes);
    stack.rollout = Some(rollout);
    Ok(())
}

/// Returns the rollout in which `repeated` continues `last`.
fn joined(last: StackRollout, repeated: StackRollout) -> StackRollout {
    if last.options.is_some_and(|options| options.rollback_on_failure) {
        return StackRollout { revision: repeated.revision, services: repeated.services, ..last };
    }

    StackRollout {
        number: last.number,
        previous_revision: last.previous_revision,
        changed: repeated.changed || last.changed,
        ..repeated
    }
}

/// Returns the services that must converge after the deploy of `summary`, which `store` includes.
#[must_use]
pub fn awaited_services(
    store: &Store,
    stack: &Stack,
    summary: &DeploySummary,
) -> Vec<RolloutService> {
    let active = store.stack_services(stack.id).filter(|service| {
        let name = &service.spec.name;
        let is_inactive = stack.spec.inactive.contains(name) && !summary.updated.contains(name);
        !service.removing
            && !service.is_stopped()
            && !summary.orphaned.contains(name)
            && !is_inactive
    });
    let services = active.map(|service| RolloutService {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        spec_version: service.spec_version,
        job_iteration: service.job.iteration,
    });
    services.collect()
}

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
        status.reasons.clone_from(&rollout.reasons);
    }
    status.rollout = Some(StackRollout { services: Vec::new(), ..rollout.clone() });
    Some(status)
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
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let rollout = StackRollout { ended_at: Some(context.stamp()), access: None, ..rollout };
    deploy_notice::publish(store, &stack.spec.name, &rollout, context, changes);
    crate::operation::git_source::machine::record_rollout(store, stack, &rollout, context, changes);
    changes.update(context, Stack { rollout: Some(rollout), ..stack.clone() });
}
