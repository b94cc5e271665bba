//! Keeps jobs and one-shot services from running again on restored or cloned data, which already has
//! their results. A seed would duplicate or reset its rows. See [`super::rerun`] for data that lacks them.

use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{TaskState, UpdateStatus};

use super::counts;
use super::diagnosis::is_finished_work;
use crate::clock_random::Context;
use crate::store::{Service, Store};
use crate::volume::mounts;

/// Returns whether a job or one-shot service has succeeded with its current spec, or was skipped.
pub(crate) fn is_complete(store: &Store, service: &Service) -> bool {
    if service.is_job() {
        return service.spec.schedule.is_none()
            && (service.job.skipped || super::job::has_succeeded(store, service));
    }
    let mut tasks = store.service_tasks(service.id).filter(|task| service.is_current(task));
    service.job.skipped
        || counts(store, service).desired == 0
            && tasks.any(|task| {
                task.desired <= TaskState::Running && is_finished_work(store, service, task)
            })
}

/// Returns whether a user has canceled the run of a job or one-shot service. It then gets no new task.
pub(crate) fn is_canceled(store: &Store, service: &Service) -> bool {
    !service.update.cancellation.is_empty()
        && (service.is_job() || super::dependency::is_one_shot(store, service))
}

/// Returns when a job or one-shot service wrote its results, or `None` unless it [`is_complete`].
pub(crate) fn completed_at(store: &Store, service: &Service) -> Option<Timestamp> {
    if !is_complete(store, service) {
        return None;
    }

    let completions = store
        .service_tasks(service.id)
        .filter(|task| service.is_current(task) && task.state() == TaskState::Complete)
        .map(|task| task.status.since.unwrap_or(task.meta.updated_at));
    let last_completion = completions.max_by_key(system_time).filter(|_| !service.job.skipped);

    // A service that was skipped may have no record of a run.
    let first_deploy = || {
        let mut revisions = store.revisions(service.id);
        let first = revisions.find(|revision| revision.spec_version == service.spec_version);
        first.map_or(service.meta.created_at, |revision| revision.meta.created_at)
    };
    Some(last_completion.or(service.job.ended_at).unwrap_or_else(first_deploy))
}

/// Returns whether a copy of the data has the service's results. It does not if the service writes
/// only to volumes that were left out, such as generated files. `is_copied` tests a mount source.
pub(crate) fn is_in_copy(
    store: &Store,
    service: &Service,
    is_copied: impl Fn(&str) -> bool,
) -> bool {
    is_complete(store, service) && writes_to_copy(service, is_copied)
}

/// Works like [`is_in_copy`], for a service that is known to have completed.
pub(crate) fn writes_to_copy(service: &Service, is_copied: impl Fn(&str) -> bool) -> bool {
    let mut written = mounts::of_service(service)
        .filter(|mount| !mount.read_only && mount.is_node_local())
        .peekable();
    written.peek().is_none() || written.any(|mount| is_copied(&mount.source))
}

/// Makes the service count as complete until its spec changes.
pub(crate) fn skip(service: &mut Service, context: &Context<'_>) {
    (service.job.skipped, service.update) = (true, UpdateStatus::default());
    if service.is_job() {
        service.job.ended_at.get_or_insert(context.stamp());
    }
}
