//! Finds the services whose failure a rollout has not caused, so that it is judged by what it changed.

use std::collections::BTreeSet;
use std::time::SystemTime;

use shoal_proto::v1::{StackRollout, StackRolloutState};

use crate::deploy::DeploySummary;
use crate::ingress::health::describe_closed_moved_ports;
use crate::orchestrator::diagnosis::diagnose;
use crate::orchestrator::rollout::{RolloutOutcome, RolloutTarget, evaluate};
use crate::orchestrator::{one_shots, run_state};
use crate::store::{Service, Stack, Store};

/// The cluster before and after a request.
pub(super) struct Comparison<'a> {
    pub(super) before: &'a Store,
    pub(super) after: &'a Store,
    pub(super) summary: &'a DeploySummary,
    pub(super) now: SystemTime,
}

/// The condition of a service before a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Working,
    /// The service lacks tasks, and nothing has gone wrong yet.
    Incomplete,
    Failing,
}

impl Comparison<'_> {
    /// Returns the names of the services of `rollout` that are unchanged and were already failing.
    /// `stack` must still have its previous rollout.
    pub(super) fn already_failing(&self, stack: &Stack, rollout: &StackRollout) -> Vec<String> {
        let last = stack.rollout.as_ref();
        if self.is_retry(rollout, last) {
            return Vec::new();
        }

        let needed = self.needed_one_shots(stack);
        let mut names = Vec::new();
        for awaited in rollout.services.iter().filter(|awaited| !needed.contains(&awaited.name)) {
            let Some(service) = self.unchanged(&awaited.name) else { continue };
            let earlier = last.filter(|last| last.services.iter().any(|own| own.id == awaited.id));
            if earlier.is_some_and(|earlier| takes_over(rollout, earlier)) {
                continue;
            }

            let is_under_way = service.is_job()
                || !service.is_updated()
                || earlier.is_some_and(StackRollout::is_active);
            let was_failing = match self.condition(service) {
                Condition::Working => false,
                Condition::Incomplete => !is_under_way,
                Condition::Failing => true,
            };
            if was_failing {
                names.push(awaited.name.clone());
            }
        }
        names
    }

    /// Returns whether the named service is no job, is unchanged, and had all its tasks.
    pub(super) fn was_working(&self, name: &str) -> bool {
        self.unchanged(name).is_some_and(|service| {
            !service.is_job() && self.condition(service) == Condition::Working
        })
    }

    /// Returns whether the request only tries again what has failed, so that every service counts.
    /// A commit that changes no service is a retry only after a failed deploy.
    fn is_retry(&self, rollout: &StackRollout, last: Option<&StackRollout>) -> bool {
        let has_failed = last.is_some_and(|last| last.state() == StackRolloutState::Failed);
        let is_routine_sync = rollout.is_git_sync() && !has_failed;
        !rollout.changed && self.summary.removed.is_empty() && !is_routine_sync
    }

    /// Returns the service as it was before the request, unless the request has created, changed,
    /// started or resumed it.
    fn unchanged(&self, name: &str) -> Option<&Service> {
        let old = self.before.service_by_name(name)?;
        let new = self.after.service_by_name(name)?;
        let is_same = old.spec == new.spec
            && old.job == new.job
            && old.update.state() == new.update.state()
            && old.run.state() == new.run.state()
            && old.removing == new.removing;
        is_same.then_some(&**old)
    }

    /// Returns the names of the one-shots, such as migrations, that a changed service waits for.
    /// Their failure must end the rollout, which could otherwise only time out.
    fn needed_one_shots(&self, stack: &Stack) -> BTreeSet<String> {
        let services = self.after.stack_services(stack.id).map(|service| &**service);
        let changed = services.filter(|service| self.unchanged(&service.spec.name).is_none());
        let one_shots: BTreeSet<&str> = one_shots(&stack.spec).collect();

        let dependencies = run_state::dependencies(self.after, changed.collect(), |_| true);
        let names = dependencies.into_values().map(|service| service.spec.name.clone());
        names.filter(|name| one_shots.contains(name.as_str())).collect()
    }

    fn condition(&self, service: &Service) -> Condition {
        // A rollout never waits for the runs of a schedule.
        if service.spec.schedule.is_some() {
            return Condition::Working;
        }

        // The diagnosis also finds a crash loop whose task happens to be running.
        let found = diagnose(self.before, service, self.now);
        let problems =
            [found.crash_loop, found.unschedulable, found.unhealthy, found.not_restarted];
        let has_closed_port = !describe_closed_moved_ports(self.before, service).is_empty();
        if problems.iter().any(Option::is_some) || has_closed_port {
            return Condition::Failing;
        }

        let target = RolloutTarget {
            service: service.id,
            name: service.spec.name.clone(),
            spec_version: service.spec_version,
            job_iteration: service.job.iteration,
            since: self.now,
            is_paused: false,
            is_stopped: false,
        };
        match evaluate(self.before, &target, self.now).0 {
            RolloutOutcome::Converged => Condition::Working,
            RolloutOutcome::InProgress(_) => Condition::Incomplete,
            RolloutOutcome::Failed(_) => Condition::Failing,
        }
    }
}

/// Returns whether `rollout` answers for the services that `earlier` awaited: it cancels the
/// automatic rollback of `earlier`, or is the rollback that must repair its failure.
fn takes_over(rollout: &StackRollout, earlier: &StackRollout) -> bool {
    let is_repair = rollout.restored_revision != 0 && earlier.state() == StackRolloutState::Failed;
    is_repair || earlier.is_guarded()
}
