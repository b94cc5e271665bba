//! Finds a service whose condition would make the result of an image update say nothing about the
//! image.

use std::sync::Arc;

use crate::conflict::Scope;
use crate::ingress::health::ready_tasks;
use crate::orchestrator::{counts, one_shots};
use crate::rules::revision::replicas;
use crate::store::{Service, Stack, Store};

/// Describes the first service of `stack` that holds up an update of the services in `scope`.
pub(super) fn describe(store: &Store, stack: &Stack, scope: &Scope) -> Option<String> {
    let group: Vec<_> =
        scope.services.iter().filter_map(|name| store.service_by_name(name)).collect();
    // Idle services are updated only along with a service that tests the image.
    let is_tested = group.iter().any(|member| serves(stack, member));

    let mut services = store.stack_services(stack.id).filter(|service| !service.removing);
    services.find_map(|service| {
        let problem = service_problem(store, service, &group, is_tested)?;
        Some(format!("service {} {problem}", service.spec.name))
    })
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
