//! Schedules snapshots and writes them on a background thread, because encoding and syncing a large
//! store would delay commits.
//!
//! Two snapshots are kept, along with the log since the older one, so a corrupt latest snapshot
//! loses no data.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use shoal_core::store::Store;

use super::snapshot::{self, SnapshotFiles};
use super::storage::LogPosition;
use super::{Members, RaftError};

/// Retry delay after a failed snapshot.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Snapshots {
    files: SnapshotFiles,
    /// Number of applied entries between snapshots.
    every: u64,
    newest: LogPosition,
    job: Option<Job>,
    not_before: Option<Instant>,
}

struct Job {
    mark: LogPosition,
    members: Members,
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
    pub(super) fn new(files: SnapshotFiles, every: u64, newest: LogPosition) -> Self {
        Self { files, every, newest, job: None, not_before: None }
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
        let new_entries = applied.index - self.newest.index;
        let due = new_entries >= self.every || (wanted && new_entries > 0);
        let waiting = self.not_before.is_some_and(|until| Instant::now() < until);
        if !due || waiting || self.job.is_some() {
            return;
        }

        let files = self.files.clone();
        let previous = self.newest;
        let store = store.clone();
        let members = members.clone();
        let snapshot_members = members.clone();
        let write = move || {
            files.write(applied, &snapshot::encode(&store, &snapshot_members))?;
            files.keep_only([previous, applied])
        };
        match std::thread::Builder::new().name("raft-snapshot".to_owned()).spawn(write) {
            Ok(thread) => {
                let writing = Writing::Thread(thread);
                self.job = Some(Job { mark: applied, members, writing });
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
        self.files.keep_only([mark, mark])
    }

    /// Returns the background snapshot that has completed since the last call, if any.
    pub(super) fn finished(&mut self) -> Option<Finished> {
        let job = self.job.take_if(|job| job.writing.is_over())?;
        match job.writing.end() {
            Ok(()) => {
                self.not_before = None;
                let cut = std::mem::replace(&mut self.newest, job.mark);
                Some(Finished { mark: job.mark, members: job.members, cut })
            }
            Err(error) => {
                self.postpone(&error);
                None
            }
        }
    }

    /// Waits for the background snapshot and keeps its result for [`Self::finished`].
    pub(super) fn join_writer(&mut self) {
        if let Some(Job { mark, members, writing }) = self.job.take() {
            self.job = Some(Job { mark, members, writing: Writing::Over(writing.end()) });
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
