//! Measures on the leader's monotonic clock for how long conditions have held. A new leader starts
//! again from zero, which only lengthens a wait.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::VolumeMirror;

use crate::clock_random::Instant;

/// A condition of a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    Backoff,
    Connecting,
    Demoting,
    Disconnected,
    Isolated,
    Reunion,
    Sealing,
    StandbyError,
    StandbyReport,
    Unschedulable,
}

type Key = (String, u64, Timer);

/// A timer runs for as long as every pass asks for it in the same epoch.
#[derive(Debug, Default)]
pub(super) struct Timers {
    now: Instant,
    previous: BTreeMap<Key, Instant>,
    running: BTreeMap<Key, Instant>,
    /// When the next timer expires.
    pub(super) due: Option<Instant>,
}

impl Timers {
    pub(super) fn begin_pass(&mut self, now: Instant) {
        *self = Self { now, previous: std::mem::take(&mut self.running), ..Self::default() };
    }

    /// Returns whether the condition has held for `limit`.
    pub(super) fn exceeds(&mut self, mirror: &VolumeMirror, timer: Timer, limit: Duration) -> bool {
        let key = (mirror.id.clone(), mirror.epoch, timer);
        let since = self.previous.get(&key).copied().unwrap_or(self.now);
        self.running.insert(key, since);
        self.has_reached(since + limit)
    }

    /// Returns whether a stored time is at least `limit` before `now`.
    pub(super) fn is_older(&mut self, time: &Timestamp, limit: Duration, now: SystemTime) -> bool {
        let age = now.duration_since(system_time(time)).unwrap_or_default();
        self.has_reached(self.now + limit.saturating_sub(age))
    }

    fn has_reached(&mut self, deadline: Instant) -> bool {
        if deadline > self.now {
            self.due = Some(self.due.map_or(deadline, |due| due.min(deadline)));
        }
        deadline <= self.now
    }
}
