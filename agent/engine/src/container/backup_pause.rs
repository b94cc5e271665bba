//! Coordinates other operations with a backup or a clone that pauses containers to capture volumes.

use std::time::Duration;

use shoal_lock::Mutex;

/// How often the state of a container is read while waiting for it.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Held during a pause, so that overlapping captures do not keep a container paused beyond a limit.
pub(crate) static TURN: Mutex<()> = Mutex::new(());

/// The container ID of each stop in progress.
static STOPS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Marks a container as stopping until it is dropped. Such a container does not stay paused.
pub(super) struct StopGuard<'a>(&'a str);

impl<'a> StopGuard<'a> {
    pub(super) fn new(id: &'a str) -> Self {
        STOPS.lock().push(id.to_owned());
        Self(id)
    }
}

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        let mut stops = STOPS.lock();
        if let Some(index) = stops.iter().position(|id| id == self.0) {
            stops.swap_remove(index);
        }
    }
}

/// Returns whether a stop of the container is in progress.
pub(crate) fn is_stopping(id: &str) -> bool {
    STOPS.lock().iter().any(|stopping| stopping == id)
}
