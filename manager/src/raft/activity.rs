//! Detects stalls of the Raft thread, and the elections that it misses during a stall.

use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use raft::eraftpb::{Message, MessageType};
use shoal_lock::Mutex;

/// How long the Raft thread may be busy before it counts as stalled on the disk. Matches the
/// default election timeout.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Size in bytes above which a message cannot be a heartbeat.
const MAX_HEARTBEAT_SIZE: usize = 256;

/// The progress of the Raft thread. Clones share their state.
#[derive(Clone)]
pub(super) struct LastActivity(Arc<Mutex<State>>);

struct State {
    cycle_ended: Instant,
    stall_ended: Option<Instant>,
    unseen_term: Option<u64>,
}

impl State {
    fn is_stalled(&self) -> bool {
        self.cycle_ended.elapsed() >= STALL_TIMEOUT
    }

    fn last_stall(&self) -> Option<Instant> {
        if self.is_stalled() { Some(Instant::now()) } else { self.stall_ended }
    }
}

impl Default for LastActivity {
    fn default() -> Self {
        let state = State { cycle_ended: Instant::now(), stall_ended: None, unseen_term: None };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl LastActivity {
    /// Records that the thread has completed a work cycle.
    pub(super) fn touch(&self) {
        let mut state = self.0.lock();
        let cycle_ended = Instant::now();
        let stall_ended = state.last_stall();
        *state = State { cycle_ended, stall_ended, unseen_term: None };
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.0.lock().is_stalled()
    }

    pub(super) fn last_stall(&self) -> Option<Instant> {
        self.0.lock().last_stall()
    }

    /// Returns the highest term of the heartbeats that have arrived during the current stall.
    pub(super) fn unseen_term(&self) -> Option<u64> {
        self.0.lock().unseen_term
    }

    /// Inspects an incoming message if the thread is stalled.
    pub(super) fn observe(&self, bytes: &[u8], own_id: impl FnOnce() -> u64) {
        if bytes.len() <= MAX_HEARTBEAT_SIZE
            && self.is_stalled()
            && let Ok(message) = Message::decode(bytes)
            && message.msg_type() == MessageType::MsgHeartbeat
            && message.to == own_id()
        {
            let mut state = self.0.lock();
            state.unseen_term = state.unseen_term.max(Some(message.term));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leaders_heartbeat_reveals_a_takeover() {
        let activity = LastActivity::default();
        activity.0.lock().cycle_ended -= STALL_TIMEOUT;
        for (kind, to, expected) in [
            (MessageType::MsgRequestPreVote, 1, None),
            (MessageType::MsgHeartbeat, 2, None),
            (MessageType::MsgHeartbeat, 1, Some(5)),
        ] {
            let message = Message { msg_type: kind as i32, to, term: 5, ..Message::default() };
            activity.observe(&message.encode_to_vec(), || 1);
            assert_eq!(activity.unseen_term(), expected);
        }
        activity.touch();
        assert!(activity.last_stall().is_some(), "a stall is remembered after its end");
    }
}
