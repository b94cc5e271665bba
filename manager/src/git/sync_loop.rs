//! The leader's loop, which runs the polls and jobs and commits their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use shoal_core::git_source::machine::{self, GitError, Job, JobResult};
use shoal_core::git_source::{branches, build_node, follow};
use shoal_core::store::{Changes, GitSource, Object, Store};
use shoal_proto::GitSourceId;
use shoal_proto::v1::GitSourceState::{Building, Canceled, Deploying, Held, Pending};
use shoal_proto::v1::StackPlan;
use tokio::task::{AbortHandle, JoinSet};

use super::handle::Shared;
use super::polls::{Demand, Polls};
use super::previews::Previews;
use super::{GitHandle, GitRefs, GitRemote, SyncJob, SyncLog};
use crate::loops::{Environment, Loop, Now, Step};
use crate::raft::Commit;

/// Maximum number of syncs that fetch or build at once, apart from the one of a preview.
const MAX_JOBS: usize = 4;
/// Time between checks of a sync that waits for another operation.
const PENDING_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// The longest time between the polls of a source that has previews, which a lost webhook would leave.
const MAX_PREVIEW_POLL_INTERVAL: Duration = Duration::from_secs(300);

/// The generation for which a source was polled, and its commit.
type Head = (u64, Result<String, GitError>);

enum Outcome {
    /// `sources` are those of the remote when the poll started.
    Polled {
        remote: GitRemote,
        sources: Vec<Arc<GitSource>>,
        refs: Result<Arc<GitRefs>, GitError>,
    },
    Synced(JobResult),
}

/// The job of a source. Dropping it cancels the job.
struct StartedJob {
    /// See [`GitSource::attempt`].
    attempt: (u64, u32),
    is_for_preview: bool,
    task: AbortHandle,
    result: Option<JobResult>,
}

impl Drop for StartedJob {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) struct SyncLoop {
    env: Arc<dyn Environment>,
    git: GitHandle,
    polls: Polls,
    /// The polls and jobs. They are tasks, because they call the API while this loop commits.
    tasks: JoinSet<Outcome>,
    /// Results of polls that are not committed yet.
    heads: BTreeMap<GitSourceId, Head>,
    jobs: BTreeMap<GitSourceId, StartedJob>,
    previews: Previews,
    /// The source that is being committed, and whether its job then starts.
    proposed: Option<(GitSourceId, bool)>,
    /// Whether a sync depends on the state of its stack.
    watches_stacks: bool,
    /// Whether a preview is being removed, which waits for tasks, volumes and nodes.
    watches_removals: bool,
}

impl SyncLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>, git: GitHandle) -> Self {
        *git.shared.lock() = Shared::default();
        Self {
            env: Arc::clone(env),
            git,
            polls: Polls::default(),
            tasks: JoinSet::new(),
            heads: BTreeMap::new(),
            jobs: BTreeMap::new(),
            previews: Previews::default(),
            proposed: None,
            watches_stacks: false,
            watches_removals: false,
        }
    }

    /// Cancels the jobs, and frees the logs, of the syncs that were replaced or removed.
    fn prune(&mut self, store: &Store) {
        let current =
            |id, attempt| store.git_source_by_id(id).filter(|source| source.attempt() == attempt);
        self.jobs.retain(|id, job| {
            current(*id, job.attempt)
                .is_some_and(|source| !matches!(source.sync_state(), Pending | Canceled))
        });
        self.heads.retain(|id, _| store.git_source_by_id(*id).is_some());
        let mut shared = self.git.shared.lock();
        shared.logs.retain(|(id, attempt), _| current(*id, *attempt).is_some());
        shared.polled_at.retain(|id, _| store.git_source_by_id(*id).is_some());
    }

    /// Discards the results that the stored source now reflects.
    fn consume(&mut self, id: GitSourceId) {
        self.heads.remove(&id);
        self.jobs.retain(|other, job| *other != id || job.result.is_none());
    }

    /// Returns whether a job for `source` may start. A preview's starts only while no other runs, and
    /// takes none of the others' places.
    fn has_room_for(&self, source: &GitSource) -> bool {
        if source.is_preview() {
            return self.jobs.is_empty();
        }
        self.jobs.values().filter(|job| !job.is_for_preview).count() < MAX_JOBS
    }

    /// Returns the change to the source that has waited longest for one. One source per step bounds
    /// the size of a Raft entry.
    fn advance(&mut self, store: &Store, now: &Now<'_>) -> Changes {
        let mut changes = Changes::default();
        let mut sources = Vec::from_iter(store.git_sources());
        sources.sort_by_key(|source| (source.is_preview(), source.meta.version));
        for old in sources {
            let job = match self.jobs.get(&old.id) {
                Some(job) => job.result.as_ref().map_or(Job::Running, Job::Ended),
                None if self.has_room_for(old) => Job::Available,
                None => Job::Unavailable,
            };
            let head = self.heads.get(&old.id).filter(|_| old.status.follow.is_none());
            let is_idle =
                !is_active(old) && machine::retry_at(old).is_none() && old.status.follow.is_none();
            if is_idle && head.is_none() && !matches!(job, Job::Ended(_)) {
                continue;
            }

            let mut new = GitSource::clone(old);
            if let Some((generation, head)) = head {
                machine::record_poll(&mut new, *generation, head, &now.context);
            }
            follow::update(store, &mut new, &now.context);
            let starts_job = machine::advance(store, &mut new, job, &now.context);
            if new != **old {
                self.proposed = Some((old.id, starts_job));
                changes.update(&now.context, new);
                break;
            }
            self.consume(old.id);
        }
        changes
    }

    /// Starts the polls that are due. Returns the uptime of the next.
    fn start_polls(&mut self, store: &Store, now: &mut Now<'_>) -> Option<Duration> {
        let notified = std::mem::take(&mut self.git.shared.lock().requested);
        let sources = || store.git_sources().filter(|source| is_polled(store, source));
        let mut demands = BTreeMap::<GitRemote, Demand>::new();
        for source in sources() {
            let demand = demands.entry(GitRemote::of(source)).or_default();
            let bound = has_previews(store, source).then_some(MAX_PREVIEW_POLL_INTERVAL);
            let intervals = [demand.interval, machine::poll_interval(source), bound];
            demand.interval = intervals.into_iter().flatten().min();
            demand.is_changed |= reads_own_ref(source)
                && source.needs_poll()
                && !self.heads.contains_key(&source.id);
            demand.is_notified |= notified.contains(&source.id);
        }

        let (due, next) = self.polls.start(&demands, now.uptime, || now.context.bits());
        for remote in due {
            let wanted: Vec<_> =
                sources().filter(|source| GitRemote::of(source) == remote).cloned().collect();
            let runner = Arc::clone(&self.git.runner);
            self.tasks.spawn(async move {
                let refs = runner.list_refs(&remote).await.map(Arc::new);
                Outcome::Polled { remote, sources: wanted, refs }
            });
        }
        next
    }

    fn start_job(&mut self, source: &GitSource, store: &Store) {
        let id = source.id;
        let attempt = source.attempt();
        let log = SyncLog::new(&source.secrets);
        self.git.shared.lock().logs.insert((id, attempt), log.clone());
        let own_id = self.env.raft().status().id;
        let leader = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == own_id));
        let (stack, constraints) = (&source.status.stack, source.spec.build_constraints());
        let imposed = source.imposed_constraints();
        let builder =
            build_node::choose(store, stack, constraints, &imposed, leader.map(|node| node.id));
        let leader_name = leader.map_or("", |node| &node.spec.name);
        describe_promotion(store, source, &log);
        let job = SyncJob::new(store, source, leader_name, builder, log.clone());
        let runner = Arc::clone(&self.git.runner);
        let env = Arc::clone(&self.env);
        let task = self.tasks.spawn(async move {
            let error = runner.sync(job).await.err();
            // The refusal of a commit that waits for approval is not a failure.
            let state = env.raft().store().git_source_by_id(id).map(|source| source.sync_state());
            Outcome::Synced(log.finish(error.filter(|_| state == Some(Building))))
        });
        let is_for_preview = source.is_preview();
        self.jobs.insert(id, StartedJob { attempt, is_for_preview, task, result: None });
    }

    /// Keeps the result of a poll or job for the next step.
    fn collect(&mut self, task: tokio::task::Id, outcome: Outcome) {
        match outcome {
            Outcome::Polled { remote, sources, refs } => {
                self.polls.finish(&remote, refs.is_ok(), self.env.uptime());
                let now = shoal_proto::api::time::timestamp(self.env.now());
                for source in sources {
                    self.git.shared.lock().polled_at.insert(source.id, now);
                    self.previews.record_poll(&source, refs.as_ref().ok());
                    if reads_own_ref(&source) {
                        let refs = refs.as_ref().map_err(GitError::clone);
                        let head =
                            refs.and_then(|refs| machine::resolve(refs, &source.spec.reference));
                        self.heads.insert(source.id, (source.status.generation, head));
                    }
                }
            }
            Outcome::Synced(result) => {
                if let Some(job) = self.jobs.values_mut().find(|job| job.task.id() == task) {
                    job.result = Some(result);
                }
            }
        }
    }
}

/// Returns whether `source` takes its commit from a poll. A follower takes it from another source, and a
/// preview from its parent's polls, unless it has changed.
fn reads_own_ref(source: &GitSource) -> bool {
    let has_parents_poll = source.is_preview() && !source.needs_poll();
    !source.is_suspended() && source.status.follow.is_none() && !has_parents_poll
}

fn has_previews(store: &Store, source: &GitSource) -> bool {
    source.status.previews.is_some() && branches::previews_of(store, source).next().is_some()
}

/// Returns whether `source` needs listings. Its previews go with their branches even while it is
/// suspended.
fn is_polled(store: &Store, source: &GitSource) -> bool {
    let starts_previews = source.status.previews.is_some() && !source.is_suspended();
    reads_own_ref(source) || starts_previews || has_previews(store, source)
}

/// Writes the plan's lines about a promotion to `log`, because a sync that needs no approval has no plan.
fn describe_promotion(store: &Store, source: &GitSource, log: &SyncLog) {
    let mut plan = StackPlan::default();
    follow::describe(store, source, &mut plan);
    plan.notes.iter().for_each(|note| log.line(note));
    plan.warnings.iter().for_each(|warning| log.line(&format!("warning: {warning}")));
}

fn is_active(source: &GitSource) -> bool {
    matches!(source.state(), Pending | Held | Building | Deploying)
}

/// Returns whether a commit waits for its turn, possibly behind the rollout of the previous commit.
fn is_queued(source: &GitSource) -> bool {
    source.state() == Pending || (source.state() == Deploying && !source.has_current_sync())
}

impl Loop for SyncLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        self.proposed = None;
        self.prune(store);
        self.watches_stacks = store.git_sources().any(|source| is_active(source));
        let jobs_before = self.jobs.len();
        self.watches_removals = store.git_sources().any(|source| source.is_retired());
        let mut changes = self.advance(store, now);
        if changes.is_empty() {
            changes = self.previews.advance(store, now);
        }
        let cleanup_at = self.previews.start_cleanups(store, &self.git.runner, now.uptime);
        // A source that was examined earlier may have been waiting for a job to end.
        let again = (self.jobs.len() < jobs_before).then_some(now.uptime);
        let poll_at = self.start_polls(store, now);
        let retry_at = store.git_sources().filter_map(|source| machine::retry_at(source)).min();
        let retry_at = retry_at.map(|at| now.uptime_at(at, MAX_SLEEP));
        let is_pending = store.git_sources().any(|source| is_queued(source));
        let check_at = is_pending.then_some(now.uptime + PENDING_INTERVAL);
        Step::new(
            changes,
            [again, check_at, poll_at, retry_at, cleanup_at].into_iter().flatten().min(),
        )
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.touches(|object| match object {
            Object::GitSource(_) => true,
            Object::Stack(_) | Object::Task(_) | Object::Volume(_) | Object::Node(_)
                if self.watches_removals =>
            {
                true
            }
            Object::Stack(_) | Object::Service(_) | Object::Restore(_) => self.watches_stacks,
            // The copy of a preview's data may have failed.
            Object::Volume(volume) => volume.is_unwritten() && volume.operation.is_some(),
            Object::Task(task) => self.watches_stacks && task.is_suspended(),
            _ => false,
        })
    }

    fn committed(&mut self, commit: Option<&Commit>) {
        let Some(((id, starts_job), commit)) = self.proposed.take().zip(commit) else { return };
        self.consume(id);
        if let Some(source) = commit.store.git_source_by_id(id).filter(|_| starts_job) {
            self.start_job(source, &commit.store);
        }
    }

    fn poll_jobs(&mut self, context: &mut task::Context<'_>) -> Poll<()> {
        let mut is_due = self.previews.collect(context, self.env.uptime());
        while let Poll::Ready(Some(ended)) = self.tasks.poll_join_next_with_id(context) {
            if let Ok((task, outcome)) = ended {
                self.collect(task, outcome);
                is_due = true;
            }
        }
        let mut shared = self.git.shared.lock();
        shared.waker = Some(context.waker().clone());
        if is_due || !shared.requested.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    }
}
