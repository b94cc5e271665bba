//! Recognizes the time in which Shoal itself keeps a task from starting, which counts against no
//! deadline.
//!
//! Only a wait that will end is excused. A task that waits for a failed dependency, or for a task that
//! does not stop, uses its own time, so that its update still fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, std_duration, system_time};
use shoal_proto::v1::{Dependency, DependencyCondition, TaskSpec, TaskState, UpdateState};

use super::{dependency, writer_handover};
use crate::rules::colocation;
use crate::store::{Service, Store, Task};

/// Time that a stop may take beyond the configured periods. It also covers their defaults.
const STOP_MARGIN: Duration = Duration::from_secs(60);

/// The reason why a task is held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// Another task must stop, or an operation must release a volume.
    Handover,
    /// A dependency is starting, or runs to its completion.
    Dependency,
    /// The task is prepared, and the update has yet to let it take over.
    Turn,
}

/// The reasons for which the tasks of one service are held back at present.
pub(super) struct HeldBack<'a> {
    store: &'a Store,
    service: &'a Service,
    now: SystemTime,
    has_unmet_dependency: bool,
}

impl<'a> HeldBack<'a> {
    pub(super) fn new(store: &'a Store, service: &'a Service, now: SystemTime) -> Self {
        let has_unmet_dependency = unmet(store, service).next().is_some();
        Self { store, service, now, has_unmet_dependency }
    }

    /// Returns what the live `task` is held back for, or `None` if it uses its own time. `slot` has
    /// the tasks of its slot.
    pub(super) fn wait_of(&self, task: &Task, slot: &[&Arc<Task>]) -> Option<Wait> {
        if self.awaits_volume(task) {
            return Some(Wait::Handover);
        }
        if task.state() > TaskState::Ready {
            return None;
        }

        let writer = task.status.awaited_writer.parse().ok().and_then(|id| self.store.task(id));
        let mut others: Vec<&Arc<Task>> = slot.iter().copied().chain(writer).collect();
        let shared = writer_handover::retiring_writers(self.store, self.service);
        others.extend(shared.into_iter().map(|(_, writer)| writer));
        others.retain(|other| other.id != task.id && !other.state().is_terminal());
        if others.iter().any(|other| self.is_stopping(other)) {
            return Some(Wait::Handover);
        }

        let is_unreleased = task.desired == TaskState::Ready;
        if is_unreleased && self.has_unmet_dependency {
            return self.are_dependencies_under_way().then_some(Wait::Dependency);
        }

        let is_prepared = task.state() == TaskState::Ready && (is_unreleased || writer.is_some());
        let may_wait_forever = others.iter().any(|other| self.is_stuck(other))
            || colocation::waiting_reason(self.store, &task.spec, Some(task)).is_some();
        (is_prepared && !may_wait_forever).then_some(Wait::Turn)
    }

    /// Returns whether `task` has been told to stop, and is within the time that it has for that.
    pub(super) fn is_stopping(&self, task: &Task) -> bool {
        // The request to stop is normally the managers' last change of a task.
        let requested_at = system_time(&task.meta.updated_at);
        task.desired > TaskState::Running
            && !task.state().is_terminal()
            && !self.store.is_lost(task)
            && abs_diff(self.now, requested_at) < stop_limit(self.store, task)
    }

    /// Returns whether `other`, which has not ended and is not [stopping](Self::is_stopping), ends
    /// only with an operator's help.
    fn is_stuck(&self, other: &Task) -> bool {
        if self.store.is_lost(other) { other.spec.waits_for_node } else { !other.is_live() }
    }

    /// Returns whether an operation on a volume keeps `task` unscheduled or paused.
    fn awaits_volume(&self, task: &Task) -> bool {
        self.store.service_volumes(&self.service.spec.name).any(|volume| {
            if task.node.is_none() { volume.delays_new_tasks() } else { volume.held_by().is_some() }
        })
    }

    /// Returns whether all unmet dependencies, direct or indirect, can still be met without a fix.
    fn are_dependencies_under_way(&self) -> bool {
        let store = self.store;
        let mut pending: Vec<&Dependency> = unmet(store, self.service).collect();
        let mut seen = BTreeSet::new();
        // In a cycle, every service waits.
        let mut is_any_working = false;

        while let Some(dependency) = pending.pop() {
            let other = store.service_by_name(&dependency.service);
            let Some(other) = other.filter(|other| is_under_way(store, other, dependency)) else {
                return false;
            };
            if seen.insert(other.id) {
                let known = pending.len();
                pending.extend(unmet(store, other));
                is_any_working |= pending.len() == known;
            }
        }
        is_any_working
    }
}

fn unmet<'a>(store: &'a Store, service: &'a Service) -> impl Iterator<Item = &'a Dependency> {
    service.spec.depends_on.iter().filter(move |needed| !dependency::is_met(store, needed))
}

/// Returns whether `service` is on its way to meeting `dependency`, and nothing has gone wrong.
fn is_under_way(store: &Store, service: &Service, dependency: &Dependency) -> bool {
    match service.update.state() {
        _ if service.is_stopped() => return false,
        UpdateState::Paused | UpdateState::RollbackPaused => return false,
        // The update has a deadline of its own.
        UpdateState::Updating | UpdateState::RollingBack => return true,
        UpdateState::None | UpdateState::Completed | UpdateState::RolledBack => {}
    }

    let must_complete = dependency.condition() == DependencyCondition::Completed;
    store.service_tasks(service.id).any(|task| {
        let is_unschedulable = task.node.is_none() && !task.status.error.is_empty();
        let has_trouble =
            task.failures > 0 || is_unschedulable || task.is_suspended() || store.is_lost(task);
        let has_work_left = must_complete || task.state() < TaskState::Running;
        service.is_current(task) && task.is_live() && has_work_left && !has_trouble
    })
}

/// Returns the longest time that a node takes to drain the task's connections, run its `pre_stop`
/// hooks and stop its container.
fn stop_limit(store: &Store, task: &Task) -> Duration {
    let service = store.service(task.service);
    let grace_period =
        |spec: &TaskSpec| spec.container().stop_grace_period.as_ref().map(std_duration);
    // The service's present period also applies to its older tasks.
    let present = service.and_then(|service| grace_period(service.spec.task()));
    let grace = grace_period(&task.spec).max(present).unwrap_or_default();

    // Each hook has a grace period of its own.
    let periods = u32::try_from(task.spec.container().pre_stop.len() + 1).unwrap_or(u32::MAX);
    let routes = service.into_iter().flat_map(|service| service.routes());
    let drain = routes.filter_map(|route| route.drain_timeout.as_ref().map(std_duration)).max();
    let configured = grace.saturating_mul(periods).saturating_add(drain.unwrap_or_default());
    configured.saturating_add(STOP_MARGIN)
}
