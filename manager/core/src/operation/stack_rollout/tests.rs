//! Deploys and rolls back a database, a migration and two web replicas. A new leader takes every
//! step, and every step checks that both web replicas serve.

mod access_rules;
mod canary;
mod image_updates;
mod interruptions;
mod moved_routes;
mod own_time;
mod prior_failures;
mod protections;
mod turns;
mod verdicts;

use std::sync::Arc;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::time::{proto_duration, timestamp};
use shoal_proto::v1::StackRolloutState::{
    Failed, InProgress, RollbackFailed, RolledBack, Succeeded,
};
use shoal_proto::v1::{
    Access, ClusterState, ContainerSpec, Dependency, DependencyCondition, Health,
    ReplicatedJobMode, RestartCondition, RolloutOptions, SecretChoice, ServiceSpec, StackSpec,
    TaskState, UpdateFailureAction, UpdateOrder, service_mode,
};

use super::*;
use crate::control_loops::Control;
use crate::deploy::{self, DeployError, DeploySummary};
use crate::rules::revision::set_replicas;
use crate::stack::history::{self, Cause, RollbackOptions};
use crate::stack::rollout::begin;
use crate::store::{self, Change, Meta, Service, Task};
use crate::testing::{Cluster, declared, node, stack_spec};

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    spec.task.get_or_insert_default().container.get_or_insert_default()
}

/// Returns the stack with the images `db:VERSION`, `migrate:VERSION` and `web:VERSION`.
fn app(version: u32) -> StackSpec {
    let mut spec = stack_spec("app", &["db", "migrate", "web"]);
    for name in ["db", "migrate", "web"] {
        container(declared(&mut spec, name)).image = format!("{name}:{version}");
    }
    let needs = |service: &str, condition: DependencyCondition| {
        let (service, condition) = (service.to_owned(), condition.into());
        vec![Dependency { service, condition, required: true, restart: false }]
    };
    let migrate = declared(&mut spec, "migrate");
    migrate.depends_on = needs("app_db", DependencyCondition::Healthy);
    let restart = migrate.task.get_or_insert_default().restart.get_or_insert_default();
    restart.set_condition(RestartCondition::None);
    let web = declared(&mut spec, "web");
    web.depends_on = needs("app_migrate", DependencyCondition::Completed);
    web.update.get_or_insert_default().set_order(UpdateOrder::StartFirst);
    set_replicas(web, 2);
    spec
}

/// Returns [`app`] with the migration as a job.
fn app_with_job(version: u32) -> StackSpec {
    let mut spec = app(version);
    let migrate = declared(&mut spec, "migrate");
    let mode = ReplicatedJobMode { max_concurrent: 1, total_completions: 1 };
    migrate.mode.get_or_insert_default().mode = Some(service_mode::Mode::ReplicatedJob(mode));
    migrate.update = None;
    spec
}

fn image(task: &Task) -> &str {
    &task.spec.container.as_ref().unwrap().image
}

#[derive(Default)]
struct Site {
    cluster: Cluster,
    /// An image whose tasks fail.
    broken: &'static str,
    /// An image that cannot be pulled.
    unavailable: &'static str,
    /// The images of the tasks that have started since the last request, in order.
    started: Vec<String>,
    /// Number of web tasks that must run at all times.
    min_serving: usize,
    options: RolloutOptions,
    secrets: SecretChoice,
    access: Option<Access>,
}

impl Site {
    fn running(specs: &[StackSpec]) -> Self {
        let mut site = Self::default();
        let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
        site.cluster.put(store::Cluster { meta: Meta::default(), state });
        site.cluster.put(node(1));
        for spec in specs {
            assert_eq!(site.deploy(spec), Succeeded);
        }
        Self { min_serving: 2, ..site }
    }

    fn stack(&self) -> &Stack {
        self.cluster.store.stack_by_name("app").unwrap()
    }

    fn rollout(&self) -> &StackRollout {
        self.stack().rollout.as_ref().unwrap()
    }

    fn web(&self) -> Arc<Service> {
        Arc::clone(self.cluster.store.service_by_name("app_web").unwrap())
    }

    fn serving(&self) -> Vec<&str> {
        let tasks = self.cluster.store.service_tasks(self.web().id);
        tasks.filter(|task| task.is_live() && task.is_healthy()).map(|task| image(task)).collect()
    }

    fn request(
        &mut self,
        restored_revision: u64,
        decide: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> DeploySummary,
    ) -> DeploySummary {
        self.started.clear();
        let (options, access) = (Some(self.options), self.access.clone());
        self.cluster.commit(|store, context, changes| {
            let summary = decide(store, context, changes);
            let cause = Cause {
                origin: "",
                kind: crate::store::RevisionKind::Deployed,
                author: None,
                source: None,
                after_failure: false,
            };
            let undo = history::record(store, "app", cause, context, changes).unwrap();
            let previous_revision = undo.unwrap_or(0);
            let rollout = StackRollout {
                previous_revision,
                restored_revision,
                options,
                access,
                ..Default::default()
            };
            begin(store, &summary, rollout, context, changes).unwrap();
            summary
        })
    }

    fn submit(&mut self, spec: &StackSpec) -> Result<DeploySummary, DeployError> {
        let mut spec = spec.clone();
        deploy::keep_rotated_secrets(&self.cluster.store, &mut spec, self.secrets)?;
        Ok(self.request(0, |store, context, changes| {
            deploy::deploy_stack(store, spec, true, context, changes).unwrap()
        }))
    }

    fn deploy(&mut self, spec: &StackSpec) -> StackRolloutState {
        self.submit(spec).unwrap();
        self.settle()
    }

    fn previous(&self) -> Arc<store::StackRevision> {
        let number = history::previous_revision(&self.cluster.store, self.stack()).unwrap();
        let mut all = self.cluster.store.stack_revisions(self.stack().id);
        Arc::clone(all.find(|revision| revision.id.number == number).unwrap())
    }

    fn roll_back(&mut self, options: RollbackOptions) -> StackRolloutState {
        let target = self.previous();
        self.request(target.id.number, |store, context, changes| {
            history::roll_back(store, &target, options, context, changes).unwrap()
        });
        self.settle()
    }

    /// Runs until nothing has changed for longer than a migration takes.
    fn settle(&mut self) -> StackRolloutState {
        let mut idle = 0;
        for _ in 0..200 {
            self.cluster.now += Duration::from_secs(1);
            let control = self
                .cluster
                .with(|store, context| Control::new(store).run(store, Duration::ZERO, context));
            let mut events = self.cluster.apply(control.changes).len();
            events += self.supervise(&mut Supervisor::default(), Duration::ZERO);
            let tasks: Vec<_> = self.cluster.store.tasks().cloned().collect();
            let reports = tasks.iter().filter_map(|task| self.advance(task)).collect();
            events += self.cluster.apply(reports).len();
            assert!(self.serving().len() >= self.min_serving, "after {:?}", self.started);
            idle = if events == 0 { idle + 1 } else { 0 };
            if idle == 7 {
                return self.rollout().state();
            }
        }
        panic!("the stack does not settle: {:?}", self.started);
    }

    fn supervise(&mut self, supervisor: &mut Supervisor, uptime: Duration) -> usize {
        supervisor.resync(&self.cluster.store);
        let changes = self.cluster.with(|store, context| supervisor.run(store, uptime, context));
        self.cluster.apply(changes.into_vec()).len()
    }

    /// Returns the agent's next report. A migration takes five seconds.
    fn advance(&mut self, task: &Task) -> Option<Change> {
        let mut status = task.status.clone();
        let is_broken = image(task) == self.broken;
        let is_migration = &*self.cluster.store.service(task.service)?.short_name == "migrate";
        let is_due = system_time(&status.since?) + Duration::from_secs(5) <= self.cluster.now;
        let state = match task.state() {
            state if state.is_terminal() || task.node.is_none() => return None,
            _ if task.is_live() && task.held_until(self.cluster.now).is_some() => return None,
            _ if image(task) == self.unavailable => TaskState::Rejected,
            state if state < task.desired => task.desired.min(TaskState::Shutdown),
            TaskState::Running if is_migration && is_due && is_broken => TaskState::Failed,
            TaskState::Running if is_migration && is_due => TaskState::Complete,
            _ => return None,
        };
        status.set_state(state);
        status.since = Some(timestamp(self.cluster.now));
        if state == TaskState::Running {
            self.started.push(image(task).to_owned());
            status.container_id = task.id.to_string();
            status.set_health(Health::Healthy);
            if is_broken && !is_migration {
                status.set_state(TaskState::Failed);
            }
        }
        Some(Change::Report { task: task.id, status })
    }
}

#[test]
fn rollback_has_the_order_of_a_deploy() {
    for app in [app, app_with_job] {
        let mut site = Site::running(&[app(1), app(2)]);
        assert_eq!(site.started, ["db:2", "migrate:2", "web:2", "web:2"]);
        assert_eq!(site.roll_back(RollbackOptions::default()), Succeeded);
        assert_eq!(site.started, ["db:1", "migrate:1", "web:1", "web:1"]);
        // A return to an earlier spec through the compose file has the same gates.
        site.broken = "migrate:2";
        assert_eq!(site.deploy(&app(2)), Failed);
        assert_eq!(site.started, ["db:2", "migrate:2"]);
    }
}

#[test]
fn rollback_with_a_failing_migration_keeps_the_site_and_can_skip_it() {
    for app in [app, app_with_job] {
        let mut site = Site { broken: "migrate:1", ..Site::running(&[app(1), app(2)]) };
        assert_eq!(site.roll_back(RollbackOptions::default()), Failed);
        assert_eq!(site.serving(), ["web:2"; 2]);
        assert!(site.rollout().reasons.concat().contains("--skip-jobs"));
        // The web service's progress deadline passes.
        site.cluster.now += Duration::from_secs(3600);
        site.settle();

        assert_eq!(
            site.roll_back(RollbackOptions { skip_jobs: true, ..Default::default() }),
            Succeeded
        );
        assert_eq!(site.started, ["web:1"; 2]);
        assert_eq!(site.deploy(&app(1)), Succeeded);
        assert!(site.started.is_empty(), "{:?}", site.started);
        assert_eq!(site.deploy(&app(2)), Succeeded);
        assert_eq!(site.started, ["db:2", "migrate:2", "web:2", "web:2"]);
    }
}

#[test]
fn skipped_migration_still_makes_its_dependents_wait_for_the_database() {
    let mut site = Site { broken: "db:1", ..Site::running(&[app(1), app(2)]) };
    assert_eq!(site.roll_back(RollbackOptions { skip_jobs: true, ..Default::default() }), Failed);
    assert_eq!(site.serving(), ["web:2"; 2]);
}

#[test]
fn automatic_rollback_reruns_no_migration() {
    for app in [app, app_with_job] {
        for broken in ["db:2", "migrate:2", "web:2"] {
            let mut site = Site { broken, ..Site::running(&[app(1)]) };
            site.options.rollback_on_failure = true;
            site.submit(&app(2)).unwrap();
            // The client repeats its request after a failover.
            assert_eq!(site.deploy(&app(2)), RolledBack, "{broken}: {:?}", site.rollout());
            assert!(!site.started.contains(&"migrate:1".to_owned()), "{:?}", site.started);
            assert_eq!((site.serving(), site.stack().revision), (vec!["web:1"; 2], 3));
            site.broken = "";
            assert_eq!(site.deploy(&app(2)), Succeeded, "{broken}: {:?}", site.rollout());
            assert_eq!(site.started, ["db:2", "migrate:2", "web:2", "web:2"]);
        }
    }
}

#[test]
fn no_rollback_starts_code_whose_migration_has_failed() {
    for is_automatic in [true, false] {
        let mut site = Site { broken: "migrate:2", ..Site::running(&[app(1)]) };
        assert_eq!(site.deploy(&app(2)), Failed);
        let (refused, _) = site.cluster.propose(|store, context, changes| {
            let migrate = store.service_by_name("app_migrate").unwrap();
            deploy::roll_back_service(
                store,
                migrate,
                0,
                SecretChoice::Keep.into(),
                context,
                changes,
            )
        });
        assert!(matches!(refused, Err(DeployError::AwaitedOneShot { .. })), "{refused:?}");

        (site.broken, site.options.rollback_on_failure) = ("migrate:3", is_automatic);
        if is_automatic {
            assert_eq!(site.deploy(&app(3)), RolledBack);
        } else {
            assert_eq!(site.deploy(&app(3)), Failed);
            assert_eq!(
                site.roll_back(RollbackOptions { skip_jobs: true, ..Default::default() }),
                Succeeded
            );
        }
        assert_eq!((site.web().image(), site.serving()), ("web:1", vec!["web:1"; 2]));
    }
}

#[test]
fn removed_service_runs_until_the_old_tasks_no_longer_need_it() {
    let mut with_cache = app(2);
    with_cache.services.extend(stack_spec("app", &["cache"]).services);
    let needs_cache = Dependency { service: "app_cache".to_owned(), ..Dependency::default() };
    declared(&mut with_cache, "web").depends_on.push(needs_cache);
    for is_removed_by_hand in [false, true] {
        let mut site = Site { broken: "migrate:1", ..Site::running(&[app(1), with_cache.clone()]) };
        assert_eq!(site.roll_back(RollbackOptions::default()), Failed);
        let cache = Arc::clone(site.cluster.store.service_by_name("app_cache").unwrap());
        assert!(site.cluster.store.service_tasks(cache.id).any(|task| task.is_live()));
        if is_removed_by_hand {
            site.cluster
                .commit(|_, context, changes| deploy::remove_service(&cache, context, changes));
            site.settle();
        } else {
            site.roll_back(RollbackOptions { skip_jobs: true, ..Default::default() });
        }
        assert!(site.cluster.store.service(cache.id).is_none());
    }
}

#[test]
fn timeout_starts_the_automatic_rollback() {
    let (mut site, limit) = (Site::running(&[app(1)]), Duration::from_secs(60));
    site.options = RolloutOptions {
        rollback_on_failure: true,
        timeout: Some(proto_duration(limit)),
        monitor: None,
    };
    site.submit(&app(2)).unwrap();
    let mut supervisor = Supervisor::default();
    site.supervise(&mut supervisor, Duration::ZERO);
    assert_eq!((site.rollout().state(), supervisor.wake_at()), (InProgress, Some(limit)));
    site.cluster.now += limit;
    site.supervise(&mut supervisor, limit);
    assert_eq!(site.settle(), RolledBack);
    assert_eq!(site.rollout().reasons[0], "timed out after 60s");
    site.supervise(&mut supervisor, limit);
    assert_eq!(supervisor.wake_at(), None);
}

#[test]
fn new_leader_gives_a_rollout_its_full_timeout() {
    let (mut site, limit) = (Site::running(&[app(1)]), Duration::from_secs(600));
    site.options.timeout = Some(proto_duration(limit));
    site.submit(&app(2)).unwrap();
    site.cluster.now += limit * 2;

    let mut supervisor = Supervisor::default();
    site.supervise(&mut supervisor, Duration::ZERO);
    assert_eq!((site.rollout().state(), supervisor.wake_at()), (InProgress, Some(limit)));
}

#[test]
fn automatic_rollback_has_only_the_permissions_of_the_deployer() {
    let mut privileged = app(1);
    container(declared(&mut privileged, "migrate")).privileged = true;
    let mut site = Site { broken: "migrate:2", ..Site::running(&[privileged]) };
    site.options.rollback_on_failure = true;
    let role = shoal_proto::v1::UserRole::Deployer.into();
    site.access = Some(Access { role, stacks: vec!["app".to_owned()], ..Access::default() });
    assert_eq!(site.deploy(&app(2)), RollbackFailed);
    assert!(site.rollout().rollback_reasons[0].contains("privileged"), "{:?}", site.rollout());
}

#[test]
fn deploy_waits_for_a_migration_that_holds_up_no_task() {
    let mut site = Site { broken: "migrate:2", ..Site::running(&[app(1)]) };
    let mut spec = app(1);
    container(declared(&mut spec, "migrate")).image = "migrate:2".to_owned();
    assert_eq!(site.deploy(&spec), Failed);
}

#[test]
fn failure_action_of_a_migration_does_not_release_its_dependents() {
    let mut site = Site { broken: "migrate:2", ..Site::running(&[app(1)]) };
    let mut spec = app(2);
    let update = declared(&mut spec, "migrate").update.get_or_insert_default();
    update.monitor = None;
    update.set_failure_action(UpdateFailureAction::Rollback);
    assert_eq!(site.deploy(&spec), Failed);
    assert_eq!(site.started, ["db:2", "migrate:2"]);
}

#[test]
fn old_task_restarts_while_its_replacement_waits_for_a_failed_migration() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        let mut site = Site { broken: "migrate:2", min_serving: 0, ..Site::running(&[app(1)]) };
        let mut spec = app(2);
        declared(&mut spec, "web").update.get_or_insert_default().set_order(order);
        assert_eq!(site.deploy(&spec), Failed);
        let store = site.cluster.store.clone();
        for task in store.service_tasks(site.web().id).filter(|task| task.is_healthy()) {
            site.cluster.report(task.id, TaskState::Failed);
        }
        site.settle();
        assert_eq!(site.serving(), ["web:1"; 2], "{order:?}");
    }
}
