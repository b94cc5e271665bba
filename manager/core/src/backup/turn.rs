//! Makes a backup wait for whatever the table of [`conflict`]s says, and for the service that its
//! dump needs.

use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{BackupPolicy, OperationKind, VolumeOperationKind};

use crate::backup_policy;
use crate::conflict::{self, Action, Request, Scope};
use crate::orchestrator::manual_stop;
use crate::rules::revision::replicas;
use crate::store::{Service, Store, Volume};
use crate::volume::copy_id;
use crate::volume_operation::turn::{Readiness, wait};

/// How long a dump is postponed after its service was started, so that the database is ready.
const START_PERIOD: Duration = Duration::from_secs(120);

/// A backup of a run or a schedule that has not started.
pub(super) struct PendingBackup<'a> {
    pub(super) volume: &'a Volume,
    pub(super) waiting_since: Option<Timestamp>,
}

impl PendingBackup<'_> {
    /// Returns whether the backup may start.
    pub(super) fn readiness(&self, store: &Store, now: SystemTime) -> Readiness {
        let request = Request { action: Action::Backup, scope: backup_scope(store, self.volume) };
        match conflict::turn(store, &[request], now).blocker() {
            // The time limit in the other backup's policy bounds this wait.
            Some(blocker) if blocker.operation.kind() == OperationKind::Backup => {
                Readiness::Waiting(None)
            }
            Some(blocker) => wait(&blocker, self.waiting_since, now),
            None if awaits_return(store, self.volume, now) => Readiness::Waiting(None),
            None => Readiness::Ready,
        }
    }
}

/// A backup pauses or stops its users, so it also concerns their other volumes on its node.
fn backup_scope(store: &Store, volume: &Volume) -> Scope {
    let mut scope = Scope::of_volumes(store, [volume]);
    for other in volume.services().flat_map(|name| store.service_volumes(name)) {
        if other.node == volume.node {
            scope.volumes.insert(other.id);
        }
    }
    scope
}

/// Returns whether a standing state keeps the cluster from starting a backup of the volume.
pub(super) fn is_held(store: &Store, volume: &Volume) -> bool {
    conflict::hold(store, Action::Backup, &Scope::of_volumes(store, [volume])).is_some()
}

/// Returns whether a standing state holds the volume's backup, or the policy's dump command needs a
/// service that is stopped or has just started.
pub(super) fn awaits_start(
    store: &Store,
    volume: &Volume,
    policy: &BackupPolicy,
    now: SystemTime,
) -> bool {
    let service = policy.dump.as_ref().and_then(|dump| store.service_by_name(&dump.service));
    let copy_at =
        SystemTime::UNIX_EPOCH + Duration::from_millis(copy_id::generation(&volume.copy_id));
    let has_new_primary = volume.mirror.is_some()
        && volume.history() != volume.copy_id
        && abs_diff(now, copy_at) < START_PERIOD;

    is_held(store, volume)
        || service.is_some_and(|service| {
            let stopped =
                store.service_tasks(service.id).filter(|task| task.status.is_stopped_by_host());
            let boots = stopped.filter_map(|task| store.node(task.node?)?.status.changed_at);
            let mut starts = boots.chain(service.run.changed_at);
            is_meant_to_be_down(store, service)
                || has_new_primary
                || starts.any(|at| abs_diff(now, system_time(&at)) < START_PERIOD)
        })
}

/// Returns whether the volume's dump needs a service that has yet to return from the volume's last
/// operation, such as a move.
fn awaits_return(store: &Store, volume: &Volume, now: SystemTime) -> bool {
    let last_kind = volume.operation.as_ref().map(|operation| operation.kind());
    let may_have_stopped_users = last_kind.is_some_and(|kind| kind != VolumeOperationKind::Backup);
    let is_recent = abs_diff(now, system_time(&volume.meta.updated_at)) < START_PERIOD;
    if !may_have_stopped_users || !is_recent {
        return false;
    }

    let dump = backup_policy::effective(store, volume, None).ok().and_then(|policy| policy.dump);
    let Some(service) = dump.and_then(|dump| store.service_by_name(&dump.service)) else {
        return false;
    };
    let mut tasks = store.service_tasks(service.id);
    !is_meant_to_be_down(store, service) && !tasks.any(|task| task.is_live() && task.is_healthy())
}

/// Returns whether an operator has stopped, emptied or removed a service, so that no dump can run.
pub(super) fn is_meant_to_be_down(store: &Store, service: &Service) -> bool {
    let stack = service.stack.and_then(|id| store.stack(id));
    service.removing
        || stack.is_some_and(|stack| stack.removing)
        || replicas(&service.spec) == Some(0)
        || manual_stop::is_stopped_by_operator(store, service)
}
