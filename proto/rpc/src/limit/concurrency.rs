//! Limits concurrent requests per caller, across all of its connections.
//!
//! A request counts until its response has been fully sent, because a client that does not read
//! keeps the response in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use http_body_util::BodyExt as _;
use prost::bytes::Bytes;
use tokio::sync::Semaphore;
use tonic::body::Body;

/// Number of tracked callers at which idle ones start to be pruned.
const MANY: usize = 1024;

/// One semaphore per caller, kept alive while it or one of its permits is held. Clones share state.
#[derive(Debug, Clone)]
pub struct Turns<K>(Arc<Mutex<BTreeMap<K, Weak<Semaphore>>>>);

impl<K> Default for Turns<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord> Turns<K> {
    /// Returns the semaphore for `caller`, creating it with `most` permits if needed.
    pub fn of(&self, caller: K, most: usize) -> Arc<Semaphore> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= MANY && all.len() == all.len().next_power_of_two() {
            all.retain(|_, turns| turns.strong_count() > 0);
        }
        let known = all.entry(caller).or_default();
        known.upgrade().unwrap_or_else(|| {
            let turns = Arc::new(Semaphore::new(most));
            *known = Arc::downgrade(&turns);
            turns
        })
    }
}

/// Wraps a response body so that it holds `turn` until all its data has been written to the
/// connection or discarded.
///
/// The server drops the body itself earlier, because it queues data that exceeds the peer's
/// flow-control window (RFC 9113, section 5.2).
pub fn holding<T: Send + Sync + 'static>(answer: Body, turn: T) -> Body {
    let turn = Arc::new(turn);
    let held = move |bytes| Bytes::from_owner(Held { bytes, _turn: Arc::clone(&turn) });
    Body::new(answer.map_frame(move |frame| frame.map_data(&held)))
}

struct Held<T> {
    bytes: Bytes,
    _turn: Arc<T>,
}

impl<T> AsRef<[u8]> for Held<T> {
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
        let turns = Turns::default();
        let take = |caller| turns.of(caller, 1).try_acquire_owned();
        let mut answer = holding(Body::new(Full::new(Bytes::from("all"))), take(1).unwrap());
        let queued = answer.frame().await;
        drop(answer);
        assert!(take(1).is_err() && take(2).is_ok());
        drop(queued);
        assert!(take(1).is_ok());
    }
}
