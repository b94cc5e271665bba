//! Schedules snapshots and writes them on a background thread, because encoding and syncing a large
//! store would delay commits.
//!
//! Two snapshots are kept, along with the log since the older one, so a corrupt latest snapshot
//! loses no data. If that log is too large for the disk or for its bound, only the latest is kept.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use shoal_core::store::Store;

use super::reserve::Reserve;
use super::snapshot::{self, SnapshotFiles};
use super::storage::LogPosition;
use super::{Members, RaftConfig, RaftError};

/// Retry delay after a failed snapshot.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// On a full disk, the number of small spares that the log fills between snapshots.
const SPARES_PER_SNAPSHOT: u64 = 2;

pub(super) struct Snapshots {
    files: SnapshotFiles,
    /// Number of applied entries between snapshots.
    every: u64,
    /// Bytes of applied entries between snapshots.
    every_bytes: u64,
    reserve: Arc<Reserve>,
    newest: LogPosition,
    /// Bytes of the entries that were applied after the newest snapshot.
    new_bytes: u64,
    job: Option<Job>,
    not_before: Option<Instant>,
}

struct Job {
    snapshot: Finished,
    /// The part of [`Snapshots::new_bytes`] that the snapshot covers.
    covered_bytes: u64,
    writing: Writing,
}

/// A completed snapshot.
pub(super) struct Finished {
    pub(super) mark: LogPosition,
    pub(super) members: Members,
    /// Position up to which the log may be truncated.
    pub(super) cut: LogPosition,
}

enum Writing {
    Thread(JoinHandle<Result<(), RaftError>>),
    Over(Result<(), RaftError>),
}

impl Writing {
    fn is_over(&self) -> bool {
        match self {
            Self::Thread(thread) => thread.is_finished(),
            Self::Over(_) => true,
        }
    }

    /// Waits for the write to finish and returns its result.
    fn end(self) -> Result<(), RaftError> {
        match self {
            Self::Thread(thread) => thread.join().unwrap_or_else(|_| {
                Err(RaftError::Thread(std::io::Error::other("the snapshot thread panicked")))
            }),
            Self::Over(result) => result,
        }
    }
}

impl Snapshots {
    /// Creates the scheduler. `newest` is the snapshot that the store was loaded from.
    pub(super) fn new(
        files: SnapshotFiles,
        config: &RaftConfig,
        reserve: Arc<Reserve>,
        newest: LogPosition,
    ) -> Self {
        Self {
            files,
            every: config.snapshot_every,
            every_bytes: config.snapshot_every_bytes,
            reserve,
            newest,
            new_bytes: 0,
            job: None,
            not_before: None,
        }
    }

    /// Counts an applied entry of `bytes` toward the next snapshot.
    pub(super) fn note_applied(&mut self, bytes: usize) {
        self.new_bytes += bytes as u64;
    }

    /// Returns a handle to the snapshot files.
    pub(super) fn files(&self) -> SnapshotFiles {
        self.files.clone()
    }

    /// Starts a background snapshot at `applied` if one is due or requested and none is in
    /// progress.
    pub(super) fn begin_if_due(
        &mut self,
        applied: LogPosition,
        store: &Store,
        members: &Members,
        wanted: bool,
    ) {
        // A snapshot that is larger than the entries which it replaces would save nothing.
        let max_bytes = self.every_bytes.max(self.reserve.snapshot_bytes());
        let needs_space = self.reserve.is_in_use()
            && self.new_bytes >= SPARES_PER_SNAPSHOT * self.reserve.spare_bytes();
        // Only a snapshot shows how large the store is, and so how large the reserve must be.
        let may_outgrow_reserve =
            self.reserve.snapshot_headroom().is_some_and(|headroom| self.new_bytes >= headroom);
        let new_entries = applied.index - self.newest.index;
        let is_due = new_entries >= self.every
            || self.new_bytes >= max_bytes
            || needs_space
            || may_outgrow_reserve;
        let is_requested = wanted && new_entries > 0;
        let waiting = self.not_before.is_some_and(|until| Instant::now() < until);
        if !(is_due || is_requested) || waiting || self.job.is_some() {
            return;
        }

        let is_log_too_large = needs_space || self.new_bytes >= max_bytes.saturating_mul(2);
        let cut = if is_log_too_large { applied } else { self.newest };
        let snapshot = Finished { mark: applied, members: members.clone(), cut };

        let files = self.files.clone();
        let store = store.clone();
        let members = members.clone();
        let write = move || {
            files.write(applied, &snapshot::encode(&store, &members))?;
            files.keep_only([cut, applied])
        };
        match std::thread::Builder::new().name("raft-snapshot".to_owned()).spawn(write) {
            Ok(thread) => {
                let writing = Writing::Thread(thread);
                self.job = Some(Job { snapshot, covered_bytes: self.new_bytes, writing });
            }
            Err(error) => self.postpone(&RaftError::Thread(error)),
        }
    }

    /// Writes a snapshot synchronously. The log may then be truncated up to `applied`.
    pub(super) fn write_now(
        &mut self,
        applied: LogPosition,
        store: &Store,
        members: &Members,
    ) -> Result<(), RaftError> {
        self.install(applied, &snapshot::encode(store, members))
    }

    /// Stores a snapshot, such as one received from the leader, and deletes all others.
    pub(super) fn install(&mut self, mark: LogPosition, body: &[u8]) -> Result<(), RaftError> {
        self.wait();
        self.files.write(mark, body)?;
        self.newest = mark;
        self.new_bytes = 0;
        self.files.keep_only([mark, mark])
    }

    /// Returns the background snapshot that has completed since the last call, if any.
    pub(super) fn finished(&mut self) -> Option<Finished> {
        let job = self.job.take_if(|job| job.writing.is_over())?;
        match job.writing.end() {
            Ok(()) => {
                self.not_before = None;
                self.newest = job.snapshot.mark;
                self.new_bytes -= job.covered_bytes;
                Some(job.snapshot)
            }
            Err(error) => {
                self.postpone(&error);
                None
            }
        }
    }

    /// Waits for the background snapshot and keeps its result for [`Self::finished`].
    pub(super) fn join_writer(&mut self) {
        if let Some(job) = self.job.take() {
            self.job = Some(Job { writing: Writing::Over(job.writing.end()), ..job });
        }
    }

    /// Logs a failed snapshot and schedules a retry. The log is not truncated in the meantime.
    fn postpone(&mut self, error: &RaftError) {
        tracing::warn!(%error, "cannot write a snapshot; postponing log compaction");
        self.not_before = Some(Instant::now() + RETRY_INTERVAL);
    }

    /// Waits for the background snapshot, so that the directory is no longer being written. Unlike
    /// [`Self::join_writer`], this discards the result.
    pub(super) fn wait(&mut self) {
        if let Some(job) = self.job.take()
            && let Err(error) = job.writing.end()
        {
            tracing::warn!(%error, "cannot write a snapshot");
        }
    }
}
