//! Requests to stop, start and restart services. The orchestrator carries them out.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::ServiceId;
use shoal_proto::v1::{
    AwaitedService, ManualStop, NodeAvailability, Remedy, RemedyKind, RunState,
    SetRunStateResponse, StackRolloutState, TaskState, UpdateState,
};

use super::DeploySummary;
use crate::clock_random::Context;
use crate::orchestrator::run_state::{dependencies, incomplete_dependency, with_state};
use crate::orchestrator::{manual_stop, retry_now};
use crate::store::{Changes, Object, Service, Store};

/// Error returned when services cannot be stopped, started or restarted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RunStateError {
    /// The named service or its stack is being removed.
    #[error("service {0} is being removed")]
    Removing(String),
    /// The named service still depends on tasks that a restart would not bring back.
    #[error(
        "cannot restart: the update of service {0} has not finished, and its new version may not \
         work; finish the update, or run \"{rollback}\"",
        rollback = RemedyKind::RollBackService.of(.0)
    )]
    UnfinishedUpdate(String),
    /// The first service would wait for the second, a one-shot that has failed or is still running.
    #[error(
        "cannot restart: service {0} would not start again until {1} has completed; see \
         \"{tasks}\", then deploy a fix or roll back",
        tasks = RemedyKind::ServiceTasks.of(.1)
    )]
    IncompleteDependency(String, String),
    /// The service runs on the node, which would not take its tasks back.
    #[error(
        "cannot restart: service {0} runs on node {1}, which accepts no new tasks; see \"{nodes}\"",
        nodes = RemedyKind::Nodes.of("")
    )]
    UnschedulableNode(String, String),
}

impl RunStateError {
    /// Returns the action that the message recommends, if any.
    #[must_use]
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Removing(_) => None,
            Self::UnfinishedUpdate(service) => Some(RemedyKind::RollBackService.of(service)),
            Self::IncompleteDependency(_, one_shot) => Some(RemedyKind::ServiceTasks.of(one_shot)),
            Self::UnschedulableNode(..) => Some(RemedyKind::Nodes.of("")),
        }
    }
}

/// Records the changes that put `services` in `state`, together with the services that cannot be
/// in another state: those that share their namespaces and, for a start, their dependencies.
///
/// # Errors
///
/// See [`RunStateError`].
pub fn set_run_state<'a>(
    store: &'a Store,
    services: Vec<&'a Service>,
    state: RunState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<SetRunStateResponse, RunStateError> {
    let mut response = SetRunStateResponse::default();
    for service in affected(store, services, state) {
        let name = &service.spec.name;
        let stack = service.stack.and_then(|id| store.stack(id));
        if service.removing || stack.is_some_and(|stack| stack.removing) {
            return Err(RunStateError::Removing(name.clone()));
        }
        if state == RunState::Restarting {
            check_restart(store, service)?;
        }

        match state {
            RunState::Started if service.is_job() => {}
            RunState::Started => {
                retry_now(store, service, context, changes);
                manual_stop::cancel(store, service, context, changes);
            }
            _ => response.warnings.extend(stop_warnings(store, service)),
        }
        if service.run.state() != state {
            changes.update(context, with_state(store, service, state, context));
        }

        response.awaited.push(awaited(service, state, context));
    }

    response.awaited.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(response)
}

/// Returns what a client needs to wait until `service` is in `state`.
fn awaited(service: &Service, state: RunState, context: &Context<'_>) -> AwaitedService {
    AwaitedService {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        spec_version: service.spec_version,
        job_iteration: service.job.iteration,
        since: Some(context.stamp()),
        paused: matches!(service.update.state(), UpdateState::Paused | UpdateState::RollbackPaused),
        stopped: state == RunState::Stopped,
    }
}

/// Keeps the deploy in `changes` from starting the services and containers that a user has stopped.
pub fn keep_stopped(store: &Store, summary: &mut DeploySummary, changes: &mut Changes) {
    changes.withdraw(
        |object| matches!(object, Object::Task(task) if task.manual_stop == ManualStop::Canceled),
    );
    for object in changes.objects_mut() {
        if let Object::Service(new) = object
            && let Some(old) = store.service(new.id)
            && old.run.state() == RunState::Stopped
        {
            let new = std::sync::Arc::make_mut(new);
            new.run = old.run;
            // The service no longer counts as updated if only its run state would have changed.
            summary.updated.retain(|name| *name != new.spec.name || new.spec != old.spec);
            summary.notes.push(format!("service {} stays stopped", new.spec.name));
        }
    }
}

/// Returns `requested` and the services that change their state with them.
fn affected<'a>(
    store: &'a Store,
    requested: Vec<&'a Service>,
    state: RunState,
) -> Vec<&'a Service> {
    let mut sharers: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in store.services().filter(|service| !service.removing) {
        for provider in service.spec.task().namespace_services() {
            sharers.entry(provider).or_default().push(service);
        }
    }

    let mut all = BTreeMap::<ServiceId, &Service>::new();
    let mut queue = requested;
    while let Some(service) = queue.pop() {
        all.insert(service.id, service);
        queue.extend(sharers.remove(service.spec.name.as_str()).unwrap_or_default());
    }

    if state != RunState::Stopped {
        let needed = dependencies(store, all.values().copied().collect(), |_| true);
        all.extend(
            needed
                .into_iter()
                .filter(|(_, service)| manual_stop::is_stopped_by_operator(store, service)),
        );
    }
    all.into_values().collect()
}

/// Checks that nothing is known to keep the service from starting again.
fn check_restart(store: &Store, service: &Service) -> Result<(), RunStateError> {
    let name = service.spec.name.clone();
    if let Some(other) = incomplete_dependency(store, service) {
        return Err(RunStateError::IncompleteDependency(name, other.to_owned()));
    }
    if runs_old_spec(store, service) {
        return Err(RunStateError::UnfinishedUpdate(name));
    }
    let live = store.service_tasks(service.id).filter(|task| task.is_live());
    let unschedulable = live.filter_map(|task| store.node(task.node?)).find(|node| {
        node.spec.availability() == NodeAvailability::Pause || node.condition().is_some()
    });
    match unschedulable {
        Some(node) => Err(RunStateError::UnschedulableNode(name, node.spec.name.clone())),
        None => Ok(()),
    }
}

fn runs_old_spec(store: &Store, service: &Service) -> bool {
    let mut live = store.service_tasks(service.id).filter(|task| task.is_live());
    !service.is_updated()
        && live.any(|task| {
            task.state() == TaskState::Running && task.spec_version != service.spec_version
        })
}

/// Returns whether the service is part of a rollout that is rolled back unless it succeeds.
fn is_undone_by_stop(store: &Store, service: &Service) -> bool {
    let Some(stack) = service.stack.and_then(|id| store.stack(id)) else { return false };
    stack.rollout.as_ref().is_some_and(|rollout| {
        rollout.state() == StackRolloutState::InProgress
            && rollout.services.iter().any(|target| target.id == service.id.to_string())
            && stack.undoes_failure_of(rollout)
    })
}

fn stop_warnings(store: &Store, service: &Service) -> Vec<String> {
    let name = &service.spec.name;
    let lost = store.service_tasks(service.id).filter(|task| store.is_lost(task));
    let nodes: BTreeSet<_> =
        lost.filter_map(|task| Some(&store.node(task.node?)?.spec.name)).collect();
    let lost = nodes.into_iter().map(|node| {
        format!("node {node} is unreachable and may run tasks of {name} until it reconnects")
    });

    let unfinished =
        runs_old_spec(store, service).then(|| match is_undone_by_stop(store, service) {
            true => format!("the update of {name} has not finished, so its deploy is rolled back"),
            false => format!(
                "the update of {name} has not finished; to start the previous version later, first \
             roll it back (\"ctl service rollback {name}\")"
            ),
        });

    let blocked = incomplete_dependency(store, service)
        .map(|other| format!("{name} will not start again until {other} has completed"));
    lost.chain(unfinished).chain(blocked).collect()
}

/// Returns the warning for a change to the service `id` if it is stopped.
#[must_use]
pub fn stopped_warning(store: &Store, id: ServiceId) -> Option<String> {
    let name =
        &store.service(id).filter(|service| service.run.state() == RunState::Stopped)?.spec.name;
    Some(format!(
        "service {name} is stopped; the change applies after you start it (\"ctl service start \
         {name}\")"
    ))
}
