//! What a leader remembers beside the store: what depends on how long something has been so, on a
//! clock that nobody sets. A new leader begins anew, and takes a little longer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::v1::TaskState;
use shoal_proto::{ServiceId, TaskId};

use super::fencing::{Fences, Lost};
use crate::store::{Slot, Store, Task};

/// The leader's memory.
#[derive(Debug, Default)]
pub struct Memory {
    fences: Fences,
    uptime: Duration,
    /// Since when tasks of services that are being updated have been seen running.
    running_since: BTreeMap<TaskId, Duration>,
    /// Since when the newest tasks of these slots have been seen failing, one after the other.
    failing_since: BTreeMap<ServiceId, BTreeMap<Slot, Duration>>,
    /// Since when tasks have been seen whose times are ahead of this leader's clock.
    ahead_since: BTreeMap<TaskId, Duration>,
    /// When a task was last moved to another node.
    pub(super) moved_at: Option<Duration>,
    /// How many tasks the groups of each level had, in order, before a service's last move.
    moved_from: BTreeMap<ServiceId, Vec<Vec<usize>>>,
}

impl Memory {
    /// Notes how late it is. `uptime` counts from any origin on a clock that nobody sets.
    pub fn observe(&mut self, store: &Store, uptime: Duration) {
        self.uptime = uptime;
        self.fences.observe(store, uptime);
        self.running_since
            .retain(|id, _| store.task(*id).is_some_and(|task| task.state() == TaskState::Running));
        self.ahead_since.retain(|id, _| store.task(*id).is_some());
        self.failing_since.retain(|id, _| store.service(*id).is_some());
    }

    pub(super) fn uptime(&self) -> Duration {
        self.uptime
    }

    pub(super) fn lost(&self, store: &Store, task: &Task, now: SystemTime) -> Lost {
        self.fences.lost(store, task, now)
    }

    /// Notes that a task of the service is moved.
    pub(super) fn moves(&mut self, service: ServiceId, counts: Vec<Vec<usize>>) {
        self.moved_at = Some(self.uptime);
        self.moved_from.insert(service, counts);
    }

    /// The service's tasks are where they should be: the last move has brought it about.
    pub(super) fn is_even(&mut self, service: ServiceId) {
        self.moved_from.remove(&service);
    }

    /// Whether the service's last move has left everything as it was.
    pub(super) fn moved_in_vain(&self, service: ServiceId, counts: &[Vec<usize>]) -> bool {
        self.moved_from.get(&service).is_some_and(|before| before == counts)
    }

    /// How long each of the service's slots has been failing that fail; all others do well.
    pub(super) fn failing_for(
        &mut self,
        service: ServiceId,
        slots: &BTreeSet<Slot>,
    ) -> Vec<Duration> {
        if slots.is_empty() {
            self.failing_since.remove(&service);
            return Vec::new();
        }
        let uptime = self.uptime;
        let known = self.failing_since.entry(service).or_default();
        known.retain(|slot, _| slots.contains(slot));
        let since = slots.iter().map(|slot| *known.entry(*slot).or_insert(uptime));
        since.map(|since| uptime.saturating_sub(since)).collect()
    }

    /// Nothing hangs any more on how long these have been running.
    pub(super) fn forget(&mut self, tasks: impl Iterator<Item = TaskId>) {
        if !self.running_since.is_empty() {
            for task in tasks {
                self.running_since.remove(&task);
            }
        }
    }

    /// How long ago that time of the task's was. Where another clock has given it, or this one before it was set
    /// back, it may be ahead: then this leader counts by itself.
    pub(super) fn passed_since(
        &mut self,
        task: TaskId,
        at: SystemTime,
        now: SystemTime,
    ) -> Duration {
        now.duration_since(at).unwrap_or_else(|_| {
            let seen = *self.ahead_since.entry(task).or_insert(self.uptime);
            self.uptime.saturating_sub(seen)
        })
    }

    /// How long the task has been seen running.
    pub(super) fn running_for(&mut self, task: &Task) -> Duration {
        let since = *self.running_since.entry(task.id).or_insert(self.uptime);
        self.uptime.saturating_sub(since)
    }
}
