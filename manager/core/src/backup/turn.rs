//! Makes a backup wait for the operations that it would disturb. The rules are in [`conflict`].

use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::v1::OperationKind;

use super::schedule::awaits_return;
use crate::conflict::{self, Action, Request, Scope};
use crate::store::{Store, Volume};
use crate::volume_operation::turn::{Readiness, wait};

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
