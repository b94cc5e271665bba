//! A cluster of two nodes with the leader's loops, model agents and the API's way to commit.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{
    BackupJob, BackupPolicy, BackupResult, BackupRunPhase, BackupSummary, ClusterState,
    GitSourceSpec, GitSourceState, Health, NodeAvailability, ReportVolumeStepRequest,
    ReviewGitSyncRequest, SavedState, SetGitSourceRequest, TaskState, VolumeCopy,
    VolumeOperationKind,
};
use shoal_proto::volume::recovery_key::RecoveryKey;

use super::scenario::{self, READY_LABEL};
use crate::backup::run;
use crate::clock_random::Context;
use crate::conflict::admission::{Replacement, admit};
use crate::conflict::{self, Activity, Scope, Stage, Turn};
use crate::control_loops::Control;
use crate::git_source::machine::{self, Job};
use crate::git_source::{self, Caller};
use crate::operation::control;
use crate::operation::stack_rollout::Supervisor;
use crate::restore::restore_point::{RestorePoint, VolumePoint};
use crate::restore::stack_restore;
use crate::rules::origin::Origin;
use crate::stack::history;
use crate::store::{self, Change, Changes, GitSource, Meta, Node, Service, Store, Task, Volume};
use crate::testing::{Cluster, node};
use crate::{backup_policy, volume_operation};

pub(super) const STACK: &str = "app";
/// The database's volume.
pub(super) const VOLUME: &str = "app_data";
/// More passes, of one second each, than any scenario needs.
pub(super) const MAX_PASSES: usize = 120;
/// The commit whose build lasts for as long as the agents stand still.
pub(super) const SLOW_COMMIT: u32 = 4;
const MIGRATION_TIME: Duration = Duration::from_secs(3);
const ADMIN: Caller<'static> = Caller { name: "root", access: None };

/// The result of building a request's changes.
pub(super) type Built = Result<(), Box<dyn Error>>;

/// The leader's answer to a request.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Answer {
    Done,
    Waits(Stage),
    Refused(String),
    /// The client has stopped waiting.
    Withdrawn,
}

pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// A backup of version 1.
    pub(super) backup: Option<Arc<RestorePoint>>,
    /// The newest commit in Git, which has this version of the stack.
    pub(super) head: u32,
    /// Whether the agents report nothing.
    pub(super) is_frozen: bool,
    /// Time by which the rollouts are older than the leader's uptime.
    pub(super) rollout_delay: Duration,
    /// The stages during which an agent has stopped the database or the migration.
    pub(super) interrupted: BTreeSet<Stage>,
    uptime: Duration,
    control: Control,
    supervisor: Supervisor,
    /// The number of the sync that this leader builds.
    build: Option<u64>,
    /// The latest answer to a sync's deploy.
    sync_answer: Option<Answer>,
}

impl Site {
    /// Returns a site that has deployed the versions 1 and 2 from Git.
    pub(super) fn new() -> Self {
        let mut site = Self::leading(cluster(), Duration::ZERO);
        let url = "https://git.example.com/acme/app.git".to_owned();
        let spec = Some(GitSourceSpec { url, ..GitSourceSpec::default() });
        let request = SetGitSourceRequest { stack: STACK.to_owned(), spec, ..Default::default() };
        site.commit(|store, context, changes| {
            git_source::set(store, &request, None, ADMIN, context, changes).unwrap();
        });

        site.push(1);
        site.backup = Some(Arc::new(site.restore_point()));
        site.push(2);
        site
    }

    fn leading(cluster: Cluster, uptime: Duration) -> Self {
        let mut control = Control::new(&cluster.store);
        control.take_over(uptime);
        Self {
            cluster,
            backup: None,
            head: 0,
            is_frozen: false,
            rollout_delay: Duration::ZERO,
            interrupted: BTreeSet::new(),
            uptime,
            control,
            supervisor: Supervisor::default(),
            build: None,
            sync_answer: None,
        }
    }

    /// Returns a copy whose build continues.
    pub(super) fn fork(&self) -> Self {
        Self {
            backup: self.backup.clone(),
            head: self.head,
            is_frozen: self.is_frozen,
            interrupted: self.interrupted.clone(),
            build: self.build,
            ..Self::leading(self.cluster.clone(), self.uptime)
        }
    }

    /// Returns a copy whose leader knows only what is stored.
    pub(super) fn with_new_leader(&self) -> Self {
        Self { build: None, ..self.fork() }
    }

    fn push(&mut self, version: u32) {
        self.head = version;
        self.run_until("the commit is deployed", |site| {
            site.has_image("web", version) && site.unfinished_work().is_none()
        });
    }

    fn restore_point(&self) -> RestorePoint {
        let job = BackupJob { policy: Some(BackupPolicy::default()), ..BackupJob::default() };
        RestorePoint {
            backup: Some(BackupSummary::default()),
            store: self.store().clone(),
            revision: history::as_running(self.store(), STACK).unwrap(),
            volumes: vec![VolumePoint { volume: self.volume().clone(), job, created_at: None }],
            images: Vec::new(),
            image_platforms: Vec::new(),
            warnings: Vec::new(),
            exact: None,
        }
    }

    pub(super) fn store(&self) -> &Store {
        &self.cluster.store
    }

    pub(super) fn volume(&self) -> &Volume {
        self.store().volume_by_name(VOLUME).expect("the volume has a record")
    }

    pub(super) fn service(&self, name: &str) -> Option<&Arc<Service>> {
        self.store().service_by_name(&format!("{STACK}_{name}"))
    }

    pub(super) fn has_image(&self, name: &str, version: u32) -> bool {
        self.service(name).is_some_and(|service| service.image() == format!("{name}:{version}"))
    }

    pub(super) fn is_running(&self, name: &str) -> bool {
        let Some(service) = self.service(name) else { return false };
        let mut tasks = self.store().service_tasks(service.id);
        !service.is_stopped() && tasks.any(|task| task.is_live() && task.is_healthy())
    }

    /// Returns the stack's activities. A backup that is due also appears as queued.
    pub(super) fn activities(&self) -> Vec<Activity> {
        let mut found = conflict::all(self.store(), self.cluster.now);
        let own = conflict::overlapping(self.store(), &Scope::of_stack(STACK), self.cluster.now);
        found.extend(own.into_iter().filter(|activity| activity.stage == Stage::DueBackup));
        found
    }

    pub(super) fn activity(&self, stage: Stage) -> Option<Activity> {
        self.activities().into_iter().find(|activity| activity.stage == stage)
    }

    /// Describes an operation that is still listed, or a volume that is still in use by one.
    pub(super) fn unfinished_work(&self) -> Option<String> {
        if let Some(operation) = control::list(self.store(), self.cluster.now).first() {
            return Some(format!("{} is listed ({})", operation.id, operation.progress));
        }
        let mut volumes = self.store().volumes();
        let busy = volumes.find(|volume| {
            volume.running_operation().is_some() || volume.backup.waiting_since.is_some()
        });
        busy.map(|volume| format!("volume {} is held or waits", volume.name))
    }

    /// Summarizes the state in one line, for the message of a failure.
    pub(super) fn describe(&self) -> String {
        let stages = Vec::from_iter(self.activities().iter().map(|activity| activity.stage));
        let tasks = self.store().tasks().filter(|task| !task.state().is_terminal());
        let tasks = Vec::from_iter(tasks.map(|task| {
            let image = &task.spec.container().image;
            format!("{image} {:?}>{:?} {}", task.state(), task.desired, task.waiting_for)
        }));
        let source = self.store().git_source(STACK).map(|source| source.state());
        format!("stages {stages:?}, tasks {tasks:?}, source {source:?} {:?}", self.sync_answer)
    }

    fn apply(&mut self, changes: Vec<Change>) {
        if !changes.is_empty() {
            let events = self.cluster.apply(changes);
            self.control.observe(&self.cluster.store, &events);
        }
    }

    /// Commits changes that do not ask for their turn.
    pub(super) fn commit<R>(
        &mut self,
        build: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> R,
    ) -> R {
        let (result, changes) = self.cluster.propose(build);
        self.apply(changes);
        result
    }

    /// Makes one attempt at a request, as the API does.
    pub(super) fn change(
        &mut self,
        origin: Origin,
        build: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Built,
    ) -> Answer {
        let mut replacement = Replacement::new(self.store());
        for _ in 0..2 {
            let store = &replacement.store().clone();
            let mut changes = Changes::default();
            let built = self.cluster.with(|_, context| build(store, context, &mut changes));
            if let Err(error) = built {
                return Answer::Refused(error.to_string());
            }

            match admit(store, origin, self.cluster.now, &mut changes) {
                Turn::Proceed => {
                    replacement.include_in(&mut changes);
                    self.apply(changes.into_vec());
                    return Answer::Done;
                }
                Turn::Replace(replaced) => self.cluster.with(|_, context| {
                    control::replace(&replaced, "replaced by the test", context, &mut replacement);
                }),
                Turn::Wait(activity) => return Answer::Waits(activity.stage),
                Turn::Refuse(activity) => return Answer::Refused(activity.operation.title()),
            }
        }
        panic!("replace: the replaced operation does not end; {}", self.describe());
    }

    /// Cancels an operation, which must succeed exactly if it is listed as cancelable.
    pub(super) fn cancel(&mut self, activity: &Activity) {
        let (result, changes) = self.cluster.propose(|store, context, changes| {
            control::cancel(store, activity, "canceled by ann", context, changes)
        });
        let (id, is_cancelable) = (&activity.operation.id, activity.operation.cancelable);
        assert!(result.is_ok() == is_cancelable, "cancel: {id} gives {result:?}");
        if is_cancelable {
            self.apply(changes);
        }
    }

    /// Lets the agents continue, and gives every task a suitable node.
    pub(super) fn release(&mut self) {
        self.is_frozen = false;
        self.edit_nodes(|node| {
            node.spec.labels.insert(READY_LABEL.to_owned(), "true".to_owned());
            node.spec.set_availability(NodeAvailability::Active);
        });
    }

    /// Advances the leader and the agents in turn, and stops as soon as `is_reached`.
    pub(super) fn run_until(&mut self, what: &str, is_reached: impl Fn(&Self) -> bool) {
        for step in 0..2 * MAX_PASSES {
            if is_reached(self) {
                return;
            }
            if step % 2 == 0 { self.lead() } else { self.run_agents() }
        }
        panic!("timed out waiting until {what}; {}", self.describe());
    }

    /// Lets one second pass, and runs each of the leader's loops once.
    pub(super) fn lead(&mut self) {
        self.cluster.now += Duration::from_secs(1);
        self.uptime += Duration::from_secs(1);
        let pass =
            self.cluster.with(|store, context| self.control.run(store, self.uptime, context));
        self.apply(pass.changes);

        let uptime = self.uptime + self.rollout_delay;
        self.supervisor.resync(&self.cluster.store);
        let changes =
            self.cluster.with(|store, context| self.supervisor.run(store, uptime, context));
        self.apply(changes.into_vec());

        let changes = self.cluster.with(stack_restore::reconcile);
        self.apply(changes.into_vec());
        self.commit(run::reconcile);
        self.sync();
    }

    /// Polls Git, and deploys a commit whose build has ended. An admin approves every commit.
    fn sync(&mut self) {
        let Some(old) = self.store().git_source(STACK).cloned() else { return };
        let is_building = |source: &GitSource| source.sync_state() == GitSourceState::Building;
        let has_job = is_building(&old) && self.build == Some(old.sync_number());
        let job = if has_job { Job::Running } else { Job::Available };
        let head = Ok(self.head.to_string());
        let mut source = GitSource::clone(&old);
        let starts_job = self.commit(|store, context, changes| {
            machine::record_poll(&mut source, old.status.generation, &head, context);
            let starts_job = machine::advance(store, &mut source, job, context);
            if source != *old {
                changes.update(context, source.clone());
            }
            starts_job
        });

        let (sync, version) = (source.sync_number(), self.head);
        if starts_job {
            self.build = Some(sync);
        }
        let is_built = !(self.is_frozen && version == SLOW_COMMIT);
        if is_building(&source) && has_job && is_built {
            let answer = self.change(Origin::GitSync, |store, context, changes| {
                scenario::sync(store, version, context, changes)
            });
            self.sync_answer = Some(answer);
        } else if source.sync_state() == GitSourceState::AwaitingApproval {
            let request = ReviewGitSyncRequest {
                stack: STACK.to_owned(),
                sync,
                approve: true,
                ..Default::default()
            };
            self.commit(|store, context, changes| {
                git_source::review(store, &request, ADMIN, context, changes).unwrap();
            });
        }
    }

    /// Lets the agents take one step for each task, volume operation and backup run.
    pub(super) fn run_agents(&mut self) {
        if self.is_frozen {
            return;
        }

        self.record_interruptions();
        let reports = self.store().tasks().filter_map(|task| self.next_report(task)).collect();
        self.apply(reports);

        for volume in Vec::from_iter(self.store().volumes().cloned()) {
            self.report_copy(&volume);
            self.report_step(&volume, "");
        }
        for record in Vec::from_iter(run::unfinished(self.store()).cloned()) {
            if record.run.phase() == BackupRunPhase::State {
                let saved = Ok(SavedState::default());
                self.commit(|store, context, changes| {
                    run::finish(store, &record.run.id, &saved, context, changes);
                });
            }
        }
    }

    fn record_interruptions(&mut self) {
        if self.is_stopping("migrate") {
            self.interrupted.insert(Stage::Migration);
        }
        if self.is_stopping("db") {
            let stages = self.activities().into_iter().map(|activity| activity.stage);
            self.interrupted
                .extend(stages.filter(|stage| matches!(stage, Stage::Migration | Stage::Dump)));
        }
    }

    fn is_stopping(&self, name: &str) -> bool {
        let Some(service) = self.service(name) else { return false };
        let mut tasks = self.store().service_tasks(service.id);
        tasks.any(|task| task.state() == TaskState::Running && task.desired > TaskState::Running)
    }

    fn next_report(&self, task: &Task) -> Option<Change> {
        let now = self.cluster.now;
        let is_migration = task.service_name.ends_with("_migrate");
        let is_due =
            task.status.since.is_some_and(|since| system_time(&since) + MIGRATION_TIME <= now);
        let state = match task.state() {
            state if state.is_terminal() || task.node.is_none() => return None,
            _ if task.is_live() && task.held_until(now).is_some() => return None,
            state if state < task.desired => task.desired.min(TaskState::Shutdown),
            TaskState::Running if is_migration && is_due => TaskState::Complete,
            _ => return None,
        };

        let mut status = task.status.clone();
        status.set_state(state);
        status.since = Some(timestamp(now));
        if state == TaskState::Running {
            status.container_id = task.id.to_string();
            status.set_health(Health::Healthy);
        }
        Some(Change::Report { task: task.id, status })
    }

    /// Reports `state` for the newest task of the named service.
    pub(super) fn report_task(&mut self, name: &str, state: TaskState) {
        let service = self.service(name).expect("the service exists");
        let tasks = self.store().service_tasks(service.id);
        let task = tasks.max_by_key(|task| task.order()).expect("the service has a task");

        let mut status = task.status.clone();
        status.set_state(state);
        status.since = Some(timestamp(self.cluster.now));
        let report = Change::Report { task: task.id, status };
        self.apply(vec![report]);
    }

    fn report_copy(&mut self, volume: &Volume) {
        let holder = volume_operation::reachable_node(self.store(), volume);
        let copy = VolumeCopy { copy_id: volume.copy_id.clone(), ..VolumeCopy::default() };
        self.edit_nodes(|node| {
            if Some(node.id) == holder {
                node.description.volumes.insert(volume.name.clone(), copy.clone());
            }
        });
    }

    /// Reports the end of the current step of the volume's operation, if a node has one.
    pub(super) fn report_step(&mut self, volume: &Volume, error: &str) {
        let Some(operation) = volume.running_operation() else { return };
        let Some(node) = operation.acting_node().and_then(|id| id.parse().ok()) else { return };
        let mut request = ReportVolumeStepRequest {
            operation_id: operation.id.clone(),
            phase: operation.phase,
            error: error.to_owned(),
            ..ReportVolumeStepRequest::default()
        };
        if operation.kind() == VolumeOperationKind::Backup || operation.captured {
            let result = BackupResult { snapshot_id: "5".repeat(64), ..BackupResult::default() };
            request.results.insert(volume.name.clone(), result);
        }

        self.commit(|store, context, changes| {
            volume_operation::report(store, node, &request, context, changes);
        });
    }

    fn edit_nodes(&mut self, edit: impl Fn(&mut Node)) {
        for old in Vec::from_iter(self.store().nodes().cloned()) {
            let mut node = Node::clone(&old);
            edit(&mut node);
            if node != *old {
                let events = self.cluster.put(node);
                self.control.observe(&self.cluster.store, &events);
            }
        }
    }
}

/// Returns two nodes with a backup policy that is not due for hours.
fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let mut state =
        ClusterState { id: "pairs".into(), protocol: PROTOCOL_VERSION, ..Default::default() };
    backup_policy::use_repository(
        &mut state,
        "/backups",
        Vec::new(),
        &RecoveryKey::from_random([1; 32]),
    );
    let config = state.backup.get_or_insert_default();
    config.policy = Some(BackupPolicy { schedule: "@yearly".into(), ..BackupPolicy::default() });
    config.updated_at = Some(timestamp(cluster.now));
    cluster.put(store::Cluster { meta: Meta::default(), state });

    for mut node in [node(1), node(2)] {
        node.description.protocol = PROTOCOL_VERSION;
        cluster.put(node);
    }
    cluster
}
