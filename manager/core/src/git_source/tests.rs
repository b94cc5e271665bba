//! Runs the syncs of the stack `app` on the real store, control loops and alert rules.

mod approvals;
mod branch_previews;
mod following;
mod permissions;
mod previews;
mod results;
mod settings;
mod syncs;

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::GitSourceState::{
    AwaitingApproval, Building, Deploying, Failed, Held, Rejected, Retrying, Suspended, Synced,
    Unreachable,
};
use shoal_proto::v1::{
    self, Author, ClusterState, ContainerSpec, DeployStackRequest, GitCommit, GitSourceSpec,
    SetGitSourceRequest, StackSource, StackSpec, TaskState,
};

use super::machine::{GitError, Job, JobResult};
use super::*;
use crate::access::Policy;
use crate::alert::Evaluator;
use crate::consequence::ImageVolumes;
use crate::control_loops::Control;
use crate::deploy;
use crate::operation::stack_rollout::Supervisor;
use crate::stack::{self, Action, Commit};
use crate::store::{self, Change, Changes, Meta, Task};
use crate::testing::{Cluster, declared, node, stack_spec};

const ADMIN: Caller<'static> = Caller { name: "root", access: None };
const URL: &str = "https://git.example.com/acme/app.git";

fn container<'a>(stack: &'a mut StackSpec, service: &str) -> &'a mut ContainerSpec {
    declared(stack, service).task.get_or_insert_default().container.get_or_insert_default()
}

/// Returns a stack with the services `db` and `web`. The tag `broken` never starts.
fn app(tag: &str) -> StackSpec {
    let mut spec = stack_spec("app", &["db", "web"]);
    container(&mut spec, "web").image = format!("web:{tag}");
    spec
}

fn with_url(url: &str) -> SetGitSourceRequest {
    let spec = Some(GitSourceSpec { url: url.to_owned(), ..GitSourceSpec::default() });
    SetGitSourceRequest { stack: "app".to_owned(), spec, ..SetGitSourceRequest::default() }
}

#[derive(Default, Clone)]
struct Site {
    cluster: Cluster,
    alerts: Evaluator,
    /// Number of anonymous volumes that the tasks of `db` report.
    anonymous_volumes: usize,
    images: ImageVolumes,
}

impl Site {
    fn new() -> Self {
        let mut site = Self::default();
        let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
        site.cluster.put(store::Cluster { meta: Meta::default(), state });
        let mut host = node(1);
        host.description.protocol = PROTOCOL_VERSION;
        site.cluster.put(host);
        let id = shoal_proto::NotifierId::from_bits(1).to_string();
        let notifier = v1::NotifierRecord { id, name: "ops".to_owned(), ..Default::default() };
        site.cluster.put(store::Notifier::try_from(notifier).unwrap());
        site.set(ADMIN, &with_url(URL)).unwrap();
        site
    }

    fn running(mut self, spec: &StackSpec) -> Self {
        assert_eq!(self.push("first", spec), Synced);
        self
    }

    fn source(&self) -> Arc<GitSource> {
        self.source_of("app")
    }

    fn source_of(&self, stack: &str) -> Arc<GitSource> {
        Arc::clone(self.cluster.store.git_source(stack).unwrap())
    }

    fn sync(&self) -> GitSync {
        self.source().status.sync.clone().unwrap()
    }

    fn revision(&self) -> u64 {
        self.cluster.store.stack_by_name("app").unwrap().revision
    }

    /// Commits the changes of `run` if it succeeds.
    fn call(
        &mut self,
        run: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> Result<(), SourceError>,
    ) -> Result<(), SourceError> {
        let (result, changes) = self.cluster.propose(run);
        result.map(|()| drop(self.cluster.apply(changes)))
    }

    fn set(
        &mut self,
        caller: Caller<'_>,
        request: &SetGitSourceRequest,
    ) -> Result<(), SourceError> {
        self.call(|store, context, changes| {
            let key = DeployKey { private: context.bits().to_string(), public: String::new() };
            let key = needs_deploy_key(store, request, caller).then_some(&key);
            set(store, request, key, caller, context, changes)
        })
    }

    fn request_sync(&mut self, resume: bool) -> Result<(), SourceError> {
        let request = v1::SyncGitSourceRequest { stack: "app".to_owned(), resume, choices: None };
        self.call(|store, context, changes| request_sync(store, &request, ADMIN, context, changes))
    }

    fn review(&mut self, caller: Caller<'_>, sync: u64, approve: bool) -> Result<(), SourceError> {
        let request = v1::ReviewGitSyncRequest {
            stack: "app".to_owned(),
            sync,
            approve,
            ..Default::default()
        };
        self.call(|store, context, changes| review(store, &request, caller, context, changes))
    }

    /// Takes the leader's step after a poll. Returns whether it has written anything.
    fn step(&mut self, head: Result<&str, &str>, job: Job<'_>) -> bool {
        self.step_of("app", Some(head), job)
    }

    fn step_of(&mut self, stack: &str, head: Option<Result<&str, &str>>, job: Job<'_>) -> bool {
        let old = self.source_of(stack);
        self.cluster.commit(|store, context, changes| {
            let mut new = GitSource::clone(&old);
            if let Some(head) = head {
                let head = head.map(str::to_owned).map_err(|text| GitError::Transient(text.into()));
                machine::record_poll(&mut new, old.status.generation, &head, context);
            }
            follow::update(store, &mut new, context);
            machine::advance(store, &mut new, job, context);
            if new != *old {
                changes.update(context, new);
            }
            !changes.is_empty()
        })
    }

    fn poll(&mut self, commit: &str) -> GitSourceState {
        self.step(Ok(commit), Job::Available);
        self.source().state()
    }

    /// Returns the request that the job of the latest sync would send.
    fn request(&self, spec: &StackSpec) -> DeployStackRequest {
        let GitSync { number, commit, .. } =
            self.source_of(&spec.name).status.sync.clone().unwrap();
        let source = Some(StackSource { commit, ..StackSource::default() });
        DeployStackRequest {
            spec: Some(spec.clone()),
            source,
            git_sync: number,
            ..Default::default()
        }
    }

    fn submit(&mut self, mut request: DeployStackRequest) -> Result<(), SourceError> {
        let images = self.images.clone();
        let name = &request.spec.clone().unwrap().name;
        let user = &format!("git:{name}");
        self.call(|store, context, changes| {
            submit::prepare(store, user, &mut request)?;
            let mut spec = request.spec.clone().unwrap();
            deploy::keep_rotated_secrets(store, &mut spec, request.secrets()).unwrap();
            let mut summary =
                deploy::deploy_stack(store, spec, request.prune, context, changes).unwrap();
            deploy::keep_stopped(store, &mut summary, changes);
            let author = Author { user: user.clone(), ..Author::default() };
            let commit = Commit {
                stack: name,
                action: Action::Deploy { options: request.rollout, access: None },
                source: request.source.as_ref(),
                author: Some(&author),
            };
            stack::commit(store, commit, &summary, context, changes)?;
            if let Some(source) =
                submit::await_approval(store, &request, &summary, Some(&images), context, changes)?
            {
                *changes = Changes::default();
                changes.update(context, source);
                return Ok(());
            }
            submit::record(store, &request, &summary, context, changes)?;

            let source = store.git_source(name).unwrap();
            if source.owner.is_some() || source.is_preview() {
                let access = source.access();
                Policy::new(store, &access).for_user(user).authorize_changes(changes)?;
            }
            Ok(())
        })
    }

    fn push(&mut self, commit: &str, spec: &StackSpec) -> GitSourceState {
        assert_eq!(self.poll(commit), Building);
        self.submit(self.request(spec)).unwrap();
        self.settle()
    }

    /// Runs the cluster until some time after the rollout has ended.
    fn settle(&mut self) -> GitSourceState {
        let (mut supervisor, mut idle) = (Supervisor::default(), 0);
        for round in 0..300 {
            let (cluster, uptime) = (&mut self.cluster, Duration::from_secs(round * 5));
            cluster.now += Duration::from_secs(5);
            let control =
                cluster.with(|store, context| Control::new(store).run(store, uptime, context));
            cluster.apply(control.changes);
            self.alerts = cluster.commit(|store, context, changes| {
                self.alerts.run(store, &BTreeSet::new(), context, changes)
            });
            supervisor.resync(&cluster.store);
            let changes = cluster.with(|store, context| supervisor.run(store, uptime, context));
            cluster.apply(changes.into_vec());
            let reports = self.cluster.store.tasks().filter_map(|task| self.report(task)).collect();
            self.cluster.apply(reports);
            let is_idle = self.cluster.store.git_sources().all(|own| own.state() != Deploying);
            idle += usize::from(is_idle);
            if idle == 4 {
                break;
            }
        }
        self.source().state()
    }

    /// Returns the agent's next report.
    fn report(&self, task: &Task) -> Option<Change> {
        let (state, mut status) = (task.state(), task.status.clone());
        if task.node.is_none() || state.is_terminal() || state >= task.desired {
            return None;
        }
        status.set_state(task.desired.min(TaskState::Shutdown));
        status.since = Some(shoal_proto::api::time::timestamp(self.cluster.now));
        (status.container_id, status.lineage) = (task.id.to_string(), 1);
        if task.desired == TaskState::Running && task.spec.container().image == "web:broken" {
            status.set_state(TaskState::Failed);
            status.error = "exit code 1".to_owned();
        }
        if &*task.service_name == "app_db" {
            status.anonymous_volumes = vec!["0123".to_owned(); self.anonymous_volumes];
        }
        Some(Change::Report { task: task.id, status })
    }

    /// Returns the conditions of the alerts that were announced.
    fn announced(&self) -> Vec<String> {
        let pending = self.cluster.store.notifiers().flat_map(|notifier| &notifier.outbox.pending);
        let raised = pending
            .filter(|notification| notification.resolved_at.is_none())
            .flat_map(|notification| &notification.alert);
        raised.map(|alert| alert.condition().name()).collect()
    }
}
