//! Finds and validates the backup policies that stacks declare.

use std::time::SystemTime;

use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{self, BackupPolicy, BackupRepository, PayloadKind, StackSpec};

use crate::cron_schedule::{Schedule, ScheduleError};
use crate::store::{Stack, Store};

/// The retention rules, named after the `--keep-*` options of `restic forget`.
const KEEP_RULES: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

/// A missing or invalid backup policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum PolicyError {
    #[error(
        "no deployed stack has x-shoal-backup for volume {0}; add it, or use --repository and \
         --password-secret"
    )]
    Missing(String),
    // The location is not quoted, because it may contain a password.
    #[error(
        "invalid backup repository: expected an absolute directory, or \
         s3:[https://]HOST/BUCKET[/PREFIX] without credentials"
    )]
    Location,
    #[error(
        "the backup repository needs the secret {0:?}, which does not exist; create it with \"ctl secret create\""
    )]
    Secret(String),
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    #[error("invalid retention rule {0:?}: expected a count of at least 1 for one of {rules}", rules = KEEP_RULES.join(", "))]
    Keep(String),
    #[error("the dump command is empty")]
    EmptyDump,
    #[error("a dump needs a running container; remove either dump or stop")]
    DumpAndStop,
    #[error("the timeout must be longer than 0s")]
    Timeout,
    #[error("stack {0} already has a backup policy for this volume")]
    Duplicate(String),
}

/// Returns every policy, with its stack and the volume name that the stack declares.
pub(super) fn all(store: &Store) -> impl Iterator<Item = (&Stack, &str, &BackupPolicy)> {
    store.stacks().filter(|stack| !stack.removing).flat_map(|stack| {
        let volumes = stack.spec.volumes.iter();
        volumes.filter_map(move |volume| {
            Some((&**stack, volume.name.as_str(), volume.backup.as_ref()?))
        })
    })
}

/// Returns whether a stack declares a policy for the volume.
pub(crate) fn has_policy(store: &Store, volume: &str) -> bool {
    all(store).any(|(_, name, _)| name == volume)
}

/// Returns the policy of a declared volume. The retention rules do not apply to a `repository` that
/// overrides the policy's.
pub(super) fn effective(
    store: &Store,
    volume: &str,
    repository: Option<&BackupRepository>,
) -> Result<BackupPolicy, PolicyError> {
    let declared =
        all(store).find(|(_, name, _)| *name == volume).map(|(.., policy)| policy.clone());
    let Some(repository) = repository else {
        return declared.ok_or_else(|| PolicyError::Missing(volume.to_owned()));
    };
    let mut policy = declared.unwrap_or_default();
    policy.repository = Some(repository.clone());
    policy.keep.clear();
    Ok(policy)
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
        Some((volume.name.as_str(), volume.running_operation()?.backup.as_ref()?.policy.as_ref()?))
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
pub(super) fn schedule(policy: &BackupPolicy) -> Result<Option<Schedule>, ScheduleError> {
    let (cron, time_zone) = (policy.schedule.clone(), policy.time_zone.clone());
    let spec = v1::Schedule { cron, time_zone, ..v1::Schedule::default() };
    (!spec.cron.is_empty()).then(|| Schedule::from_spec(&spec)).transpose()
}

/// Validates the policies of a stack that is being deployed. An error comes with the volume's name.
pub(crate) fn check_stack(
    store: &Store,
    spec: &StackSpec,
    now: SystemTime,
) -> Result<(), (String, PolicyError)> {
    let is_declared = |secret: &str| {
        let mut payloads = spec.payloads.iter().flat_map(|payload| &payload.spec);
        payloads.any(|payload| payload.kind() == PayloadKind::Secret && payload.name == secret)
    };
    for volume in &spec.volumes {
        let Some(policy) = &volume.backup else { continue };
        let other = all(store)
            .find(|(stack, name, _)| *name == volume.name && stack.spec.name != spec.name);
        let checked = match other {
            Some((stack, ..)) => Err(PolicyError::Duplicate(stack.spec.name.clone())),
            None => check_repository(&policy.repository.clone().unwrap_or_default(), is_declared),
        };
        checked.and_then(|()| check(policy, now)).map_err(|error| (volume.name.clone(), error))?;
    }
    Ok(())
}

fn check(policy: &BackupPolicy, now: SystemTime) -> Result<(), PolicyError> {
    if let Some(schedule) = schedule(policy)? {
        schedule.check(now)?;
    }
    for (rule, count) in &policy.keep {
        if *count == 0 || !KEEP_RULES.contains(&rule.as_str()) {
            return Err(PolicyError::Keep(rule.clone()));
        }
    }
    if policy.timeout.is_some_and(|timeout| std_duration(&timeout).is_zero()) {
        return Err(PolicyError::Timeout);
    }
    match &policy.dump {
        Some(dump) if dump.command.is_empty() => Err(PolicyError::EmptyDump),
        Some(_) if policy.stop => Err(PolicyError::DumpAndStop),
        _ => Ok(()),
    }
}

pub(super) fn check_repository(
    repository: &BackupRepository,
    secret_exists: impl Fn(&str) -> bool,
) -> Result<(), PolicyError> {
    let location = &repository.location;
    let is_valid = match location.strip_prefix("s3:") {
        None => location.starts_with('/'),
        Some(url) => {
            let address = url.trim_start_matches("https://").trim_start_matches("http://");
            let parts = address.split_once('/').filter(|_| !address.contains('@'));
            parts.is_some_and(|(host, bucket)| !host.is_empty() && !bucket.is_empty())
        }
    };
    if !is_valid || location.contains(char::is_control) {
        return Err(PolicyError::Location);
    }
    let missing = secret_names(repository).find(|name| !secret_exists(name));
    missing.map_or(Ok(()), |name| Err(PolicyError::Secret(name.clone())))
}
