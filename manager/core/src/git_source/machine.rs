//! The leader's transitions of a source. Each leaves the source untouched unless something has
//! changed, so that idle polls write nothing.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use shoal_proto::api::git_source::{MAX_SYNC_ATTEMPTS, is_commit_id};
use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::GitSourceState::{
    Building, Canceled, Deploying, Failed, Held, Pending, Retrying, Synced,
};
use shoal_proto::v1::{
    GitCommit, GitSync, GitSyncChoices, RemedyKind, RunState, StackRollout, StackRolloutState,
    UserRole,
};

use super::obstacle::{hold, turn};
use super::{enter, inputs, queue, release};
use crate::clock_random::Context;
use crate::conflict::{Activity, Turn, WAIT_TIMEOUT};
use crate::store::text::{MAX_NAME_LEN, MAX_TEXT_LEN, truncate};
use crate::store::{Changes, GitSource, Service, Stack, Store};

const DEFAULT_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The attempt from which a leader change fails a sync, because the commit may be its cause.
const MAX_INTERRUPTED_ATTEMPTS: u32 = 5;

/// Commit IDs by `HEAD`, `refs/heads/NAME` or `refs/tags/NAME`. Annotated tags are peeled.
pub type GitRefs = BTreeMap<String, String>;

/// The failure of a poll or a sync. The message must not contain credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GitError {
    /// Another attempt may succeed, as after a network error or a concurrent change of the stack.
    #[error("{0}")]
    Transient(String),
    /// The commit or the source's settings are at fault.
    #[error("{0}")]
    Permanent(String),
}

/// The end of a job that fetches, builds and submits a commit.
#[derive(Debug, Clone, Default)]
pub struct JobResult {
    /// The commit's details, if it was fetched.
    pub commit: Option<GitCommit>,
    /// The hash of the commit's [`inputs`]. Empty if the job has not got that far.
    pub inputs: String,
    /// Why the job failed.
    pub error: Option<GitError>,
    /// The end of the log.
    pub log: String,
}

/// The state of this leader's job for a source's latest sync.
#[derive(Debug, Clone, Copy)]
pub enum Job<'a> {
    /// No job runs, and one may start.
    Available,
    /// No job runs, and the leader has too many others.
    Unavailable,
    /// The job runs.
    Running,
    /// The job has ended.
    Ended(&'a JobResult),
}

/// Returns the time between polls, or `None` if the source is polled only on request.
#[must_use]
pub fn poll_interval(source: &GitSource) -> Option<Duration> {
    let interval = source.spec.poll_interval.as_ref().map_or(DEFAULT_POLL_INTERVAL, std_duration);
    (!interval.is_zero()).then_some(interval)
}

/// Returns the commit of a branch, a tag or a commit ID. Unlike in Git, a branch takes precedence over a
/// tag, so that pushing a tag cannot bypass the protection of a branch.
///
/// # Errors
/// Fails if the repository has no such reference.
pub fn resolve(refs: &GitRefs, name: &str) -> Result<String, GitError> {
    let is_short_id = name.len() >= 7 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let candidates = match name {
        _ if is_commit_id(name) => return Ok(name.to_ascii_lowercase()),
        "" | "HEAD" => vec!["HEAD".to_owned()],
        _ if name.starts_with("refs/") => vec![name.to_owned()],
        _ => vec![format!("refs/heads/{name}"), format!("refs/tags/{name}")],
    };
    candidates.iter().find_map(|candidate| refs.get(candidate)).cloned().ok_or_else(|| {
        GitError::Permanent(match name {
            "" => "the repository has no default branch; name a branch as URL#BRANCH".to_owned(),
            _ if is_short_id => {
                format!("the repository has no branch or tag {name}; a commit needs its full ID")
            }
            _ => format!("the repository has no branch or tag {name}"),
        })
    })
}

/// Records the result of a poll that started when the source had `generation`.
pub fn record_poll(
    source: &mut GitSource,
    generation: u64,
    head: &Result<String, GitError>,
    context: &Context<'_>,
) {
    if generation != source.status.generation || source.is_suspended() {
        return;
    }

    let is_first = source.needs_poll();
    let status = &mut source.status;
    status.polled_generation = generation;
    match head {
        Ok(head) => {
            if let Some(preview) = status.preview.as_mut().filter(|_| status.head != *head) {
                preview.pushed_at = Some(context.stamp());
            }
            status.head.clone_from(head);
            status.poll_error.clear();
            status.unreachable_since = None;
        }
        Err(error) => {
            // Ignore digits when comparing, because errors often contain a duration, a port or a
            // request ID. Each poll would otherwise write to the store.
            let wording = |text: &str| text.replace(|c: char| c.is_ascii_hexdigit(), "");
            let error = printable(&error.to_string());
            if is_first || wording(&error) != wording(&status.poll_error) {
                status.poll_error = error;
            }
            status.unreachable_since.get_or_insert(context.stamp());
        }
    }
}

/// Takes the next step for a source. Returns whether to start a job once the source is committed.
pub fn advance(store: &Store, source: &mut GitSource, job: Job<'_>, context: &Context<'_>) -> bool {
    let stack = store.stack_by_name(&source.status.stack);
    if let Job::Ended(result) = job {
        source.log.clone_from(&result.log);
        describe_commit(source, result.commit.as_ref());
        inputs::record(source, &result.inputs);
    }

    match source.sync_state() {
        Building => supervise(store, source, job, context),
        Deploying => {
            let rollout = stack.and_then(|stack| Some((stack, stack.rollout.as_ref()?)));
            let is_rolling_out = rollout.is_some_and(|(stack, rollout)| {
                rollout.is_active() && awaits(source, stack, rollout)
            });
            if is_rolling_out && !is_superseded(store, source, context.now) {
                return false;
            }
            // The awaited rollout has not recorded a result, and a later one takes its place.
            enter(source, Canceled, context);
        }
        _ => {}
    }

    if !knows_head(source) {
        return false;
    }
    if !source.has_current_sync() {
        queue_head(source, context);
    }
    if retry_at(source).is_some_and(|at| at <= context.now) {
        enter(source, Pending, context);
    }

    source.sync_state() == Pending && start_pending(store, source, job, context)
}

/// Returns whether the source follows its repository, and its latest poll has succeeded.
fn knows_head(source: &GitSource) -> bool {
    !source.is_suspended()
        && !source.needs_poll()
        && !source.is_blocked()
        && source.status.unreachable_since.is_none()
}

/// Returns whether a newer commit, or new settings, need not wait for the rollout of the latest sync,
/// which is failing.
fn is_superseded(store: &Store, source: &GitSource, now: SystemTime) -> bool {
    knows_head(source)
        && !source.has_current_sync()
        && turn(store, &source.status.stack, now) == Turn::Proceed
}

/// Queues a sync of the commit that the latest poll has found.
pub(super) fn queue_head(source: &mut GitSource, context: &Context<'_>) {
    // A user's choices were for the earlier commit.
    if source.status.sync.as_ref().is_some_and(|old| old.generation == source.status.generation) {
        source.choices = GitSyncChoices::default();
    }

    let commit = Some(GitCommit { id: source.status.head.clone(), ..GitCommit::default() });
    queue(source, GitSync { commit, ..GitSync::default() }, context);
}

/// Moves a pending sync to `Building` if nothing prevents that. Returns whether it did.
fn start_pending(
    store: &Store,
    source: &mut GitSource,
    job: Job<'_>,
    context: &Context<'_>,
) -> bool {
    if has_expired_owner(store, source, context.now) {
        let reason = format!("{} set the URL and has expired", source.status.configured_by);
        enter(source, Failed, context).error.clone_from(&reason);
        source.status.suspension = reason;
        return false;
    }

    if let Some(blocker) = turn(store, &source.status.stack, context.now).blocker() {
        wait(source, &blocker, context);
        return false;
    }

    source.status.sync.get_or_insert_default().waiting_since = None;
    source.status.hold = hold(store, &source.status.stack).unwrap_or_default();
    if source.status.hold.is_empty() && matches!(job, Job::Available) {
        source.log.clear();
        let sync = enter(source, Building, context);
        sync.attempts += 1;
        sync.error.clear();
    }
    source.sync_state() == Building
}

/// Records that the pending sync waits for `blocker`, or fails it if it has waited for too long.
fn wait(source: &mut GitSource, blocker: &Activity, context: &Context<'_>) {
    // The time for which the stack's state has held the sync does not count.
    if source.state() == Held {
        enter(source, Pending, context);
    }

    let title = blocker.operation.title_with_remedy();
    let sync = source.status.sync.get_or_insert_default();
    source.status.hold = printable(&format!("it waits for {title}"));
    let since = *sync.waiting_since.get_or_insert(context.stamp());

    if system_time(&since) + WAIT_TIMEOUT <= context.now {
        enter(source, Failed, context).error = printable(&format!("timed out waiting for {title}"));
    }
}

/// Returns whether the deployer who controls the repository may no longer deploy.
fn has_expired_owner(store: &Store, source: &GitSource, now: SystemTime) -> bool {
    let token = source.owner.as_ref().and_then(|_| store.token_of(&source.status.configured_by));
    let expiry = token
        .filter(|token| token.access.role() != UserRole::Admin)
        .and_then(|token| token.expires_at);
    expiry.is_some_and(|at| system_time(&at) <= now)
}

/// Handles a sync that is building. It keeps its build while its submit waits for another operation.
fn supervise(store: &Store, source: &mut GitSource, job: Job<'_>, context: &Context<'_>) {
    let stack = &source.status.stack;
    if hold(store, stack).is_some() || matches!(turn(store, stack, context.now), Turn::Refuse(_)) {
        let sync = enter(source, Pending, context);
        // Waiting for the stack does not count as an attempt.
        sync.attempts = sync.attempts.saturating_sub(1);
        return;
    }

    let (next, error) = match job {
        Job::Running => return,
        Job::Available | Job::Unavailable => (Pending, "a leader change interrupted the sync"),
        Job::Ended(result) => match &result.error {
            Some(GitError::Permanent(error)) => (Failed, error.as_str()),
            Some(GitError::Transient(error)) => (Retrying, error.as_str()),
            None if inputs::are_unchanged(source) => return keep_stack(store, source, context),
            None => (Failed, "the sync ended without a deploy"),
        },
    };

    let (_, attempts) = source.attempt();
    let limit = if next == Pending { MAX_INTERRUPTED_ATTEMPTS } else { MAX_SYNC_ATTEMPTS };
    let next = if attempts >= limit { Failed } else { next };
    enter(source, next, context).error = printable(error);
}

/// Ends the sync of a commit that has the inputs of the last rollout, with that rollout's result.
fn keep_stack(store: &Store, source: &mut GitSource, context: &Context<'_>) {
    let failure = printable(&source.inputs.failure);
    if !failure.is_empty() {
        let retry = RemedyKind::SyncSource.of(&source.status.stack);
        let sync = enter(source, Failed, context);
        sync.unchanged = true;
        sync.error = failure;
        sync.remedies = vec![retry];
        return;
    }

    let stack = store.stack_by_name(&source.status.stack);
    let sync = enter(source, Synced, context);
    sync.unchanged = true;
    if let Some(stack) = stack {
        sync.stack_id = stack.id.to_string();
        sync.revision = stack.revision;
    }
    source.status.deployed = sync.commit.clone();
    release::keep(source);
}

/// Returns when the next attempt of a sync is due.
#[must_use]
pub fn retry_at(source: &GitSource) -> Option<SystemTime> {
    source.status.sync.as_ref().filter(|_| source.state() == Retrying)?.retry_at()
}

/// Returns whether the source's sync waits for the result of `rollout`.
fn awaits(source: &GitSource, stack: &Stack, rollout: &StackRollout) -> bool {
    source.status.sync.as_ref().is_some_and(|sync| {
        sync.state() == Deploying
            && sync.rollout_number == rollout.number
            && sync.stack_id == stack.id.to_string()
    })
}

/// Records the result of a rollout on the sync that has started it, if there is one.
pub(crate) fn record_rollout(
    store: &Store,
    stack: &Stack,
    rollout: &StackRollout,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let found = store.git_source(&stack.spec.name).filter(|source| awaits(source, stack, rollout));
    let Some(mut source) = found.map(|source| GitSource::clone(source)) else { return };

    let services =
        || rollout.services.iter().filter_map(|awaited| store.service(awaited.id.parse().ok()?));
    let submitted_at = source.status.sync.as_ref().and_then(|sync| sync.updated_at);
    let is_interrupted = store.stack_services(stack.id).any(|service| {
        service.run.state() == RunState::Stopped
            && service.run.changed_at.as_ref().map(system_time)
                > submitted_at.as_ref().map(system_time)
    });

    if let Some(sync) = &mut source.status.sync {
        sync.already_failing.clone_from(&rollout.already_failing);
    }
    if rollout.state() == StackRolloutState::Succeeded {
        let sync = enter(&mut source, Synced, context);
        sync.verdicts.clone_from(&rollout.verdicts);
        source.status.deployed = sync.commit.clone();
        release::record(store, stack, &mut source);
    } else if is_interrupted {
        // A user's stop has failed the rollout, so the commit gets another attempt.
        enter(&mut source, Pending, context).attempts = 0;
    } else if !rollout.cancellation.is_empty() {
        enter(&mut source, Canceled, context).error = printable(&rollout.cancellation);
    } else {
        let sync = enter(&mut source, Failed, context);
        let undo =
            rollout.rollback_reasons.iter().map(|reason| format!("could not roll back: {reason}"));
        let reasons: Vec<_> = rollout.reasons.iter().cloned().chain(undo).collect();
        sync.error = printable(&reasons.join("\n"));
        sync.remedies.clone_from(&rollout.remedies);
        sync.verdicts.clone_from(&rollout.verdicts);
        sync.rolled_back = rollout.state() == StackRolloutState::RolledBack;

        // The source raises one alert, also for the services that have rolled themselves back.
        for service in services().filter(|service| service.update.after_failure) {
            let mut service = Service::clone(service);
            service.update.after_failure = false;
            changes.update(context, service);
        }
    }
    changes.update(context, source);
}

/// Adds the subject and the author of a fetched commit to the latest sync.
pub(super) fn describe_commit(source: &mut GitSource, fetched: Option<&GitCommit>) {
    let line = |text: &str| truncate(text, MAX_NAME_LEN).replace(char::is_control, " ");
    let commit = source.status.sync.as_mut().and_then(|sync| sync.commit.as_mut());
    if let Some((commit, fetched)) = commit.zip(fetched) {
        commit.subject = line(&fetched.subject);
        commit.author = line(&fetched.author);
    }
}

/// Bounds a message that a repository or its server can influence.
fn printable(text: &str) -> String {
    truncate(text, MAX_TEXT_LEN).replace(|c: char| c.is_control() && c != '\n', " ")
}
