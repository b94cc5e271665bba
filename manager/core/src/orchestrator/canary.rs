//! Decides which updates have a canary, and which services wait for the canary of another.
//!
//! [`super::updater`] stores the progress of a canary. A dependent in the same stack replaces no task
//! until the canaries of its dependencies have passed.

use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{CanaryState, UpdateHold, UpdateState};

use super::{dependency, run_state};
use crate::rules::revision;
use crate::store::{Service, Stack, Store, Task};

/// Returns whether an update that has just begun needs no canary: it returns to a version that still
/// serves, or only restarts the tasks, or has no old task to protect.
pub(crate) fn is_skipped(store: &Store, service: &Service) -> bool {
    let live = store.service_tasks(service.id).filter(|task| task.is_live());
    let (current, old): (Vec<&Arc<Task>>, Vec<_>) =
        live.partition(|task| task.spec_version == service.spec_version);

    let earlier = |version: u64| {
        let newest_first = store.revisions(service.id).rev();
        let mut replaced =
            newest_first.skip_while(|revision| revision.spec_version == service.spec_version);
        replaced.find(|revision| revision.spec_version == version)
    };
    let has_failed = earlier(service.spec_version).is_some_and(|revision| revision.failed);
    let is_return = !current.is_empty() && !has_failed;
    let is_restarted = |task: &&Arc<Task>| {
        earlier(task.spec_version)
            .is_some_and(|revision| revision::is_restart(&service.spec, &revision.spec))
    };
    is_return || old.iter().all(is_restarted)
}

/// Returns a task of the version that serves beside a canary, or `None` outside a canary.
pub(super) fn stable_task<'a>(store: &'a Store, service: &Service) -> Option<&'a Arc<Task>> {
    if !service.is_in_canary() {
        return None;
    }
    let version = revision::rollback_target(store, service)?.spec_version;
    store.service_tasks(service.id).find(|task| task.spec_version == version)
}

/// Returns the services of the same stack that `service` depends on, directly or not.
fn dependencies<'a>(store: &'a Store, service: &'a Service) -> impl Iterator<Item = &'a Service> {
    let is_sibling = |other: &Service| other.stack == service.stack && other.id != service.id;
    run_state::dependencies(store, vec![service], is_sibling).into_values()
}

/// Returns a dependency whose canary has yet to pass.
pub(super) fn pending_dependency<'a>(
    store: &'a Store,
    service: &'a Service,
) -> Option<&'a Service> {
    dependencies(store, service).find(|other| match other.update.canary() {
        CanaryState::Unspecified => {
            let has_canary = other.spec.update.is_some_and(|update| update.canary.is_some());
            has_canary && other.update.state() == UpdateState::Updating && !other.is_stopped()
        }
        CanaryState::Active => !other.is_updated(),
        CanaryState::Over => false,
    })
}

/// Returns the hold that keeps the service from converging: its own, or that of a dependency.
pub(crate) fn blocking_hold(store: &Store, service: &Service) -> Option<UpdateHold> {
    service.hold().or_else(|| {
        let hold = dependencies(store, service).find_map(Service::hold)?;
        let waits = service.is_in_canary() || dependency::unmet(store, service).is_some();
        waits.then_some(hold)
    })
}

/// Returns since when the updates of `stack` only wait for canaries, or `None` if one of them
/// advances or there is none.
pub(crate) fn resting_since(store: &Store, stack: &Stack) -> Option<SystemTime> {
    let is_updating = |service: &&Arc<Service>| {
        matches!(service.update.state(), UpdateState::Updating | UpdateState::RollingBack)
            && !service.is_stopped()
            && !service.removing
    };

    let mut since = None;
    for service in store.stack_services(stack.id).filter(is_updating) {
        let hold = blocking_hold(store, service).filter(UpdateHold::is_planned)?;
        since = since.max(hold.started_at.as_ref().map(system_time));
    }
    since
}
