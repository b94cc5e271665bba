//! The waits of the leader. They trade availability for fewer transitions, and none protects data.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::VolumeMirror;

use crate::clock_random::Instant;

/// A condition of a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// The last resync has failed.
    Backoff,
    /// The copies have not connected for their resync.
    Connecting,
    /// The primary has not given up its role in a switch.
    Demoting,
    /// The standby has lost its connection.
    Disconnected,
    /// The standby is ready to take over.
    Isolated,
    /// A planned exclusion lacks the reports for a seal.
    Sealing,
    /// The standby cannot provide its copy.
    StandbyError,
    /// The primary has requested an exclusion, and the standby still reports a connection.
    StandbyReport,
    /// The volume's users cannot start on the primary.
    Unschedulable,
}

/// Tells the leader which waits are over.
pub trait Timers {
    /// Returns whether the condition has held for `limit`.
    fn exceeds(&mut self, mirror: &VolumeMirror, timer: Timer, limit: Duration) -> bool;

    /// Returns whether a stored time is at least `limit` before `now`.
    fn is_older(&mut self, time: &Timestamp, limit: Duration, now: SystemTime) -> bool;
}

type Key = (String, u64, Timer);

/// Measures on the leader's monotonic clock. A timer runs for as long as every pass asks for it in
/// the same epoch. A new leader starts again from zero, which only lengthens a wait.
#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    now: Instant,
    previous: BTreeMap<Key, Instant>,
    running: BTreeMap<Key, Instant>,
    /// When the next timer expires.
    pub(super) due: Option<Instant>,
}

impl Stopwatch {
    pub(super) fn begin_pass(&mut self, now: Instant) {
        *self = Self { now, previous: std::mem::take(&mut self.running), ..Self::default() };
    }

    fn has_reached(&mut self, deadline: Instant) -> bool {
        if deadline > self.now {
            self.due = Some(self.due.map_or(deadline, |due| due.min(deadline)));
        }
        deadline <= self.now
    }
}

impl Timers for Stopwatch {
    fn exceeds(&mut self, mirror: &VolumeMirror, timer: Timer, limit: Duration) -> bool {
        let key = (mirror.id.clone(), mirror.epoch, timer);
        let since = self.previous.get(&key).copied().unwrap_or(self.now);
        self.running.insert(key, since);
        self.has_reached(since + limit)
    }

    fn is_older(&mut self, time: &Timestamp, limit: Duration, now: SystemTime) -> bool {
        let age = now.duration_since(system_time(time)).unwrap_or_default();
        self.has_reached(self.now + limit.saturating_sub(age))
    }
}
