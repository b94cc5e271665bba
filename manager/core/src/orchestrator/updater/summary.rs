//! Adds up the stages of a service's slots.

use std::collections::BTreeSet;
use std::time::SystemTime;

use super::Updater;
use super::slot_stage::Stage;
use crate::clock_random::earliest;
use crate::orchestrator::leader_state::LeaderState;
use crate::orchestrator::slots::{DesiredSlots, Slots};
use crate::store::Slot;

/// Update progress summed over all slots.
#[derive(Debug, Default)]
pub(super) struct SlotSummary {
    slots: usize,
    /// Slots in [`Stage::Old`].
    pub(super) old: usize,
    /// Slots in [`Stage::Busy`].
    pub(super) busy: usize,
    /// Slots without a running old task whose new task has not succeeded yet.
    pub(super) down: usize,
    /// Slots among `down` whose new task is healthy, and only awaits its monitor period.
    pub(super) healthy: usize,
    /// Updating slots whose old task is still running.
    pub(super) preparing: usize,
    /// Slots whose new task failed and whose old task is still running.
    pub(super) retrying: BTreeSet<Slot>,
    /// Slots in [`Stage::Empty`].
    pub(super) empty: usize,
    /// Slots in [`Stage::Good`].
    pub(super) good: usize,
    /// Slots that have passed the monitor period but not the update delay.
    pub(super) pacing: usize,
    /// When the first of the `pacing` slots passes the update delay.
    pub(super) delay_ends_at: Option<SystemTime>,
    /// The errors of the slots in [`Stage::Failed`].
    pub(super) failed: Vec<String>,
    /// The errors of the slots in [`Stage::Overdue`].
    pub(super) overdue: Vec<String>,
    pub(super) wake_at: Option<SystemTime>,
}

impl SlotSummary {
    pub(super) fn is_all_good(&self) -> bool {
        self.old + self.busy + self.empty + self.failures() == 0
    }

    /// Returns the number of slots whose update has begun.
    pub(super) fn begun(&self) -> usize {
        self.slots - self.old - self.empty
    }

    pub(super) fn failures(&self) -> usize {
        self.failed.len() + self.overdue.len()
    }

    pub(super) fn exceeds_failure_ratio(&self, ratio: f64) -> bool {
        let failed = self.failures();
        failed > 0 && failed as f64 > ratio * self.slots as f64
    }

    pub(super) fn failure_message(&self) -> String {
        let first = self.failed.iter().chain(&self.overdue).next().map_or("", String::as_str);
        match self.failures() {
            0 | 1 => first.to_owned(),
            failed => format!("{first} ({failed} of {} tasks failed)", self.slots),
        }
    }
}

impl Updater<'_> {
    /// Determines the stage of each wanted slot and adds up the results.
    pub(super) fn summarize(
        &self,
        slots: &Slots<'_>,
        wanted: &DesiredSlots,
        leader_state: &mut LeaderState,
    ) -> SlotSummary {
        let mut summary = SlotSummary { slots: wanted.slots.len(), ..SlotSummary::default() };
        let mut failing = BTreeSet::new();

        for slot in wanted.slots.keys() {
            let tasks = slots.get(slot).map(Vec::as_slice).unwrap_or_default();
            let has_running_old_task = tasks.iter().any(|task| self.is_running_old_task(task));
            match self.stage(tasks, leader_state) {
                Stage::Empty => summary.empty += 1,
                Stage::Old => summary.old += 1,
                Stage::Busy(until) => {
                    summary.busy += 1;
                    match has_running_old_task {
                        true => summary.preparing += 1,
                        false => summary.down += 1,
                    }
                    summary.healthy += usize::from(self.has_only_healthy_task(tasks));
                    summary.wake_at = earliest(summary.wake_at, Some(until));
                }
                Stage::Good => {
                    summary.good += 1;
                    if let Some(until) = self.paced_until(tasks, leader_state) {
                        summary.pacing += 1;
                        summary.delay_ends_at = earliest(summary.delay_ends_at, Some(until));
                        summary.wake_at = earliest(summary.wake_at, Some(until));
                    }
                }
                Stage::Failed(text, until) => {
                    summary.failed.push(text);
                    summary.wake_at = earliest(summary.wake_at, until);
                    if has_running_old_task {
                        summary.retrying.insert(*slot);
                    } else if !self.is_exhausted(tasks) {
                        failing.insert(*slot);
                    }
                }
                Stage::Overdue(text) => {
                    summary.overdue.push(text);
                    if has_running_old_task {
                        summary.retrying.insert(*slot);
                    }
                }
            }
        }

        // A slot that keeps failing counts against the parallelism until the deadline passes.
        for elapsed in leader_state.failing_for(self.service.id, &failing) {
            let remaining = self.rules.deadline.saturating_sub(elapsed);
            if !remaining.is_zero() {
                summary.down += 1;
                summary.wake_at = earliest(summary.wake_at, Some(self.now + remaining));
            }
        }
        summary
    }
}
