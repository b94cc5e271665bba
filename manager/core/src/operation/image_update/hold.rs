//! The conditions under which an update waits. It would disturb another operation, or its result
//! would say nothing about the image.

use std::sync::Arc;

use shoal_proto::v1::GitSourceState::{Building, Pending, Retrying};

use crate::orchestrator::{counts, one_shots};
use crate::rules::ingress::health::ready_tasks;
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
    #[error("service {0} {1}")]
    Service(String, &'static str),
}

/// Checks that the leader may update the services of `group` without being asked.
pub(super) fn automatic(store: &Store, stack: &Stack, group: &[&Arc<Service>]) -> Result<(), Hold> {
    if store.is_paused() {
        return Err(Hold::Paused);
    }
    if stack.maintenance.iter().any(|one| one.page.is_some()) {
        return Err(Hold::Stack("in maintenance"));
    }
    requested(store, stack, group)
}

/// Checks that the services of `group` can be updated now.
pub(super) fn requested(store: &Store, stack: &Stack, group: &[&Arc<Service>]) -> Result<(), Hold> {
    let restore = store.latest_restore(&stack.spec.name);
    // The commit may have settings that the new image needs.
    let sync = store.git_source(&stack.spec.name).map(|source| source.state());
    let activities = [
        (stack.removing, "being removed"),
        (stack.cutover.is_some(), "being migrated"),
        (stack.rollout.as_ref().is_some_and(|one| one.is_active()), "being deployed"),
        (matches!(sync, Some(Pending | Building | Retrying)), "being synced from Git"),
        (restore.is_some_and(|one| one.plan.is_some()), "being restored"),
    ];
    if let Some((_, activity)) = activities.into_iter().find(|(applies, _)| *applies) {
        return Err(Hold::Stack(activity));
    }
    // Idle services are updated only along with a service that tests the image.
    let is_idle = |one: &Service| one.is_stopped() || replicas(&one.spec) == Some(0);
    let serves = |one: &Service| {
        !is_idle(one) && !one.is_job() && one_shots(&stack.spec).all(|name| name != one.spec.name)
    };
    let is_tested = group.iter().any(|one| serves(one));
    for service in store.stack_services(stack.id).filter(|one| !one.removing) {
        let name = &service.spec.name;
        let is_member = group.iter().any(|one| one.id == service.id);
        let mut awaited =
            group.iter().filter(|one| !is_idle(one)).flat_map(|one| &one.spec.depends_on);
        let is_awaited = awaited.any(|one| one.required && one.service == *name);
        let restarts = service.spec.depends_on.iter().any(|dependency| {
            dependency.restart && group.iter().any(|one| one.spec.name == dependency.service)
        });
        let problem =
            if is_member && !is_tested && is_idle(service) || is_awaited && service.is_stopped() {
                "is not running"
            } else if !service.is_stopped() && !service.is_updated() {
                "has an unfinished update"
            } else if store.service_volumes(name).any(|one| one.running_operation().is_some()) {
                "has a backup or another volume operation in progress"
            } else if (is_member || is_awaited || restarts)
                && store.service_tasks(service.id).any(|task| task.is_suspended())
            {
                "has a container that was stopped manually"
            } else if is_member && is_unfinished_job(service) {
                "has not finished its run"
            } else if (is_member && !is_idle(service) || is_awaited) && lacks_node(store, service) {
                "has a task that no node can run"
            } else if is_awaited && !is_member && is_down(store, service) {
                "is not healthy"
            } else {
                continue;
            };
        return Err(Hold::Service(name.clone(), problem));
    }
    Ok(())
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
