//! So many calls of one caller are under way at a time, however many connections it has. A call is over when its answer has
//! left: until then that is in memory, and who does not read decides for how long.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use http_body_util::BodyExt as _;
use prost::bytes::Bytes;
use tokio::sync::Semaphore;
use tonic::body::Body;

/// Callers that are remembered before those are forgotten that have no call under way.
const MANY: usize = 1024;

/// A semaphore for each caller, as long as somebody has it or a permit of it. Clones share them.
#[derive(Debug, Clone)]
pub struct Turns<K>(Arc<Mutex<BTreeMap<K, Weak<Semaphore>>>>);

impl<K> Default for Turns<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord> Turns<K> {
    /// The caller's, which has `most` permits.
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

/// The same answer, which keeps `turn` until all of it has been written to its connection, or nobody wants it any more. A
/// server is done with a body before that: it queues what the other end has no room for (RFC 9113, section 5.2).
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
    async fn a_turn_is_over_when_the_last_of_its_answer_has_gone() {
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
