//! The reasons why a sync cannot deploy: a state of its stack, or another operation.

use std::time::SystemTime;

use shoal_proto::v1::DependencyCondition;

use crate::conflict::{self, Action, Request, Scope, Turn};
use crate::orchestrator::manual_stop;
use crate::store::{Service, Store};

/// Asks whether a sync may start. Before its build, it is unknown which services it changes.
pub(super) fn turn(store: &Store, name: &str, now: SystemTime) -> Turn {
    conflict::turn(store, &[Request { action: Action::Sync, scope: Scope::of_stack(name) }], now)
}

/// Describes the state of the named stack in which no sync deploys, however long it lasts.
pub(super) fn hold(store: &Store, name: &str) -> Option<&'static str> {
    let stack = store.stack_by_name(name)?;
    if stack.cutover.is_some() {
        return Some("the stack is being migrated");
    }
    if conflict::is_stack_stopped(store, stack) {
        return Some("the stack is stopped");
    }

    // New tasks would wait for the dependency until the rollout times out.
    let is_stopped = |service: &Service| manual_stop::is_stopped_by_operator(store, service);
    let needed = store
        .stack_services(stack.id)
        .filter(|service| !service.removing && !is_stopped(service))
        .flat_map(|service| &service.spec.depends_on);
    let needed = needed.filter(|dependency| {
        dependency.required && dependency.condition() != DependencyCondition::Completed
    });
    let is_blocked = needed
        .filter_map(|dependency| store.service_by_name(&dependency.service))
        .any(|service| is_stopped(service));
    is_blocked.then_some("a service that others depend on is stopped")
}
