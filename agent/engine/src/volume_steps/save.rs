//! The steps of a backup. No service waits for the repository: restic reads a local copy, or the
//! files in use if no such copy can be made.

use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{BackupPolicy, BackupResult, VolumeOperationKind as Kind, VolumePhase};

use super::capture::{self, CaptureError, Limits, Pair};
use super::local_copies::LocalCopy;
use super::{Job, StepError};
use crate::backup::{Backup, BackupError, Source};

/// Maximum number of an operation's volumes for which restic runs at the same time.
const MAX_UPLOADS: usize = 3;
/// How long the local copy of a volume with scheduled backups is kept. It covers a weekly schedule.
const SCHEDULED_COPY_RETENTION: Duration = Duration::from_secs(8 * 24 * 3600);
/// How long the local copy of any other volume is kept.
const MANUAL_COPY_RETENTION: Duration = Duration::from_secs(3600);

/// What restic reads.
pub(super) enum Contents {
    /// The volumes themselves, or a dump.
    Direct,
    /// A copy of each volume, in the order of their names.
    Copies { copies: Vec<LocalCopy>, pause: Duration },
    /// The volumes themselves, although the policy asks for a copy.
    Inconsistent(CaptureError),
}

/// Runs a step of a backup. The step that reports results is the last.
pub(super) async fn back_up(job: &Job) -> Result<String, StepError> {
    let operation = &job.operation;
    let contents = match (operation.kind(), operation.phase()) {
        (Kind::Backup, _) if policy(job, job.volume())?.pause => {
            update_copies(job, Vec::new(), |job, pairs, limits| {
                approach(job, pairs, limits)?;
                capture::complete_paused(job, pairs, limits)
            })
            .await?
        }
        (Kind::Backup, _) => Contents::Direct,
        // A leader with protocol version 9 has no step after the services have started again.
        (_, VolumePhase::Online) if operation.jobs.is_empty() => {
            return check_repositories(job).await.map(|()| String::new());
        }
        _ if operation.jobs.is_empty() => Contents::Direct,
        _ if operation.captured => take_over(job).await?,
        (_, VolumePhase::Online) => {
            check_repositories(job).await?;
            match update_copies(job, Vec::new(), approach).await? {
                copies @ Contents::Copies { .. } => return hand_over(job, copies).await,
                live => live,
            }
        }
        _ => {
            let Contents::Copies { copies, .. } = take_over(job).await? else {
                return Err(StepError::Restarted);
            };
            let completed = update_copies(job, copies, |_, pairs, limits| {
                capture::complete(pairs, limits, Some(Instant::now())).map(|()| Duration::ZERO)
            });
            return hand_over(job, completed.await?).await;
        }
    };
    let outcome = upload(job, &contents).await;
    if let Contents::Copies { copies, .. } = contents {
        for ((name, copy_id), copy) in job.step.volumes.iter().zip(copies) {
            let period = match policy(job, name)?.schedule.is_empty() {
                true => MANUAL_COPY_RETENTION,
                false => SCHEDULED_COPY_RETENTION,
            };
            job.local_copies.keep(job.node(), copy_id, copy, period);
        }
    }
    outcome
}

/// Leaves `contents` to the operation's next step.
async fn hand_over(job: &Job, contents: Contents) -> Result<String, StepError> {
    *job.state.contents.lock().await = Some(contents);
    Ok(String::new())
}

async fn take_over(job: &Job) -> Result<Contents, StepError> {
    job.state.contents.lock().await.take().ok_or(StepError::Restarted)
}

fn policy<'a>(job: &'a Job, name: &str) -> Result<&'a BackupPolicy, StepError> {
    job.parameters(name)?.0.policy.as_ref().ok_or(StepError::NotAssigned)
}

fn open<'a>(job: &'a Job, name: &str) -> Result<Backup<'a>, StepError> {
    let (parameters, secrets) = job.parameters(name)?;
    Ok(Backup::open(job.node(), parameters, secrets)?)
}

async fn check_repositories(job: &Job) -> Result<(), StepError> {
    let names: Vec<String> = job.step.volumes.keys().cloned().collect();
    for batch in names.chunks(MAX_UPLOADS) {
        let checks: Vec<_> = batch.iter().map(|name| check_repository(job, name)).collect();
        try_join_all(checks).await?;
    }
    Ok(())
}

async fn check_repository(job: &Job, name: &str) -> Result<(), StepError> {
    Ok(open(job, name)?.prepare().await?)
}

/// Updates copies, and returns how long it has paused their users.
type Update = fn(&Job, &mut [Pair<'_>], &Limits) -> Result<Duration, CaptureError>;

fn approach(job: &Job, pairs: &mut [Pair<'_>], limits: &Limits) -> Result<Duration, CaptureError> {
    let estimate = capture::approach(job, pairs, limits)?;
    capture::check_estimate(job, estimate, limits).map(|()| Duration::ZERO)
}

/// Runs `update` on the copies of an earlier step, or else on those of the previous backup.
async fn update_copies(
    job: &Job,
    mut copies: Vec<LocalCopy>,
    update: Update,
) -> Result<Contents, StepError> {
    capture::run(job, move |job, limits| {
        for copy_id in job.step.volumes.values().skip(copies.len()) {
            match job.local_copies.take(copy_id) {
                Ok(copy) => copies.push(copy),
                Err(error) => return Ok(Contents::Inconsistent(error.into())),
            }
        }
        let mut pairs = Vec::new();
        for (name, copy) in job.step.volumes.keys().zip(&mut copies) {
            pairs.push(Pair { source: job.current_dir(name)?, mirror: &mut copy.mirror });
        }
        Ok(match update(job, &mut pairs, limits) {
            Ok(pause) => Contents::Copies { copies, pause },
            Err(reason) => Contents::Inconsistent(reason),
        })
    })
    .await
}

/// Creates the snapshots, and returns the outcome in the format of protocol version 9. A failure
/// does not skip the other volumes, unless each would wait for a server that does not answer.
async fn upload(job: &Job, contents: &Contents) -> Result<String, StepError> {
    let names: Vec<(usize, String)> = job.step.volumes.keys().cloned().enumerate().collect();
    let mut outcome = Ok(String::new());
    for batch in names.chunks(MAX_UPLOADS) {
        let saves: Vec<_> = batch.iter().map(|(at, name)| save(job, name, *at, contents)).collect();
        let saved = join_all(saves).await;
        let is_unreachable = saved
            .iter()
            .all(|one| matches!(one, Err(StepError::Backup(BackupError::Unreachable { .. }))));
        for ((_, name), result) in batch.iter().zip(saved) {
            outcome = outcome.and(result.map(|result| {
                let lines = [vec![result.snapshot_id.clone()], result.warnings.clone()];
                job.set_result(name, result);
                lines.concat().join("\n")
            }));
        }
        if is_unreachable {
            break;
        }
    }
    outcome
}

async fn save(
    job: &Job,
    name: &str,
    position: usize,
    contents: &Contents,
) -> Result<BackupResult, StepError> {
    let backup = open(job, name)?;
    let inconsistency = match contents {
        Contents::Copies { copies, pause } => {
            let saved = backup.save(Source::new(&copies[position].dir)).await?;
            let pause = (!pause.is_zero()).then(|| proto_duration(*pause));
            return Ok(BackupResult { pause, ..saved });
        }
        Contents::Inconsistent(reason) => reason.to_string(),
        Contents::Direct => job.parameters(name)?.0.inconsistency.clone(),
    };
    let volume = name.to_owned();
    let dir = job.blocking(move |job| job.current_dir(&volume)).await?;
    if policy(job, name)?.dump.is_some() {
        return Ok(backup.save_dump(name).await?);
    }
    let is_live = !job.operation.holds_volume();
    Ok(backup.save(Source { is_live, inconsistency, ..Source::new(&dir) }).await?)
}
