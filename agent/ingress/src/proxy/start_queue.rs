//! Starts the new connections of an overloaded thread, in round-robin order by client.
//!
//! The kernel's accept queue is first in, first out. A client's only connection would wait there
//! until the proxy has worked through all earlier connections of a flood.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use shoal_lock::Mutex;
use shoal_rpc::limit::preauth::site_key;
use tokio::sync::Semaphore;

use super::budget::Budget;

/// Maximum number of waiting connections. Further ones stay in the kernel's queue.
const MAX_WAITING: usize = 1024;
/// Maximum number of connections that are added per round. It leaves the rest to the other threads,
/// and bounds how many first connections start at once.
const MAX_BATCH: usize = 64;
/// Number of connections that start together. That takes two rounds of the runtime.
const MAX_STARTING: usize = 2;

/// The queue of one listener on one thread. Each waiting connection holds a reference to it.
pub(super) struct StartQueue {
    permits: Semaphore,
    /// Limits how many connections of each client compete for `permits`.
    clients: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl StartQueue {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { permits: Semaphore::new(MAX_STARTING), clients: Mutex::default() })
    }

    /// Removes the clients that no longer wait, and returns how many connections may be added now.
    pub(super) fn free_slots(self: &Arc<Self>) -> usize {
        self.clients.lock().retain(|_, permits| permits.strong_count() > 0);
        MAX_WAITING.saturating_sub(Arc::strong_count(self) - 1).min(MAX_BATCH)
    }

    /// Waits until a connection of `client` may start. A client that has no other waiting
    /// connection does not wait for other clients.
    pub(super) async fn wait(self: Arc<Self>, client: IpAddr, budget: &Budget) {
        let of_client = self.permits_of(client);
        let _permits = match Arc::strong_count(&of_client) {
            1 => None,
            _ => Some((of_client.acquire().await, self.permits.acquire().await)),
        };
        tokio::task::yield_now().await;
        // Nothing is read during an eviction, so its short rounds would start the whole queue.
        while budget.is_evicting() {
            tokio::task::yield_now().await;
        }
    }

    fn permits_of(&self, client: IpAddr) -> Arc<Semaphore> {
        let mut clients = self.clients.lock();
        let entry = clients.entry(site_key(client)).or_default();
        let permits = entry.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(MAX_STARTING)));
        *entry = Arc::downgrade(&permits);
        permits
    }
}
