//! Coordinates other operations with a backup or a clone that pauses containers to capture volumes.

use std::time::Duration;

use parking_lot::Mutex;
use shoal_runtime::Runtime;

/// How often the state of a container is read while waiting for it.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Held during a pause, so that no capture resumes a container that another needs paused.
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

/// Returns whether a capture on this node may have paused containers at present.
pub(crate) fn is_pausing() -> bool {
    TURN.is_locked()
}

/// Waits until no capture keeps the container paused, and returns whether it is still paused.
/// Clients cannot foresee a backup, so their commands wait for its pause instead of failing.
pub(crate) async fn stays_paused(runtime: &Runtime, id: &str) -> bool {
    loop {
        let was_pausing = is_pausing();
        if !runtime.is_paused(id) {
            return false;
        }
        // Check before and after reading the state, because a capture may start or end meanwhile.
        if !was_pausing && !is_pausing() {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
