//! How each stage is reached and each action is requested. The matches are exhaustive, so a new
//! stage or action does not compile without its scenario.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::api::consequence::Consent;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{
    BackUpVolumeRequest, BackupDump, BackupPolicy, BackupRunPhase, Canary, CloneStackRequest,
    ContainerSpec, Dependency, DependencyCondition, DeployStackRequest, Mount, MoveVolumeRequest,
    NodeAvailability, RestartCondition, RolloutOptions, RunState, ServiceSpec, StackRolloutState,
    StackSource, StackSpec, StackVolume, StartVolumeImportRequest, TaskState, UpdateOrder,
    UpdateState, VolumePhase,
};

use super::site::{Answer, Built, SLOW_COMMIT, STACK, Site, VOLUME};
use crate::backup::{self, run};
use crate::clock_random::Context;
use crate::conflict::{Action, Stage};
use crate::git_source::{self, submit};
use crate::node::{self, NodeUpdate};
use crate::operation::{control, stack_clone};
use crate::orchestrator::run_state::with_state;
use crate::restore::restore_point::RestorePoint;
use crate::restore::stack_restore::{self, Requester};
use crate::rules::origin::Origin;
use crate::rules::revision::set_replicas;
use crate::stack::history::{self, RollbackOptions};
use crate::stack::{self, Commit};
use crate::store::{Changes, Service, Stack, Store};
use crate::testing::{declared, stack_spec};
use crate::{deploy, volume_operation};

/// The label that no node has until [`Site::release`].
pub(super) const READY_LABEL: &str = "ready";
/// The version that a stage deploys.
const RUNNING_VERSION: u32 = 3;
/// The version that an action deploys.
pub(super) const REQUESTED_VERSION: u32 = 5;
/// Exceeds the time in which two operations meet.
const CANARY_PERIOD: Duration = Duration::from_secs(20);
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Exceeds the time for which a backup lets deploys go first.
pub(super) const BACKUP_WAIT_TIMEOUT: Duration = Duration::from_secs(125);
/// Exceeds the time for which a task may be unready before its rollout is slow.
const READINESS_WAIT_TIMEOUT: Duration = Duration::from_secs(25);

pub(super) fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    spec.task.get_or_insert_default().container.get_or_insert_default()
}

pub(super) fn depends_on(name: &str, condition: DependencyCondition) -> Vec<Dependency> {
    let service = format!("{STACK}_{name}");
    vec![Dependency { service, condition: condition.into(), required: true, restart: false }]
}

/// Returns a database with a dump, a migration and two web replicas, all of the same version.
pub(super) fn app(version: u32) -> StackSpec {
    let mut spec = stack_spec(STACK, &["db", "migrate", "web"]);
    for name in ["db", "migrate", "web"] {
        spec = with_version(spec, name, version);
    }

    let mount = Mount { source: VOLUME.into(), target: "/data".into(), ..Mount::default() };
    container(declared(&mut spec, "db")).mounts.push(mount);
    let (service, command) = (format!("{STACK}_db"), vec!["dump".to_owned()]);
    let dump = Some(BackupDump { service, command, ..BackupDump::default() });
    spec.volumes.push(StackVolume {
        key: "data".into(),
        name: VOLUME.into(),
        backup: Some(BackupPolicy { dump, ..BackupPolicy::default() }),
        ..StackVolume::default()
    });

    let migrate = declared(&mut spec, "migrate");
    migrate.depends_on = depends_on("db", DependencyCondition::Healthy);
    let restart = migrate.task.get_or_insert_default().restart.get_or_insert_default();
    restart.set_condition(RestartCondition::None);

    let web = declared(&mut spec, "web");
    web.depends_on = depends_on("migrate", DependencyCondition::Completed);
    web.update.get_or_insert_default().set_order(UpdateOrder::StartFirst);
    set_replicas(web, 2);
    spec
}

pub(super) fn with_version(mut spec: StackSpec, name: &str, version: u32) -> StackSpec {
    container(declared(&mut spec, name)).image = format!("{name}:{version}");
    spec
}

fn require_ready_node(spec: &mut ServiceSpec) {
    let placement = spec.task.get_or_insert_default().placement.get_or_insert_default();
    placement.constraints.push(format!("node.labels.{READY_LABEL}==true"));
}

/// Returns whether the pair can occur. A service's own update is no stage during a rollout, and a
/// canary does not time out.
pub(super) fn is_possible(action: Action, stage: Stage) -> bool {
    match stage {
        Stage::ServiceUpdate | Stage::FailingUpdate => !is_automatic_rollback(action),
        Stage::Canary => action != Action::TimeoutRollback,
        _ => true,
    }
}

/// Returns whether the action needs a rollout to undo, which the stage does not have.
pub(super) fn needs_stalled_rollout(action: Action, stage: Stage) -> bool {
    let has_rollout = matches!(
        stage,
        Stage::Migration
            | Stage::Rollout
            | Stage::SlowRollout
            | Stage::FailingRollout
            | Stage::Canary
            | Stage::DueBackup
    );
    is_automatic_rollback(action) && !has_rollout
}

fn is_automatic_rollback(action: Action) -> bool {
    matches!(action, Action::AutomaticRollback | Action::TimeoutRollback)
}

impl Site {
    /// Starts an operation, and advances it to `stage`.
    pub(super) fn enter(&mut self, stage: Stage) {
        let new_web = with_version(app(2), "web", RUNNING_VERSION);
        match stage {
            Stage::Removal => self.begin(Action::Remove),
            Stage::Restore => self.begin(Action::Restore),
            Stage::Migration => assert_eq!(self.deploy(&app(RUNNING_VERSION)), Answer::Done),
            Stage::Dump => self.begin(Action::VolumeBackup),
            Stage::Capture | Stage::Upload => self.begin_offline_backup(),
            Stage::Outage | Stage::Transfer => self.begin(Action::Move),
            Stage::StuckTransfer => self.fail_committed_move(),
            Stage::Rollout => assert_eq!(self.deploy(&new_web), Answer::Done),
            Stage::SlowRollout => self.slow_down_rollout(&new_web),
            Stage::FailingRollout => self.stall_rollout(),
            Stage::Canary => self.begin_canary(new_web),
            Stage::Build => {
                self.head = SLOW_COMMIT;
                self.is_frozen = true;
            }
            Stage::ServiceUpdate => {
                let answer = self.change(Origin::Edit, |store, context, changes| {
                    update_database(store, RUNNING_VERSION, context, changes)
                });
                assert_eq!(answer, Answer::Done);
            }
            Stage::FailingUpdate => self.update_service("web", require_ready_node),
            Stage::Start => self.force_database(RunState::Restarting),
            Stage::DueBackup => self.delay_backup(&new_web),
            Stage::QueuedBackup => {
                self.begin_cluster_backup();
                self.run_until("the run saves the state", |site| {
                    let phase = run::running(site.store()).map(|run| run.phase());
                    phase == Some(BackupRunPhase::State)
                });
            }
        }
        self.run_until("the stage is reached", |site| site.activity(stage).is_some());
    }

    /// Deploys a new database, and a web service for which no node is suitable.
    pub(super) fn stall_rollout(&mut self) {
        let spec = with_version(app(2), "db", RUNNING_VERSION);
        let mut spec = with_version(spec, "web", RUNNING_VERSION);
        require_ready_node(declared(&mut spec, "web"));

        assert_eq!(self.deploy(&spec), Answer::Done);
        self.run_until("the rollout stalls", |site| {
            site.activity(Stage::FailingRollout).is_some() && site.is_running("db")
        });
    }

    /// Deploys `spec`, whose new web task starts but does not become healthy.
    fn slow_down_rollout(&mut self, spec: &StackSpec) {
        self.is_frozen = true;
        assert_eq!(self.deploy(spec), Answer::Done);
        for _ in 0..3 {
            self.lead();
        }
        self.report_task("web", TaskState::Starting);
        self.cluster.now += READINESS_WAIT_TIMEOUT;
    }

    fn begin_canary(&mut self, mut spec: StackSpec) {
        let canary = Canary { replicas: 1, duration: Some(proto_duration(CANARY_PERIOD)) };
        declared(&mut spec, "web").update.get_or_insert_default().canary = Some(canary);
        assert_eq!(self.deploy(&spec), Answer::Done);
    }

    /// Changes the named service outside a rollout.
    pub(super) fn update_service(&mut self, name: &str, edit: impl Fn(&mut ServiceSpec)) {
        let service = self.service(name).cloned().expect("the service exists");
        let mut spec = ServiceSpec::clone(&service.spec);
        edit(&mut spec);
        let answer = self.change(Origin::Edit, |store, context, changes| {
            deploy::update_service(store, &service, 0, spec.clone(), context, changes)?;
            Ok(())
        });
        assert_eq!(answer, Answer::Done);
    }

    pub(super) fn deploy(&mut self, spec: &StackSpec) -> Answer {
        self.change(Origin::Deploy, |store, context, changes| {
            deploy_with_rollback(store, spec.clone(), context, changes)
        })
    }

    #[track_caller]
    pub(super) fn begin(&mut self, action: Action) {
        assert_eq!(self.submit(action), Answer::Done, "{action:?}");
    }

    fn begin_offline_backup(&mut self) {
        let request = BackUpVolumeRequest { volume: VOLUME.into(), stop: true, repository: None };
        let answer = self.change(Origin::Edit, |store, context, changes| {
            backup::start_backup(store, &request, context, changes)?;
            Ok(())
        });
        assert_eq!(answer, Answer::Done);
    }

    fn begin_cluster_backup(&mut self) {
        self.commit(|store, context, changes| run::start(store, "", context, changes)).unwrap();
    }

    fn fail_committed_move(&mut self) {
        self.begin(Action::Move);
        self.run_until("the move has committed", |site| {
            let phase = site.volume().running_operation().map(|operation| operation.phase());
            phase == Some(VolumePhase::Committed)
        });
        let volume = self.volume().clone();
        self.report_step(&volume, "disk full");
    }

    /// Lets a backup wait for the rollout of `spec` until it is due.
    fn delay_backup(&mut self, spec: &StackSpec) {
        self.is_frozen = true;
        assert_eq!(self.deploy(spec), Answer::Done);
        self.begin_cluster_backup();
        for _ in 0..3 {
            self.lead();
        }
        self.cluster.now += BACKUP_WAIT_TIMEOUT;

        // The rollout stands for the latest of many, not for one that is stuck.
        let mut stack = Stack::clone(self.store().stack_by_name(STACK).expect("the stack exists"));
        self.commit(|_, context, changes| {
            stack.rollout.get_or_insert_default().started_at = Some(context.stamp());
            changes.update(context, stack);
        });
    }

    /// Sets the database's run state without asking for a turn.
    pub(super) fn force_database(&mut self, state: RunState) {
        let Some(database) = self.service("db").cloned() else { return };
        self.commit(|store, context, changes| {
            changes.update(context, with_state(store, &database, state, context));
        });
    }

    /// Requests `action`, or gives the leader's loops the reason to start it.
    pub(super) fn request(&mut self, action: Action) -> Answer {
        match action {
            Action::Sync => self.head = REQUESTED_VERSION,
            Action::AutomaticRollback => self.fail_web_update(),
            Action::TimeoutRollback => self.rollout_delay += 2 * ROLLOUT_TIMEOUT,
            Action::Start => self.force_database(RunState::Stopped),
            _ => {}
        }
        self.submit(action)
    }

    fn fail_web_update(&mut self) {
        let Some(mut web) = self.service("web").map(|web| Service::clone(web)) else { return };
        self.commit(|_, context, changes| {
            web.update.set_state(UpdateState::Paused);
            web.update.ended_at = Some(context.stamp());
            changes.update(context, web);
        });
    }

    /// Makes one attempt at the request for `action`.
    pub(super) fn submit(&mut self, action: Action) -> Answer {
        if action == Action::Upgrade {
            let operations = control::list(self.store(), self.cluster.now);
            let delaying = operations.iter().find(|operation| operation.delays_upgrade);
            let Some(delaying) = delaying else { return Answer::Done };
            let mut activities = self.activities().into_iter();
            let blocker = activities.find(|activity| activity.operation.id == delaying.id);
            return Answer::Waits(blocker.expect("the operation is an activity").stage);
        }

        let backup = self.backup.clone().expect("the site has a backup");
        self.change(origin(action), |store, context, changes| {
            build(store, action, &backup, context, changes)
        })
    }

    /// Returns whether an action that the leader has accepted has begun its work.
    pub(super) fn has_started(&self, action: Action) -> bool {
        match action {
            Action::Sync => self.has_image("web", REQUESTED_VERSION),
            Action::AutomaticRollback | Action::TimeoutRollback => {
                let stack = self.store().stack_by_name(STACK);
                let state = stack.and_then(|stack| Some(stack.rollout.as_ref()?.state()));
                state == Some(StackRolloutState::RollingBack)
            }
            Action::Backup => {
                let runs = self.store().backup_runs().filter(|record| record.run.stack == STACK);
                let mut entries = runs.flat_map(|record| &record.run.volumes);
                entries.any(|entry| !entry.operation_id.is_empty())
            }
            _ => true,
        }
    }
}

pub(super) fn origin(action: Action) -> Origin {
    match action {
        Action::Deploy => Origin::Deploy,
        Action::ImageUpdate => Origin::ImageUpdate,
        Action::Rollback => Origin::Rollback,
        Action::Restore | Action::VolumeRestore => Origin::Restore,
        Action::Clone => Origin::Clone,
        _ => Origin::Edit,
    }
}

/// Builds the changes of the request for `action`. Each of them concerns the database.
pub(super) fn build(
    store: &Store,
    action: Action,
    backup: &RestorePoint,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Built {
    match action {
        Action::Deploy | Action::ImageUpdate => {
            deploy_with_rollback(store, app(REQUESTED_VERSION), context, changes)?;
        }
        Action::Rollback => roll_back(store, context, changes)?,
        Action::Update => update_database(store, REQUESTED_VERSION, context, changes)?,
        Action::Start => set_run_state(store, RunState::Started, context, changes)?,
        Action::Stop => set_run_state(store, RunState::Stopped, context, changes)?,
        Action::Remove => {
            deploy::remove_stack(store.stack_by_name(STACK).ok_or("no stack")?, context, changes);
            git_source::remove(store, STACK, context, changes);
        }
        Action::Restore => {
            let requester = Requester { consent: Consent::all(), ..Requester::default() };
            stack_restore::start(store, (backup, ""), requester, context, changes)?;
        }
        Action::VolumeRestore => {
            let name = VOLUME.to_owned();
            let request = StartVolumeImportRequest { name, replace: true, ..Default::default() };
            volume_operation::start_import(store, &request, context, changes)?;
        }
        Action::Backup => {
            run::start(store, STACK, context, changes)?;
        }
        Action::VolumeBackup => {
            let request = BackUpVolumeRequest { volume: VOLUME.into(), ..Default::default() };
            backup::start_backup(store, &request, context, changes)?;
        }
        Action::Move => {
            let request = MoveVolumeRequest { name: VOLUME.into(), ..Default::default() };
            volume_operation::start_move(store, &request, context, changes)?;
        }
        Action::Clone => {
            let (stack, name) = (STACK.to_owned(), "copy".to_owned());
            let request = CloneStackRequest { stack, name, ..Default::default() };
            stack_clone::create(store, &request, None, None, context, changes)?;
        }
        Action::Drain => drain_database(store, context, changes)?,
        // The leader's loops start these, and an upgrade changes no record.
        Action::Sync | Action::AutomaticRollback | Action::TimeoutRollback | Action::Upgrade => {}
    }
    Ok(())
}

fn rollout_options() -> RolloutOptions {
    let timeout = Some(proto_duration(ROLLOUT_TIMEOUT));
    RolloutOptions { monitor: None, rollback_on_failure: true, timeout }
}

fn deploy_with_rollback(
    store: &Store,
    mut spec: StackSpec,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Built {
    let name = spec.name.clone();
    if let Some(stack) = store.stack_by_name(&name) {
        spec.source.clone_from(&stack.spec.source);
    }

    let summary = deploy::deploy_stack(store, spec, true, context, changes)?;
    let action = stack::Action::Deploy { options: Some(rollout_options()), access: None };
    let commit = Commit { stack: &name, action, source: None, author: None };
    stack::commit(store, commit, &summary, context, changes)?;
    Ok(())
}

/// Builds the deploy of the commit that the stack's source has built.
pub(super) fn sync(
    store: &Store,
    version: u32,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Built {
    let source = git_source::find(store, STACK)?;
    let commit = source.status.sync.as_ref().and_then(|sync| sync.commit.clone());
    let mut request = DeployStackRequest {
        spec: Some(app(version)),
        source: Some(StackSource { commit, ..StackSource::default() }),
        git_sync: source.sync_number(),
        ..Default::default()
    };
    submit::prepare(store, &source.user(), &mut request)?;

    let spec = request.spec.clone().unwrap_or_default();
    let mut summary = deploy::deploy_stack(store, spec, request.prune, context, changes)?;
    deploy::keep_stopped(store, &mut summary, changes);
    let action = stack::Action::Deploy { options: request.rollout, access: None };
    let commit = Commit { stack: STACK, action, source: request.source.as_ref(), author: None };
    stack::commit(store, commit, &summary, context, changes)?;

    match submit::await_approval(store, &request, &summary, None, context, changes)? {
        Some(waiting) => {
            *changes = Changes::default();
            changes.update(context, waiting);
        }
        None => submit::record(store, &request, &summary, context, changes)?,
    }
    Ok(())
}

fn roll_back(store: &Store, context: &mut Context<'_>, changes: &mut Changes) -> Built {
    let current = store.stack_by_name(STACK).ok_or("no stack")?;
    let number = history::previous_revision(store, current);
    let mut revisions = store.stack_revisions(current.id);
    let target = revisions.find(|revision| Some(revision.id.number) == number);
    let target = target.ok_or("no earlier revision")?;

    let summary = history::roll_back(store, target, RollbackOptions::default(), context, changes)?;
    let options = RolloutOptions::default();
    let action = stack::Action::Rollback { target, options, after_failure: false };
    let commit = Commit { stack: STACK, action, source: None, author: None };
    stack::commit(store, commit, &summary, context, changes)?;
    git_source::suspend_after_rollback(store, STACK, "rolled back".to_owned(), context, changes);
    Ok(())
}

fn update_database(
    store: &Store,
    version: u32,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Built {
    let database = store.service_by_name(&format!("{STACK}_db")).ok_or("no database")?;
    let mut spec = ServiceSpec::clone(&database.spec);
    container(&mut spec).image = format!("db:{version}");
    deploy::update_service(store, database, 0, spec, context, changes)?;
    Ok(())
}

fn set_run_state(
    store: &Store,
    state: RunState,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Built {
    let stack = store.stack_by_name(STACK).ok_or("no stack")?;
    let services: Vec<&Service> = store.stack_services(stack.id).map(Arc::as_ref).collect();
    deploy::set_run_state(store, services, state, context, changes)?;
    Ok(())
}

fn drain_database(store: &Store, context: &mut Context<'_>, changes: &mut Changes) -> Built {
    let holder = store.volume_by_name(VOLUME).and_then(|volume| store.node(volume.node?));
    let availability = Some(NodeAvailability::Drain);
    let update = NodeUpdate { availability, ..NodeUpdate::default() };
    node::update(store, holder.ok_or("no node")?, &update, context, changes)?;
    Ok(())
}
