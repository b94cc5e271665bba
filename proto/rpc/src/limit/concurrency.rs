//! Limits concurrent requests per caller, across all of its connections.
//!
//! A request counts until its response has been fully sent, because a client that does not read
//! keeps the response in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use http_body_util::BodyExt as _;
use prost::bytes::Bytes;
use shoal_lock::Mutex;
use tokio::sync::Semaphore;
use tonic::body::Body;

/// Number of tracked callers at which idle ones start to be pruned.
const PRUNE_THRESHOLD: usize = 1024;

/// One semaphore per caller, kept alive while it or one of its permits is held. Clones share state.
#[derive(Debug, Clone)]
pub struct ConcurrencyLimiter<K>(Arc<Mutex<BTreeMap<K, Weak<Semaphore>>>>);

impl<K> Default for ConcurrencyLimiter<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord> ConcurrencyLimiter<K> {
    /// Returns the semaphore for `caller`, creating it with `limit` permits if needed.
    pub fn semaphore_for(&self, caller: K, limit: usize) -> Arc<Semaphore> {
        let mut semaphores = self.0.lock();
        if semaphores.len() >= PRUNE_THRESHOLD
            && semaphores.len() == semaphores.len().next_power_of_two()
        {
            semaphores.retain(|_, permits| permits.strong_count() > 0);
        }
        let entry = semaphores.entry(caller).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let permits = Arc::new(Semaphore::new(limit));
            *entry = Arc::downgrade(&permits);
            permits
        })
    }
}

/// Wraps a response body so that it holds `permit` until all its data has been written to the
/// connection or discarded.
///
/// The server drops the body itself earlier, because it queues data that exceeds the peer's
/// flow-control window (RFC 9113, section 5.2).
pub fn with_permit<T: Send + Sync + 'static>(body: Body, permit: T) -> Body {
    let permit = Arc::new(permit);
    let attach_permit = move |bytes| bytes_with_permit(bytes, Arc::clone(&permit));
    Body::new(body.map_frame(move |frame| frame.map_data(&attach_permit)))
}

/// Wraps `bytes` so that they hold `permit` until they are dropped.
pub fn bytes_with_permit<T: Send + 'static>(bytes: Bytes, permit: T) -> Bytes {
    Bytes::from_owner(BytesWithPermit { bytes, _permit: permit })
}

struct BytesWithPermit<T> {
    bytes: Bytes,
    _permit: T,
}

impl<T> AsRef<[u8]> for BytesWithPermit<T> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn permit_is_released_when_last_response_frame_is_dropped() {
        let permits = ConcurrencyLimiter::default();
        let take = |caller| permits.semaphore_for(caller, 1).try_acquire_owned();
        let mut body = with_permit(Body::new(Full::new(Bytes::from("all"))), take(1).unwrap());
        let queued = body.frame().await;
        drop(body);
        assert!(take(1).is_err() && take(2).is_ok());
        drop(queued);
        assert!(take(1).is_ok());
    }
}
