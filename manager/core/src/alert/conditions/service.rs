//! The alert conditions of a service: its tasks, its routes and its update.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::system_time;
use shoal_proto::spec::pre_start;
use shoal_proto::v1::AlertCondition::{
    CrashLoop, DeployFailed, JobFailed, JobSkipped, RouteFailing, ServiceDown, ServiceUnhealthy,
    ServiceUnschedulable,
};
use shoal_proto::v1::{
    AlertSubject, ConcurrencyPolicy, JobRunState, RemedyKind, RouteFailure, Schedule, TaskState,
    UpdateState,
};
use shoal_proto::{Advice, Timestamp, advice};

use super::effects::node_down;
use super::{Scan, oom, subject};
use crate::alert::cause::Cause;
use crate::alert::next_step;
use crate::alert::planned::{self, Interruption, Interruptions};
use crate::ingress::health::{Failure, Reports, ready_tasks};
use crate::ingress::maintenance;
use crate::orchestrator::diagnosis::{Diagnosis, diagnose};
use crate::orchestrator::rollout::verdicts;
use crate::orchestrator::{counts, host_shutdown};
use crate::store::{Service, Store, Task};

/// Time that a service gets to recover after the planned interruption of a service that it may use.
const RECOVERY_PERIOD: Duration = Duration::from_secs(60);
/// Time for which a service may be down because its host reboots.
const REBOOT_PERIOD: Duration = Duration::from_secs(90);
/// Longest time for which an interruption in another stack delays the alert of an outage.
const OTHER_STACK_PERIOD: Duration = Duration::from_secs(90);
/// Grace period of a service whose start makes normal progress, such as a pull or a migration.
const SLOW_START_PERIOD: Duration = Duration::from_secs(1800);
/// Number of overlapping runs that must begin without any run ending for the job to count as hung.
const HUNG_RUNS: usize = 3;

impl Scan<'_> {
    pub(super) fn service(
        &mut self,
        service: &Service,
        routes: &Reports<'_>,
        interruptions: &Interruptions,
    ) {
        self.update(service);
        self.canary(service);
        let tasks = counts(self.store, service);
        if !service.is_job() && tasks.desired + tasks.completed == 0 {
            return;
        }

        let found = diagnose(self.store, service, self.now);
        self.failures(service, &found);
        self.written_project_files(service);
        if let Some(task) = found.unschedulable {
            self.unschedulable(service, task);
        }

        if service.is_job() {
            self.job(service, &found);
            self.schedule(service);
        } else if tasks.running > 0 && crate::rules::cutover::of(self.store, service).is_some() {
            self.closed(service);
        } else if tasks.running > 0 {
            self.routes(service, routes, &found);
        } else if tasks.desired > 0 && !found.is_periodic {
            self.down(service, &found);
        }
        if let Some(interruption) = interruptions.affecting(service, self.now) {
            self.allow_for(interruption, service, tasks.running >= tasks.desired);
        }

        // This comes last, because the end of an interruption does not fix it.
        if let Some(task) = found.not_restarted {
            self.not_restarted(service, task);
        }
    }

    pub(super) fn service_subject(&self, service: &Service) -> AlertSubject {
        let stack = self.stack_name(service);
        AlertSubject { stack, ..subject("service", service.id, &service.spec.name) }
    }

    /// Delays the problems that the interruption of another service can cause.
    fn allow_for(&mut self, interruption: Interruption, service: &Service, is_running: bool) {
        for kind in [CrashLoop, ServiceUnhealthy, ServiceUnschedulable, ServiceDown, RouteFailing] {
            let Some(problem) = self.problems.get_mut(&(kind, service.id.to_string())) else {
                continue;
            };
            problem.is_expected |= interruption == Interruption::InProgress;
            problem.grace_period = match kind {
                // These problems last until a task has been stable for a while.
                CrashLoop | ServiceUnhealthy if is_running => planned::AFTERMATH_PERIOD,
                _ if interruption == Interruption::OtherStack => {
                    problem.grace_period.max(OTHER_STACK_PERIOD)
                }
                _ => problem.grace_period.max(RECOVERY_PERIOD),
            };
        }
    }

    fn failures(&mut self, service: &Service, found: &Diagnosis<'_>) {
        if let Some(task) = found.crash_loop {
            let subject = self.service_subject(service);
            let cause = Cause::of_task(task);
            let text =
                if task.status.error.is_empty() { "keeps restarting" } else { "keeps failing" };
            self.report_failure(CrashLoop, subject, text, &cause, next_step::exited(task));
        }

        if let Some(task) = found.unhealthy {
            let subject = self.service_subject(service);
            let cause = Cause::withheld(task.status_text());
            let step = next_step::unhealthy(task);
            self.report_failure(ServiceUnhealthy, subject, "fails its health check", &cause, step);
        }

        if let Some(task) = found.oom_killed {
            self.task_oom_kills(service, task);
        }
    }

    fn not_restarted(&mut self, service: &Service, task: &Task) {
        let text = match task.state() {
            TaskState::Complete | TaskState::Shutdown => "has a stopped task that is not restarted",
            _ => "has a failed task that is not restarted",
        };
        let subject = self.service_subject(service);
        let cause = Cause::of_task(task);
        let step = next_step::not_restarted(task);

        // A failed hook is no outage. If its owner has no running task, that has its own alert.
        if !pre_start::is_hook(&service.spec) {
            self.report_failure(ServiceUnhealthy, subject, text, &cause, step);
        } else if !self.problems.contains_key(&(DeployFailed, service.id.to_string())) {
            self.report_failure(JobFailed, subject, text, &cause, step);
        }
    }

    fn unschedulable(&mut self, service: &Service, task: &Task) {
        let store = self.store;
        let host = host_shutdown::awaited_node(store, task);
        let is_outage = !service.is_job() && ready_tasks(store, service).next().is_none();
        let can_await_host = host.is_some() && !is_outage;
        if planned::is_held(store, service)
            || planned::awaits_drained_node(store, service, task)
            || can_await_host
        {
            return self.keep(ServiceUnschedulable, service.id);
        }

        let text = format!("cannot be scheduled: {}", next_step::without_advice(task));
        let subject = self.service_subject(service);
        let step = next_step::unschedulable(store, task);
        let problem = self.report(ServiceUnschedulable, subject, &text, step);
        if !is_outage && !service.is_job() {
            let lost = store.service_tasks(service.id).filter(|other| store.is_lost(other));
            problem.causes.extend(lost.filter_map(|other| other.node).map(node_down));
        }
        if host.is_some() {
            problem.grace_period = REBOOT_PERIOD;
        } else if planned::awaits_predecessor(store, task) {
            problem.grace_period = RECOVERY_PERIOD;
        }
    }

    /// Reports a service without a healthy task, unless another condition names the cause.
    fn down(&mut self, service: &Service, found: &Diagnosis<'_>) {
        self.keep(RouteFailing, service.id);
        let store = self.store;
        let causes = [found.crash_loop, found.not_restarted, found.unschedulable, found.unhealthy];
        if causes.iter().any(Option::is_some) || planned::is_held(store, service) {
            return self.keep(ServiceDown, service.id);
        }

        let Some(task) = store.service_tasks(service.id).max_by_key(|task| task.order()) else {
            return;
        };
        // The status message is omitted, because it changes with the progress of a pull.
        let reason = if store.is_lost(task) { "its node is down" } else { &task.waiting_for };
        let subject = self.service_subject(service);
        let cause = Cause::quoted(reason);
        let step = next_step::not_running(store, service, task);
        let problem =
            self.report_failure(ServiceDown, subject, "has no running task", &cause, step);
        if planned::is_starting(store, service, task) {
            problem.grace_period = SLOW_START_PERIOD;
        }
    }

    /// Reports a service whose clients wait for a migration.
    fn closed(&mut self, service: &Service) {
        if !service.spec.ports.is_empty() || !service.routes().is_empty() {
            let subject = self.service_subject(service);
            let step = format!("Run `ctl migrate {}` again on its host.", subject.stack);
            self.report(ServiceDown, subject, "is closed until its migration finishes", step);
        }
    }

    fn routes(&mut self, service: &Service, reports: &Reports<'_>, found: &Diagnosis<'_>) {
        let routes =
            service.routes().iter().filter(|route| !maintenance::is_on(self.store, service, route));
        let failing = routes.filter_map(|route| Some((route, reports.failure(service, route)?)));
        match failing.min_by_key(|(_, failure)| !failure.is_recent) {
            Some((route, failure)) if failure.is_recent => {
                let host = &route.host;
                let path = route.path.trim_end_matches('/');
                let text = format!("fails requests for {host}{path}: {}", failure.reason);
                let step = self.route_step(service, failure, found);
                self.report(RouteFailing, self.service_subject(service), &text, step);
            }
            Some(_) => self.keep(RouteFailing, service.id),
            None => {}
        }
    }

    /// Returns the next step for a failing route, which names a recent OOM kill or release.
    fn route_step(&self, service: &Service, failure: Failure, found: &Diagnosis<'_>) -> Advice {
        use RouteFailure::{InvalidResponse, ServerErrors, Timeout, WriteErrors};
        let is_application_error =
            matches!(failure.kind, InvalidResponse | ServerErrors | Timeout | WriteErrors);
        let step = match found.oom_killed {
            Some(task) => oom::route_step(failure, task),
            None => failure.next_step,
        };
        match verdicts::recent_release(self.store, service, self.now) {
            Some(release) if is_application_error => {
                advice!("{step} {release}", step = step, release = release)
            }
            _ => step,
        }
    }

    fn job(&mut self, service: &Service, found: &Diagnosis<'_>) {
        if found.has_failed_run {
            let subject = self.service_subject(service);
            let cause = match service.job.timed_out {
                true => Cause::quoted("it exceeded its time limit"),
                false => Cause::withheld(&service.job.message),
            };
            let step = next_step::failed_job(self.store, service);
            self.report_failure(JobFailed, subject, "failed its last run", &cause, step);
        } else if service.job.ended_at.is_none() {
            match service.spec.schedule.as_ref().map(Schedule::concurrency) {
                Some(ConcurrencyPolicy::Allow) if runs_pile_up(self.store, service) => {
                    self.hung_runs(service, "keeps starting runs, but none of them ends");
                }
                Some(ConcurrencyPolicy::Allow) => self.overlapped_run(service),
                Some(ConcurrencyPolicy::Replace) if has_replaced_run(self.store, service) => {
                    self.hung_runs(service, "did not finish its last run before the next was due");
                }
                _ => self.keep(JobFailed, service.id),
            }
        }
    }

    fn hung_runs(&mut self, service: &Service, text: &str) {
        let step = advice!(
            "See what it does with `{tasks}`. Fix the job, or schedule it less often.",
            tasks = RemedyKind::ServiceTasks.of(&service.spec.name)
        );
        self.report(JobFailed, self.service_subject(service), text, step);
    }

    /// Judges a job whose runs may overlap by its newest run that has ended. If all runs hang, the
    /// latest run never reaches its time limit.
    fn overlapped_run(&mut self, service: &Service) {
        let store = self.store;
        let ended = store.service_runs(service.id).rfind(|record| record.run.ended_at.is_some());
        if let Some(record) = ended.filter(|record| record.run.state() == JobRunState::Failed) {
            let subject = self.service_subject(service);
            let cause = Cause::withheld(&record.run.error);
            let step = advice!(
                "See its runs with `{runs}`.",
                runs = RemedyKind::ServiceRuns.of(&service.spec.name)
            );
            self.report_failure(JobFailed, subject, "failed its last run", &cause, step);
        }
    }

    /// Reports skipped runs until a later run has ended without causing another skip.
    fn schedule(&mut self, service: &Service) {
        if service.spec.schedule.as_ref().is_none_or(|schedule| schedule.suspended) {
            return;
        }

        let job = &service.job;
        let is_in_progress = job.iteration > 0 && job.ended_at.is_none();
        if !job.missed_run {
            if is_in_progress {
                self.keep(JobSkipped, service.id);
            }
            return;
        }

        let name = &service.spec.name;
        let subject = self.service_subject(service);
        if is_in_progress {
            let text = format!("skips scheduled runs, because run {} has not ended", job.iteration);
            let step = advice!(
                "See what it does with `{tasks}`. Replace the run with `{run}`, and limit runs \
                 with `deploy.x-shoal-timeout`.",
                tasks = RemedyKind::ServiceTasks.of(name),
                run = RemedyKind::RunJob.of(name)
            );
            self.report(JobSkipped, subject, &text, step);
        } else {
            let step = advice!("Start a run now with `{run}`.", run = RemedyKind::RunJob.of(name));
            self.report(JobSkipped, subject, "has skipped a scheduled run", step);
        }
    }

    fn update(&mut self, service: &Service) {
        let name = &service.spec.name;
        let update = &service.update;
        let outcome = match update.state() {
            _ if !update.cancellation.is_empty() => return,
            UpdateState::Paused => "failed to update and is paused",
            UpdateState::RollbackPaused => "failed to roll back and is paused",
            _ if update.after_failure && self.is_recent(update.started_at) => {
                "failed to update and was rolled back"
            }
            UpdateState::Updating | UpdateState::RollingBack => {
                return self.keep(DeployFailed, service.id);
            }
            _ => return,
        };

        // A rollback that fails has another cause than the verdict that it keeps.
        let verdict = update.traffic.filter(|verdict| {
            verdict.is_failure() && update.state() != UpdateState::RollbackPaused
        });
        let step = if service.failed_verdict().is_some() {
            advice!(
                "The new tasks still get requests. Run `{rollback}`, and find the cause with \
                 `{logs}`.",
                rollback = verdicts::rollback(self.store, service),
                logs = RemedyKind::ServiceLogs.of(name)
            )
        } else {
            // Tasks that have failed only their requests have no error of their own.
            let place =
                if verdict.is_some() { RemedyKind::ServiceLogs } else { RemedyKind::ServiceTasks };
            advice!("Find the cause with `{place}`, then deploy a fix.", place = place.of(name))
        };
        let subject = self.service_subject(service);
        let cause = Cause::of_rollout(verdict, &update.message);
        self.report_failure(DeployFailed, subject, outcome, &cause, step);
    }
}

/// Returns whether [`HUNG_RUNS`] runs have begun since a run last ended.
fn runs_pile_up(store: &Store, service: &Service) -> bool {
    let runs = || store.service_runs(service.id).map(|record| &record.run);
    let last_end = runs().filter_map(|run| time(run.ended_at)).max();
    runs().filter(|run| time(run.started_at) > last_end).count() >= HUNG_RUNS
}

/// Returns whether the schedule began the latest run in place of an unfinished one.
fn has_replaced_run(store: &Store, service: &Service) -> bool {
    let job = &service.job;
    let previous = store.service_runs(service.id).rfind(|record| record.id.number < job.iteration);
    let Some(previous) = previous.map(|record| &record.run) else { return false };

    // Otherwise, a user has replaced the run.
    let was_due = time(previous.started_at) < time(job.due_at);
    let was_unfinished = previous.state() != JobRunState::Succeeded
        && time(previous.ended_at) >= time(job.started_at);
    was_due && was_unfinished
}

fn time(stamp: Option<Timestamp>) -> Option<SystemTime> {
    stamp.as_ref().map(system_time)
}
