//! Measures timeouts without the time for which the watched rollout is held.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The clock of this process. A command watches one rollout at a time, possibly within an outer
/// timeout that knows nothing about it.
pub(crate) static HOLD_CLOCK: LazyLock<HoldClock> = LazyLock::new(HoldClock::new);

/// A clock that stands still during a hold.
pub(crate) struct HoldClock {
    is_held: watch::Sender<bool>,
}

impl HoldClock {
    fn new() -> Self {
        Self { is_held: watch::Sender::new(false) }
    }

    /// Stops or restarts the clock.
    pub(crate) fn set_held(&self, is_held: bool) {
        self.is_held.send_replace(is_held);
    }

    /// Returns once `duration` has passed outside holds.
    pub(crate) async fn sleep(&self, duration: Duration) {
        let mut changes = self.is_held.subscribe();
        let mut remaining = duration;
        loop {
            let is_held = *changes.borrow_and_update();
            let started = Instant::now();
            tokio::select! {
                () = tokio::time::sleep(remaining), if !is_held => return,
                _ = changes.changed() => {}
            }
            if !is_held {
                remaining = remaining.saturating_sub(started.elapsed());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timeout_expires_only_after_the_hold() {
        let short = Duration::from_millis(1);
        let clock = HoldClock::new();
        clock.set_held(true);
        let mut expiry = std::pin::pin!(clock.sleep(short));

        assert!(tokio::time::timeout(20 * short, &mut expiry).await.is_err());
        clock.set_held(false);
        assert!(tokio::time::timeout(Duration::from_secs(60), expiry).await.is_ok());
    }
}
