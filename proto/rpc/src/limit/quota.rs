//! A total concurrency limit, of which each client may use only a share.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::concurrency::ConcurrencyLimiter;

/// A pool of permits with a limit per client. Clones share the pool.
#[derive(Debug, Clone)]
pub struct Quota<K> {
    total: Arc<Semaphore>,
    clients: ConcurrencyLimiter<K>,
    per_client: usize,
}

/// A permit of a [`Quota`], released on drop.
#[derive(Debug)]
pub struct Permit {
    _client: OwnedSemaphorePermit,
    _total: OwnedSemaphorePermit,
}

impl<K: Ord> Quota<K> {
    /// Creates a pool of `total` permits, of which one client may hold `per_client`.
    #[must_use]
    pub fn new(total: usize, per_client: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total)),
            clients: ConcurrencyLimiter::default(),
            per_client,
        }
    }

    /// Waits for a permit. A client that is at its own limit does not queue ahead of other clients.
    pub async fn acquire(&self, client: K) -> Permit {
        let client = self.clients.semaphore_for(client, self.per_client).acquire_owned().await;
        let total = Arc::clone(&self.total).acquire_owned().await;
        let (_client, _total) =
            client.ok().zip(total.ok()).expect("the semaphores are never closed");
        Permit { _client, _total }
    }

    /// Returns a permit, or `None` if either limit is reached.
    pub fn try_acquire(&self, client: K) -> Option<Permit> {
        let _client =
            self.clients.semaphore_for(client, self.per_client).try_acquire_owned().ok()?;
        Some(Permit { _client, _total: Arc::clone(&self.total).try_acquire_owned().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_take_all_permits() {
        let quota = Quota::new(3, 2);
        let held = [(); 2].map(|()| quota.try_acquire("greedy").unwrap());
        assert!(quota.try_acquire("greedy").is_none());
        let last = quota.try_acquire("other").unwrap();
        assert!(quota.try_acquire("other").is_none());
        drop((held, last));
        assert!(quota.try_acquire("greedy").is_some());
        assert_eq!(quota.total.available_permits(), 3);
    }
}
