//! Compares a repository with its record outside a backup.

use shoal_proto::Timestamp;
use shoal_proto::v1::{BackupRepository, BackupSource};
use shoal_proto::volume::recovery_key::{CLUSTER_REPOSITORY, VOLUME_REPOSITORIES};

use super::compare::compare;
use super::{Listing, write};
use crate::backup::{check, locate, run};
use crate::backup_policy;
use crate::clock_random::Context;
use crate::rules::lookup;
use crate::store::{Changes, SnapshotRecord, Store};

/// A reason to list a repository before its next backup or check. A different value is a new reason.
#[derive(Debug, Clone, PartialEq)]
pub struct Audit {
    /// The name that selects the repository.
    pub name: String,
    location: String,
    /// End of the last backup, if it has failed.
    failed_at: Option<Timestamp>,
}

/// Returns the audits that `repositories` need: after an upgrade or a restore of the cluster, and
/// after a failed backup, whose cause may be a replaced repository.
#[must_use]
pub fn pending_audits(store: &Store, repositories: &[check::Repository]) -> Vec<Audit> {
    if store.is_paused() {
        return Vec::new();
    }
    repositories.iter().filter_map(|repository| pending_audit(store, &repository.name)).collect()
}

fn pending_audit(store: &Store, name: &str) -> Option<Audit> {
    let repository = checked_repository(store, name)?;
    let status = match name {
        CLUSTER_REPOSITORY => run::status(store),
        _ => lookup::volume(store, name).ok()?.backup.clone(),
    };

    let failed_at = status.attempted_at.filter(|_| !status.error.is_empty());
    let is_current = store
        .snapshot_record(&repository.location)
        .is_some_and(|record| !record.state.outdated && record.state.instance == store.instance());
    let audit = Audit { name: name.to_owned(), location: repository.location, failed_at };
    (!is_current || failed_at.is_some()).then_some(audit)
}

/// Returns the repository that a check of `name` reads.
fn checked_repository(store: &Store, name: &str) -> Option<BackupRepository> {
    if name == CLUSTER_REPOSITORY {
        return backup_policy::cluster_repository(store);
    }
    let source = BackupSource { volume: name.to_owned(), ..BackupSource::default() };
    let (_, repository) = locate(store, check::sources(store, &source).first()?).ok()?;
    Some(repository)
}

/// Returns whether `record` is that of the present repository of its volume, or of the cluster state.
pub(crate) fn is_in_use(store: &Store, record: &SnapshotRecord) -> bool {
    let repository = checked_repository(store, &record.state.name);
    let current = repository.and_then(|repository| store.snapshot_record(&repository.location));
    current.is_some_and(|current| current.id == record.id)
}

/// Returns whether the repositories change only in ways that their records follow.
#[must_use]
pub fn can_audit(store: &Store) -> bool {
    // The original of a paused cluster may still be using the repository.
    !store.is_paused()
}

/// Returns whether the recovery key determines the password at `location`. No user can then have
/// made it wrong.
#[must_use]
pub fn is_keyed(store: &Store, location: &str) -> bool {
    let Some((parent, _)) = location.rsplit_once('/') else { return false };
    let volumes = backup_policy::keyed_repository(store, VOLUME_REPOSITORIES);
    volumes.is_some_and(|volumes| volumes.location == parent)
        || backup_policy::cluster_repository(store).is_some_and(|state| state.location == location)
}

/// Compares `listing` with the record. `before` is the store from before the listing began. If the
/// record has changed since, the listing may be outdated and is ignored.
pub fn audit(
    store: &Store,
    before: &Store,
    listing: &Listing<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let version =
        |store: &Store| store.snapshot_record(listing.location).map(|record| record.meta.version);
    let has_nothing_to_record = version(store).is_none() && listing.snapshots.is_empty();
    if version(store) != version(before) || has_nothing_to_record {
        return;
    }

    if can_audit(store) {
        write(store, compare(store, listing, None, context.now), context, changes);
    }
}
