//! Keeps the alerts of a service until it has been healthy for a minute.
//!
//! A problem also vanishes when a deploy replaces the tasks that show it, or between two failures.

use std::collections::BTreeMap;
use std::time::SystemTime;

use shoal_proto::TaskId;
use shoal_proto::api::time::abs_diff;
use shoal_proto::v1::AlertCondition::{
    self, CrashLoop, DeployFailed, OomKill, RouteFailing, ServiceDown, ServiceUnhealthy,
    ServiceUnschedulable,
};
use shoal_proto::v1::{Health, RunState};

use super::Scan;
use crate::orchestrator::diagnosis::{STABLE_PERIOD, diagnose, recovery};
use crate::store::{Service, Store, Task};

const CONDITIONS: [AlertCondition; 7] = [
    CrashLoop,
    DeployFailed,
    OomKill,
    RouteFailing,
    ServiceDown,
    ServiceUnhealthy,
    ServiceUnschedulable,
];

/// When each task was last seen failing its health check. Its status does not say since when it passes.
#[derive(Debug, Clone, Default)]
pub(in crate::alert) struct FailedChecks(BTreeMap<TaskId, SystemTime>);

impl FailedChecks {
    /// Returns a copy with the current failures added, and those of over a minute ago removed.
    pub(in crate::alert) fn updated(&self, store: &Store, now: SystemTime) -> Self {
        let mut all = self.0.clone();
        all.retain(|_, at| abs_diff(now, *at) < STABLE_PERIOD);

        let live = store.tasks().filter(|task| task.is_live());
        let failing = live.filter(|task| task.status.health() == Health::Unhealthy);
        all.extend(failing.map(|task| (task.id, now)));
        Self(all)
    }
}

impl Scan<'_> {
    /// Keeps the service's active alerts whose problem is no longer visible, unless it has recovered.
    pub(super) fn await_recovery(&mut self, service: &Service, failed_checks: &FailedChecks) {
        if service.is_job() || service.job.skipped || service.run.state() == RunState::Stopped {
            return;
        }

        for condition in CONDITIONS {
            let key = (condition, service.id.to_string());
            let is_ending = self.active.contains_key(&key) && !self.problems.contains_key(&key);
            if is_ending && !self.has_recovered(service, condition, failed_checks) {
                self.keep(condition, service.id);
            }
        }
    }

    fn has_recovered(
        &self,
        service: &Service,
        condition: AlertCondition,
        failed_checks: &FailedChecks,
    ) -> bool {
        let (store, now) = (self.store, self.now);
        if service.run.state() == RunState::Restarting {
            return false;
        }
        if condition == ServiceUnschedulable {
            // A new task has no error until the scheduler has seen it.
            let is_unplaced = |task: &Task| {
                task.is_live() && task.node.is_none() && task.held_until(now).is_none()
            };
            return !store.service_tasks(service.id).any(|task| is_unplaced(task));
        }
        // A command that its restart delay repeats never runs for long.
        if diagnose(store, service, now).is_periodic {
            return true;
        }

        let slots = recovery(store, service, |task| failed_checks.0.contains_key(&task.id), now);
        let is_idle = slots.stable + slots.unproven + slots.missing == 0;
        let are_others_stable = condition == ServiceDown || slots.unproven == 0;
        is_idle || (slots.stable > 0 && are_others_stable)
    }
}
