//! The loop that spools a database's log, and keeps its `wal_keep_size` up to date.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use tokio::task::block_in_place;
use tokio::time::sleep;

use super::Worker;
use crate::container;
use crate::postgres::{DataDir, PostgresError};
use crate::wal_backup::follower::{FollowError, Follower};
use crate::wal_backup::keep_size::{self, KeepSize};

const READ_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the reading loop.
pub(super) struct Reading {
    pub(super) follower: Follower,
    pub(super) keep_size: KeepSize,
    /// Where the data directory is in the volume. Each round searches again.
    pub(super) data_path: Option<PathBuf>,
    /// Why the last read has failed.
    pub(super) error: Option<FollowError>,
}

impl Reading {
    pub(super) fn new(follower: Follower) -> Self {
        Self { follower, keep_size: KeepSize::default(), data_path: None, error: None }
    }

    pub(super) fn is_unsupported(&self) -> bool {
        matches!(self.error, Some(FollowError::Postgres(PostgresError::Unsupported(_))))
    }
}

impl Worker {
    /// Opens the database, after checking that the volume is still the assigned copy. Blocks.
    fn open_database(&self, known: Option<PathBuf>) -> Result<DataDir, PostgresError> {
        let (name, copy_id) = {
            let assignment = self.assignment.borrow();
            (assignment.name.clone(), assignment.copy_id.clone())
        };
        let root = self.volume_dir(&name, &copy_id).map_err(std::io::Error::other)?;
        known
            .and_then(|path| DataDir::reopen(&root, &path))
            .map_or_else(|| DataDir::find(&root), Ok)
    }

    fn volume_dir(&self, name: &str, copy_id: &str) -> anyhow::Result<PathBuf> {
        let resolve = |path: &Path| Ok(container::trusted_path(&self.node, path)?.resolved);
        match self.node.volumes.locate_in_use(name, copy_id)? {
            Some(path) => resolve(&path),
            None => Ok(self.node.volumes.path(name)),
        }
    }

    pub(super) async fn keep_reading(&self) {
        loop {
            sleep(READ_INTERVAL).await;
            let mut reading = self.reading.lock().await;
            let chain_of = |follower: &Follower| Some(follower.progress.as_ref()?.chain.clone());
            let before = (chain_of(&reading.follower), reading.follower.spool.has_backlog());
            self.read(&mut reading).await;

            // A new chain needs a base, and a complete part need not wait.
            let (chain, has_backlog) =
                (chain_of(&reading.follower), reading.follower.spool.has_backlog());
            if chain != before.0 || (has_backlog && !before.1) {
                self.wake.notify_one();
            }
        }
    }

    /// Spools the new log. Holds no file open afterwards, so that the volume can be unmounted.
    pub(super) async fn read(&self, reading: &mut Reading) {
        let data = match block_in_place(|| self.open_database(reading.data_path.take())) {
            Ok(data) => data,
            Err(error) => return reading.error = Some(error.into()),
        };
        reading.data_path = Some(data.path.clone());
        reading.error = block_in_place(|| reading.follower.follow(&data, SystemTime::now())).err();

        let name = self.assignment.borrow().name.clone();
        let is_needed = !self.is_turned_off.load(Ordering::Relaxed) && !reading.is_unsupported();
        if is_needed {
            reading.keep_size.maintain(&self.node, &name, &data).await;
        } else if let Err(error) = block_in_place(|| keep_size::reset(&self.node, &name, &data)) {
            tracing::debug!(volume = name, %error, "cannot reset wal_keep_size");
        }
    }
}
