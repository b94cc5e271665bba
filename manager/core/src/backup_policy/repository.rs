//! Names the restic repositories and provides their secrets.

use shoal_proto::v1::{BackupRepository, BackupSecrets, PayloadKind};
use shoal_proto::volume::recovery_key::{CLUSTER_REPOSITORY, VOLUME_REPOSITORIES};

use super::{PolicyError, config, keys, validate};
use crate::store::{Store, Volume};

/// Returns the directory name of a volume's repository. It does not change when the data moves.
#[must_use]
pub fn repository_name(volume: &Volume) -> String {
    let name = volume.backup_name();
    match volume.per_node {
        true => format!("{name}@{}", volume.node_name.replace('/', "_")),
        false => name,
    }
}

/// Returns the repository `key_name` of the current key in the policy's most recent location.
#[must_use]
pub fn keyed_repository(store: &Store, key_name: &str) -> Option<BackupRepository> {
    let current = config(store)?.repositories.last()?;
    Some(BackupRepository {
        location: keys::key_of(current)?.repository(&current.location, key_name),
        key_name: key_name.to_owned(),
        ..BackupRepository::default()
    })
}

/// Returns the repository of the cluster state and images, even if the policy was removed.
#[must_use]
pub fn cluster_repository(store: &Store) -> Option<BackupRepository> {
    keyed_repository(store, CLUSTER_REPOSITORY)
}

pub(super) fn of_volume(store: &Store, directory: &str) -> Option<BackupRepository> {
    keyed_repository(store, &format!("{VOLUME_REPOSITORIES}/{directory}"))
}

/// Validates a repository that a user has named, and returns that of one volume below it.
pub(super) fn below(
    store: &Store,
    parent: &BackupRepository,
    directory: &str,
) -> Result<BackupRepository, PolicyError> {
    validate::check_repository(parent, |secret| {
        store.newest_payload(PayloadKind::Secret, secret).is_some()
    })?;
    let location = format!("{}/{directory}", parent.location.trim_end_matches('/'));
    Ok(BackupRepository { location, ..parent.clone() })
}

/// Returns the password and the credentials of a repository. Unknown secrets are empty.
#[must_use]
pub fn secrets(store: &Store, repository: &BackupRepository) -> BackupSecrets {
    if !repository.key_name.is_empty() {
        return derived_secrets(store, repository).unwrap_or_default();
    }
    let data = |name: &str| {
        let secret = store.newest_payload(PayloadKind::Secret, name);
        secret.map(|secret| secret.data.to_vec()).unwrap_or_default()
    };
    BackupSecrets {
        password: data(&repository.password_secret),
        credentials: data(&repository.credentials_secret),
        earlier: Vec::new(),
    }
}

/// Selects the secrets by location, because the policy may change during an operation.
fn derived_secrets(store: &Store, repository: &BackupRepository) -> Option<BackupSecrets> {
    let name = &repository.key_name;
    config(store)?.repositories.iter().rev().find_map(|known| {
        let key = keys::key_of(known)?;
        let is_match = key.repository(&known.location, name) == repository.location;
        is_match.then(|| {
            key.secrets(&known.location, name, &known.credentials, &keys::earlier_keys(known))
        })
    })
}
