//! Carries the clients of a database through the failover of its mirrored volume.
//!
//! A client that exits without its database would otherwise use up its restart attempts, or still be
//! in backoff when the database returns. Both exceptions end after [`MAX_OUTAGE`].

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{RestartCondition, TaskState};

use super::restart::Decision;
use crate::store::{Service, Store, Task};

/// Time allowed for a failover and the database's recovery.
const MAX_OUTAGE: Duration = Duration::from_secs(120);
/// Delay between the restarts of a task that fails during an outage.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns why the new tasks of `service` wait for a dependency, and until when at most.
pub(super) fn awaited(
    store: &Store,
    service: &Service,
    now: SystemTime,
) -> Option<(String, SystemTime)> {
    service.spec.depends_on.iter().filter(|dependency| dependency.required).find_map(|dependency| {
        let until = deadline(store, store.service_by_name(&dependency.service)?, now)?;
        Some((
            format!("waiting for {} to restart on its mirrored volume", dependency.service),
            until,
        ))
    })
}

/// Returns a restart that does not count, if `last` has failed during an outage in its stack. Files
/// for Swarm declare no dependencies. A task that was killed for the repair of its volume's
/// filesystem restarts whatever its policy, as it would after a failover.
pub(super) fn retry(
    store: &Store,
    service: &Service,
    last: &Task,
    now: SystemTime,
) -> Option<Decision> {
    let stack = store.stack(service.stack?)?;
    let ended = system_time(last.status.since.as_ref()?);
    if last.state() != TaskState::Failed || abs_diff(now, ended) >= MAX_OUTAGE {
        return None;
    }

    let is_repairing = store
        .service_volumes(&service.spec.name)
        .any(|volume| volume.mirror.as_ref().is_some_and(|mirror| mirror.filesystem_repair != 0));
    let is_excused = last.spec.restart.unwrap_or_default().condition() != RestartCondition::None
        && stack.spec.volumes.iter().any(|volume| volume.mirror_bytes > 0)
        && store.stack_services(stack.id).any(|other| deadline(store, other, now).is_some());
    (is_repairing || is_excused)
        .then(|| Decision::Restart { failures: 0, at: Some(now + RETRY_INTERVAL) })
}

/// Returns when to stop waiting for `service`, if it uses a mirror and is replacing a task that
/// neither failed nor was updated.
fn deadline(store: &Store, service: &Service, now: SystemTime) -> Option<SystemTime> {
    let has_standby =
        store.service_volumes(&service.spec.name).any(|volume| volume.standby().is_some());
    if !has_standby {
        return None;
    }
    let tasks = || store.service_tasks(service.id).filter(|task| !service.has_retired(task));
    let starting = tasks().filter(|task| task.is_live() && task.state() < TaskState::Running);
    let replacements = starting.filter(|new| {
        let earlier =
            tasks().filter(|old| old.slot == new.slot && old.node.is_some() && old.id != new.id);
        earlier.max_by_key(|old| old.order()).is_some_and(|old| {
            let is_stopped = old.state() == TaskState::Shutdown
                || (old.desired > TaskState::Running && !old.state().is_terminal());
            old.spec_version == new.spec_version && (is_stopped || store.is_lost(old))
        })
    });
    let created = replacements.map(|task| system_time(&task.meta.created_at)).max()?;
    (abs_diff(now, created) < MAX_OUTAGE).then(|| created + MAX_OUTAGE)
}
