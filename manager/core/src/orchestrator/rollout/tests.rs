//! Tests for rollout evaluation.

use std::time::{Duration, UNIX_EPOCH};

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    GlobalMode, Health, HttpRoute, JobStatus, NodeState, ReplicatedJobMode, RestartPolicy,
    Schedule, TaskStatus, UpdateStatus,
};

use super::*;
use crate::orchestrator::retry_now;
use crate::testing::{Cluster, node, placed, service, spec_of, task};

/// A cluster with service `web` and a rollout watch on it.
struct Wait {
    cluster: Cluster,
    awaited: RolloutTarget,
}

impl Wait {
    fn new(service: Service) -> Self {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        cluster.put(node(2));
        let awaited = RolloutTarget {
            is_stopped: false,
            service: service.id,
            name: service.spec.name.clone(),
            spec_version: service.spec_version,
            job_iteration: service.job.iteration,
            since: cluster.now,
            is_paused: service.update.state() == UpdateState::Paused,
        };
        cluster.put(service);
        Self { cluster, awaited }
    }

    fn service(&self) -> Service {
        (**self.cluster.store.service(self.awaited.service).unwrap()).clone()
    }

    fn change(&mut self, change: impl FnOnce(&mut Service)) {
        let mut service = self.service();
        change(&mut service);
        self.cluster.put(service);
    }

    fn update(&mut self, state: UpdateState, message: &str) {
        self.change(|service| service.update = update(state, message));
    }

    /// Creates a task of the service's current spec on node 1.
    fn task(&self, number: u128, state: TaskState, error: &str) -> Task {
        let mut task = placed(task(number, &self.service(), 1), 1, state);
        let since = Some(timestamp(self.cluster.now));
        let error = error.to_owned();
        task.status = TaskStatus { state: state.into(), since, error, ..TaskStatus::default() };
        task.meta.created_at = timestamp(self.cluster.now);
        task
    }

    fn add(&mut self, number: u128, state: TaskState, error: &str) {
        let task = self.task(number, state, error);
        self.cluster.put(task);
    }

    fn outcome(&self) -> RolloutOutcome {
        evaluate(&self.cluster.store, &self.awaited, self.cluster.now).0
    }

    #[track_caller]
    fn assert_in_progress(&self) {
        let outcome = self.outcome();
        assert!(matches!(outcome, RolloutOutcome::InProgress(_)), "{outcome:?}");
    }

    #[track_caller]
    fn assert_failed(&self, reason: &str) {
        let RolloutOutcome::Failed(reasons) = self.outcome() else {
            panic!("{:?}", self.outcome())
        };
        assert_eq!(reasons[0], reason);
    }
}

fn update(state: UpdateState, message: &str) -> UpdateStatus {
    let mut update = UpdateStatus { message: message.to_owned(), ..UpdateStatus::default() };
    update.set_state(state);
    update
}

fn web() -> Service {
    service(1, "web", 1)
}

#[test]
fn converges_when_only_current_task_runs() {
    let mut wait = Wait::new(web());
    wait.assert_in_progress();
    wait.add(1, TaskState::Starting, "");
    wait.assert_in_progress();
    wait.add(1, TaskState::Running, "");
    assert_eq!(wait.outcome(), RolloutOutcome::Converged);
    let mut older = wait.task(2, TaskState::Running, "");
    older.spec_version = 0;
    wait.cluster.put(older);
    wait.assert_in_progress();
}

#[test]
fn ignores_tasks_on_down_nodes() {
    let mut wait = Wait::new(web());
    let mut lost = wait.task(1, TaskState::Running, "");
    lost.desired = TaskState::Shutdown;
    wait.cluster.put(lost);
    let mut other = wait.task(2, TaskState::Running, "");
    other.node = Some(node(2).id);
    wait.cluster.put(other);
    wait.assert_in_progress();
    let mut down = node(1);
    down.status.set_state(NodeState::Down);
    wait.cluster.put(down);
    assert_eq!(wait.outcome(), RolloutOutcome::Converged);
}

#[test]
fn fails_on_rejection_or_repeated_exits() {
    let mut wait = Wait::new(web());
    wait.add(1, TaskState::Rejected, "no such image");
    wait.assert_failed("web.1: no such image");

    let mut wait = Wait::new(web());
    wait.add(1, TaskState::Failed, "exit code 1");
    wait.assert_in_progress();
    let mut third = wait.task(1, TaskState::Failed, "exit code 1");
    third.failures = 2;
    wait.cluster.put(third);
    wait.assert_failed("web.1: exit code 1");

    // The command exits immediately with code 0.
    let mut wait = Wait::new(web());
    let mut third = wait.task(1, TaskState::Complete, "");
    third.failures = 2;
    wait.cluster.put(third);
    wait.assert_failed(
        "web.1: exited 3 times in a row with exit code 0; does it have a long-running foreground \
         command?",
    );
}

#[test]
fn intended_completion_counts_as_converged() {
    let condition = RestartCondition::OnFailure.into();
    let mut migrate = web();
    spec_of(&mut migrate).task.get_or_insert_default().restart =
        Some(RestartPolicy { condition, ..RestartPolicy::default() });
    let mut wait = Wait::new(migrate);
    let judged = |wait: &Wait| {
        let (outcome, progress) = evaluate(&wait.cluster.store, &wait.awaited, wait.cluster.now);
        let progress = progress.unwrap();
        (outcome, progress.up, progress.state)
    };
    wait.add(1, TaskState::Running, "");
    assert_eq!(judged(&wait), (RolloutOutcome::Converged, 1, TaskState::Running));
    wait.add(1, TaskState::Complete, "");
    assert_eq!(judged(&wait), (RolloutOutcome::Converged, 1, TaskState::Complete));
}

#[test]
fn server_that_exited_with_code_0_needs_a_new_ready_task() {
    use TaskState::{Complete, Failed, Running, Starting};

    // The kind of service, whether a deploy or a start retries it, its next task, and the outcome.
    for (kind, is_retried, next, expected) in [
        ("routed", false, None, "failed"),
        ("routed", true, None, "waits"),
        ("routed", true, Some(Starting), "waits"),
        ("routed", true, Some(Running), "converged"),
        ("routed", true, Some(Failed), "failed"),
        ("routed", true, Some(Complete), "failed"),
        ("healthy", true, None, "waits"),
        ("healthy", true, Some(Running), "converged"),
        ("healthy", true, Some(Failed), "failed"),
        ("one-shot", false, None, "converged"),
        ("one-shot", true, None, "converged"),
    ] {
        let mut web = web();
        let restart =
            spec_of(&mut web).task.get_or_insert_default().restart.get_or_insert_default();
        restart.set_condition(RestartCondition::None);
        if kind == "routed" {
            let route = HttpRoute {
                host: "a.lan".to_owned(),
                path: "/".to_owned(),
                port: 80,
                ..HttpRoute::default()
            };
            spec_of(&mut web).routes = vec![route];
        }

        let mut wait = Wait::new(web);
        let mut exited = wait.task(1, Complete, "");
        if kind == "healthy" {
            exited.status.set_health(Health::Healthy);
        }
        wait.cluster.put(exited);

        if is_retried {
            let web = wait.service();
            wait.cluster.commit(|store, context, changes| retry_now(store, &web, context, changes));
        }
        if let Some(state) = next {
            wait.add(2, state, "");
        }

        let outcome = match wait.outcome() {
            RolloutOutcome::Converged => "converged",
            RolloutOutcome::InProgress(_) => "waits",
            RolloutOutcome::Failed(_) => "failed",
        };
        assert_eq!(outcome, expected, "{kind}, retried: {is_retried}, next task: {next:?}");
    }
}

#[test]
fn ignores_earlier_failures_unless_final() {
    let mut wait = Wait::new(web());
    wait.add(1, TaskState::Rejected, "no such image");
    wait.cluster.now += Duration::from_secs(60);
    wait.awaited.since = wait.cluster.now;
    wait.assert_in_progress();

    let policy = RestartPolicy { max_attempts: 1, ..RestartPolicy::default() };
    let mut bounded = web();
    spec_of(&mut bounded).task.get_or_insert_default().restart = Some(policy);
    let mut wait = Wait::new(bounded);
    let mut last = wait.task(1, TaskState::Failed, "exit code 1");
    last.failures = 1;
    wait.cluster.put(last);
    wait.cluster.now += Duration::from_secs(60);
    wait.awaited.since = wait.cluster.now;
    wait.assert_failed("web.1: exit code 1");
}

#[test]
fn defers_to_updater_during_update() {
    let mut updated = web();
    updated.update = update(UpdateState::Updating, "");
    let mut wait = Wait::new(updated);
    wait.add(1, TaskState::Rejected, "no such image");
    wait.assert_in_progress();
    wait.update(UpdateState::Paused, "web.1: no such image");
    wait.assert_failed("service web update is paused: web.1: no such image");
    wait.add(2, TaskState::Running, "");
    wait.update(UpdateState::Updating, "");
    wait.assert_in_progress();
    wait.update(UpdateState::Completed, "");
    assert_eq!(wait.outcome(), RolloutOutcome::Converged);
}

#[test]
fn reports_concurrent_changes() {
    let mut wait = Wait::new(web());
    wait.change(|service| {
        service.spec_version = 2;
        service.update = update(UpdateState::Updating, "");
    });
    wait.assert_failed("service web was modified by another request during the rollout");
    wait.update(UpdateState::RollingBack, "exit code 1");
    wait.assert_in_progress();
    wait.update(UpdateState::RolledBack, "exit code 1");
    wait.assert_failed("service web was rolled back: exit code 1");
    wait.change(|service| service.removing = true);
    wait.assert_failed("service web was removed during the rollout");
}

#[test]
fn already_paused_update_counts_all_spec_versions() {
    let mut paused = web();
    paused.spec_version = 2;
    paused.update = update(UpdateState::Paused, "exit code 1");
    let mut wait = Wait::new(paused);
    wait.assert_in_progress();
    let mut older = wait.task(1, TaskState::Running, "");
    older.spec_version = 1;
    wait.cluster.put(older);
    assert_eq!(wait.outcome(), RolloutOutcome::Converged);
}

#[test]
fn global_service_needs_task_on_each_reachable_node() {
    let mut global = web();
    spec_of(&mut global).mode.get_or_insert_default().mode = Some(Mode::Global(GlobalMode {}));
    let mut wait = Wait::new(global);
    for number in [1, 2] {
        wait.assert_in_progress();
        let mut task = wait.task(number, TaskState::Running, "");
        task.slot = Slot(u64::try_from(number).unwrap());
        task.node = Some(node(number).id);
        task.pinned_node = task.node;
        wait.cluster.put(task);
    }
    assert_eq!(wait.outcome(), RolloutOutcome::Converged);
    let mut down = node(2);
    down.status.set_state(NodeState::Down);
    wait.cluster.put(down);
    assert_eq!(wait.outcome(), RolloutOutcome::Converged);
}

#[test]
fn job_converges_when_current_run_completes() {
    let mut job = web();
    let mode = ReplicatedJobMode { max_concurrent: 0, total_completions: 2 };
    spec_of(&mut job).mode.get_or_insert_default().mode = Some(Mode::ReplicatedJob(mode));
    job.job.iteration = 2;
    let mut wait = Wait::new(job);
    for number in [1, 2] {
        wait.assert_in_progress();
        let mut done = wait.task(number, TaskState::Complete, "");
        done.slot = Slot(u64::try_from(number).unwrap());
        wait.cluster.put(done);
    }
    assert_eq!(wait.outcome(), RolloutOutcome::Converged);
    let ended = |at| JobStatus {
        iteration: 2,
        ended_at: Some(timestamp(at)),
        message: "1 of 2 tasks failed".to_owned(),
        ..JobStatus::default()
    };
    let now = wait.cluster.now;
    wait.change(|service| service.job = ended(now));
    wait.assert_failed("job web: 1 of 2 tasks failed");
    // Ignore the message of a run that finished before the change.
    wait.change(|service| service.job = ended(UNIX_EPOCH));
    assert_eq!(wait.outcome(), RolloutOutcome::Converged);
    // That run still fails the rollout if it is incomplete.
    wait.add(1, TaskState::Failed, "exit code 1");
    wait.assert_failed("job web: 1 of 2 tasks failed");
    wait.change(|service| service.job.iteration = 3);
    wait.assert_failed("job web was restarted by another request");
}

#[test]
fn a_scheduled_job_is_not_waited_for() {
    let mut job = web();
    spec_of(&mut job).schedule =
        Some(Schedule { cron: "@daily".to_owned(), ..Schedule::default() });
    let wait = Wait::new(job);
    let judged = evaluate(&wait.cluster.store, &wait.awaited, wait.cluster.now);
    assert_eq!(judged, (RolloutOutcome::Converged, None));
}

#[test]
fn up_since_uses_newest_task() {
    let mut wait = Wait::new(service(1, "web", 2));
    let up = |wait: &Wait| up_since(&wait.cluster.store, &wait.awaited);
    assert_eq!(up(&wait), None);
    wait.add(1, TaskState::Running, "");
    let first = wait.cluster.now;
    assert_eq!(up(&wait), Some(first));
    wait.cluster.now += Duration::from_secs(60);
    let mut second = wait.task(2, TaskState::Running, "");
    second.slot = Slot(2);
    // The node's clock is behind.
    second.status.since = Some(timestamp(UNIX_EPOCH));
    wait.cluster.put(second);
    assert_eq!(up(&wait), Some(wait.cluster.now), "the start time is clamped to the creation time");
}

#[test]
fn scheduling_error_takes_precedence_over_waiting_reason() {
    let mut wait = Wait::new(web());
    let mut task = wait.task(1, TaskState::Pending, "no suitable node");
    task.waiting_for = "waiting for the old web.1 to stop".to_owned();
    wait.cluster.put(task);
    assert_eq!(
        wait.outcome(),
        RolloutOutcome::InProgress(vec!["web.1: no suitable node".to_owned()])
    );
}

#[test]
fn image_pull_is_reported_instead_of_the_wait_for_the_old_task() {
    let mut wait = Wait::new(web());
    let mut task = wait.task(1, TaskState::Preparing, "");
    task.waiting_for = "waiting for the old web.1 to stop".to_owned();
    task.status.set_activity(shoal_proto::v1::TaskActivity::PullingImage);
    task.status.message = "pulling image web:2".to_owned();
    wait.cluster.put(task);
    assert_eq!(
        wait.outcome(),
        RolloutOutcome::InProgress(vec!["web.1: pulling image web:2".to_owned()])
    );
}

#[test]
fn status_has_a_remedy_for_the_command_in_its_reasons() {
    type Setup = fn(&mut Wait);
    let cases: [(Setup, RemedyKind); 3] = [
        (|wait| wait.update(UpdateState::Paused, ""), RemedyKind::RollBackService),
        (
            |wait| wait.change(|service| service.run.set_state(RunState::Stopped)),
            RemedyKind::StartService,
        ),
        (
            |wait| {
                let mut task = wait.task(1, TaskState::Rejected, "run \"ctl login hub\"");
                task.status.remedy = Some(RemedyKind::AddRegistryLogin.of("hub"));
                wait.cluster.put(task);
            },
            RemedyKind::AddRegistryLogin,
        ),
    ];
    for (setup, kind) in cases {
        let mut wait = Wait::new(web());
        setup(&mut wait);

        let zero = std::time::Duration::ZERO;
        let mut tracker = Tracker::new(vec![wait.awaited.clone()], zero);
        let status = tracker.poll(&wait.cluster.store, wait.cluster.now, zero);

        let [remedy] = &status.remedies[..] else { panic!("{status:?}") };
        assert_eq!(remedy.kind(), kind);
        assert!(status.reasons.concat().contains(&format!("\"{remedy}\"")), "{status:?}");
    }
}

#[test]
fn outdated_task_counts_as_running_but_not_as_updated() {
    let mut wait = Wait::new(web());
    wait.update(UpdateState::Updating, "");
    let counts = |wait: &Wait| {
        let progress = evaluate(&wait.cluster.store, &wait.awaited, wait.cluster.now).1.unwrap();
        (progress.up, progress.running)
    };
    assert_eq!(counts(&wait), (0, 0));

    let old = Task { spec_version: 0, ..wait.task(1, TaskState::Running, "") };
    wait.cluster.put(old);
    assert_eq!(counts(&wait), (0, 1));

    wait.add(2, TaskState::Running, "");
    assert_eq!(counts(&wait), (1, 1));
    // The monitor period is no reason to report.
    assert_eq!(wait.outcome(), RolloutOutcome::InProgress(Vec::new()));
}

#[test]
fn reports_the_kills_of_its_own_services_since_the_change() {
    use shoal_proto::api::time::proto_duration;

    let mut wait = Wait::new(web());
    let other = service(2, "other", 1);
    wait.cluster.put(other.clone());
    wait.awaited.since += Duration::from_secs(2);

    for (number, owner) in [(1_u64, web()), (2, web()), (3, other)] {
        wait.cluster.now += Duration::from_secs(1);
        let mut killed = placed(task(number.into(), &owner, number), 1, TaskState::Running);
        wait.cluster.put(killed.clone());
        killed.status.set_state(TaskState::Shutdown);
        killed.status.killed_after = Some(proto_duration(Duration::from_secs(90)));
        let events = wait.cluster.put(killed);
        let origin = crate::store::Origin { time: timestamp(wait.cluster.now), author: None };
        wait.cluster.store.record_history(&origin, &events);
    }

    let killed = kills::killed_tasks(&wait.cluster.store, &[wait.awaited]);
    let lines: Vec<String> = killed.iter().map(ToString::to_string).collect();
    assert_eq!(lines, ["web.2 was killed after stop_grace_period (1m30s)"]);
}
