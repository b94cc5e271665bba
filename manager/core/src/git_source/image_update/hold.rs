//! Asks the table of conflicts whether an update may start.

use std::sync::Arc;
use std::time::SystemTime;

use crate::conflict::{self, Action, Activity, Obstacle, Request, Scope, Standing};
use crate::store::{Service, Stack, Store};

/// Describes why the leader may not update the services of `group` without being asked.
pub(super) fn automatic(
    store: &Store,
    stack: &Stack,
    group: &[&Arc<Service>],
    now: SystemTime,
) -> Option<String> {
    let obstacle = conflict::hold(store, Action::ImageUpdate, &scope(stack, group));
    // The other states may be the temporary effect of an operation, which is then the reason.
    let is_deliberate = obstacle
        .as_ref()
        .is_some_and(|found| matches!(found.state, Standing::Paused | Standing::Maintenance));
    if !is_deliberate && let Some(other) = blocker(store, Scope::of_stack(&stack.spec.name), now) {
        return Some(format!("{} is in progress", other.operation.title()));
    }
    obstacle.map(|found| found.reason)
}

/// Checks that a user may request the update of `group`. While another operation runs, the state of
/// the services is temporary, so the request first waits for its turn and is then checked again.
pub(super) fn requested(
    store: &Store,
    stack: &Stack,
    group: &[&Arc<Service>],
    now: SystemTime,
) -> Result<(), Obstacle> {
    let scope = scope(stack, group);
    if blocker(store, scope.clone(), now).is_some() {
        return Ok(());
    }
    conflict::check_standing(store, Action::ImageUpdate, &scope, None)
}

fn scope(stack: &Stack, group: &[&Arc<Service>]) -> Scope {
    Scope {
        stacks: [stack.spec.name.clone()].into(),
        services: group.iter().map(|member| member.spec.name.clone()).collect(),
        ..Scope::default()
    }
}

fn blocker(store: &Store, scope: Scope, now: SystemTime) -> Option<Activity> {
    conflict::turn(store, &[Request { action: Action::ImageUpdate, scope }], now).blocker()
}
