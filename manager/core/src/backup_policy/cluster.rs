//! Reads and changes the cluster's policy. No change discards a recovery key.

use std::collections::BTreeMap;
use std::time::SystemTime;

use shoal_proto::v1::{
    BackupPolicy, BackupRepository, ClusterBackupConfig, ClusterRepository, ClusterState,
    SetBackupPolicyRequest,
};
use shoal_proto::volume::recovery_key::RecoveryKey;
use shoal_proto::volume::s3_credentials;

use super::{PolicyError, keys, validate};
use crate::clock_random::Context;
use crate::store::Store;

const DEFAULT_SCHEDULE: &str = "0 3 * * *";
/// `last` keeps a backup by hand from deleting the scheduled backup of the same day.
const DEFAULT_KEEP: [(&str, u32); 4] = [("last", 3), ("daily", 7), ("weekly", 4), ("monthly", 6)];
/// Added to [`DEFAULT_KEEP`] for a schedule with several backups a day.
const DEFAULT_HOURLY: u32 = 24;
const MAX_CREDENTIALS_BYTES: usize = 16 << 10;

/// Returns the stored policy and recovery keys, if a policy was ever set.
#[must_use]
pub fn config(store: &Store) -> Option<&ClusterBackupConfig> {
    store.cluster()?.state.backup.as_ref()
}

/// Returns the cluster's policy.
#[must_use]
pub fn cluster_policy(store: &Store) -> Option<&BackupPolicy> {
    config(store)?.policy.as_ref()
}

/// Returns the retention rules of a policy that has `schedule` and omits them. The default rules
/// follow the schedule, because they would keep only the last three of a day's backups. Rules that
/// a user has chosen are inherited unchanged.
pub(crate) fn inherited_keep(base: &BackupPolicy, schedule: &str) -> BTreeMap<String, u32> {
    let is_default = base.keep.len() == DEFAULT_KEEP.len()
        && DEFAULT_KEEP.iter().all(|(rule, count)| base.keep.get(*rule) == Some(count));

    let mut keep = base.keep.clone();
    if is_default && names_several_hours(schedule) {
        keep.insert("hourly".to_owned(), DEFAULT_HOURLY);
    }
    keep
}

/// Returns whether the hour field of a cron expression is anything but a single number.
fn names_several_hours(schedule: &str) -> bool {
    match schedule.split_whitespace().nth(1) {
        Some(hours) => hours.parse::<u8>().is_err(),
        None => schedule.trim().eq_ignore_ascii_case("@hourly"),
    }
}

/// Makes `location` the policy's location, and stores the secrets that open it.
pub fn use_repository(
    state: &mut ClusterState,
    location: &str,
    credentials: Vec<u8>,
    key: &RecoveryKey,
) {
    let config = state.backup.get_or_insert_default();
    let location = location.trim_end_matches('/').to_owned();
    let recovery_key = key.expose().to_owned();
    if let Some(policy) = &mut config.policy {
        policy.repository.get_or_insert_default().location.clone_from(&location);
    }

    let is_same =
        |old: &ClusterRepository| old.location == location && old.recovery_key == recovery_key;
    let same_key = config.repositories.iter().rfind(|old| old.recovery_key == recovery_key);
    let earlier_keys = same_key.map(|old| old.earlier_keys.clone()).unwrap_or_default();

    let known = config.repositories.iter().find(|old| is_same(old)).cloned().unwrap_or_default();
    config.repositories.retain(|old| !is_same(old));
    config.repositories.push(ClusterRepository {
        location,
        credentials,
        recovery_key,
        earlier_keys,
        ..known
    });
}

/// A validated change of the policy, whose repository the caller must test before applying it.
pub struct PolicyUpdate {
    policy: BackupPolicy,
    has_default_retention: bool,
    /// The location of the repositories.
    pub location: String,
    /// The S3 credentials.
    pub credentials: Vec<u8>,
    /// The key for the location.
    pub key: RecoveryKey,
    earlier_keys: Vec<RecoveryKey>,
    /// Whether the cluster has used another key at this location, and the request has named `key`.
    pub replaces_key: bool,
    /// Whether the location is a directory on a network filesystem. Set by the caller.
    pub network_directory: bool,
}

impl PolicyUpdate {
    /// Merges `request` into the current policy. `new_key` is used if the request rotates the key,
    /// or if there is no other.
    ///
    /// # Errors
    /// Fails if the result is invalid.
    pub fn new(
        store: &Store,
        request: &SetBackupPolicyRequest,
        new_key: &RecoveryKey,
        now: SystemTime,
    ) -> Result<Self, PolicyError> {
        let known = config(store).map_or(&[][..], |config| &config.repositories);
        let given = request.policy.as_ref().and_then(|policy| policy.repository.as_ref());
        let location =
            given.map(|given| &given.location).or(known.last().map(|last| &last.location));
        let location = location.ok_or(PolicyError::NoClusterPolicy)?.trim_end_matches('/');
        validate::check_location(location)?;

        let policy = merge(cluster_policy(store), request)?;
        validate::check(&policy, now)?;

        let here = known.iter().rfind(|repository| repository.location == location);
        let keys = keys::choose(store, location, request, new_key)?;
        let is_generated_or_stored = request.recovery_key.is_empty();

        Ok(Self {
            policy,
            has_default_retention: cluster_policy(store).is_none()
                && !request.keep_all
                && request.policy.iter().all(|given| given.keep.is_empty()),
            location: location.to_owned(),
            credentials: choose_credentials(location, request, here)?,
            replaces_key: !is_generated_or_stored
                && here.is_some_and(|here| here.recovery_key != keys.current.expose()),
            key: keys.current,
            earlier_keys: keys.earlier,
            network_directory: false,
        })
    }

    /// Returns whether the key has replaced others, whose backups may be in the location.
    #[must_use]
    pub fn has_earlier_keys(&self) -> bool {
        !self.earlier_keys.is_empty()
    }

    /// Drops retention rules that the user has not chosen, because they could delete snapshots that
    /// an earlier policy kept. Returns whether there were any.
    pub fn drop_default_retention(&mut self) -> bool {
        if self.has_default_retention {
            self.policy.keep.clear();
        }
        self.has_default_retention
    }

    /// Stores the policy in `state`.
    pub fn apply(&self, state: &mut ClusterState, context: &Context<'_>) {
        let config = state.backup.get_or_insert_default();
        config.policy = Some(self.policy.clone());
        config.updated_at = Some(context.stamp());
        use_repository(state, &self.location, self.credentials.clone(), &self.key);
        keys::use_earlier_keys(state, &self.earlier_keys);
        if let Some(current) =
            state.backup.as_mut().and_then(|backup| backup.repositories.last_mut())
        {
            current.network_directory = self.network_directory;
        }
    }
}

/// Returns the credentials that `request` has, or else those that are `stored` for the location.
fn choose_credentials(
    location: &str,
    request: &SetBackupPolicyRequest,
    stored: Option<&ClusterRepository>,
) -> Result<Vec<u8>, PolicyError> {
    if location.starts_with('/') {
        return match request.credentials.iter().all(Vec::is_empty) {
            true => Ok(Vec::new()),
            false => Err(PolicyError::Invalid("a backup directory takes no S3 credentials")),
        };
    }

    let credentials = match (&request.credentials, stored) {
        (Some(given), _) => given,
        (None, Some(stored)) if !s3_credentials::has_key(&request.default_credentials) => {
            &stored.credentials
        }
        (None, _) => &request.default_credentials,
    };
    if credentials.len() > MAX_CREDENTIALS_BYTES {
        return Err(PolicyError::Invalid("the credentials must not be larger than 16 KiB"));
    }
    Ok(credentials.clone())
}

/// Returns the `current` or default settings with those of the request, without a repository.
fn merge(
    current: Option<&BackupPolicy>,
    request: &SetBackupPolicyRequest,
) -> Result<BackupPolicy, PolicyError> {
    let mut policy = request.policy.clone().unwrap_or_default();
    let secrets = BackupRepository {
        location: String::new(),
        ..policy.repository.take().unwrap_or_default()
    };
    let has_method = policy.stop || policy.pause || policy.dump.is_some() || policy.load.is_some();
    if has_method || policy.disabled || secrets != BackupRepository::default() {
        return Err(PolicyError::Invalid(
            "the cluster's policy can only have a location, schedules, time_zone, keep, timeout \
             and max_pause; set other keys with x-shoal-backup",
        ));
    }
    if request.keep_all && !policy.keep.is_empty() {
        return Err(PolicyError::Invalid(
            "keeping all snapshots cannot be combined with other retention rules",
        ));
    }

    let mut base = current.cloned().unwrap_or_else(|| BackupPolicy {
        schedule: DEFAULT_SCHEDULE.to_owned(),
        keep: DEFAULT_KEEP.map(|(rule, count)| (rule.to_owned(), count)).into(),
        ..BackupPolicy::default()
    });
    if request.keep_all {
        base.keep.clear();
    }
    if !policy.time_zone.is_empty() {
        base.time_zone.clone_from(&policy.time_zone);
    }
    super::inherit(&mut policy, &base);
    Ok(policy)
}
