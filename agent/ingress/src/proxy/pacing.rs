//! Spreads a burst of HTTP/2 requests over several rounds of the runtime.
//!
//! The runtime is first in, first out. Without pacing, each step of another client's request would
//! wait behind all streams of all flooding connections, even those that are about to be evicted.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::Semaphore;

/// Number of requests of a burst that start at once.
const MAX_UNPACED: usize = 8;
/// Number of its further requests that start per round.
const MAX_PER_ROUND: usize = 2;

/// The pacing of one connection.
pub(super) struct Pacing {
    /// Number of requests that have arrived since a request last started.
    burst: AtomicUsize,
    permits: Semaphore,
}

impl Default for Pacing {
    fn default() -> Self {
        Self { burst: AtomicUsize::new(0), permits: Semaphore::new(MAX_PER_ROUND) }
    }
}

impl Pacing {
    /// Records a request, and returns its position in the current burst.
    pub(super) fn arrive(&self) -> usize {
        self.burst.fetch_add(1, Relaxed)
    }

    /// Waits until the request at `position` may start.
    pub(super) async fn wait(&self, position: usize) {
        self.burst.store(0, Relaxed);
        if position >= MAX_UNPACED {
            let _permit = self.permits.acquire().await;
            tokio::task::yield_now().await;
        }
    }
}
