//! Passes data from one writer to the next.
//!
//! A node holds a task back while another of its tasks writes to the same data, and reports that task.
//! The orchestrator stops it where the wait would otherwise never end. No node sees both writers of
//! shared storage, so the orchestrator holds those tasks back itself.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::v1::{Mount, TaskState};

use super::fencing::{self, Lost};
use super::leader_state::LeaderState;
use super::stop;
use crate::clock_random::Context;
use crate::store::{Changes, Service, Store, Task};
use crate::volume::describe;
use crate::volume::writers::{departure, is_retiring, sole_writer_mounts, writes_to};

/// Interval between checks of a service that waits for a task of another service.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns whether `old` must stop before its replacement `new` starts, even with start-first.
pub(super) fn obstructs(store: &Store, service: &Service, old: &Task, new: &Task) -> bool {
    if old.id == new.id {
        return false;
    }
    let mut on_shared_storage = sole_writer_mounts(store, service, &new.spec);
    let is_exclusive = |target: &str| {
        let mut reported = new.status.exclusive_mounts.iter();
        reported.any(|own| std::path::Path::new(own) == std::path::Path::new(target))
    };
    awaits(new, old)
        || is_awaited_by_other_service(store, old)
        || on_shared_storage.any(|mount| is_exclusive(&mount.target))
}

/// Returns whether `candidate`, or else a new task, writes to shared storage and has yet to report
/// whether its image admits a second writer there.
pub(super) fn is_undecided(store: &Store, service: &Service, candidate: Option<&Task>) -> bool {
    let spec = candidate.map_or(service.spec.task(), |task| &*task.spec);
    candidate.is_none_or(|task| task.state() < TaskState::Ready)
        && sole_writer_mounts(store, service, spec).next().is_some()
}

fn awaits(task: &Task, writer: &Task) -> bool {
    let awaited = &task.status.awaited_writer;
    !awaited.is_empty() && task.is_live() && awaited.parse() == Ok(writer.id)
}

/// Returns whether a task of another service waits for data that the service of `task` gives up.
fn is_awaited_by_other_service(store: &Store, task: &Task) -> bool {
    let mut neighbors = task.node.into_iter().flat_map(|node| store.node_tasks(node));
    departure(store, task).is_some()
        && neighbors.any(|other| other.service != task.service && awaits(other, task))
}

/// Stops the tasks that keep another service from its data. Call it for a service with an unmet
/// dependency, which may be that other service. Returns whether it has stopped a task.
pub(super) fn stop_awaited(
    store: &Store,
    service: &Service,
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    let mut has_stopped = false;
    for task in store.service_tasks(service.id) {
        if task.is_live() && is_awaited_by_other_service(store, task) {
            let reason = || "another service takes over its data".to_owned();
            stop(task, TaskState::Shutdown, reason, context, changes);
            has_stopped = true;
        }
    }
    has_stopped
}

/// Returns the waiting message for a service whose shared storage still has a writer from a service
/// that is being removed or stopped.
pub(super) fn waiting_reason(
    store: &Store,
    service: &Service,
    leader_state: &LeaderState,
    context: &Context<'_>,
) -> Option<String> {
    for (mount, writer) in retiring_writers(store, service) {
        match leader_state.lost(store, writer, context.now) {
            Lost::Gone => {}
            Lost::Until(_) => return Some(fencing::waiting_reason(store, writer)),
            Lost::No => {
                let Task { service_name, slot, .. } = &**writer;
                let data = describe(&mount.source);
                return Some(format!(
                    "waiting for {service_name}.{slot} to stop writing to {data}"
                ));
            }
        }
    }
    None
}

/// Returns the tasks of removed or stopped services that may still write to the shared storage of
/// `service`, each with the mount of that storage.
pub(super) fn retiring_writers<'a>(
    store: &'a Store,
    service: &'a Service,
) -> Vec<(&'a Mount, &'a Arc<Task>)> {
    let mut writers = Vec::new();
    for mount in sole_writer_mounts(store, service, service.spec.task()) {
        let retiring =
            store.services().filter(|other| other.id != service.id && is_retiring(other));
        for writer in retiring.flat_map(|other| store.service_tasks(other.id)) {
            let may_write = writer.node.is_some() && !writer.state().is_terminal();
            // Services that have shared the data so far do not wait for each other.
            let has_shared = || {
                let mut own = store.service_tasks(service.id);
                own.any(|task| {
                    writes_to(&task.spec, mount) && task.status.ran_beside(&writer.status)
                })
            };
            if may_write && writes_to(&writer.spec, mount) && !has_shared() {
                writers.push((mount, writer));
            }
        }
    }
    writers
}
