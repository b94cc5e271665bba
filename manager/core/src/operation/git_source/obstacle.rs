//! The states of a stack during which a sync waits.

use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{DependencyCondition, RunState, StackRollout};

use crate::orchestrator::{counts, manual_stop};
use crate::store::{Service, Store};

/// Time after a start in which its client sees the services converge.
const SETTLE_PERIOD: Duration = Duration::from_secs(5);
/// Longest time for which a start delays a sync, which may bring the fix for a failing start.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The reason why a sync must not deploy now.
pub(super) enum Obstacle {
    /// The stack is in a state that may last.
    Hold(&'static str),
    /// Another operation on the stack is about to end.
    Busy,
}

pub(super) fn obstacle(store: &Store, name: &str) -> Option<Obstacle> {
    if store.latest_restore(name).is_some_and(|restore| restore.plan.is_some()) {
        return Some(Obstacle::Hold("the stack is being restored"));
    }

    let stack = store.stack_by_name(name)?;
    let services = || store.stack_services(stack.id).filter(|service| !service.removing);
    // Replacing such a rollout would cancel its automatic rollback.
    let is_guarded = stack.rollout.as_ref().is_some_and(StackRollout::is_guarded);
    if stack.removing
        || is_guarded
        || services().any(|service| service.run.state() == RunState::Restarting)
    {
        return Some(Obstacle::Busy);
    }
    if stack.cutover.is_some() {
        return Some(Obstacle::Hold("the stack is being migrated"));
    }

    let is_stopped = |service: &Service| manual_stop::is_stopped_by_operator(store, service);
    let is_stack_stopped = services().any(|service| is_stopped(service))
        && services().all(|service| is_stopped(service) || counts(store, service).desired == 0);
    if is_stack_stopped {
        return Some(Obstacle::Hold("the stack is stopped"));
    }

    // New tasks would wait for the dependency until the rollout times out.
    let needed = services()
        .filter(|service| !is_stopped(service))
        .flat_map(|service| &service.spec.depends_on);
    let needed = needed.filter(|dependency| {
        dependency.required && dependency.condition() != DependencyCondition::Completed
    });
    let is_blocked = needed
        .filter_map(|dependency| store.service_by_name(&dependency.service))
        .any(|service| is_stopped(service));
    is_blocked.then_some(Obstacle::Hold("a service that others depend on is stopped"))
}

/// Returns whether a user has just started the stack. A sync would make that command fail.
pub(super) fn is_starting(store: &Store, name: &str, now: SystemTime) -> bool {
    let is_within = |time: Option<Timestamp>, period: Duration| {
        time.is_some_and(|time| abs_diff(now, system_time(&time)) < period)
    };
    let services =
        store.stack_by_name(name).into_iter().flat_map(|stack| store.stack_services(stack.id));
    let mut started = services.filter(|service| {
        !service.is_stopped() && is_within(service.run.changed_at, START_TIMEOUT)
    });

    started.any(|service| {
        let mut tasks = store.service_tasks(service.id).filter(|task| task.is_live());
        is_within(service.run.changed_at, SETTLE_PERIOD)
            || tasks.any(|task| !task.is_healthy() || is_within(task.status.since, SETTLE_PERIOD))
    })
}
