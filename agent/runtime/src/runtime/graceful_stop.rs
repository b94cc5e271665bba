//! Stops a container without its task or record, which may be on a lost disk.

use std::fs;
use std::time::Duration;

use super::{Runtime, blocking};
use crate::error::RuntimeError;

/// File in the container's directory with its stop signal and its grace period in milliseconds.
const FILE: &str = "stop-settings";
/// Docker's defaults, for containers that were started by 0.1.0.
const DEFAULTS: (i32, u64) = (libc::SIGTERM, 10_000);

impl Runtime {
    /// Saves the settings for [`Self::stop_gracefully`].
    ///
    /// # Errors
    ///
    /// Returns an error if the container does not exist or the run directory is full.
    pub fn save_stop_settings(
        &self,
        id: &str,
        signal: i32,
        grace: Duration,
    ) -> Result<(), RuntimeError> {
        let path = self.dir(id).join(FILE);
        fs::write(&path, format!("{signal} {}", grace.as_millis()))
            .map_err(RuntimeError::io("write", &path))
    }

    /// Sends the container its stop signal, and waits until it exits or its grace period ends.
    pub async fn stop_gracefully(&self, id: &str) {
        let text = fs::read_to_string(self.dir(id).join(FILE)).unwrap_or_default();
        let saved = text
            .split_once(' ')
            .and_then(|(signal, grace)| signal.parse::<i32>().ok().zip(grace.parse::<u64>().ok()));
        let (signal, grace) = saved.unwrap_or(DEFAULTS);

        let runtime = self.clone();
        let name = id.to_owned();
        let send = move || {
            runtime.signal(&name, signal)?;
            // A paused container cannot handle signals.
            runtime.resume_for_stop(&name)
        };

        let stop = async {
            blocking(send).await?;
            self.wait(id).await
        };
        // The caller kills a container that is still running.
        let _ = tokio::time::timeout(Duration::from_millis(grace), stop).await;
    }
}
