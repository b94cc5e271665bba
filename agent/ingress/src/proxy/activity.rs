//! Detects clients that keep a connection without using it.
//!
//! One rule covers idle connections, slow headers and clients that stop reading: a connection is
//! stalled if nothing moves while the proxy is not waiting for a task.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

/// Time for the TLS handshake and the headers of the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A connection is stalled after one whole interval without progress. It is longer than the 60 s
/// for which most load balancers keep idle connections.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(75);

/// The activity of one client connection.
#[derive(Default)]
pub(super) struct Activity {
    has_progressed: AtomicBool,
    waiting_for_tasks: AtomicUsize,
}

impl Activity {
    /// Returns when the connection has stalled.
    pub(super) async fn stalled(&self) {
        tokio::time::sleep(FIRST_REQUEST_TIMEOUT).await;
        while self.has_progressed.swap(false, Relaxed) || self.waiting_for_tasks.load(Relaxed) > 0 {
            tokio::time::sleep(STALL_CHECK_INTERVAL).await;
        }
    }
}

/// Reports the progress of one request to its connection.
pub(super) struct RequestActivity {
    connection: Arc<Activity>,
    is_waiting: bool,
}

impl RequestActivity {
    pub(super) fn start(connection: Arc<Activity>) -> Self {
        let mut request = Self { connection, is_waiting: false };
        request.set_waiting_for_task(true);
        request
    }

    /// Records progress, and whether the next step is up to the task rather than the client.
    pub(super) fn set_waiting_for_task(&mut self, is_waiting: bool) {
        self.connection.has_progressed.store(true, Relaxed);
        match (std::mem::replace(&mut self.is_waiting, is_waiting), is_waiting) {
            (false, true) => self.connection.waiting_for_tasks.fetch_add(1, Relaxed),
            (true, false) => self.connection.waiting_for_tasks.fetch_sub(1, Relaxed),
            _ => 0,
        };
    }
}

impl Drop for RequestActivity {
    fn drop(&mut self) {
        self.set_waiting_for_task(false);
    }
}
