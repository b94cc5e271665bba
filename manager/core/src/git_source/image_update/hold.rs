//! The conditions under which an update waits. It would disturb another operation, or its result
//! would say nothing about the image.

use std::sync::Arc;
use std::time::SystemTime;

use crate::conflict::{self, Action, Activity, Request, Scope};
use crate::ingress::health::ready_tasks;
use crate::orchestrator::{counts, one_shots};
use crate::rules::revision::replicas;
use crate::store::{Service, Stack, Store};

/// The reason why an update cannot start yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum Hold {
    #[error("the restored cluster has not been resumed")]
    Paused,
    #[error("the stack is {0}")]
    Stack(&'static str),
    #[error("{0} is in progress")]
    Operation(String),
    #[error("service {0} {1}")]
    Service(String, &'static str),
}

/// Checks that the leader may update the services of `group` without being asked.
pub(super) fn automatic(
    store: &Store,
    stack: &Stack,
    group: &[&Arc<Service>],
    now: SystemTime,
) -> Result<(), Hold> {
    if store.is_paused() {
        return Err(Hold::Paused);
    }
    if stack.maintenance.iter().any(|maintenance| maintenance.page.is_some()) {
        return Err(Hold::Stack("in maintenance"));
    }
    if let Some(blocker) = blocker(store, Scope::of_stack(&stack.spec.name), now) {
        return Err(Hold::Operation(blocker.operation.title()));
    }
    check_state(store, stack, group)
}

/// Checks that a user may request the update of `group`. While another operation runs, the state of
/// the services is temporary, so the request first waits for its turn and is then checked again.
pub(super) fn requested(
    store: &Store,
    stack: &Stack,
    group: &[&Arc<Service>],
    now: SystemTime,
) -> Result<(), Hold> {
    let mut scope = Scope::default();
    for member in group {
        scope.add_service(store, member);
    }
    if blocker(store, scope, now).is_some() {
        return Ok(());
    }
    check_state(store, stack, group)
}

fn blocker(store: &Store, scope: Scope, now: SystemTime) -> Option<Activity> {
    conflict::turn(store, &[Request { action: Action::ImageUpdate, scope }], now).blocker()
}

/// Checks that the state of the stack allows the update of `group`.
fn check_state(store: &Store, stack: &Stack, group: &[&Arc<Service>]) -> Result<(), Hold> {
    if stack.cutover.is_some() {
        return Err(Hold::Stack("being migrated"));
    }

    // Idle services are updated only along with a service that tests the image.
    let is_tested = group.iter().any(|member| serves(stack, member));
    for service in store.stack_services(stack.id).filter(|service| !service.removing) {
        if let Some(problem) = service_problem(store, service, group, is_tested) {
            return Err(Hold::Service(service.spec.name.clone(), problem));
        }
    }
    Ok(())
}

/// Describes why `service` holds up the update of `group`. `is_tested` says whether a service of the
/// group will run the new image.
fn service_problem(
    store: &Store,
    service: &Service,
    group: &[&Arc<Service>],
    is_tested: bool,
) -> Option<&'static str> {
    let name = &service.spec.name;
    let is_member = group.iter().any(|member| member.id == service.id);
    let is_awaited = group.iter().any(|member| !is_idle(member) && requires(member, name));
    let restarts = group.iter().any(|member| restarts_with(service, &member.spec.name));

    let is_untested_member = is_member && !is_tested && is_idle(service);
    let is_stopped_dependency = is_awaited && service.is_stopped();
    let is_active_member = is_member && !is_idle(service);
    let needs_node = is_active_member || is_awaited;
    let is_involved = is_member || is_awaited || restarts;

    if is_untested_member || is_stopped_dependency {
        Some("is not running")
    } else if !service.is_stopped() && !service.is_updated() {
        Some("has an unfinished update")
    } else if is_involved && store.service_tasks(service.id).any(|task| task.is_suspended()) {
        Some("has a container that was stopped manually")
    } else if is_member && is_unfinished_job(service) {
        Some("has not finished its run")
    } else if needs_node && lacks_node(store, service) {
        Some("has a task that no node can run")
    } else if is_awaited && !is_member && is_down(store, service) {
        Some("is not healthy")
    } else {
        None
    }
}

fn is_idle(service: &Service) -> bool {
    service.is_stopped() || replicas(&service.spec) == Some(0)
}

/// Returns whether the service has tasks that keep running.
fn serves(stack: &Stack, service: &Service) -> bool {
    !is_idle(service)
        && !service.is_job()
        && one_shots(&stack.spec).all(|name| name != service.spec.name)
}

/// Returns whether `service` cannot start without the service `name`.
fn requires(service: &Service, name: &str) -> bool {
    service
        .spec
        .depends_on
        .iter()
        .any(|dependency| dependency.required && dependency.service == name)
}

/// Returns whether `service` restarts when the service `name` is updated.
fn restarts_with(service: &Service, name: &str) -> bool {
    service
        .spec
        .depends_on
        .iter()
        .any(|dependency| dependency.restart && dependency.service == name)
}

fn is_unfinished_job(service: &Service) -> bool {
    service.is_job()
        && !service.is_stopped()
        && service.spec.schedule.is_none()
        && service.job.ended_at.is_none()
}

fn lacks_node(store: &Store, service: &Service) -> bool {
    store.service_tasks(service.id).any(|task| task.is_live() && task.node.is_none())
}

fn is_down(store: &Store, service: &Service) -> bool {
    counts(store, service).desired > 0 && ready_tasks(store, service).next().is_none()
}
