//! Records the start of a stack's rollout. [`crate::operation::stack_rollout`] follows it.

mod prior_failures;

use shoal_proto::v1::{Author, RolloutService, StackRollout, StackRolloutState};

use super::history::applied;
use crate::clock_random::Context;
use crate::deploy::DeploySummary;
use crate::store::{Changes, Conflict, Stack, Store};
use prior_failures::Comparison;

/// Records the start of the rollout of the deploy or rollback in `changes`. `requested` has the
/// user, the options, and the previous and restored revisions.
///
/// # Errors
/// Fails if `changes` cannot be applied to `store`.
pub(crate) fn begin(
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

    let comparison = Comparison { before: store, after: &next, summary, now: context.now };
    rollout.already_failing = comparison.already_failing(stack, &rollout);

    // The image of an interrupted update is untested, so a rollback must not return to it.
    if let Some(update) = stack.rollout.as_ref().filter(|last| !last.images.is_empty())
        && update.state() == StackRolloutState::InProgress
        && rollout.previous_revision == update.revision
    {
        rollout.previous_revision = update.previous_revision;
    }

    // A sync starts only beside a rollout that is failing, whose revision is no way back either.
    if let Some(failing) = stack.rollout.as_ref().filter(|_| rollout.is_git_sync())
        && failing.state() == StackRolloutState::InProgress
        && failing.previous_revision != 0
        && rollout.previous_revision == failing.revision
    {
        rollout.previous_revision = failing.previous_revision;
    }

    // A repeated request, as after a failover, joins the rollout and does not cancel its rollback.
    if let Some(last) = stack.rollout.take()
        && last.state() == StackRolloutState::InProgress
        && (!rollout.changed || rollout.revision == last.revision)
    {
        rollout = joined(last, rollout);
    }

    rollout.services.retain(|service| !rollout.already_failing.contains(&service.name));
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
        already_failing: last.already_failing,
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

/// Records the start of the rollout that follows a restore. It does not join an earlier deploy,
/// whose automatic rollback would not match the restored data.
pub(crate) fn begin_after_restore(
    store: &Store,
    summary: &DeploySummary,
    author: Option<&Author>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), Conflict> {
    if let Some(last) = changes.stack_mut().and_then(|stack| stack.rollout.as_mut()) {
        last.set_state(StackRolloutState::Failed);
    }
    let requested = StackRollout { author: author.cloned(), ..StackRollout::default() };
    begin(store, summary, requested, context, changes)?;

    // Other data is a change to every service.
    let next = applied(store, changes)?;
    let Some(stack) = changes.stack_mut() else { return Ok(()) };
    let services = awaited_services(&next, stack, summary);
    if let Some(rollout) = &mut stack.rollout {
        rollout.services = services;
        rollout.already_failing.clear();
    }
    Ok(())
}

/// Records the start of an image update. It awaits the services that it changes, and those that
/// work and must keep working.
pub(super) fn begin_image_update(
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
        changed: true,
        services: awaited_services(&next, stack, summary),
        started_at: Some(context.stamp()),
        ..requested
    };

    let comparison = Comparison { before: store, after: &next, summary, now: context.now };
    rollout.already_failing = comparison.already_failing(stack, &rollout);
    rollout.services.retain(|service| {
        summary.updated.contains(&service.name) || comparison.was_working(&service.name)
    });
    stack.rollout = Some(rollout);
    Ok(())
}

/// Turns the `failed` rollout into that of its automatic rollback.
pub(super) fn begin_undo(
    store: &Store,
    summary: &DeploySummary,
    failed: &StackRollout,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), Conflict> {
    let next = applied(store, changes)?;
    let Some(stack) = changes.stack_mut() else { return Ok(()) };

    let is_image_update = !failed.images.is_empty();
    // The rollback must repair what the rollout has broken, so it keeps the rollout's exceptions.
    let mut services = awaited_services(&next, stack, summary);
    services.retain(|service| {
        if is_image_update {
            failed.services.iter().any(|awaited| awaited.id == service.id)
        } else {
            !failed.already_failing.contains(&service.name)
        }
    });
    stack.rollout = Some(StackRollout {
        state: StackRolloutState::RollingBack.into(),
        services,
        converted_volumes: Vec::new(),
        started_at: Some(context.stamp()),
        ..failed.clone()
    });
    Ok(())
}
