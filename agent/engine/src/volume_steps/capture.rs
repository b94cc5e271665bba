//! Copies volumes as of one instant (docs/internals/backups.md#capture).
//!
//! [`approach`] copies most of the data while the volumes are in use. [`complete`] then copies the
//! difference while their users are stopped, and [`complete_paused`] while they are paused. All
//! three block.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use shoal_files::SafeDir;
use shoal_files::free_space::spare_bytes;
use shoal_files::tree_sync::LocalSync;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{BackupPolicy, Mount, Task};
use shoal_runtime::{RuntimeError, TimedPause};
use tokio_util::sync::CancellationToken;

use super::{Job, StepError};
use crate::container::backup_pause::{POLL_INTERVAL, TURN, is_stopping};

const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(30);
/// A difference of up to this size is left to the last pass, which saves flushing the disk.
const MAX_DEFERRED_BYTES: u64 = 4 << 20;
/// A pass that takes longer is followed by another, to shorten the pause.
const SHORT_PASS: Duration = Duration::from_millis(100);
/// Maximum number of pauses if containers start or stop meanwhile. They share one limit.
const MAX_PAUSES: usize = 3;
/// How long a capture waits for the pauses of others.
const TURN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a capture waits, without a pause, for containers that are stopping.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// Why volumes cannot be copied as of one instant.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CaptureError {
    #[error("a local copy needs {} MiB of disk space, but only {} MiB are available", .needed.div_ceil(1 << 20), .spare >> 20)]
    Space { needed: u64, spare: u64 },
    #[error("copying the last changes would take about {estimate:.1?}, but max_pause is {limit:?}")]
    Estimate { estimate: Duration, limit: Duration },
    #[error("copying the last changes took longer than max_pause ({0:?})")]
    Limit(Duration),
    #[error("containers that use the volume started or stopped during the pause")]
    Disturbed,
    #[error("the pause for another volume has not ended")]
    Busy,
    #[error("cannot pause the containers: {0}")]
    Pause(#[from] RuntimeError),
    #[error("cannot make a local copy: {0}")]
    Io(#[from] io::Error),
}

/// A volume's data directory and its copy.
pub(super) struct Pair<'a> {
    pub(super) source: PathBuf,
    pub(super) sync: &'a mut LocalSync,
    /// This volume's part of the disk space that [`approach`] has last asked for.
    pub(super) needed_bytes: u64,
    /// This volume's part of the estimate.
    pub(super) elapsed: Duration,
    /// Whether the copy is on a block device whose disk space is already allocated.
    pub(super) is_on_device: bool,
}

impl<'a> Pair<'a> {
    pub(super) fn new(source: PathBuf, sync: &'a mut LocalSync) -> Self {
        Self { source, sync, needed_bytes: 0, elapsed: Duration::ZERO, is_on_device: false }
    }
}

/// The conditions that end a capture early.
pub(super) struct Limits {
    max_pause: Duration,
    canceled: CancellationToken,
}

impl Limits {
    pub(super) fn check_canceled(&self) -> io::Result<()> {
        if self.canceled.is_cancelled() { Err(io::Error::other("canceled")) } else { Ok(()) }
    }
}

/// Runs `work` on a blocking thread, with the operation's shortest `max_pause`. Dropping the future
/// cancels the work.
pub(super) async fn run<T: Send + 'static>(
    job: &Job,
    work: impl FnOnce(&Job, &Limits) -> Result<T, StepError> + Send + 'static,
) -> Result<T, StepError> {
    let limits = Limits { max_pause: max_pause(job), canceled: CancellationToken::new() };
    let _cancel = limits.canceled.clone().drop_guard();
    job.blocking(move |job| work(job, &limits)).await
}

fn max_pause(job: &Job) -> Duration {
    let limit =
        |policy: &BackupPolicy| policy.max_pause.as_ref().map_or(DEFAULT_MAX_PAUSE, std_duration);
    let of_backups = job.operation.jobs.values().flat_map(|backup| &backup.policy);
    let of_copies = job.operation.originals.values().flat_map(|original| &original.policy);
    of_backups.chain(of_copies).map(limit).min().unwrap_or(DEFAULT_MAX_PAUSE)
}

/// Checks the free space, and copies until the copies no longer gain on the writers. Returns the
/// estimated duration of the last pass.
pub(super) fn approach(
    job: &Job,
    pairs: &mut [Pair<'_>],
    limits: &Limits,
) -> Result<Duration, CaptureError> {
    let check = || limits.check_canceled();
    let mut previous = Duration::MAX;

    loop {
        let mut changed = 0;
        for pair in pairs.iter_mut() {
            let started = Instant::now();
            let survey = pair.sync.survey(&SafeDir::from_path(&pair.source)?, &check)?;
            pair.needed_bytes = survey.needed_bytes;
            pair.elapsed = started.elapsed();
            changed += survey.changed_bytes;
        }
        let on_host = pairs.iter().filter(|pair| !pair.is_on_device);
        make_room(job, on_host.map(|pair| pair.needed_bytes).sum())?;
        if changed <= MAX_DEFERRED_BYTES {
            return Ok(pairs.iter().map(|pair| pair.elapsed).sum());
        }

        for pair in pairs.iter_mut() {
            pair.elapsed = pair.sync.approach(&SafeDir::from_path(&pair.source)?, &check)?;
        }
        let elapsed: Duration = pairs.iter().map(|pair| pair.elapsed).sum();
        let is_short_enough = elapsed < SHORT_PASS.min(limits.max_pause);
        let has_stopped_gaining = elapsed > previous / 2;
        if is_short_enough || has_stopped_gaining {
            return Ok(elapsed.min(previous));
        }
        previous = elapsed;
    }
}

/// Evicts local copies until the data directory has `needed` spare bytes.
fn make_room(job: &Job, needed: u64) -> Result<(), CaptureError> {
    loop {
        let spare = spare_bytes(&job.node().data_dir)?;
        if needed <= spare {
            return Ok(());
        }
        if job.node().local_copies.evict_one().is_none() {
            return Err(CaptureError::Space { needed, spare });
        }
    }
}

/// Returns the containers that can write to the job's volumes, and whether each has processes.
fn writers(job: &Job) -> BTreeMap<String, bool> {
    let tasks = crate::task::all(job.node());
    let mut ids = Vec::new();
    for name in job.step.volumes.keys() {
        let is_reader =
            |id: &String| tasks.iter().any(|task| task.id == *id && only_reads(task, name));
        ids.extend(job.writers(name).into_iter().filter(|id| !is_reader(id)));
    }
    ids.into_iter().map(|id| (id.clone(), !job.node().runtime.processes(&id).is_empty())).collect()
}

/// Returns whether all of a task's mounts of a named volume are known to be read-only.
fn only_reads(task: &Task, name: &str) -> bool {
    let Some(spec) = task.spec.as_ref().filter(|spec| spec.volumes_from.is_empty()) else {
        return false;
    };
    let is_volume = |mount: &&Mount| {
        mount.source == name
            || task
                .volume_claims
                .iter()
                .any(|claim| claim.name == name && claim.target == mount.target)
    };
    let mounts = spec.container.iter().flat_map(|container| &container.mounts);
    let mounts: Vec<&Mount> = mounts.filter(is_volume).collect();
    !name.starts_with('/') && !mounts.is_empty() && mounts.iter().all(|mount| mount.read_only)
}

/// Fails if a running container would have to wait for longer than the limit.
pub(super) fn check_estimate(
    job: &Job,
    estimate: Duration,
    limits: &Limits,
) -> Result<(), CaptureError> {
    match estimate > limits.max_pause && writers(job).into_values().any(|is_running| is_running) {
        true => Err(CaptureError::Estimate { estimate, limit: limits.max_pause }),
        false => Ok(()),
    }
}

/// Runs the last pass. It must end within the limit if users have been waiting `since` some time.
pub(super) fn complete(
    pairs: &mut [Pair<'_>],
    limits: &Limits,
    since: Option<Instant>,
) -> Result<(), CaptureError> {
    let is_late = || since.is_some_and(|since| since.elapsed() >= limits.max_pause);
    let check = || match is_late() {
        true => Err(io::Error::from(io::ErrorKind::TimedOut)),
        false => limits.check_canceled(),
    };
    let copied = pairs
        .iter_mut()
        .try_for_each(|pair| pair.sync.complete(&SafeDir::from_path(&pair.source)?, &check));
    if is_late() { Err(CaptureError::Limit(limits.max_pause)) } else { Ok(copied?) }
}

/// Runs the last pass while the volumes' users are paused. Returns the duration of the pause.
pub(super) fn complete_paused(
    job: &Job,
    pairs: &mut [Pair<'_>],
    limits: &Limits,
) -> Result<Duration, CaptureError> {
    let runtime = &job.node().runtime;
    let deadline = Instant::now() + STOP_TIMEOUT;
    let mut spent = Duration::ZERO;

    for _ in 0..MAX_PAUSES {
        let has_waited = wait_for_stops(job, deadline, limits)?;
        if has_waited {
            // Copy what was written during the wait, to keep the pause short.
            approach(job, pairs, limits)?;
        }
        let _turn = TURN.try_lock_for(TURN_TIMEOUT).ok_or(CaptureError::Busy)?;
        limits.check_canceled()?;

        let before = writers(job);
        let running = before.iter().filter(|(_, is_running)| **is_running);
        let running: Vec<String> = running.map(|(id, _)| id.clone()).collect();

        // Backdated by the earlier pauses, which share the limit. `None` if nothing runs.
        let since = Instant::now().checked_sub(spent).filter(|_| !running.is_empty());
        let remaining = limits.max_pause.saturating_sub(spent);
        let is_consistent = match since.map(|_| runtime.pause_for(&running, remaining)).transpose()
        {
            // A container started or stopped meanwhile, which may be why the pause failed.
            Err(_) if writers(job) != before => false,
            paused => {
                let pause = paused?;
                complete(pairs, limits, since)?;
                // Stopping a container resumes it.
                writers(job) == before && pause.as_ref().is_none_or(TimedPause::is_intact)
            }
        };
        spent = since.map_or(spent, |since| since.elapsed());
        if is_consistent {
            return Ok(spent);
        }
    }
    Err(CaptureError::Disturbed)
}

/// Waits for the writers that are stopping, at most until `deadline`. Returns whether there were any.
fn wait_for_stops(job: &Job, deadline: Instant, limits: &Limits) -> io::Result<bool> {
    let writers = writers(job);
    let mut has_waited = false;
    while Instant::now() < deadline && writers.keys().any(|id| is_stopping(id)) {
        limits.check_canceled()?;
        std::thread::sleep(POLL_INTERVAL);
        has_waited = true;
    }
    Ok(has_waited)
}
