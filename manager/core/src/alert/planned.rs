//! Recognizes the downtime that an operator has asked for, which raises no alert while it goes well.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{Health, ManualState, RunState, TaskActivity, TaskState};
use shoal_proto::{ServiceId, Timestamp};

use crate::ingress::health::ready_tasks;
use crate::store::{Service, Store, Task, Volume};

/// How long the replacement of a service's only task can explain the problems of its clients.
const MAX_RESTART_PERIOD: Duration = Duration::from_secs(60);
/// How long an interruption is remembered. It covers a restart delay and a stable run.
pub(super) const AFTERMATH_PERIOD: Duration = Duration::from_secs(180);

/// The state of a planned interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interruption {
    /// A service in the same stack is stopped.
    InProgress,
    /// A service in the same stack was stopped recently.
    Recent,
    /// A service that only shares a network is stopped or was recently. It may have another owner.
    OtherStack,
}

/// When each service was last seen stopped on purpose, by the IDs of its stack and its networks.
/// Any service in these may be its client, because `depends_on` is optional.
#[derive(Debug, Clone, Default)]
pub(super) struct Interruptions(BTreeMap<String, BTreeMap<ServiceId, SystemTime>>);

impl Interruptions {
    /// Returns a copy with the current interruptions added and the expired ones removed.
    pub(super) fn updated(&self, store: &Store, now: SystemTime) -> Self {
        let mut all = self.0.clone();
        all.retain(|_, services| {
            services.retain(|_, at| abs_diff(now, *at) < AFTERMATH_PERIOD);
            !services.is_empty()
        });

        let held = store.busy_volumes().flat_map(|volume| held_services(store, volume));
        for service in
            store.services().filter(|service| is_restarting(store, service, now)).chain(held)
        {
            for scope in scopes(service) {
                all.entry(scope).or_default().insert(service.id, now);
            }
        }
        Self(all)
    }

    /// Returns the state of the latest interruption of another service that `service` may use.
    pub(super) fn affecting(&self, service: &Service, now: SystemTime) -> Option<Interruption> {
        let latest = |scope: String| {
            let others = self.0.get(&scope)?.iter().filter(|(id, _)| **id != service.id);
            others.map(|(_, at)| *at).max()
        };
        match service.stack.and_then(|id| latest(id.to_string())) {
            Some(at) if at == now => Some(Interruption::InProgress),
            Some(_) => Some(Interruption::Recent),
            None => scopes(service).find_map(latest).map(|_| Interruption::OtherStack),
        }
    }
}

/// Returns the IDs of the service's networks and of its stack.
fn scopes(service: &Service) -> impl Iterator<Item = String> {
    let networks = service.spec.task.iter().flat_map(|task| &task.networks);
    networks.map(|network| network.network_id.clone()).chain(service.stack.map(|id| id.to_string()))
}

/// Returns the services that have a task waiting for the operation on a volume.
pub(super) fn held_services<'a>(
    store: &'a Store,
    volume: &'a Volume,
) -> impl Iterator<Item = &'a Arc<Service>> {
    let users = volume.services().filter(move |_| volume.delays_new_tasks());
    users.filter_map(move |name| store.service_by_name(name)).filter(move |service| {
        store.service_tasks(service.id).any(|task| task.is_live() && task.node.is_none())
    })
}

/// Returns whether a service waits for a volume operation, which has its own alert.
pub(super) fn is_held(store: &Store, service: &Service) -> bool {
    let volumes = store.service_volumes(&service.spec.name);
    volumes.flat_map(|volume| held_services(store, volume)).any(|held| held.id == service.id)
}

/// Returns whether a service has no healthy task because the managers are replacing it, or because
/// an operator has just stopped its container.
fn is_restarting(store: &Store, service: &Service, now: SystemTime) -> bool {
    if service.is_job() || ready_tasks(store, service).next().is_some() {
        return false;
    }

    let is_stopping = service.run.state() == RunState::Restarting
        && service.run.changed_at.as_ref().is_some_and(|at| is_recent(at, now));
    if is_stopping {
        return true;
    }

    let newest = store.service_tasks(service.id).max_by_key(|task| task.order());
    newest.is_some_and(|task| is_replacement(store, task, now) || is_manual_restart(task, now))
}

fn is_recent(at: &Timestamp, now: SystemTime) -> bool {
    abs_diff(now, system_time(at)) < MAX_RESTART_PERIOD
}

/// Returns whether a new task is starting in place of a task that was stopped on purpose.
fn is_replacement(store: &Store, task: &Task, now: SystemTime) -> bool {
    let is_stopped = |old: &Arc<Task>| {
        !old.is_live()
            && matches!(old.state(), TaskState::Running | TaskState::Shutdown)
            && !store.is_lost(old)
    };
    task.is_live()
        && task.failures == 0
        && task.state() < TaskState::Running
        && is_recent(&task.meta.created_at, now)
        && predecessor(store, task).is_some_and(is_stopped)
}

/// Returns whether an operator has just stopped or restarted the task's container.
fn is_manual_restart(task: &Task, now: SystemTime) -> bool {
    // Only a container that was started again is running before its first health check.
    let is_manual = task.status.manual_state() != ManualState::Unspecified
        || task.status.health() == Health::Starting
        || task.status.awaits_ports();
    task.state() == TaskState::Running
        && is_manual
        && task.status.since.as_ref().is_some_and(|at| is_recent(at, now))
}

/// Returns the previous task in a task's slot.
fn predecessor<'a>(store: &'a Store, task: &Task) -> Option<&'a Arc<Task>> {
    let tasks = store.service_tasks(task.service);
    let older = tasks.filter(|old| old.slot == task.slot && old.order() < task.order());
    older.max_by_key(|old| old.order())
}

/// Returns whether the previous task in the slot is still stopping.
pub(super) fn awaits_predecessor(store: &Store, task: &Task) -> bool {
    predecessor(store, task)
        .is_some_and(|old| !old.is_live() && old.holds_resources() && !store.is_lost(old))
}

/// Returns whether a replica waits for the end of its node's maintenance while others serve.
pub(super) fn awaits_drained_node(store: &Store, service: &Service, task: &Task) -> bool {
    predecessor(store, task).is_some_and(|old| store.is_on_drained_node(old))
        && ready_tasks(store, service).next().is_some()
}

/// Returns whether a task follows no failure and is on its normal way to running. That does not
/// excuse an update, a restart or a drain that has taken a site offline.
pub(super) fn is_starting(store: &Store, service: &Service, task: &Task) -> bool {
    let is_blocked = store.is_lost(task)
        || task.status.activity() == TaskActivity::AwaitingDiskSpace
        || predecessor(store, task).is_some_and(|old| store.is_lost(old))
        || failed_dependency(store, service, task).is_some();

    let is_public = !service.routes().is_empty() || !service.spec.ports.is_empty();
    let is_outage =
        is_public && store.service_tasks(service.id).any(|old| has_served(service, old));

    task.failures == 0 && !is_blocked && !is_outage
}

/// Returns whether clients have used the task `old`, so that they miss its service now.
fn has_served(service: &Service, old: &Task) -> bool {
    // A site that was stopped only moments before its start is being restarted.
    let times = old.status.since.zip(service.run.changed_at);
    let is_restart = times.is_some_and(|(end, start)| {
        abs_diff(system_time(&end), system_time(&start)) < MAX_RESTART_PERIOD
    });
    let is_missed = is_restart || !service.has_retired(old);
    old.status.run_seconds > 0 && !old.dormant && is_missed
}

/// Returns a dependency of a waiting task that is failing or stopped.
pub(super) fn failed_dependency<'a>(
    store: &'a Store,
    service: &Service,
    task: &Task,
) -> Option<&'a Arc<Service>> {
    let awaited = service.spec.depends_on.iter().filter(|_| !task.waiting_for.is_empty());
    let awaited = awaited.filter(|dependency| dependency.required);
    let mut others = awaited.filter_map(|dependency| store.service_by_name(&dependency.service));
    others.find(|other| other.run.state() == RunState::Stopped || is_failing(store, other))
}

/// Returns whether the service's newest task has failed, is unhealthy or follows several failures.
fn is_failing(store: &Store, service: &Service) -> bool {
    let last = store.service_tasks(service.id).max_by_key(|task| task.order());
    last.is_some_and(|last| match last.state() {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Running => !last.is_healthy(),
        _ => last.is_live() && last.failures > 1,
    })
}
