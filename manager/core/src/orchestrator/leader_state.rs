//! Leader-local state outside the store: timers on a monotonic clock. They restart after a leader
//! change, which only causes short delays.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::v1::TaskState;
use shoal_proto::{ServiceId, TaskId};

use super::fencing::{Fences, Lost};
use super::traffic_watch::TrafficWatches;
use crate::store::{RevisionId, Slot, Store, Task};

/// In-memory timers and rebalancing state of the leader.
#[derive(Debug, Default)]
pub struct LeaderState {
    fences: Fences,
    uptime: Duration,
    /// When this leader took over, if earlier time must not count against deadlines.
    took_over_at: Option<Duration>,
    /// When each task of an updating service was first seen running.
    running_since: BTreeMap<TaskId, Duration>,
    /// When each slot's current series of failures was first seen.
    failing_since: BTreeMap<ServiceId, BTreeMap<Slot, Duration>>,
    /// When each task with a future timestamp was first seen.
    ahead_since: BTreeMap<TaskId, Duration>,
    /// When the deadline of each task that was held back started again. `None` while it is held.
    released_at: BTreeMap<TaskId, Option<Duration>>,
    /// When a conflict that would roll back each revision was first seen.
    port_conflict_since: BTreeMap<RevisionId, Duration>,
    /// When each revision first waited only for the nodes to try its new ports.
    awaits_ports_since: BTreeMap<RevisionId, Duration>,
    /// The store version whose ports the nodes have tried, with all their conflicts in the store.
    pub(crate) ports_reported_through: u64,
    /// The rollback targets whose image no node has, as of the start of the pass.
    pub(crate) without_image: BTreeSet<RevisionId>,
    /// The updates that are judged by their answers.
    pub(crate) traffic: TrafficWatches,
    /// When a task was last moved to another node.
    pub(super) moved_at: Option<Duration>,
    /// Sorted task counts per topology level before each service's last move.
    moved_from: BTreeMap<ServiceId, Vec<Vec<usize>>>,
}

impl LeaderState {
    /// Restarts the progress deadlines at `uptime`. Before a takeover, updates may have had no
    /// chance to progress, because the leader was missing, stalled or paused.
    pub(crate) fn take_over(&mut self, uptime: Duration) {
        self.took_over_at = Some(uptime);
    }

    /// Advances the clock and drops stale entries. `uptime` must come from a monotonic clock.
    pub fn observe(&mut self, store: &Store, uptime: Duration) {
        self.uptime = uptime;
        self.fences.observe(store, uptime);
        self.traffic.observe(store);
        self.running_since
            .retain(|id, _| store.task(*id).is_some_and(|task| task.state() == TaskState::Running));
        self.ahead_since.retain(|id, _| store.task(*id).is_some());
        self.released_at.retain(|id, _| store.task(*id).is_some());
        self.failing_since.retain(|id, _| store.service(*id).is_some());

        let has_new_ports = |id: &RevisionId| {
            let latest = store.revisions(id.service).next_back();
            latest.is_some_and(|revision| revision.id == *id && revision.has_new_ports)
        };
        self.port_conflict_since.retain(|id, _| has_new_ports(id));
        self.awaits_ports_since.retain(|id, _| has_new_ports(id));
    }

    pub(super) fn uptime(&self) -> Duration {
        self.uptime
    }

    pub(super) fn lost(&self, store: &Store, task: &Task, now: SystemTime) -> Lost {
        self.fences.lost(store, task, now)
    }

    /// Records a rebalancing move and the task counts before it.
    pub(super) fn record_move(&mut self, service: ServiceId, counts: Vec<Vec<usize>>) {
        self.moved_at = Some(self.uptime);
        self.moved_from.insert(service, counts);
    }

    /// Clears the last move of a service that is now balanced.
    pub(super) fn mark_balanced(&mut self, service: ServiceId) {
        self.moved_from.remove(&service);
    }

    /// Returns whether the service's last move left the distribution unchanged.
    pub(super) fn last_move_was_ineffective(
        &self,
        service: ServiceId,
        counts: &[Vec<usize>],
    ) -> bool {
        self.moved_from.get(&service).is_some_and(|before| before == counts)
    }

    /// Returns how long each of `slots` has been failing, and resets the timers of the service's
    /// other slots.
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

    /// Returns how long the revision has had a port conflict, or resets the timer if it has none.
    pub(super) fn port_conflict_for(&mut self, id: RevisionId, has_conflict: bool) -> Duration {
        if !has_conflict {
            self.port_conflict_since.remove(&id);
            return Duration::ZERO;
        }
        self.uptime.saturating_sub(*self.port_conflict_since.entry(id).or_insert(self.uptime))
    }

    /// Returns how long the revision has waited for the nodes to try its new ports.
    pub(super) fn awaiting_port_reports_for(&mut self, id: RevisionId) -> Duration {
        self.uptime.saturating_sub(*self.awaits_ports_since.entry(id).or_insert(self.uptime))
    }

    /// Stops tracking the running time of `tasks`.
    pub(super) fn stop_tracking(&mut self, tasks: impl Iterator<Item = TaskId>) {
        if !self.running_since.is_empty() {
            for task in tasks {
                self.running_since.remove(&task);
            }
        }
    }

    /// Returns the time elapsed since a task's timestamp `at`. If clock skew puts `at` in the
    /// future, measures from when this leader first saw it. Time before the takeover does not count.
    pub(super) fn elapsed_since(
        &mut self,
        task: TaskId,
        at: SystemTime,
        now: SystemTime,
    ) -> Duration {
        let elapsed = now.duration_since(at).unwrap_or_else(|_| {
            let seen = *self.ahead_since.entry(task).or_insert(self.uptime);
            self.uptime.saturating_sub(seen)
        });
        self.took_over_at.map_or(elapsed, |start| elapsed.min(self.uptime.saturating_sub(start)))
    }

    /// Records that Shoal holds the task back.
    pub(super) fn record_wait(&mut self, task: TaskId) {
        self.released_at.insert(task, None);
    }

    /// Returns the time since the task, which is no longer held back, was first seen free. Returns
    /// `None` if this leader has never seen it held back.
    pub(super) fn released_for(&mut self, task: TaskId) -> Option<Duration> {
        let since = *self.released_at.get_mut(&task)?.get_or_insert(self.uptime);
        Some(self.uptime.saturating_sub(since))
    }

    /// Returns how long this leader has seen the task running.
    pub(super) fn running_for(&mut self, task: &Task) -> Duration {
        let since = *self.running_since.entry(task.id).or_insert(self.uptime);
        self.uptime.saturating_sub(since)
    }
}
