//! Pauses containers on behalf of a [`PauseHolder`], and waits for the holds that end by themselves.

use std::time::{Duration, Instant};

use super::{POLL_INTERVAL, Runtime};
use crate::cgroup::{Freezer, PauseHolder, USER_MARKER};
use crate::error::RuntimeError;

/// How long an exec or a copy waits for a commit. A backup's pause has its own limit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Keeps a container paused until it is dropped, or the container is stopped.
#[derive(Debug)]
pub struct PauseHold {
    pub(super) freezer: Freezer,
    pub(super) marker: String,
}

impl PauseHold {
    /// Prepares a hold, which has no effect before [`Self::begin`].
    pub(super) fn new(freezer: Freezer, holder: PauseHolder) -> Self {
        Self { freezer, marker: holder.unique_marker() }
    }

    pub(super) fn begin(&self, limit: Duration) -> Result<(), RuntimeError> {
        self.freezer.hold(&self.marker, limit)
    }
}

impl Drop for PauseHold {
    fn drop(&mut self) {
        if let Err(error) = self.freezer.release(&self.marker) {
            tracing::warn!(path = %self.freezer.dir.display(), %error, "cannot unpause the container");
        }
    }
}

impl Runtime {
    /// Begins or ends the user's pause. Pausing blocks until all processes are frozen. The container
    /// resumes once it has no other [holder](Self::paused_by).
    ///
    /// # Errors
    ///
    /// Returns an error if the host has no cgroup freezer, freezing times out, or the container
    /// does not exist. A [fenced](Self::is_fenced) container cannot be paused.
    pub fn pause(&self, id: &str, paused: bool) -> Result<(), RuntimeError> {
        self.check_exists(id)?;
        let freezer = self.freezer(id)?;
        match paused {
            true => freezer.hold(USER_MARKER, Duration::MAX),
            false => freezer.release(USER_MARKER).map_err(RuntimeError::io("write", &freezer.file)),
        }
    }

    /// Pauses the container for a commit. Blocks until all processes are frozen, unless it is fenced.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::pause`], but accepts a fenced container.
    pub fn pause_for_commit(&self, id: &str) -> Result<PauseHold, RuntimeError> {
        self.check_exists(id)?;
        let hold = PauseHold::new(self.freezer(id)?, PauseHolder::Commit);
        hold.begin(Duration::MAX)?;
        Ok(hold)
    }

    /// Ends every hold except a fence, so that a container that is stopping can handle signals.
    ///
    /// # Errors
    ///
    /// Returns an error if the container is paused and cannot be thawed.
    pub fn resume_for_stop(&self, id: &str) -> Result<(), RuntimeError> {
        // Without a freezer, nothing is paused.
        let Ok(freezer) = self.freezer(id) else { return Ok(()) };
        freezer.release_all().map_err(RuntimeError::io("write", &freezer.file))
    }

    /// Ends the holds of a previous agent's commits and backups. Call this before any new hold.
    /// `is_paused_by_user` is the saved state, which decides whether the user's pause remains.
    ///
    /// # Errors
    ///
    /// Returns an error if a marker cannot be written or the container cannot be thawed.
    pub fn recover_pause(&self, id: &str, is_paused_by_user: bool) -> Result<(), RuntimeError> {
        let Ok(freezer) = self.freezer(id) else { return Ok(()) };
        freezer.recover(is_paused_by_user).map_err(RuntimeError::io("update", &freezer.dir))
    }

    /// Returns whether the container is frozen, by any holder.
    #[must_use]
    pub fn is_paused(&self, id: &str) -> bool {
        self.freezer(id).is_ok_and(|freezer| freezer.is_frozen())
    }

    /// Returns who keeps the container paused. The list is empty if it runs or does not exist.
    #[must_use]
    pub fn paused_by(&self, id: &str) -> Vec<PauseHolder> {
        self.freezer(id).map(|freezer| freezer.holders()).unwrap_or_default()
    }

    /// Waits until no backup or commit holds the container. Clients cannot foresee those, so their
    /// commands wait instead of failing.
    ///
    /// # Errors
    ///
    /// Returns an error if a commit keeps the container paused for two minutes.
    pub async fn wait_for_brief_holds(&self, id: &str) -> Result<(), RuntimeError> {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        loop {
            let holders = self.paused_by(id);
            let has_commit = holders.contains(&PauseHolder::Commit);
            if !has_commit && !holders.contains(&PauseHolder::Backup) {
                return Ok(());
            }
            if has_commit && Instant::now() >= deadline {
                let state = "paused by a commit; try again when it has finished";
                return Err(RuntimeError::State { id: id.to_owned(), state });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
