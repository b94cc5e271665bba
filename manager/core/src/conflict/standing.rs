//! Derives the [standing states](Standing) from the store, and applies their columns of the table.
//!
//! The cluster asks [`hold`] before it starts an action by itself, and a user's request passes
//! [`check_standing`]. Only the states that restrict the action are derived.

#[cfg(test)]
mod tests;
mod unfit_service;

use std::fmt;

use shoal_proto::v1::{DependencyCondition, MirrorState, NodeState};

use super::{Action, Restriction, Scope, Standing, restriction};
use crate::orchestrator::{counts, manual_stop};
use crate::store::{PausedError, Service, Stack, Store, Volume};
use crate::volume::device;

/// A standing state that is in the way of an action. As an error, it is the refusal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// The column of the table.
    pub state: Standing,
    /// A clause for users, such as "the stack is in maintenance".
    pub reason: String,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            Standing::Paused => write!(formatter, "{PausedError}"),
            _ => write!(formatter, "{}; try again when that has changed", self.reason),
        }
    }
}

impl std::error::Error for Obstacle {}

/// Returns the state in which the cluster does not start `action` by itself, however long it lasts.
/// An empty scope meets only the states of the whole cluster.
#[must_use]
pub fn hold(store: &Store, action: Action, scope: &Scope) -> Option<Obstacle> {
    first(store, scope, |state| restriction(action, state).is_some())
}

/// Checks that a user may request `action`. `exempt` is a state that the request itself ends or
/// belongs to, as a resume does with a suspension.
///
/// # Errors
///
/// Returns the first state that refuses the request.
pub fn check_standing(
    store: &Store,
    action: Action,
    scope: &Scope,
    exempt: Option<Standing>,
) -> Result<(), Obstacle> {
    let refuses =
        |state| Some(state) != exempt && restriction(action, state) == Some(Restriction::Refuse);
    first(store, scope, refuses).map_or(Ok(()), Err)
}

fn first(store: &Store, scope: &Scope, is_relevant: impl Fn(Standing) -> bool) -> Option<Obstacle> {
    let mut states = Standing::ALL.into_iter().filter(|state| is_relevant(*state));
    states.find_map(|state| Some(Obstacle { state, reason: reason(store, state, scope)? }))
}

/// Describes `state`, if any part of `scope` is in it.
fn reason(store: &Store, state: Standing, scope: &Scope) -> Option<String> {
    let mut stacks = scope.stacks.iter().filter_map(|name| store.stack_by_name(name));
    let mut sources = scope.stacks.iter().filter_map(|name| store.git_source(name));
    let mut volumes = scope.volumes.iter().filter_map(|id| store.volume(*id));

    let (applies, clause) = match state {
        Standing::Paused => (store.is_paused(), "the restored cluster has not been resumed"),
        Standing::Maintenance => {
            (stacks.any(|stack| shows_maintenance_page(stack)), "the stack is in maintenance")
        }
        Standing::Cutover => {
            (stacks.any(|stack| stack.cutover.is_some()), "the stack is being migrated")
        }
        Standing::GitSource => {
            (sources.any(|source| !source.is_suspended()), "the stack is deployed from Git")
        }
        Standing::SuspendedSource => {
            let suspended = sources.find(|source| source.is_suspended());
            return suspended.map(|source| source.status.suspension.clone());
        }
        Standing::Stopped => {
            let name = &stacks.find(|stack| is_stack_stopped(store, stack))?.spec.name;
            return Some(format!("the stack is stopped (\"ctl stack start {name}\" starts it)"));
        }
        Standing::StoppedDependency => (
            stacks.any(|stack| has_stopped_dependency(store, stack)),
            "a service that others depend on is stopped",
        ),
        Standing::UnfitService => {
            return stacks.find_map(|stack| unfit_service::describe(store, stack, scope));
        }
        Standing::HostShutdown => (
            volumes.any(|volume| store.is_shutting_down(volume.node)),
            "the volume's host is shutting down",
        ),
        Standing::Takeover => (
            volumes.any(|volume| is_changing_primary(store, volume)),
            "the volume's standby is taking over",
        ),
    };
    applies.then(|| clause.to_owned())
}

fn shows_maintenance_page(stack: &Stack) -> bool {
    stack.maintenance.iter().any(|maintenance| maintenance.page.is_some())
}

/// Returns whether an operator has stopped the stack: at least one service is stopped, and no other
/// service should have a running task.
pub(crate) fn is_stack_stopped(store: &Store, stack: &Stack) -> bool {
    let services = || store.stack_services(stack.id).filter(|service| !service.removing);
    let is_stopped = |service: &Service| manual_stop::is_stopped_by_operator(store, service);
    services().any(|service| is_stopped(service))
        && services().all(|service| is_stopped(service) || counts(store, service).desired == 0)
}

/// Returns whether a service that is meant to run requires one that an operator has stopped.
fn has_stopped_dependency(store: &Store, stack: &Stack) -> bool {
    let is_stopped = |service: &Service| manual_stop::is_stopped_by_operator(store, service);
    let needed = store
        .stack_services(stack.id)
        .filter(|service| !service.removing && !is_stopped(service))
        .flat_map(|service| &service.spec.depends_on);
    let needed = needed.filter(|dependency| {
        dependency.required && dependency.condition() != DependencyCondition::Completed
    });
    needed
        .filter_map(|dependency| store.service_by_name(&dependency.service))
        .any(|service| is_stopped(service))
}

/// Returns whether the volume's standby is about to become its primary.
pub(crate) fn is_changing_primary(store: &Store, volume: &Volume) -> bool {
    let Some(mirror) = &volume.mirror else { return false };
    let primary = volume.node.and_then(|id| store.node(id));
    let standby = volume.standby().and_then(|id| store.node(id));
    standby.is_some_and(|node| node.is_connected())
        && match mirror.state() {
            MirrorState::Switching => true,
            MirrorState::FailingOver => device::is_failing_over(store, volume),
            MirrorState::Protected => {
                primary.is_none_or(|node| node.status.state() != NodeState::Ready)
            }
            MirrorState::Unspecified | MirrorState::Standalone | MirrorState::Syncing => false,
        }
}
