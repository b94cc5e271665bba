//! Stops the dependents with `restart: true` before an update takes their dependency down, as Compose
//! does. A dependency that stays available, with several replicas or start-first, stops nobody.
//!
//! A dependent stops only once its own new task is prepared, so a version that cannot be pulled does
//! not take it down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::v1::{Dependency, TaskState, UpdateState};

use super::{dependency, stop, updater};
use crate::clock_random::Context;
use crate::store::{Changes, Service, ServiceMode, Store, Task};

/// Interval between checks of the other services, whose events may not queue this service.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The effect of the order on one service in this pass.
#[derive(Default)]
pub(super) struct StopOrder {
    /// Whether its old tasks must keep running, because those of a dependent have yet to stop.
    pub(super) awaits_dependents: bool,
    /// The waiting message for a dependency that is being replaced. It also holds restarts.
    pub(super) hold: Option<String>,
    pub(super) check_at: Option<SystemTime>,
}

/// Stops the service's old tasks if it is their turn, and then returns `None`.
pub(super) fn reconcile(
    store: &Store,
    service: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Option<StopOrder> {
    if !is_updating(service) {
        return Some(StopOrder::default());
    }

    let awaits_dependents = goes_down(store, service) && has_running_dependent(store, service);
    let mut order = StopOrder { awaits_dependents, ..StopOrder::default() };
    let mut has_updating_dependency = false;
    for (dependency, other) in updating_dependencies(store, service) {
        has_updating_dependency = true;
        let must_stop = is_prepared(store, service) && goes_down(store, other);
        if must_stop && !awaits_dependents && is_up(store, service) {
            for task in old_tasks(store, service) {
                let reason = || format!("stopped before its dependency {}", other.spec.name);
                stop(task, TaskState::Shutdown, reason, context, changes);
            }
            return None;
        }

        let is_down = !is_up(store, other) && !dependency::is_met(store, dependency);
        if must_stop || is_down {
            order.hold = Some(dependency::waiting_reason(dependency));
        }
    }

    order.check_at =
        (awaits_dependents || has_updating_dependency).then(|| context.now + CHECK_INTERVAL);
    Some(order)
}

fn is_updating(service: &Service) -> bool {
    matches!(service.update.state(), UpdateState::Updating | UpdateState::RollingBack)
        && !service.is_stopped()
        && !service.removing
}

/// Returns the dependencies with `restart: true` that are being updated.
fn updating_dependencies<'a>(
    store: &'a Store,
    service: &'a Service,
) -> impl Iterator<Item = (&'a Dependency, &'a Service)> {
    let restarting = service.spec.depends_on.iter().filter(|dependency| dependency.restart);
    restarting
        .filter_map(|dependency| Some((dependency, &**store.service_by_name(&dependency.service)?)))
        .filter(|(_, other)| is_updating(other))
}

/// Returns the reachable tasks of earlier specs that have started and not ended.
fn old_tasks<'a>(store: &'a Store, service: &'a Service) -> impl Iterator<Item = &'a Arc<Task>> {
    store.service_tasks(service.id).filter(|task| {
        task.spec_version != service.spec_version
            && matches!(task.state(), TaskState::Starting | TaskState::Running)
            && !store.is_lost(task)
    })
}

/// Returns whether an old task runs and has not been told to stop.
fn is_up(store: &Store, service: &Service) -> bool {
    old_tasks(store, service).any(|task| task.is_live())
}

/// Returns the states of the new tasks that are held back.
fn held_states(store: &Store, service: &Service) -> impl Iterator<Item = TaskState> {
    let held = store.service_tasks(service.id).filter(|task| {
        task.spec_version == service.spec_version
            && task.desired == TaskState::Ready
            && !store.is_lost(task)
    });
    held.map(|task| task.state())
}

fn is_prepared(store: &Store, service: &Service) -> bool {
    held_states(store, service).any(|state| state == TaskState::Ready)
}

/// Returns whether the update of `service` is about to stop all of its tasks: to replace its only
/// one, or because a dependency goes down in turn.
fn goes_down(store: &Store, service: &Service) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![service];
    while let Some(service) = pending.pop() {
        if !seen.insert(service.id) || !is_prepared(store, service) || !is_up(store, service) {
            continue;
        }
        let has_gap =
            service.mode() == ServiceMode::Replicated(1) && !updater::may_overlap(service);
        if has_gap && dependency::unmet(store, service).is_none() {
            return true;
        }
        pending.extend(updating_dependencies(store, service).map(|(_, other)| other));
    }
    false
}

/// Returns whether a dependent in the stack has old tasks that will stop first. A dependent whose new
/// task has no node or has failed is not awaited.
fn has_running_dependent(store: &Store, service: &Service) -> bool {
    let mut others = service.stack.into_iter().flat_map(|stack| store.stack_services(stack));
    others.any(|other| {
        let is_preparing = |state| (TaskState::Assigned..=TaskState::Ready).contains(&state);
        is_updating(other)
            && updating_dependencies(store, other).any(|(_, needed)| needed.id == service.id)
            && held_states(store, other).any(is_preparing)
            && old_tasks(store, other).next().is_some()
    })
}
