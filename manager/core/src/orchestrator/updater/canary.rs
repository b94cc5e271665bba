//! Holds an update once its canary's tasks run, until their time is over or a user approves them.
//!
//! The hold and its start are stored, so a new leader continues the canary where it was.

use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{
    Canary, CanaryState, UpdateFailureAction, UpdateHold, UpdateHoldKind, UpdateState, UpdateStatus,
};

use super::summary::SlotSummary;
use super::{Plan, UpdateRules, Updater};
use crate::clock_random::earliest;
use crate::orchestrator::canary;
use crate::store::{Service, Store};

/// Interval between checks of an awaited canary. The events of an indirect dependency do not queue
/// the service.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Describes the rollback of the canary that the update of `service` waits for, if there has been one.
pub(super) fn rejection(store: &Store, service: &Service) -> Option<String> {
    use UpdateState::{RollbackPaused, RolledBack, RollingBack};
    let name = &service.update.awaited_canary;
    if name.is_empty() || service.update.state() != UpdateState::Updating {
        return None;
    }

    let state = store.service_by_name(name)?.update.state();
    matches!(state, RollingBack | RollbackPaused | RolledBack)
        .then(|| format!("the canary of service {name} was rolled back"))
}

impl UpdateRules {
    /// Returns the rules that apply to `service` now. A canary tolerates no failure, and the updates
    /// that wait for it follow its rollback.
    pub(super) fn during_canary(mut self, store: &Store, service: &Service) -> Self {
        if service.is_in_canary() {
            self.max_failure_ratio = 0.0;
        }
        if rejection(store, service).is_some() {
            self.action = UpdateFailureAction::Rollback;
        }
        self
    }
}

impl Updater<'_> {
    /// Returns the update's status after the next step of its canary, or `None` if nothing changes.
    pub(super) fn canary_step(
        &self,
        summary: &SlotSummary,
        now: Timestamp,
    ) -> Option<UpdateStatus> {
        let old = &self.service.update;
        if old.state() != UpdateState::Updating {
            return None;
        }

        let mut update = old.clone();
        update.set_canary(self.canary_state(summary));
        update.awaited_canary = self.awaited_canary(summary).unwrap_or_default();
        if old.hold.is_none_or(|hold| hold.is_planned()) {
            update.hold = self.canary_hold(&update, summary, now);
        }
        (update != *old).then_some(update)
    }

    /// Keeps `plan` from starting more slots than the canary allows.
    pub(super) fn limit_to_canary(&self, mut plan: Plan, summary: &SlotSummary) -> Plan {
        if !self.service.is_in_canary() {
            return plan;
        }

        if self.service.update.awaited_canary.is_empty() {
            let unused = self.canary_size(summary).saturating_sub(summary.begun());
            plan.budget.begin = plan.budget.begin.min(unused);
            plan.wake_at = earliest(plan.wake_at, self.canary_end().filter(|end| *end > self.now));
        } else {
            plan.budget.begin = 0;
            plan.wake_at = earliest(plan.wake_at, Some(self.now + CHECK_INTERVAL));
        }
        plan
    }

    fn canary(&self) -> Option<Canary> {
        self.service.spec.update?.canary
    }

    /// Returns the number of the canary's slots. One old task remains, also in a service that has
    /// been scaled down or runs on few nodes.
    fn canary_size(&self, summary: &SlotSummary) -> usize {
        let replicas = self.canary().map_or(0, |canary| canary.replicas);
        let slots = summary.begun() + summary.old + summary.empty;
        usize::try_from(replicas).unwrap_or(usize::MAX).min(slots.saturating_sub(1))
    }

    /// Returns when the hold of a timed canary ends. A start of the service restarts its time.
    fn canary_end(&self) -> Option<SystemTime> {
        let hold = self.service.update.hold.filter(UpdateHold::is_planned)?;
        let times = [hold.started_at, self.service.run.changed_at];
        let since = times.iter().flatten().map(system_time).max()?;
        since.checked_add(std_duration(&self.canary()?.duration?))
    }

    fn canary_state(&self, summary: &SlotSummary) -> CanaryState {
        let state = self.service.update.canary();
        let Some(canary) = self.canary() else {
            // Removing the key ends the canary.
            return if state == CanaryState::Active { CanaryState::Over } else { state };
        };

        let has_nothing_to_protect = summary.old + summary.empty == 0;
        // An approval is awaited even if no task can be spared.
        let has_nothing_to_watch = canary.duration.is_some() && self.canary_size(summary) == 0;
        let has_passed = summary.busy == 0 && self.canary_end().is_some_and(|end| end <= self.now);
        let is_over = match state {
            CanaryState::Unspecified => canary::is_skipped(self.store, self.service),
            CanaryState::Active => has_passed,
            CanaryState::Over => true,
        };
        if is_over || has_nothing_to_protect || has_nothing_to_watch {
            CanaryState::Over
        } else {
            CanaryState::Active
        }
    }

    /// Returns the name of the dependency whose canary must pass first. An update that has already
    /// replaced a task does not start to wait.
    fn awaited_canary(&self, summary: &SlotSummary) -> Option<String> {
        let pending = canary::pending_dependency(self.store, self.service)?;
        let is_waiting = !self.service.update.awaited_canary.is_empty();
        let must_wait = || summary.begun() == 0 && !canary::is_skipped(self.store, self.service);
        (is_waiting || must_wait()).then(|| pending.spec.name.clone())
    }

    /// Returns the hold that belongs to `update`. It starts once all tasks of the canary have passed
    /// their monitor period.
    fn canary_hold(
        &self,
        update: &UpdateStatus,
        summary: &SlotSummary,
        now: Timestamp,
    ) -> Option<UpdateHold> {
        let is_active = update.canary() == CanaryState::Active && update.awaited_canary.is_empty();
        let has_all_tasks = summary.begun() >= self.canary_size(summary);
        let is_starting = update.hold.is_none() && summary.busy > 0;
        if !is_active || !has_all_tasks || is_starting {
            return None;
        }

        let duration = self.canary()?.duration;
        let kind =
            if duration.is_some() { UpdateHoldKind::Canary } else { UpdateHoldKind::Approval };
        let started_at = update.hold.map_or(Some(now), |hold| hold.started_at);
        Some(UpdateHold { kind: kind.into(), started_at, duration })
    }
}
