//! Publishes when the update delay ends. Only the leader can tell, because it measures the delay in
//! memory, and a new leader starts again.

use std::time::Duration;

use shoal_proto::api::time::{abs_diff, system_time, timestamp};
use shoal_proto::v1::UpdateStatus;

use super::summary::SlotSummary;
use super::{Plan, Updater};
use crate::clock_random::Context;
use crate::store::Changes;

/// Largest error of the stored time. Without it, the drift between two clocks would cause writes.
const MAX_ERROR: Duration = Duration::from_secs(2);

impl Updater<'_> {
    /// Stores or clears the time at which the next slot starts updating.
    pub(super) fn record_next_start(
        &self,
        summary: &SlotSummary,
        plan: &Plan,
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let is_waiting = summary.old > 0 && plan.budget.begin == 0;
        let is_held = self.service.update.hold.is_some();
        let next_start = summary.delay_ends_at.filter(|_| is_waiting && !is_held);

        let stored = self.service.update.next_start_at.as_ref().map(system_time);
        let is_accurate = match (stored, next_start) {
            (Some(stored), Some(next_start)) => abs_diff(stored, next_start) <= MAX_ERROR,
            (stored, next_start) => stored == next_start,
        };
        // If this pass has already written the service, that causes another pass.
        if is_accurate || changes.service_mut(&self.service.spec.name).is_some() {
            return;
        }

        let next_start_at = next_start.map(timestamp);
        let update = UpdateStatus { next_start_at, ..self.service.update.clone() };
        self.record_status(update, context, changes);
    }
}
