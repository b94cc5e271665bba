//! Turns continuous backups on and off, and asks for their bases.
//!
//! Nodes report every minute, and each report runs this loop, so it needs no timer.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::abs_diff;
use shoal_proto::v1::WalStatus;
use shoal_proto::volume::wal::WINDOW;

use super::{active_policy, declaring_stack, stable_location};
use crate::backup::run;
use crate::backup_policy;
use crate::clock_random::Context;
use crate::store::{Changes, Store, Volume};
use crate::volume::wal::{Window, time_of};

/// Minimum time between two requests for a base. Each pauses the database.
pub(super) const BASE_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum time between two requests for a base after a backup has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

pub(in crate::backup) fn reconcile(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) {
    let is_declared = backup_policy::all(store).any(|(.., policy)| policy.is_continuous());
    let mut started = BTreeSet::new();

    for volume in store.volumes().filter(|volume| is_declared || volume.backup.wal.is_some()) {
        let stack = declaring_stack(store, volume);
        let policy = stack.and_then(|_| active_policy(store, volume).ok());
        let mut status = match &policy {
            Some(policy) => Some(enabled(volume, stable_location(policy), context)),
            None => volume.backup.wal.clone().map(|old| WalStatus { enabled_at: None, ..old }),
        };

        if status == volume.backup.wal
            && is_base_due(store, volume, context.now)
            && let Some((stack, status)) = stack.zip(status.as_mut())
        {
            // A backup of the stack also saves the revision and the images that fit the base.
            let name = &stack.spec.name;
            if started.contains(name) || run::start(store, name, context, changes).is_ok() {
                started.insert(name);
                status.base_requested_at = Some(context.stamp());
            }
        }

        if status != volume.backup.wal {
            let mut updated = Volume::clone(volume);
            updated.backup.wal = status;
            changes.update(context, updated);
        }
    }
}

/// Returns the status of a volume whose log is to be saved at `location`.
fn enabled(volume: &Volume, location: String, context: &Context<'_>) -> WalStatus {
    let old = volume.backup.wal.clone().filter(|old| old.location == location).unwrap_or_default();
    WalStatus { location, enabled_at: old.enabled_at.or(Some(context.stamp())), ..old }
}

/// Returns whether the current chain has no base, or only one that keeps its log from expiring.
fn is_base_due(store: &Store, volume: &Volume, now: SystemTime) -> bool {
    let Some((status, window)) = volume.backup.wal.as_ref().zip(Window::of(store, volume)) else {
        return false;
    };
    let Some(chain) = window.current_chain(volume) else { return false };

    let is_growing = status.enabled_at.is_some() && status.problem.is_empty();
    let newest = window.bases(chain, now).last().map(|base| time_of(base.created_at));
    let interval = if volume.backup.error.is_empty() { BASE_INTERVAL } else { RETRY_INTERVAL };
    is_growing
        && newest.is_none_or(|at| abs_diff(now, at) >= WINDOW)
        && abs_diff(now, time_of(status.base_requested_at)) >= interval
        && volume.running_operation().is_none()
}
