//! Chooses the recovery key of a location. A key that has been replaced still opens its backups, but
//! never becomes the key of new backups again.

use shoal_proto::v1::{ClusterRepository, ClusterState, SetBackupPolicyRequest};
use shoal_proto::volume::recovery_key::RecoveryKey;

use super::{PolicyError, config};
use crate::store::Store;

/// The keys of a location.
pub(super) struct Keys {
    /// The key of new backups.
    pub(super) current: RecoveryKey,
    /// The keys that it has replaced, oldest first.
    pub(super) earlier: Vec<RecoveryKey>,
}

pub(super) fn key_of(repository: &ClusterRepository) -> Option<RecoveryKey> {
    repository.recovery_key.parse().ok()
}

/// Returns the key of new backups: the policy's, or else the one that was created for backup files.
/// The cluster has a key only after it has shown it to an admin.
#[must_use]
pub fn current_key(state: &ClusterState) -> Option<RecoveryKey> {
    let repository = state.backup.as_ref().and_then(|config| config.repositories.last());
    repository.map_or_else(|| state.recovery_key.parse().ok(), key_of)
}

/// Returns the keys that the key of `repository` has replaced, oldest first.
#[must_use]
pub fn earlier_keys(repository: &ClusterRepository) -> Vec<RecoveryKey> {
    repository.earlier_keys.iter().filter_map(|text| text.parse().ok()).collect()
}

/// Records that the key of the policy's location has replaced the keys `earlier`.
pub fn use_earlier_keys(state: &mut ClusterState, earlier: &[RecoveryKey]) {
    if let Some(current) = state.backup.as_mut().and_then(|config| config.repositories.last_mut()) {
        current.earlier_keys = earlier.iter().map(|key| key.expose().to_owned()).collect();
    }
}

/// Returns the keys that `location` has after `request`. `new_key` becomes the current key if the
/// request asks for that, or if there is no other.
pub(super) fn choose(
    store: &Store,
    location: &str,
    request: &SetBackupPolicyRequest,
    new_key: &RecoveryKey,
) -> Result<Keys, PolicyError> {
    let known = config(store).map_or(&[][..], |config| &config.repositories);
    let here = known.iter().rfind(|repository| repository.location == location);
    let stored = here.or(known.last()).map(|stored| newest_successor(known, stored));

    let current: RecoveryKey = match (request.recovery_key.as_str(), stored) {
        ("", Some(stored)) if !request.rotate_key => stored.recovery_key.parse()?,
        ("", _) => new_key.clone(),
        _ if request.rotate_key => {
            return Err(PolicyError::Invalid("either pass a recovery key or rotate it, not both"));
        }
        (text, _) => text.parse()?,
    };
    if known.iter().any(|repository| has_replaced(repository, current.expose())) {
        return Err(PolicyError::ReplacedKey);
    }

    let has_current = |repository: &&ClusterRepository| repository.recovery_key == current.expose();
    let same_key = known.iter().rfind(has_current);
    // Another cluster's key in a new location replaces nothing.
    let is_succession = current.is_replacement() && (request.rotate_key || here.is_some());
    let earlier = match (same_key, stored) {
        (Some(same_key), _) => earlier_keys(same_key),
        (None, Some(stored)) if is_succession => {
            earlier_keys(stored).into_iter().chain(key_of(stored)).collect()
        }
        (None, _) => Vec::new(),
    };

    Ok(Keys { current, earlier })
}

/// Returns the entry with the newest key that has replaced that of `stored`, or else `stored`.
fn newest_successor<'a>(
    known: &'a [ClusterRepository],
    stored: &'a ClusterRepository,
) -> &'a ClusterRepository {
    let successors = known.iter().filter(|other| has_replaced(other, &stored.recovery_key));
    successors.max_by_key(|other| other.earlier_keys.len()).unwrap_or(stored)
}

fn has_replaced(repository: &ClusterRepository, key: &str) -> bool {
    repository.earlier_keys.iter().any(|earlier| earlier == key)
}
