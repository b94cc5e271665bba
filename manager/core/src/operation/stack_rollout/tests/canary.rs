//! Canaries of three web replicas, on which a worker depends.

use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{AlertCondition, Canary, DeployStackRequest, RemedyKind, UpdateState};

use super::*;
use crate::alert::Evaluator;
use crate::conflict::{self, Stage};
use crate::operation::canary::{ApproveError, approve};
use crate::rules::revision;
use crate::store::Node;

const TEN_MINUTES: Duration = Duration::from_secs(600);
const DAY: Duration = Duration::from_secs(86_400);

/// Returns the stack with a canary of one task, which lasts for `duration` or until its approval.
fn release(version: u32, duration: Option<Duration>) -> StackSpec {
    let mut spec = app(version);
    spec.services.extend(stack_spec("app", &["worker"]).services);
    let worker = declared(&mut spec, "worker");
    container(worker).image = format!("worker:{version}");
    worker.depends_on = vec![Dependency { service: "app_web".into(), ..Dependency::default() }];

    let web = declared(&mut spec, "web");
    set_replicas(web, 3);
    let update = web.update.get_or_insert_default();
    update.canary = Some(Canary { replicas: 1, duration: duration.map(proto_duration) });
    update.set_failure_action(UpdateFailureAction::Rollback);
    update.max_failure_ratio = 0.5;
    spec
}

impl Site {
    /// Returns a site that runs version 1 on a node that supports canaries.
    fn released_once() -> Self {
        let mut site = Self::running(&[]);
        let mut node = Node::clone(site.cluster.store.nodes().next().unwrap());
        node.description.protocol = PROTOCOL_VERSION;
        site.cluster.put(node);

        site.min_serving = 0;
        assert_eq!(site.deploy(&release(1, None)), Succeeded);
        Self { min_serving: 2, ..site }
    }

    /// Returns a site whose canary of version 2 runs.
    fn in_canary(duration: Option<Duration>) -> Self {
        let mut site = Self::released_once();
        assert_eq!(site.deploy(&release(2, duration)), InProgress);
        assert_eq!(site.versions(), "web:1 web:1 web:2 worker:1");
        site
    }

    /// Lists the images of the running web and worker tasks.
    fn versions(&self) -> String {
        let running = self.cluster.store.tasks().filter(|task| task.is_live() && task.is_healthy());
        let mut images: Vec<&str> = running.map(|task| image(task)).collect();
        images.retain(|image| image.starts_with('w'));
        images.sort_unstable();
        images.join(" ")
    }

    fn approve_canary(&mut self) -> Result<Vec<String>, ApproveError> {
        let stack = self.stack().clone();
        let (result, changes) = self
            .cluster
            .propose(|store, context, changes| approve(store, &stack, context, changes));
        if result.is_ok() {
            self.cluster.apply(changes);
        }
        result
    }

    fn crash_task_of(&mut self, wanted: &str) {
        let tasks = self.cluster.store.tasks();
        let ids = tasks.filter(|task| task.is_live() && image(task) == wanted).map(|task| task.id);
        let id = ids.min().unwrap();
        self.cluster.report(id, TaskState::Failed);
    }

    fn settle_after(&mut self, wait: Duration) -> StackRolloutState {
        self.cluster.now += wait;
        self.settle()
    }

    fn watched_status(&self) -> RolloutStatus {
        let (stack, number) = (self.stack().id, self.rollout().number);
        status(&self.cluster.store, stack, number, self.cluster.now).unwrap()
    }

    fn conflict_stages(&self) -> Vec<Stage> {
        let activities = conflict::all(&self.cluster.store, self.cluster.now);
        activities.iter().map(|activity| activity.stage).collect()
    }

    fn asks_for_approval(&mut self) -> bool {
        self.cluster.commit(|store, context, changes| {
            Evaluator::default().run(store, &Default::default(), context, changes)
        });
        self.cluster.store.alerts().any(|alert| alert.condition == AlertCondition::ApprovalRequired)
    }
}

#[test]
fn approval_is_awaited_however_long_it_takes() {
    let mut site = Site::in_canary(None);

    assert_eq!(site.settle_after(DAY), InProgress);
    assert_eq!(site.versions(), "web:1 web:1 web:2 worker:1");
    assert_eq!(site.conflict_stages(), [Stage::Canary]);
    assert_eq!(site.watched_status().approval.unwrap().command, "ctl stack approve app");
    assert!(site.asks_for_approval());
    let rollback = RemedyKind::RollBackStack.of("app");
    assert!(site.cluster.store.alerts().any(|alert| alert.remedies.contains(&rollback)));

    assert_eq!(site.approve_canary().unwrap(), ["app_web"]);
    // The day does not make the rollout count as failing.
    assert_eq!(site.conflict_stages(), [Stage::Rollout]);
    assert_eq!(site.settle(), Succeeded);
    assert_eq!(site.versions(), "web:2 web:2 web:2 worker:2");
    assert_eq!(site.approve_canary(), Err(ApproveError::NoCanary("app".into())));
}

#[test]
fn timed_canary_ends_by_itself() {
    let mut site = Site::in_canary(Some(TEN_MINUTES));
    let status = site.watched_status();
    assert!(status.held && status.approval.is_none(), "{status:?}");
    assert!(!site.asks_for_approval());

    assert_eq!(site.settle_after(TEN_MINUTES / 2), InProgress);
    assert_eq!(site.settle_after(TEN_MINUTES / 2), Succeeded);
    assert_eq!(site.versions(), "web:2 web:2 web:2 worker:2");
}

#[test]
fn canary_cannot_be_approved_before_it_runs() {
    let mut site = Site { broken: "migrate:2", ..Site::released_once() };
    site.deploy(&release(2, None));

    assert_eq!(site.approve_canary(), Err(ApproveError::NotRunning("app_web".into())));
    assert!(!site.watched_status().held);
}

#[test]
fn neither_a_crash_nor_a_scale_enlarges_the_canary() {
    let mut site = Site::in_canary(None);

    site.crash_task_of("web:1");
    site.crash_task_of("worker:1");
    assert_eq!(site.settle(), InProgress);
    assert_eq!(site.versions(), "web:1 web:1 web:2 worker:1");

    let web = site.web();
    site.cluster
        .commit(|store, context, changes| deploy::scale_service(store, &web, 5, context, changes))
        .unwrap();
    assert_eq!(site.settle(), InProgress);
    assert_eq!(site.versions(), "web:1 web:1 web:1 web:1 web:2 worker:1");
}

#[test]
fn failed_canary_takes_the_failure_action_whatever_the_ratio() {
    for (action, web, worker) in [
        (UpdateFailureAction::Rollback, UpdateState::RolledBack, UpdateState::RolledBack),
        (UpdateFailureAction::Pause, UpdateState::Paused, UpdateState::Updating),
    ] {
        let mut site = Site::released_once();
        let mut spec = release(2, None);
        declared(&mut spec, "web").update.get_or_insert_default().set_failure_action(action);
        assert_eq!(site.deploy(&spec), InProgress);

        site.crash_task_of("web:2");
        assert_eq!(site.settle(), Failed, "{action:?}");

        let state = |name| site.cluster.store.service_by_name(name).unwrap().update.state();
        assert_eq!((state("app_web"), state("app_worker")), (web, worker));
        assert!(!site.started.contains(&"worker:2".to_owned()), "{:?}", site.started);
    }
}

#[test]
fn later_release_replaces_the_canary_and_never_rolls_back_to_it() {
    let mut site = Site::in_canary(None);

    assert_eq!(site.deploy(&release(3, None)), InProgress);
    assert_eq!(site.versions(), "web:1 web:1 web:3 worker:1");
    assert_eq!(site.rollout().previous_revision, 1);

    site.crash_task_of("web:3");
    assert_eq!(site.settle(), Failed);
    assert_eq!(site.versions(), "web:1 web:1 web:1 worker:1");
}

#[test]
fn rollbacks_and_restarts_skip_the_canary() {
    const OLD: &str = "web:1 web:1 web:1 worker:1";
    type Request = fn(&mut Site) -> StackRolloutState;
    let cases: [(Request, &str); 4] = [
        (|site| site.roll_back(RollbackOptions::default()), OLD),
        (|site| site.deploy(&release(1, None)), OLD),
        (
            |site| {
                site.approve_canary().unwrap();
                site.settle();
                site.roll_back(RollbackOptions::default())
            },
            OLD,
        ),
        (
            |site| {
                site.approve_canary().unwrap();
                site.settle();
                let web = site.web();
                let mut spec = ServiceSpec::clone(&web.spec);
                spec.task.get_or_insert_default().force_update += 1;
                site.cluster.commit(|store, context, changes| {
                    revision::with_spec(store, &web, spec, "updated", context)
                        .put(store, context, changes);
                });
                site.settle()
            },
            "web:2 web:2 web:2 worker:2",
        ),
    ];
    for (index, (request, expected)) in cases.into_iter().enumerate() {
        let mut site = Site::in_canary(None);
        assert_eq!(request(&mut site), Succeeded, "{index}");
        assert!(site.web().is_updated(), "{index}");
        assert_eq!(site.versions(), expected, "{index}");
    }
}

#[test]
fn hold_postpones_the_timeout_by_its_length() {
    let mut site = Site::released_once();
    site.options.rollback_on_failure = true;
    site.options.timeout = Some(proto_duration(TEN_MINUTES));
    assert_eq!(site.deploy(&release(2, None)), InProgress);

    let mut supervisor = Supervisor::default();
    for uptime in [Duration::ZERO, DAY] {
        assert_eq!(site.supervise(&mut supervisor, uptime), 0);
    }

    // The clock runs again once the next task is starting.
    site.approve_canary().unwrap();
    for _ in 0..3 {
        let control = site
            .cluster
            .with(|store, context| Control::new(store).run(store, Duration::ZERO, context));
        site.cluster.apply(control.changes);
    }
    assert_eq!(site.supervise(&mut supervisor, 2 * DAY), 0);
    assert_eq!(supervisor.wake_at(), Some(2 * DAY + TEN_MINUTES));
}

#[test]
fn deploy_names_the_canary_and_the_services_that_do_not_wait() {
    let mut site = Site::released_once();
    let request = DeployStackRequest { spec: Some(release(2, None)), ..Default::default() };

    let (summary, _) = site.cluster.propose(|store, context, changes| {
        deploy::decide_deploy(store, &request, Consent::default(), context, changes)
    });

    let mut notes = summary.unwrap().notes;
    notes.retain(|note| note.contains("wait"));
    assert_eq!(
        notes,
        [
            "service app_web updates 1 of its tasks, and waits until \"ctl stack approve app\"",
            "these services change without waiting for a canary: app_db, app_migrate",
        ]
    );
}
