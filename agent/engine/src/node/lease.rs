//! The lease under which this node may run fenced tasks. Managers reschedule them only after it
//! expires. It is measured from the send time of the last acknowledged heartbeat, on a monotonic
//! clock ([`shoal_runtime::uptime`]).

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_lock::Mutex;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

/// Maximum number of unacknowledged heartbeats to track.
const MAX_PENDING_HEARTBEATS: usize = 16;

/// The node's lease.
#[derive(Debug, Default)]
pub struct Lease {
    state: Mutex<State>,
    until: watch::Sender<Option<Duration>>,
}

#[derive(Debug, Default)]
struct State {
    length: Option<Duration>,
    /// The uptime at which each unacknowledged heartbeat was sent, by heartbeat number.
    sent: BTreeMap<u64, Duration>,
    /// The uptime at which the last acknowledged heartbeat was sent.
    from: Option<Duration>,
}

impl Lease {
    /// Applies `change`, and notifies subscribers if that moves the expiry time.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let until = state.from.zip(state.length).map(|(from, length)| from + length);
        self.until.modify_if(|known| std::mem::replace(known, until) != until);
    }

    /// Starts a new session, discarding the previous session's pending heartbeats.
    pub fn start_session(&self) {
        self.change(|state| state.sent.clear());
    }

    /// Sets the length of future leases.
    pub fn set_length(&self, length: Option<Duration>) {
        self.change(|state| state.length = length);
    }

    /// Records the uptime at which a heartbeat was sent.
    pub fn sent(&self, number: u64, now: Duration) {
        self.change(|state| {
            state.sent.insert(number, now);
            while state.sent.len() > MAX_PENDING_HEARTBEATS {
                state.sent.pop_first();
            }
        });
    }

    /// Extends the lease from the time at which the acknowledged heartbeat was sent.
    pub fn acknowledge(&self, number: u64) {
        self.change(|state| {
            if let Some(at) = state.sent.get(&number).copied() {
                state.from = Some(at);
                state.sent = state.sent.split_off(&(number + 1));
            }
        });
    }

    /// Returns the uptime at which the last acknowledged heartbeat was sent.
    pub fn renewed_at(&self) -> Option<Duration> {
        self.state.lock().from
    }

    /// Returns the uptime at which the lease expires, or `None` if none was granted.
    pub(crate) fn expires_at(&self) -> Option<Duration> {
        *self.until.borrow()
    }

    /// Returns whether the lease has run out.
    pub fn is_expired(&self) -> bool {
        self.expires_at().is_none_or(|until| until <= shoal_runtime::uptime())
    }

    /// Subscribes to the lease's expiry time.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<Duration>> {
        self.until.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_starts_at_send_time_of_acked_heartbeat() {
        let lease = Lease::default();
        lease.set_length(Some(Duration::from_secs(10)));
        assert_eq!(lease.expires_at(), None);
        let start = Duration::from_secs(1000);
        let second = Duration::from_secs(1);
        lease.sent(1, start);
        lease.sent(2, start + second);
        lease.acknowledge(1);
        assert_eq!(lease.expires_at(), Some(start + 10 * second));
        lease.acknowledge(2);
        assert_eq!(lease.expires_at(), Some(start + 11 * second));
        lease.acknowledge(1);
        assert_eq!(
            lease.expires_at(),
            Some(start + 11 * second),
            "a stale acknowledgement is ignored"
        );
    }
}
