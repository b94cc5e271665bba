//! The leader's state for the updates that it judges by their answers: which services it watches,
//! and what restarts their trials. The rule itself is [`crate::rules::traffic`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{StackRolloutState, UpdateFailureAction, UpdateState, UpdateStatus};
use shoal_proto::{ServiceId, TaskId};

use super::dependency;
use crate::clock_random::Context;
use crate::rules::traffic::{self, Evidence, Judge, Reports, Subject};
use crate::store::{Service, Store};

/// Interval between judgments of a watched service, whose reports cause no commit.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two sums over the reports of all nodes.
const COLLECT_INTERVAL: Duration = Duration::from_millis(100);

/// The watched updates.
#[derive(Debug, Default)]
pub(crate) struct TrafficWatches {
    services: BTreeMap<ServiceId, Watch>,
    /// The uptime at which the evidence was last collected.
    collected_at: Option<Duration>,
}

#[derive(Debug)]
struct Watch {
    subject: Subject,
    judge: Judge,
    evidence: Evidence,
    /// The serving tasks of the new version.
    new_tasks: BTreeSet<TaskId>,
    /// The serving tasks of other versions.
    old_tasks: BTreeSet<TaskId>,
}

impl TrafficWatches {
    /// Returns the watched updates, for [`Reports::watch`].
    pub(crate) fn subjects(&self) -> impl Iterator<Item = (ServiceId, Subject)> {
        self.services.iter().map(|(id, watch)| (*id, watch.subject.clone()))
    }

    /// Takes the evidence for the next judgments from `reports`.
    pub(crate) fn collect(&mut self, reports: &Reports, uptime: Duration) {
        if self.collected_at.is_some_and(|at| uptime < at + COLLECT_INTERVAL) {
            return;
        }
        self.collected_at = Some(uptime);
        for (id, watch) in &mut self.services {
            watch.evidence = reports.evidence(*id, &watch.subject, uptime);
        }
    }

    /// Stops watching the updates that have ended or were replaced.
    pub(super) fn observe(&mut self, store: &Store) {
        self.services.retain(|id, watch| {
            let service = store.service(*id);
            service.is_some_and(|service| watch.is_about(service) && is_watched(store, service))
        });
    }

    /// Judges the update of `service`. Returns its new status if a hold on suspicion begins or ends,
    /// or if there is a verdict.
    pub(super) fn judge(
        &mut self,
        store: &Store,
        service: &Service,
        uptime: Duration,
        context: &mut Context<'_>,
    ) -> Option<UpdateStatus> {
        if !is_judged(service) {
            return without_judgment(service);
        }
        if !is_watched(store, service) {
            return None;
        }

        let watch =
            self.services.entry(service.id).or_insert_with(|| Watch::new(store, service, uptime));
        if !watch.is_about(service) {
            *watch = Watch::new(store, service, uptime);
        }
        watch.observe_tasks(store, service, uptime);
        if service.update.hold.is_some() && is_stack_disturbed(store, service) {
            watch.judge.restart_warm_up(uptime);
        }

        let random = || context.bits() as u64;
        let outcome = watch.judge.step(&service.update, &watch.evidence, uptime, random);
        watch.subject.trial = watch.judge.trial();
        let version = service.spec_version;
        Some(traffic::with_outcome(&service.update, version, outcome?, &watch.evidence, context))
    }

    /// Returns whether the answers cast doubt on the new version of `service`.
    pub(super) fn is_doubtful(&self, service: &Service) -> bool {
        let watch = self.services.get(&service.id).filter(|watch| watch.is_about(service));
        watch.is_some_and(|watch| traffic::is_doubtful(&watch.evidence))
    }

    /// Returns when to judge `service` again if no event arrives first.
    pub(super) fn check_at(&self, service: &Service, now: SystemTime) -> Option<SystemTime> {
        let watch = self.services.get(&service.id)?;
        let is_due = watch.subject.has_new_task || service.update.hold.is_some();
        is_due.then(|| now + CHECK_INTERVAL)
    }
}

impl Watch {
    fn new(store: &Store, service: &Service, uptime: Duration) -> Self {
        let container = service.spec.task.as_ref().and_then(|task| task.container.as_ref());
        let start_period =
            container.and_then(|container| container.healthcheck.as_ref()?.start_period);
        let subject = Subject {
            spec_version: service.spec_version,
            failed_versions: failed_versions(store, service),
            started_at: started_at(service),
            has_new_task: false,
            trial: 0,
        };
        Self {
            subject,
            judge: Judge::new(start_period.as_ref().map_or(Duration::ZERO, std_duration), uptime),
            evidence: Evidence::default(),
            new_tasks: BTreeSet::new(),
            old_tasks: BTreeSet::new(),
        }
    }

    fn is_about(&self, service: &Service) -> bool {
        self.subject.spec_version == service.spec_version
            && self.subject.started_at == started_at(service)
    }

    /// Restarts the trial if other tasks serve than before.
    fn observe_tasks(&mut self, store: &Store, service: &Service, uptime: Duration) {
        let serving = |is_new: bool| -> BTreeSet<TaskId> {
            store
                .service_tasks(service.id)
                .filter(|task| task.is_live() && task.is_healthy() && !store.is_lost(task))
                .filter(|task| (task.spec_version == service.spec_version) == is_new)
                .map(|task| task.id)
                .collect()
        };
        let new_tasks = serving(true);
        let old_tasks = serving(false);

        if !new_tasks.is_subset(&self.new_tasks) {
            self.judge.restart_warm_up(uptime);
        } else if new_tasks != self.new_tasks || old_tasks != self.old_tasks {
            self.judge.restart_trial(uptime);
        }
        self.subject.has_new_task |= !new_tasks.is_empty();
        self.new_tasks = new_tasks;
        self.old_tasks = old_tasks;
    }
}

/// Returns the spec versions whose latest revision has failed, except the current version.
fn failed_versions(store: &Store, service: &Service) -> BTreeSet<u64> {
    let mut failed = BTreeSet::new();
    for revision in store.revisions(service.id) {
        if revision.failed && revision.spec_version != service.spec_version {
            failed.insert(revision.spec_version);
        } else {
            failed.remove(&revision.spec_version);
        }
    }
    failed
}

fn started_at(service: &Service) -> Option<SystemTime> {
    service.update.started_at.as_ref().map(system_time)
}

/// Returns whether answers can fail the service's updates. `failure_action: continue` opts out.
fn is_judged(service: &Service) -> bool {
    let action = service.spec.update.as_ref().map(|update| update.failure_action());
    !service.routes().is_empty() && action != Some(UpdateFailureAction::Continue)
}

/// Ends the hold on suspicion of a service that has lost its routes or has opted out.
fn without_judgment(service: &Service) -> Option<UpdateStatus> {
    service.update.hold.filter(|hold| !hold.is_planned())?;
    let mut update = service.update.clone();
    update.end_hold();
    Some(update)
}

/// Returns whether the service's answers can still hold or fail its update. A rollback is not
/// judged, because nothing better could follow it.
fn is_watched(store: &Store, service: &Service) -> bool {
    let is_open = match service.update.state() {
        UpdateState::Updating => service.failed_verdict().is_none(),
        UpdateState::Completed => service.update.traffic.is_none() && is_awaited(store, service),
        UpdateState::None
        | UpdateState::Paused
        | UpdateState::RollingBack
        | UpdateState::RollbackPaused
        | UpdateState::RolledBack => false,
    };
    is_open && is_judged(service) && !service.is_stopped()
}

/// Returns whether a rollout of the service's stack still waits, for other services or for its
/// monitor period, and had begun before the update ended.
fn is_awaited(store: &Store, service: &Service) -> bool {
    let rollout = service.stack.and_then(|id| store.stack(id)?.rollout.as_ref());
    let Some(rollout) = rollout.filter(|rollout| rollout.state() == StackRolloutState::InProgress)
    else {
        return false;
    };
    let ended_at = service.update.ended_at.as_ref().map(system_time);
    ended_at >= rollout.started_at.as_ref().map(system_time)
        && rollout.services.iter().any(|awaited| awaited.name == service.spec.name)
}

/// Returns whether another service of the stack is starting, unhealthy or still migrating data. The
/// failures of `service` may then not be its own.
fn is_stack_disturbed(store: &Store, service: &Service) -> bool {
    let is_disturbed = |other: &Service| {
        let counts = super::counts(store, other);
        let must_complete = other.is_job() || dependency::is_one_shot(store, other);
        if must_complete { counts.desired > 0 } else { counts.running < counts.desired }
    };
    service
        .stack
        .into_iter()
        .flat_map(|stack| store.stack_services(stack))
        .filter(|other| other.id != service.id && other.spec.schedule.is_none())
        // A dependent that waits may be waiting for the end of this hold.
        .any(|other| is_disturbed(other) && dependency::unmet(store, other).is_none())
}
