//! Lets other operations wait while a backup or a clone pauses containers to capture their volumes.

use std::time::Duration;

use parking_lot::Mutex;
use shoal_runtime::Runtime;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Held during a pause, so that no capture resumes a container that another needs paused.
pub(crate) static TURN: Mutex<()> = Mutex::new(());

/// Returns whether a capture on this node may have paused containers at present.
pub(crate) fn is_pausing() -> bool {
    TURN.is_locked()
}

/// Waits until no capture keeps the container paused, and returns whether it is still paused.
/// Clients cannot foresee a backup, so their commands wait for its pause instead of failing.
pub(crate) async fn stays_paused(runtime: &Runtime, id: &str) -> bool {
    loop {
        let was_pausing = is_pausing();
        let is_paused = runtime.is_paused(id);
        if !is_paused || !(was_pausing || is_pausing()) {
            return is_paused;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
