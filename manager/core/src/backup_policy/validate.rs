//! Validates backup policies.

use std::time::SystemTime;

use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{
    BackupPolicy, BackupRepository, PayloadKind, Remedy, RemedyKind, StackSpec, StackVolume,
};
use shoal_proto::volume::recovery_key::RecoveryKeyError;

use super::{all, declared, schedule, secret_names};
use crate::rules::cron_schedule::ScheduleError;
use crate::rules::version::{Feature, UpgradeRequired};
use crate::store::Store;

/// Maximum length of a repository's location, in bytes.
const MAX_LOCATION_LEN: usize = 1024;
/// The retention rules, named after the `--keep-*` options of `restic forget`.
const KEEP_RULES: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];
/// The alternative to a policy on the command line.
const OWN_REPOSITORY: &str = ", or use --repository and --password-secret";

/// An older node would neither save a database's log nor replay it.
pub(crate) const CONTINUOUS: Feature = Feature { name: "a continuous backup", since: 12 };

fn set_repository() -> Remedy {
    RemedyKind::SetBackupPolicy.with_command("", "ctl backup policy set REPOSITORY")
}

/// A missing or invalid backup policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum PolicyError {
    #[error(
        "{0} has no backup policy; run \"{set}\"{OWN_REPOSITORY}",
        set = RemedyKind::SetBackupPolicy.of("")
    )]
    Missing(String),
    #[error("{subject} is not backed up: {reason}")]
    Excluded { subject: String, reason: super::Exclusion },
    #[error("the cluster has no backup policy; run \"{}\"", set_repository())]
    NoClusterPolicy,
    #[error(transparent)]
    RecoveryKey(#[from] RecoveryKeyError),
    #[error(
        "this recovery key has been replaced, so it cannot encrypt new backups; leave the key out \
         (--recovery-key-file or SHOAL_RECOVERY_KEY)"
    )]
    ReplacedKey,
    #[error("{0}")]
    Invalid(&'static str),
    // The location is not quoted, because it may contain a password.
    #[error(
        "invalid backup repository: expected an absolute directory, or \
         s3:[https://]HOST/BUCKET[/PREFIX] without credentials"
    )]
    Location,
    #[error(
        "the backup repository needs the secret {0:?}, which does not exist; create it with \"{create}\"",
        create = RemedyKind::CreateSecret.of("")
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
    #[error(transparent)]
    Upgrade(#[from] UpgradeRequired),
}

impl PolicyError {
    /// Returns the action that the message recommends, if any.
    #[must_use]
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Missing(_) => Some(RemedyKind::SetBackupPolicy.of("").with_note(OWN_REPOSITORY)),
            Self::NoClusterPolicy => Some(set_repository()),
            Self::Secret(_) => Some(RemedyKind::CreateSecret.of("")),
            _ => None,
        }
    }
}

/// Validates the policies of a stack that is being deployed. An error comes with the volume's name.
pub(crate) fn check_stack(
    store: &Store,
    spec: &StackSpec,
    now: SystemTime,
) -> Result<(), (String, PolicyError)> {
    spec.volumes.iter().try_for_each(|volume| {
        check_declared(store, spec, volume, now).map_err(|error| (volume.name.clone(), error))
    })
}

fn check_declared(
    store: &Store,
    spec: &StackSpec,
    volume: &StackVolume,
    now: SystemTime,
) -> Result<(), PolicyError> {
    let Some(policy) = &volume.backup else { return Ok(()) };

    // Stacks may mount the same path on different nodes.
    let mut others = all(store).filter(|(stack, ..)| stack.spec.name != spec.name);
    if !volume.is_path()
        && spec.clone_origin.is_none()
        && let Some((stack, ..)) = others.find(|(_, name, _)| *name == volume.name)
    {
        return Err(PolicyError::Duplicate(stack.spec.name.clone()));
    }

    // An old worker that joins later must not block the deploys of a stack that has the key.
    let has_key = declared(store, &volume.name).is_some_and(|(_, old)| old.is_continuous());
    if policy.is_continuous() && !has_key {
        CONTINUOUS.require(store)?;
    }

    if let Some(repository) = &policy.repository {
        check_repository(repository, |secret| {
            let mut payloads = spec.payloads.iter().flat_map(|payload| &payload.spec);
            payloads.any(|payload| payload.kind() == PayloadKind::Secret && payload.name == secret)
        })?;
    }
    check(policy, now)
}

pub(super) fn check(policy: &BackupPolicy, now: SystemTime) -> Result<(), PolicyError> {
    for cron in [&policy.schedule, &policy.check_schedule] {
        if let Some(schedule) =
            schedule(&BackupPolicy { schedule: cron.clone(), ..policy.clone() })?
        {
            schedule.check(now)?;
        }
    }

    for (rule, count) in &policy.keep {
        if *count == 0 || !KEEP_RULES.contains(&rule.as_str()) {
            return Err(PolicyError::Keep(rule.clone()));
        }
    }

    if policy.timeout.is_some_and(|timeout| std_duration(&timeout).is_zero()) {
        return Err(PolicyError::Timeout);
    }
    if policy.max_pause.is_some_and(|limit| std_duration(&limit).is_zero()) {
        return Err(PolicyError::Invalid(
            "max_pause must be longer than 0s; to back up without a pause, use \"stop: false\"",
        ));
    }

    if policy.pause && (policy.stop || policy.dump.is_some()) {
        return Err(PolicyError::Invalid("pause cannot be combined with stop or dump"));
    }
    if policy.is_continuous() && !(policy.pause || policy.stop) {
        return Err(PolicyError::Invalid(
            "a continuous backup needs the files of one instant; remove dump and \"stop: false\"",
        ));
    }
    if policy.load.as_ref().is_some_and(|load| load.command.is_empty()) {
        return Err(PolicyError::Invalid("the load command is empty"));
    }
    match &policy.dump {
        Some(dump) if dump.command.is_empty() => Err(PolicyError::EmptyDump),
        Some(_) if policy.stop => Err(PolicyError::DumpAndStop),
        _ => Ok(()),
    }
}

/// Validates a repository that a user has named.
pub(super) fn check_repository(
    repository: &BackupRepository,
    secret_exists: impl Fn(&str) -> bool,
) -> Result<(), PolicyError> {
    // It would select the password of any volume, or of the cluster state.
    if !repository.key_name.is_empty() {
        return Err(PolicyError::Invalid("key_name of a backup repository must be empty"));
    }
    check_location(&repository.location)?;
    let missing = secret_names(repository).find(|name| !secret_exists(name));
    missing.map_or(Ok(()), |name| Err(PolicyError::Secret(name.clone())))
}

/// Validates the location of a repository.
///
/// # Errors
/// Fails unless it is an absolute directory, or an S3 bucket without credentials.
pub fn check_location(location: &str) -> Result<(), PolicyError> {
    let is_valid = match location.strip_prefix("s3:") {
        None => location.starts_with('/'),
        Some(url) => {
            let address = url.trim_start_matches("https://").trim_start_matches("http://");
            let has_credentials = address.contains('@');
            !has_credentials
                && address
                    .split_once('/')
                    .is_some_and(|(host, bucket)| !host.is_empty() && !bucket.is_empty())
        }
    };
    if !is_valid || location.contains(char::is_control) || location.len() > MAX_LOCATION_LEN {
        return Err(PolicyError::Location);
    }
    Ok(())
}
