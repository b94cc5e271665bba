//! Decides how each volume is backed up: by the cluster's policy, overridden key by key by the
//! volume's `x-shoal-backup`. See docs/internals/backups.md#policy-and-keys.

mod cluster;
mod coverage;
mod gaps;
mod keys;
mod repository;
mod storage;
mod validate;
mod warnings;

use std::sync::Arc;

use shoal_proto::v1::{self, BackupPolicy, BackupRepository};
use shoal_proto::volume::{describe, file_name};

pub(crate) use cluster::inherited_keep;
pub use cluster::{PolicyUpdate, cluster_policy, config, use_repository};
pub(crate) use coverage::coverage;
pub use coverage::volume_coverage;
pub(crate) use gaps::{omissions, unrecorded_data};
pub use keys::{current_key, earlier_keys, use_earlier_keys};
pub use repository::{cluster_repository, keyed_repository, repository_name, secrets};
pub(crate) use storage::size_limit;
pub use storage::{Exclusion, needs_admin};
pub(crate) use validate::{CONTINUOUS, check_stack};
pub use validate::{PolicyError, check_location};
pub(crate) use warnings::deploy_warnings;

use crate::rules::cron_schedule::{Schedule, ScheduleError};
use crate::store::{Stack, Store, Volume};

/// Returns every `x-shoal-backup` outside clones, with its stack and its volume name or host path.
pub fn all(store: &Store) -> impl Iterator<Item = (&Stack, &str, &BackupPolicy)> {
    let stacks = store.stacks().filter(|stack| is_active(stack));
    stacks.flat_map(|stack| {
        let volumes = stack.spec.volumes.iter();
        volumes.filter_map(move |volume| {
            Some((&**stack, volume.name.as_str(), volume.backup.as_ref()?))
        })
    })
}

/// Returns the `x-shoal-backup` of a mount source. If stacks disagree about a host path, a stack
/// that backs it up wins.
#[must_use]
pub fn declared<'a>(store: &'a Store, source: &str) -> Option<(&'a Stack, &'a BackupPolicy)> {
    declared_in(store, source, |_| true)
}

/// Returns the `x-shoal-backup` of a record. Only the stacks that use a host path on the record's
/// node decide about it.
#[must_use]
pub fn declared_for<'a>(
    store: &'a Store,
    volume: &Volume,
) -> Option<(&'a Stack, &'a BackupPolicy)> {
    declared_in(store, &volume.source, |stack| {
        !volume.is_path() || storage::users(store, volume).any(|user| user.stack == Some(stack.id))
    })
}

fn declared_in<'a>(
    store: &'a Store,
    source: &str,
    is_relevant: impl Fn(&Stack) -> bool,
) -> Option<(&'a Stack, &'a BackupPolicy)> {
    let found = store.backup_policies(source);
    found
        .filter(|(stack, _)| is_active(stack) && is_relevant(stack))
        .min_by_key(|(_, policy)| policy.disabled)
}

fn is_active(stack: &Stack) -> bool {
    !stack.removing && stack.spec.clone_origin.is_none()
}

/// Returns the policy for a backup of `volume`, with the volume's own repository. A `repository`
/// that a user has named takes precedence, also over an exclusion, and has no retention rules.
///
/// # Errors
/// Fails if no policy covers the volume, or if the repository is invalid.
pub fn effective(
    store: &Store,
    volume: &Volume,
    repository: Option<&BackupRepository>,
) -> Result<BackupPolicy, PolicyError> {
    let own = declared_for(store, volume).map(|(_, policy)| policy);
    if repository.is_none() {
        if let Some(reason) = storage::exclusion(store, volume, own) {
            return Err(PolicyError::Excluded { subject: volume.to_string(), reason });
        }
        if cluster_policy(store).is_none() && own.is_none_or(|own| own.repository.is_none()) {
            return Err(PolicyError::Missing(volume.to_string()));
        }
    }
    for_restore(store, &volume.name, Some(volume), repository)
}

/// Returns the policy for reading the backups of the volume `name`. Unlike [`effective`], it needs
/// no record, and also succeeds after the volume was excluded or the cluster's policy was removed.
///
/// # Errors
/// Fails if no repository is known, or if it is invalid.
pub fn for_restore(
    store: &Store,
    name: &str,
    volume: Option<&Volume>,
    repository: Option<&BackupRepository>,
) -> Result<BackupPolicy, PolicyError> {
    let own = volume.map_or_else(|| declared(store, name), |volume| declared_for(store, volume));
    let mut policy = match own.filter(|(_, own)| !own.disabled) {
        Some((_, own)) => own.clone(),
        None => BackupPolicy { pause: true, ..BackupPolicy::default() },
    };

    if let Some(repository) = repository {
        policy.repository = Some(repository.clone());
        policy.keep.clear();
    }
    if let Some(cluster) = cluster_policy(store) {
        inherit(&mut policy, cluster);
    }

    let directory = volume.map_or_else(|| file_name(name), repository_name);
    policy.repository = Some(match &policy.repository {
        Some(parent) => repository::below(store, parent, &directory)?,
        None => repository::of_volume(store, &directory)
            .ok_or_else(|| PolicyError::Missing(describe(name)))?,
    });
    Ok(policy)
}

/// Fills the keys that `policy` omits. The cluster's retention rules never reach into another
/// repository, where omitting them keeps all snapshots.
fn inherit(policy: &mut BackupPolicy, cluster: &BackupPolicy) {
    let shares_repository = policy.repository.is_none();
    let shares_time_zone = shares_repository && policy.time_zone.is_empty();
    if policy.schedule.is_empty() || shares_time_zone {
        policy.time_zone.clone_from(&cluster.time_zone);
    }

    if policy.schedule.is_empty() {
        policy.schedule.clone_from(&cluster.schedule);
    }
    if shares_repository && policy.keep.is_empty() {
        policy.keep = inherited_keep(cluster, &policy.schedule);
    }
    if policy.check_schedule.is_empty() {
        policy.check_schedule.clone_from(&cluster.check_schedule);
    }
    policy.timeout = policy.timeout.or(cluster.timeout);
    policy.max_pause = policy.max_pause.or(cluster.max_pause);
}

/// Returns the volumes with data that a backup of the cluster includes, with their policies.
#[must_use]
pub fn covered(store: &Store) -> Vec<(&Arc<Volume>, BackupPolicy)> {
    let volumes = store.volumes();
    let volumes =
        volumes.filter(|volume| storage::has_copy(store, volume) && is_in_use(store, volume));
    volumes.filter_map(|volume| Some((volume, effective(store, volume, None).ok()?))).collect()
}

/// Returns whether a service mounts the volume, or a stack still declares its policy.
fn is_in_use(store: &Store, volume: &Volume) -> bool {
    storage::users(store, volume).next().is_some() || declared_for(store, volume).is_some()
}

/// Returns whether a policy covers the volume.
#[must_use]
pub fn has_policy(store: &Store, volume: &Volume) -> bool {
    is_in_use(store, volume)
        && effective(store, volume, None).is_ok()
        && !storage::is_too_large(store, volume)
}

/// Returns whether `mount`, of a service that uses `volume`, names it or stands for its written
/// anonymous data.
pub(crate) fn is_data_of(volume: &Volume, mount: &v1::Mount) -> bool {
    let mut entries = volume.anonymous_mounts.iter();
    let is_at_target = mount.is_anonymous()
        && entries.any(|entry| !entry.unmounted && entry.target == mount.target);
    volume.source == mount.source || (is_at_target && volume.holds_data())
}

/// Describes the policies that need a secret.
pub(crate) fn secret_users(store: &Store, secret: &str) -> Vec<String> {
    let needs = |policy: &BackupPolicy| {
        policy.repository.iter().flat_map(secret_names).any(|name| name == secret)
    };
    let users = all(store).filter(|(.., policy)| needs(policy));
    users.map(|(_, volume, _)| format!("the backups of volume {volume}")).collect()
}

/// Returns the repositories that policies and running operations open with a secret, each with the
/// name of its volume.
pub(crate) fn repositories_using<'a>(
    store: &'a Store,
    secret: &'a str,
) -> impl Iterator<Item = (&'a str, &'a BackupRepository)> {
    let running = store.volumes().filter_map(|volume| {
        Some((
            volume.name.as_str(),
            volume.running_operation()?.job(&volume.name)?.policy.as_ref()?,
        ))
    });
    let policies = all(store).map(|(_, volume, policy)| (volume, policy)).chain(running);
    policies
        .filter_map(|(volume, policy)| Some((volume, policy.repository.as_ref()?)))
        .filter(move |(_, repository)| secret_names(repository).any(|name| name == secret))
}

fn secret_names(repository: &BackupRepository) -> impl Iterator<Item = &String> {
    let credentials = Some(&repository.credentials_secret).filter(|name| !name.is_empty());
    [&repository.password_secret].into_iter().chain(credentials)
}

/// Returns the policy's schedule, or `None` if backups are only started by hand.
pub(crate) fn schedule(policy: &BackupPolicy) -> Result<Option<Schedule>, ScheduleError> {
    let cron = policy.schedule.clone();
    let time_zone = policy.time_zone.clone();
    let spec = v1::Schedule { cron, time_zone, ..v1::Schedule::default() };
    (!spec.cron.is_empty()).then(|| Schedule::from_spec(&spec)).transpose()
}

#[cfg(test)]
mod tests;
