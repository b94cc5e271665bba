//! Decides how many slots may start updating, given the parallelism and the update delay.

use std::sync::Arc;
use std::time::SystemTime;

use super::summary::SlotSummary;
use super::{Plan, Updater};
use crate::orchestrator::leader_state::LeaderState;
use crate::orchestrator::update_budget::Budget;
use crate::store::Task;

impl Updater<'_> {
    /// Returns the time until which an updated slot still counts against the parallelism.
    pub(super) fn paced_until(
        &self,
        tasks: &[&Arc<Task>],
        leader_state: &mut LeaderState,
    ) -> Option<SystemTime> {
        let current =
            self.live_current_task(tasks).filter(|current| self.is_from_update(current))?;
        if !self.in_progress {
            return None;
        }
        let remaining = self.rules.pace.checked_sub(leader_state.running_for(current))?;
        (!remaining.is_zero()).then(|| self.now + remaining)
    }

    /// Returns the plan for an update in progress.
    pub(super) fn active_plan(&self, summary: &SlotSummary) -> Plan {
        if self.service.update.hold.is_some() || self.service.failed_verdict().is_some() {
            return self.held_plan(summary);
        }

        let is_proven = summary.good > 0;
        let is_flawless = summary.failures() == 0 && !self.has_doubtful_answers;
        let trusts_health = is_proven && is_flawless && !self.rules.is_paced_by_user;
        // A faster pace would let a version that fails after its health check reach every slot first.
        let trusted = usize::from(trusts_health && summary.healthy > 0);
        let down = summary.down - trusted;

        let take_over = self.rules.parallelism.saturating_sub(down + summary.pacing);
        let free = take_over.saturating_sub(summary.preparing);
        let failed = summary.retrying.clone();
        let budget = Budget { begin: free, take_over, retry: free, failed };
        Plan { budget, is_proven, is_updated: false, wake_at: summary.wake_at }
    }

    /// Returns a plan that keeps every old task, and replaces one that fails with the old spec. The
    /// old tasks are the control group of a trial.
    pub(super) fn held_plan(&self, summary: &SlotSummary) -> Plan {
        let budget = Budget { begin: 0, take_over: 0, retry: 0, failed: summary.retrying.clone() };
        Plan { budget, is_proven: false, is_updated: false, wake_at: summary.wake_at }
    }

    /// Returns a plan in which no further slot starts updating.
    pub(super) fn paused_plan(&self, summary: &SlotSummary) -> Plan {
        let mut plan = self.active_plan(summary);
        plan.budget.begin = 0;
        plan
    }
}
