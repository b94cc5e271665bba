//! Tests for jobs and scheduled jobs.

mod properties;
mod runs;
mod scheduled_runs;
mod time_limit;

use std::time::Duration;

use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::Placement;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ConcurrencyPolicy, GlobalJobMode, NodeAvailability, NodeState, ReplicatedJobMode,
    RestartCondition, RestartPolicy, Schedule, ServiceMode, ServiceSpec, TaskState,
};

use super::{LeaderState, WEB, newest, place, reconcile_with, render_tasks};
use crate::orchestrator::counts;
use crate::rules::revision;
use crate::store::Service;
use crate::testing::{Cluster, node, placed, service_spec};

struct Script {
    cluster: Cluster,
    memory: LeaderState,
}

fn job(concurrent: u64, total: u64) -> ServiceSpec {
    let mode = ReplicatedJobMode { max_concurrent: concurrent, total_completions: total };
    ServiceSpec {
        mode: Some(ServiceMode { mode: Some(Mode::ReplicatedJob(mode)) }),
        update: None,
        ..service_spec("web", 1)
    }
}

fn global_job() -> ServiceSpec {
    let mode = Some(ServiceMode { mode: Some(Mode::GlobalJob(GlobalJobMode {})) });
    ServiceSpec { mode, ..job(1, 1) }
}

fn scheduled(cron: &str, concurrency: ConcurrencyPolicy) -> ServiceSpec {
    let cron = cron.to_owned();
    let schedule = Schedule { cron, concurrency: concurrency.into(), ..Schedule::default() };
    ServiceSpec { schedule: Some(schedule), ..job(1, 1) }
}

impl Script {
    fn new(spec: ServiceSpec) -> Self {
        let mut cluster = Cluster::default();
        // Start exactly on the hour.
        cluster.now = std::time::UNIX_EPOCH + Duration::from_secs(1_700_002_800);
        cluster.put(node(1));
        cluster.commit(|store, context, changes| {
            revision::initial(WEB, spec, None, "web", context).put(store, context, changes);
        });
        let mut script = Self { cluster, memory: LeaderState::default() };
        script.reconcile();
        script
    }

    fn reconcile(&mut self) {
        reconcile_with(&mut self.cluster, &mut self.memory);
    }

    fn wait(&mut self, seconds: u64) {
        self.cluster.now += Duration::from_secs(seconds);
        self.reconcile();
    }

    fn run(&mut self) {
        place(&mut self.cluster);
        self.cluster.run_agents();
        self.reconcile();
    }

    fn end(&mut self, slot: &str, state: TaskState) {
        let id = newest(&self.cluster, slot);
        self.cluster.report(id, state);
        self.reconcile();
    }

    /// Runs the slot's task to successful completion on its pinned node.
    fn complete(&mut self, slot: &str) {
        let task = self.cluster.store.task(newest(&self.cluster, slot)).unwrap();
        let own = task.pinned_node.expect("the task is pinned to a node").bits();
        let running = placed((**task).clone(), own, TaskState::Running);
        self.cluster.put(running);
        self.end(slot, TaskState::Complete);
    }

    fn service(&self) -> Service {
        (**self.cluster.store.service(WEB).expect("the service exists")).clone()
    }

    #[track_caller]
    fn assert_tasks(&self, expected: &str) {
        assert_eq!(render_tasks(&self.cluster), expected);
    }
}

#[test]
fn reaches_completions_within_concurrency_limit() {
    let mut script = Script::new(job(2, 3));
    script.assert_tasks("1:new 2:new");
    script.run();
    script.end("web.1", TaskState::Complete);
    script.assert_tasks("1:complete 2:running 3:new");
    script.run();
    script.end("web.2", TaskState::Failed);
    script.assert_tasks("1:complete 2:failed/shutdown 2:new 3:running");
    let shown = counts(&script.cluster.store, &script.service());
    assert_eq!((shown.running, shown.desired, shown.completed, shown.completions), (1, 2, 1, 3));
    assert_eq!(script.service().job.ended_at, None);
    script.run();
    script.end("web.2", TaskState::Complete);
    script.end("web.3", TaskState::Complete);
    script.assert_tasks("1:complete 2:failed/shutdown 2:complete 3:complete");
    assert!(script.service().job.ended_at.is_some());
    script.wait(3600);
    script.assert_tasks("1:complete 2:failed/shutdown 2:complete 3:complete");
}

#[test]
fn reports_exhausted_retries() {
    let mut spec = job(0, 2);
    let restart = RestartPolicy { max_attempts: 1, ..RestartPolicy::default() };
    spec.task.get_or_insert_default().restart = Some(restart);
    let mut script = Script::new(spec);
    script.run();
    script.end("web.1", TaskState::Failed);
    script.run();
    script.end("web.1", TaskState::Failed);
    script.wait(60);
    script.end("web.2", TaskState::Complete);
    script.assert_tasks("1:failed/shutdown 1:failed 2:complete");
    assert_eq!(script.service().job.message, "1 of 2 tasks failed; web.1: ");
    assert!(script.service().job.ended_at.is_some());
}

#[test]
fn spec_change_starts_new_run() {
    let mut script = Script::new(job(1, 1));
    script.run();
    script.rerun();
    // The new run's task is created immediately, while the old task is still stopping.
    script.assert_tasks("1:running/shutdown 1:new");
    script.run();
    script.run();
    script.end("web.1", TaskState::Complete);
    assert_eq!(script.service().job.iteration, 2);
    assert!(script.service().job.ended_at.is_some());
}

impl Script {
    /// Forces an update that starts a new run.
    fn rerun(&mut self) {
        let old = self.service();
        let mut spec = (*old.spec).clone();
        spec.task.get_or_insert_default().force_update += 1;
        self.cluster.commit(|store, context, changes| {
            revision::with_spec(store, &old, spec, "new", context).put(store, context, changes);
        });
        self.reconcile();
    }
}

#[test]
fn fenced_run_waits_for_previous_run_to_stop() {
    let mut spec = job(1, 1);
    spec.task.get_or_insert_default().fenced = true;
    let mut script = Script::new(spec);
    script.run();
    script.rerun();
    script.assert_tasks("1:running/shutdown");
    script.end("web.1", TaskState::Shutdown);
    script.assert_tasks("1:shutdown/shutdown 1:new");

    script.run();
    script.rerun();
    let mut lost = node(1);
    lost.status.set_state(NodeState::Down);
    script.cluster.put(lost);
    script.reconcile();
    script.wait(1);
    script.assert_tasks("1:shutdown/shutdown 1:running/shutdown");
    script.cluster.now += crate::rules::settings::FENCING_LEASE;
    script.wait(2);
    script.assert_tasks("1:shutdown/shutdown 1:running/shutdown 1:new");
}

#[test]
fn unneeded_task_on_down_node_is_deleted() {
    let mut script = Script::new(job(2, 2));
    script.run();
    let mut lost = node(1);
    lost.status.set_state(NodeState::Down);
    script.cluster.put(lost);
    let old = script.service();
    script.cluster.put(Service { spec: job(1, 1).into(), ..old });
    script.reconcile();
    script.assert_tasks("1:running/shutdown 1:new");
}

#[test]
fn global_job_completes_once_per_node() {
    let mut script = Script::new(global_job());
    // A node joins during the run.
    script.cluster.put(node(2));
    script.reconcile();
    script.assert_tasks("1:new 2:new");
    script.complete("web.1");
    script.complete("web.2");
    assert!(script.service().job.ended_at.is_some());
}

#[test]
fn global_job_waits_for_eligible_node() {
    let mut spec = global_job();
    let placement =
        Placement { constraints: vec!["node.labels.disk==ssd".to_owned()], ..Placement::default() };
    spec.task.get_or_insert_default().placement = Some(placement);
    let mut script = Script::new(spec);
    script.assert_tasks("");
    assert_eq!(script.service().job.ended_at, None);
    assert!(!super::super::job::has_succeeded(&script.cluster.store, &script.service()));
    let mut fits = node(2);
    fits.spec.labels.insert("disk".to_owned(), "ssd".to_owned());
    script.cluster.put(fits);
    script.reconcile();
    script.complete("web.1");
    assert!(script.service().job.ended_at.is_some());
}

#[test]
fn finished_global_job_ignores_new_nodes_until_rerun() {
    let mut script = Script::new(global_job());
    let mut drained = node(2);
    drained.spec.set_availability(NodeAvailability::Drain);
    script.cluster.put(drained);
    script.complete("web.1");
    let ended_at = script.service().job.ended_at;
    assert!(ended_at.is_some());
    script.cluster.put(node(2));
    script.cluster.put(node(3));
    script.reconcile();
    script.assert_tasks("1:complete");
    assert_eq!(script.service().job.ended_at, ended_at);
    let shown = counts(&script.cluster.store, &script.service());
    assert_eq!((shown.completed, shown.completions), (1, 1));

    let mut again = script.service();
    script.cluster.with(|_, context| revision::begin_run(&mut again, context));
    script.cluster.put(again);
    script.reconcile();
    script.assert_tasks("1:complete 1:new 2:new 3:new");
}

#[test]
fn schedule_starts_run_when_due() {
    let mut script = Script::new(scheduled("*/5 * * * *", ConcurrencyPolicy::Forbid));
    script.assert_tasks("");
    script.wait(299);
    script.assert_tasks("");
    script.wait(1);
    script.assert_tasks("1:new");
    script.run();
    script.end("web.1", TaskState::Complete);
    script.wait(299);
    script.assert_tasks("1:complete");
    script.wait(1);
    script.assert_tasks("1:complete 1:new");
    assert_eq!(script.service().job.iteration, 2);
}

#[test]
fn applies_concurrency_policy_to_overlapping_runs() {
    for (policy, expected) in [
        (ConcurrencyPolicy::Forbid, "1:running"),
        (ConcurrencyPolicy::Allow, "1:running 1:new"),
        (ConcurrencyPolicy::Replace, "1:running/shutdown 1:new"),
    ] {
        let mut script = Script::new(scheduled("*/5 * * * *", policy));
        script.wait(300);
        script.run();
        script.wait(300);
        script.assert_tasks(expected);
        if policy == ConcurrencyPolicy::Forbid {
            let message = "the last scheduled run was skipped: run 1 was still in progress";
            assert_eq!(script.service().job.message, message);
        }
    }
}

#[test]
fn missed_runs_are_caught_up_once_or_skipped() {
    let mut script = Script::new(scheduled("*/5 * * * *", ConcurrencyPolicy::Forbid));
    script.wait(3600 + 60);
    script.assert_tasks("1:new");
    assert_eq!(script.service().job.iteration, 1);

    let mut spec = scheduled("*/5 * * * *", ConcurrencyPolicy::Forbid);
    let deadline = Some(proto_duration(Duration::from_secs(30)));
    spec.schedule.as_mut().unwrap().starting_deadline = deadline;
    let mut script = Script::new(spec);
    script.wait(3600 + 60);
    script.assert_tasks("");
    let message = "the last scheduled run was skipped: it was 60 s late";
    assert_eq!(script.service().job.message, message);
    script.wait(240);
    script.assert_tasks("1:new");
}

#[test]
fn schedule_recovers_from_fast_clock() {
    let mut script = Script::new(scheduled("*/5 * * * *", ConcurrencyPolicy::Forbid));
    let month = 30 * 86_400;
    script.wait(month);
    script.run();
    script.end("web.1", TaskState::Complete);
    script.cluster.now -= Duration::from_secs(month);
    script.reconcile();
    script.assert_tasks("1:complete");
    script.wait(299);
    script.assert_tasks("1:complete");
    script.wait(1);
    script.assert_tasks("1:complete 1:new");
}

#[test]
fn small_clock_skew_does_not_repeat_run() {
    let mut script = Script::new(scheduled("*/5 * * * *", ConcurrencyPolicy::Forbid));
    script.wait(300);
    script.run();
    script.end("web.1", TaskState::Complete);
    script.cluster.now -= Duration::from_secs(60);
    script.reconcile();
    script.wait(60);
    script.assert_tasks("1:complete");
    script.wait(300);
    script.assert_tasks("1:complete 1:new");
}

#[test]
fn suspended_schedule_starts_no_runs() {
    let mut spec = scheduled("*/5 * * * *", ConcurrencyPolicy::Forbid);
    spec.schedule.as_mut().unwrap().suspended = true;
    let mut script = Script::new(spec);
    script.wait(3600);
    script.assert_tasks("");
    assert_eq!(script.service().job.next_at, None);
}

#[test]
fn lost_task_is_replaced_despite_restart_none() {
    let mut spec = job(1, 1);
    let mut once = RestartPolicy::default();
    once.set_condition(RestartCondition::None);
    spec.task.get_or_insert_default().restart = Some(once);
    let mut script = Script::new(spec);
    script.run();
    let mut lost = node(1);
    lost.status.set_state(NodeState::Down);
    script.cluster.put(lost);
    script.reconcile();
    assert_eq!(script.service().job.ended_at, None, "{}", script.service().job.message);
    script.assert_tasks("1:running/shutdown 1:new");
}

#[test]
fn stopping_task_counts_toward_concurrency() {
    let mut script = Script::new(job(1, 2));
    script.run();
    let mut drained = node(1);
    drained.spec.set_availability(NodeAvailability::Drain);
    script.cluster.put(drained);
    script.reconcile();
    script.assert_tasks("1:running/shutdown");
    script.end("web.1", TaskState::Shutdown);
    script.assert_tasks("1:shutdown/shutdown 1:new");
}

#[test]
fn completed_task_is_not_rerun_after_drain() {
    let mut script = Script::new(global_job());
    script.complete("web.1");
    for availability in [NodeAvailability::Drain, NodeAvailability::Active] {
        let mut changed = node(1);
        changed.spec.set_availability(availability);
        script.cluster.put(changed);
        script.reconcile();
        script.assert_tasks("1:complete");
        assert!(script.service().job.ended_at.is_some());
    }
}
