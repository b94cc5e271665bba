//! The steps of a backup. No service waits for the repository: restic reads a local copy, or the
//! files in use if no such copy can be made.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{
    BackupPolicy, BackupResult, BackupSkip, VolumeOperationKind as Kind, VolumePhase,
};

use super::capture::{self, CaptureError, Limits, Pair};
use super::{Job, StepError, record};
use crate::backup::{Backup, BackupError, Source};
use crate::directory_size::is_larger_than;
use crate::volume::local_copies::LocalCopy;

/// Maximum number of an operation's volumes for which restic runs at the same time.
const MAX_UPLOADS: usize = 3;
/// How long the local copy of a volume with scheduled backups is kept. It covers a weekly schedule.
const SCHEDULED_COPY_RETENTION: Duration = Duration::from_secs(8 * 24 * 3600);
/// How long the local copy of any other volume is kept.
const MANUAL_COPY_RETENTION: Duration = Duration::from_secs(3600);

/// The captures, by volume name. restic reads a volume without a copy directly.
#[derive(Default)]
pub(super) struct Contents {
    copies: BTreeMap<String, LocalCopy>,
    /// Why a volume has no copy, although its policy asks for one.
    failures: BTreeMap<String, String>,
    /// The volumes that get neither a copy nor a snapshot.
    skipped: BTreeMap<String, BackupSkip>,
    /// The records of delivered project files. A record must not be newer than its copy.
    delivered_files: BTreeMap<String, Vec<u8>>,
    pause: Duration,
}

impl Contents {
    /// Takes the copies of the previous backup, or creates empty copies.
    fn with_copies(job: &Job) -> Self {
        let mut contents = Self::default();
        for (name, copy_id) in &job.step.volumes {
            if let Some(skip) = reason_to_skip(job, name) {
                contents.skipped.insert(name.clone(), skip);
                continue;
            }
            contents.delivered_files.insert(name.clone(), job.node().volumes.delivered_files(name));
            match job.node().local_copies.take(copy_id) {
                Ok(copy) => drop(contents.copies.insert(name.clone(), copy)),
                Err(error) => contents.discard(name.clone(), &CaptureError::from(error)),
            }
        }
        contents
    }

    fn discard(&mut self, name: String, reason: &dyn std::error::Error) {
        self.copies.remove(&name);
        self.failures.insert(name, reason.to_string());
    }

    /// Runs `update`, and returns whether it has succeeded. Otherwise discards the copy that is to
    /// blame, or all: a media library that does not fit must not spoil the database next to it.
    fn try_update(&mut self, job: &Job, limits: &Limits, update: Update) -> bool {
        let mut names: Vec<String> = self.copies.keys().cloned().collect();
        let mut dirs = Vec::new();
        for name in &names {
            match job.current_dir(name) {
                Ok(dir) => dirs.push(dir),
                Err(error) => {
                    self.discard(name.clone(), &error);
                    return false;
                }
            }
        }

        let mut job = job.clone();
        job.step.volumes.retain(|name, _| names.contains(name));
        let pairs = dirs.into_iter().zip(self.copies.values_mut());
        let mut pairs: Vec<_> = pairs.map(|(dir, copy)| Pair::new(dir, &mut copy.sync)).collect();

        let error = match update(&job, &mut pairs, limits) {
            Ok(pause) => {
                self.pause = pause;
                return true;
            }
            Err(error) => error,
        };
        let culprit = match error {
            CaptureError::Space { .. } => (0..pairs.len()).max_by_key(|at| pairs[*at].needed_bytes),
            CaptureError::Estimate { .. } => (0..pairs.len()).max_by_key(|at| pairs[*at].elapsed),
            _ => None,
        };
        match culprit {
            Some(at) => self.discard(names.swap_remove(at), &error),
            None => names.into_iter().for_each(|name| self.discard(name, &error)),
        }
        false
    }
}

/// Returns why the job's conditions exclude a volume. Blocks. The upload reports an unreadable volume.
fn reason_to_skip(job: &Job, name: &str) -> Option<BackupSkip> {
    let parameters = job.operation.job(name)?;
    if parameters.max_bytes == 0 && !parameters.only_if_written {
        return None;
    }

    let dir = job.current_dir(name).ok()?;
    if parameters.only_if_written && !job.node().volumes.holds_data(name) {
        return Some(BackupSkip::Unwritten);
    }
    let is_too_large = parameters.max_bytes > 0 && is_larger_than(&dir, parameters.max_bytes);
    is_too_large.then_some(BackupSkip::TooLarge)
}

/// Runs a step of a backup. The step that reports results is the last.
pub(super) async fn back_up(job: &Job) -> Result<String, StepError> {
    let operation = &job.operation;
    let contents = match (operation.kind(), operation.phase()) {
        // A plain backup has a single step. It copies the volume only if it may pause the users.
        (Kind::Backup, _) if policy(job, job.volume())?.pause => {
            let contents = update_copies(job, None, |job, pairs, limits| {
                approach(job, pairs, limits)?;
                capture::complete_paused(job, pairs, limits)
            })
            .await?;
            job.state.captured.notify_one();
            contents
        }
        (Kind::Backup, _) => Contents::default(),
        // The last step uploads the copies that the earlier steps have made.
        _ if operation.captured => take_over(job).await?,
        // While the services still run, copy most of the data.
        (_, VolumePhase::Online) => {
            check_repositories(job).await?;
            let contents = update_copies(job, None, approach).await?;
            if !contents.copies.is_empty() {
                return hand_over(job, contents).await;
            }
            contents
        }
        // While the services are stopped, copy the rest.
        _ => {
            let completed = update_copies(job, Some(take_over(job).await?), |_, pairs, limits| {
                capture::complete(pairs, limits, Some(Instant::now())).map(|()| Duration::ZERO)
            });
            return hand_over(job, completed.await?).await;
        }
    };

    let outcome = upload(job, &contents).await;
    for (name, copy) in contents.copies {
        let period = match policy(job, &name)?.schedule.is_empty() {
            true => MANUAL_COPY_RETENTION,
            false => SCHEDULED_COPY_RETENTION,
        };
        job.node().local_copies.keep(&job.node().volumes, &job.step.volumes[&name], copy, period);
    }
    outcome
}

/// Leaves `contents` to the operation's next step.
async fn hand_over(job: &Job, contents: Contents) -> Result<String, StepError> {
    *job.state.contents.lock().await = Some(contents);
    Ok(String::new())
}

/// Takes the contents that the previous step has left. They are lost if the agent has restarted.
async fn take_over(job: &Job) -> Result<Contents, StepError> {
    job.state.contents.lock().await.take().ok_or(StepError::Restarted)
}

fn policy<'a>(job: &'a Job, name: &str) -> Result<&'a BackupPolicy, StepError> {
    job.parameters(name)?.0.policy.as_ref().ok_or(StepError::NotAssigned)
}

fn open<'a>(job: &'a Job, name: &str) -> Result<Backup<'a>, StepError> {
    let (parameters, secrets) = job.parameters(name)?;
    Ok(Backup::open(job.node(), parameters, secrets, &job.operation.id)?)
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
    earlier: Option<Contents>,
    update: Update,
) -> Result<Contents, StepError> {
    capture::run(job, move |job, limits| {
        let mut contents = earlier.unwrap_or_else(|| Contents::with_copies(job));
        // Each failure discards at least one copy, so this ends.
        while !contents.copies.is_empty() {
            if contents.try_update(job, limits, update) {
                break;
            }
        }
        Ok(contents)
    })
    .await
}

/// Creates the snapshots, and returns the last ID and its warnings as the outcome. A failure
/// does not skip the other volumes, unless each would wait for a server that does not answer.
async fn upload(job: &Job, contents: &Contents) -> Result<String, StepError> {
    let names: Vec<String> = job.step.volumes.keys().cloned().collect();
    let mut outcome = Ok(String::new());

    for batch in names.chunks(MAX_UPLOADS) {
        let saves: Vec<_> = batch.iter().map(|name| save(job, name, contents)).collect();
        let saved = join_all(saves).await;
        let is_unreachable = saved.iter().all(|result| {
            matches!(result, Err(StepError::Backup(BackupError::Unreachable { .. })))
        });

        for (name, result) in batch.iter().zip(saved) {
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

async fn save(job: &Job, name: &str, contents: &Contents) -> Result<BackupResult, StepError> {
    if let Some(skip) = contents.skipped.get(name) {
        return Ok(BackupResult { skip: (*skip).into(), ..BackupResult::default() });
    }

    let backup = open(job, name)?;
    let result = create_snapshot(job, name, &backup, contents).await?;
    record::record_and_expire(job, name, &backup, result).await
}

async fn create_snapshot(
    job: &Job,
    name: &str,
    backup: &Backup<'_>,
    contents: &Contents,
) -> Result<BackupResult, StepError> {
    let captured = contents.delivered_files.get(name).cloned();
    let volume = name.to_owned();
    let read = move |job: &Job| {
        Ok(captured.unwrap_or_else(|| job.node().volumes.delivered_files(&volume)))
    };
    let delivered_files = job.blocking(read).await?;

    if let Some(copy) = contents.copies.get(name) {
        let saved = backup.save(Source { delivered_files, ..Source::new(&copy.dir) }).await?;
        let pause = (!contents.pause.is_zero()).then(|| proto_duration(contents.pause));
        return Ok(BackupResult { pause, ..saved });
    }

    let inconsistency =
        contents.failures.get(name).unwrap_or(&job.parameters(name)?.0.inconsistency).clone();
    let volume = name.to_owned();
    let dir = job.blocking(move |job| job.current_dir(&volume)).await?;
    if policy(job, name)?.dump.is_some() {
        return Ok(backup.save_dump(name, &job.state.captured).await?);
    }
    let is_live = !job.operation.holds_volume();
    Ok(backup.save(Source { is_live, inconsistency, delivered_files, ..Source::new(&dir) }).await?)
}
