//! Decides on the leader when a rollout has ended, and what follows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::StackId;
use shoal_proto::api::consequence::Consent;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{
    ConsequenceKind, Remedy, RemedyKind, RolloutState, RolloutStatus, RunState, StackRollout,
    StackRolloutState,
};

use super::{cancellation, finish, targets, tracker};
use crate::access::{Denied, Policy};
use crate::backup;
use crate::clock_random::Context;
use crate::conflict::admission::{self, Replacement};
use crate::conflict::{self, Activity, RECHECK_INTERVAL, Record, Turn, WAIT_TIMEOUT};
use crate::consequence::{self, ConsentRequired, Request};
use crate::deploy::{DeployError, DeploySummary};
use crate::image::missing::{self, IsMissing, MissingImage};
use crate::orchestrator::rollout::{self, RolloutOutcome, Tracker};
use crate::orchestrator::{one_shots, run_state};
use crate::rules::origin::Origin;
use crate::stack::history::{self, RollbackOptions};
use crate::stack::{self, Action, Commit};
use crate::store::text::{MAX_TEXT_LEN, truncate};
use crate::store::{Changes, Conflict, Object, Stack, StackRevision, Store};

/// Maximum number of reasons that are stored for a failure.
const MAX_REASONS: usize = 30;
/// Interval between polls of a held rollout. No commit reports that a grace period has passed.
const HELD_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The leader's view of the rollouts in progress. It holds only timers, which a new leader restarts.
#[derive(Debug, Default)]
pub struct Supervisor {
    followed: BTreeMap<StackId, Followed>,
    /// Stacks to examine in the next run.
    queue: BTreeSet<StackId>,
}

#[derive(Debug)]
struct Followed {
    rollout: StackRollout,
    tracker: Tracker,
    /// Uptime at which the rollout times out.
    deadline: Option<Duration>,
    /// Uptime of the latest poll, if the rollout was held then. A hold postpones the deadline.
    held_at: Option<Duration>,
    /// Set while the automatic rollback waits for another operation.
    wait: Option<Wait>,
}

/// The uptimes of an automatic rollback's wait.
#[derive(Debug, Clone, Copy)]
struct Wait {
    since: Duration,
    recheck_at: Duration,
}

/// The time limits that have passed for a failed rollout.
#[derive(Debug, Clone, Copy)]
struct Expired {
    /// The rollout's own limit, which allows its rollback to interrupt a migration or a dump.
    rollout: bool,
    /// The limit for the wait of its rollback.
    wait: bool,
}

/// The reason why a failed deploy cannot be undone.
#[derive(Debug, thiserror::Error)]
enum UndoError {
    #[error("revision {0} no longer exists")]
    Missing(u64),
    #[error("timed out waiting for {0}")]
    Expired(String),
    #[error(transparent)]
    Deploy(#[from] DeployError),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Image(#[from] MissingImage),
    // The command comes first, because alerts shorten the text.
    #[error("to roll back, run \"{remedy}\": {required}")]
    Consent { remedy: Box<Remedy>, required: ConsentRequired },
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

impl Supervisor {
    /// Queues every stack, as required at the start and after missed commits.
    pub fn resync(&mut self, store: &Store) {
        self.queue
            .extend(store.stacks().map(|stack| stack.id).chain(self.followed.keys().copied()));
    }

    /// Queues the rollouts that a change to `object` can affect.
    pub fn observe(&mut self, object: &Object) {
        if let Object::Stack(stack) = object {
            self.queue.insert(stack.id);
        }
        let affected =
            self.followed.iter().filter(|(_, followed)| followed.tracker.concerns(object));
        self.queue.extend(affected.map(|(id, _)| *id));
    }

    /// Returns the uptime of the next run, or `None` if only a commit can require a run.
    #[must_use]
    pub fn wake_at(&self) -> Option<Duration> {
        let timers = self.followed.values().filter_map(Followed::wake_at);
        if self.has_work() { Some(Duration::ZERO) } else { timers.min() }
    }

    /// Returns whether a commit has queued a stack.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Runs like [`Self::advance`] in a cluster that has all images.
    #[cfg(test)]
    pub(crate) fn run(
        &mut self,
        store: &Store,
        uptime: Duration,
        context: &mut Context<'_>,
    ) -> Changes {
        self.advance(store, uptime, &|_| false, context)
    }

    /// Returns the changes that advance at most one rollout. `uptime` comes from a monotonic clock.
    pub fn advance(
        &mut self,
        store: &Store,
        uptime: Duration,
        is_missing: IsMissing<'_>,
        context: &mut Context<'_>,
    ) -> Changes {
        let due = self
            .followed
            .iter()
            .filter(|(_, followed)| followed.wake_at().is_some_and(|at| at <= uptime));
        self.queue.extend(due.map(|(id, _)| *id));

        while let Some(id) = self.queue.pop_first() {
            let known = self.followed.remove(&id);
            let Some(stack) = store.stack(id) else { continue };
            let Some(rollout) = stack.rollout.as_ref().filter(|rollout| rollout.is_active()) else {
                continue;
            };
            if let Some(changes) = follow_updates(store, stack, rollout, context) {
                self.queue.insert(id);
                return changes;
            }

            let known = known.filter(|known| known.rollout == *rollout);
            let followed = known.unwrap_or_else(|| Followed::new(rollout, uptime));
            let followed = self.followed.entry(id).or_insert(followed);
            if let Some(changes) = followed.advance(store, stack, uptime, is_missing, context) {
                // Examine the stack again, in case these changes fail to commit.
                self.queue.insert(id);
                return changes;
            }
        }
        Changes::default()
    }
}

impl Followed {
    /// Starts the full timeout, also on a new leader: the rollout could not progress if the previous
    /// leader was missing, stalled or paused.
    fn new(rollout: &StackRollout, uptime: Duration) -> Self {
        let deadline = timeout(rollout).map(|limit| uptime + limit);
        Self {
            rollout: rollout.clone(),
            tracker: tracker(rollout),
            deadline,
            held_at: None,
            wait: None,
        }
    }

    fn wake_at(&self) -> Option<Duration> {
        let poll_at = self.deadline.and(self.held_at).map(|at| at + HELD_POLL_INTERVAL);
        self.wait.map(|wait| wait.recheck_at).or(self.ends_at()).or(poll_at)
    }

    fn ends_at(&self) -> Option<Duration> {
        // The timeout does not cut the monitor period short.
        self.tracker.ends_at().or(self.deadline.filter(|_| self.held_at.is_none()))
    }

    /// Returns the rollout's next changes, or `None` while it converges or its rollback waits.
    fn advance(
        &mut self,
        store: &Store,
        stack: &Stack,
        uptime: Duration,
        is_missing: IsMissing<'_>,
        context: &mut Context<'_>,
    ) -> Option<Changes> {
        let since = self.wait.take().map_or(uptime, |wait| wait.since);
        let status = self.poll(store, uptime, context);
        if status.state() == RolloutState::InProgress {
            return None;
        }

        let expired = Expired {
            rollout: self.deadline.is_some_and(|at| at <= uptime),
            wait: since + WAIT_TIMEOUT <= uptime,
        };
        let rollout = self.rollout.clone();
        let changes = conclude(store, stack, rollout, &status, expired, is_missing, context);
        if changes.is_none() {
            self.wait = Some(Wait { since, recheck_at: uptime + RECHECK_INTERVAL });
        }
        changes
    }

    fn poll(&mut self, store: &Store, uptime: Duration, context: &Context<'_>) -> RolloutStatus {
        let mut status = self.tracker.poll(store, context.now, uptime);
        let held_for = self.held_at.map_or(Duration::ZERO, |at| uptime.saturating_sub(at));
        self.deadline = self.deadline.map(|deadline| deadline + held_for);
        self.held_at = status.held.then_some(uptime);

        if status.state() == RolloutState::InProgress
            && self.ends_at().is_some_and(|at| at <= uptime)
        {
            let limit = timeout(&self.rollout).unwrap_or_default();
            status.set_state(RolloutState::Failed);
            status.reasons.insert(0, format!("timed out after {limit:?}"));
            // The counts come last, because the other reasons name causes.
            for service in status.services.iter().filter(|service| service.up < service.desired) {
                status.reasons.push(format!("{}: {}", service.name, service.describe(context.now)));
            }
        }
        status
    }
}

/// Returns the rollout's time limit. A limit of zero means none.
fn timeout(rollout: &StackRollout) -> Option<Duration> {
    Some(std_duration(&rollout.options?.timeout?)).filter(|limit| !limit.is_zero())
}

/// Makes the rollout wait for the newer spec of a service that a user has since restarted or
/// updated, as by rotating a secret. A user who sets another image has taken over, so the rollout
/// fails and is not undone.
fn follow_updates(
    store: &Store,
    stack: &Stack,
    old: &StackRollout,
    context: &Context<'_>,
) -> Option<Changes> {
    use shoal_proto::v1::UpdateState::{RollbackPaused, RolledBack, RollingBack};
    let mut rollout = old.clone();
    let mut changes = Changes::default();
    for (index, awaited) in old.services.iter().enumerate() {
        let Some(service) = awaited.id.parse().ok().and_then(|id| store.service(id)) else {
            continue;
        };
        let current = (service.spec_version, service.job.iteration);
        if current == (awaited.spec_version, awaited.job_iteration)
            || service.spec.schedule.is_some()
            || matches!(service.update.state(), RollingBack | RollbackPaused | RolledBack)
        {
            continue;
        }

        let deployed = store
            .revisions(service.id)
            .rfind(|revision| revision.spec_version == awaited.spec_version);
        let container = deployed.and_then(|revision| revision.spec.task().container.as_ref());
        let has_other_image = container.is_none_or(|container| container.image != service.image());
        let is_bystander = !old.images.is_empty()
            && old.images.iter().all(|change| change.service_id != awaited.id);
        if has_other_image && !is_bystander {
            rollout.set_state(StackRolloutState::Failed);
            rollout.reasons.push(format!(
                "service {} was modified by another request during the rollout",
                awaited.name
            ));
            finish(store, stack, rollout, context, &mut changes);
            return Some(changes);
        }

        let followed = &mut rollout.services[index];
        (followed.spec_version, followed.job_iteration) = current;
    }

    (rollout != *old).then(|| {
        changes.update(context, Stack { rollout: Some(rollout), ..stack.clone() });
        changes
    })
}

/// Returns the changes that follow the end of a deploy, or of its automatic rollback. Returns `None`
/// if the rollback must wait.
fn conclude(
    store: &Store,
    stack: &Stack,
    mut rollout: StackRollout,
    status: &RolloutStatus,
    expired: Expired,
    is_missing: IsMissing<'_>,
    context: &mut Context<'_>,
) -> Option<Changes> {
    use StackRolloutState::{Failed, RollbackFailed, RolledBack, RollingBack, Succeeded};
    let reasons = status.reasons.iter().take(MAX_REASONS);
    let reasons = reasons.map(|reason| truncate(reason, MAX_TEXT_LEN)).collect();
    status.remedies.iter().cloned().for_each(|remedy| remedy.add_to(&mut rollout.remedies));
    if rollout.state() != RollingBack {
        rollout.verdicts = rollout::verdicts::of_targets(store, targets(&rollout));
    }

    let state = match (rollout.state(), status.state()) {
        (RollingBack, RolloutState::Done) => RolledBack,
        (_, RolloutState::Done) => Succeeded,
        (RollingBack, _) => {
            rollout.rollback_reasons = reasons;
            RollbackFailed
        }
        _ if stack.undoes_failure_of(&rollout) => {
            rollout.reasons = reasons;
            record_stop(store, &mut rollout);
            match undo_in_turn(store, stack, &rollout, expired, is_missing, context) {
                Ok(changes) => return changes,
                Err(error) => {
                    if let UndoError::Consent { remedy, .. } = &error {
                        Remedy::clone(remedy).add_to(&mut rollout.remedies);
                    }
                    rollout.rollback_reasons = vec![error.to_string()];
                }
            }
            RollbackFailed
        }
        _ => {
            rollout.reasons = reasons;
            record_stop(store, &mut rollout);
            rollout.reasons.extend(failed_job_hint(store, stack, &rollout, context));
            Failed
        }
    };

    rollout.set_state(state);
    let mut changes = Changes::default();
    finish(store, stack, rollout, context, &mut changes);
    Some(changes)
}

/// Names the stop that has ended the rollout, if there is one.
fn record_stop(store: &Store, rollout: &mut StackRollout) {
    let stopped = targets(rollout).find(|target| {
        store.service(target.service).is_some_and(|found| found.run.state() == RunState::Stopped)
    });
    let Some(stopped) = stopped else { return };

    let reason = format!("replaced by the stop of service {}", stopped.name);
    rollout.cancellation.clone_from(&reason);
    rollout.reasons.push(reason);
}

/// Returns the next changes toward the rollback of a failed rollout, or `None` if it must wait.
fn undo_in_turn(
    store: &Store,
    stack: &Stack,
    rollout: &StackRollout,
    expired: Expired,
    is_missing: IsMissing<'_>,
    context: &mut Context<'_>,
) -> Result<Option<Changes>, UndoError> {
    let mut replacement = Replacement::new(store);
    let (mut rollback, mut turn) =
        judged_undo(store, stack, rollout, expired, is_missing, context)?;
    if let Turn::Replace(backups) = &turn {
        yield_backups(stack, backups, context, &mut replacement);
        (rollback, turn) =
            judged_undo(replacement.store(), stack, rollout, expired, is_missing, context)?;
    }

    let blocker = match turn {
        Turn::Proceed => {
            replacement.include_in(&mut rollback);
            return Ok(Some(rollback));
        }
        Turn::Refuse(repair) => {
            let reason = format!("replaced by {}", repair.operation.title());
            let mut changes = Changes::default();
            cancellation::end(store, stack, rollout, &reason, context, &mut changes);
            return Ok(Some(changes));
        }
        Turn::Wait(blocker) => Some(*blocker),
        Turn::Replace(unyielding) => unyielding.into_iter().next(),
    };
    match blocker.filter(|_| expired.wait) {
        Some(blocker) => Err(UndoError::Expired(blocker.operation.title_with_remedy())),
        None => Ok(None),
    }
}

/// Returns the rollback of a failed rollout, and what must happen before it commits.
fn judged_undo(
    store: &Store,
    stack: &Stack,
    rollout: &StackRollout,
    expired: Expired,
    is_missing: IsMissing<'_>,
    context: &mut Context<'_>,
) -> Result<(Changes, Turn), UndoError> {
    let mut rollback = undo(store, stack, rollout, is_missing, context)?;
    let mut requests = admission::requests(store, &rollback, Origin::AutomaticRollback);
    for request in &mut requests {
        if expired.rollout && request.action == conflict::Action::AutomaticRollback {
            request.action = conflict::Action::TimeoutRollback;
        }
    }

    let turn = admission::admit_as(store, &requests, context.now, &mut rollback);
    Ok((rollback, turn))
}

/// Ends the backups that a rollback replaces. They are repeated afterwards.
fn yield_backups(
    stack: &Stack,
    backups: &[Activity],
    context: &Context<'_>,
    replacement: &mut Replacement,
) {
    let reason = format!("replaced by the rollback of stack {}", stack.spec.name);
    for backup in backups {
        let Record::VolumeOperation(id) = &backup.record else { continue };
        let mut ending = Changes::default();
        backup::yield_backup(replacement.store(), id, &reason, context, &mut ending);
        replacement.add(ending);
    }
}

/// Returns the changes that roll a failed deploy back, with the permissions of its author.
fn undo(
    store: &Store,
    stack: &Stack,
    rollout: &StackRollout,
    is_missing: IsMissing<'_>,
    context: &mut Context<'_>,
) -> Result<Changes, UndoError> {
    if !rollout.images.is_empty() {
        let changes = crate::git_source::image_update::undo(store, stack, rollout, context)?;
        // Only the images change, and their check has covered the other consequences.
        let others = ConsequenceKind::all().filter(|kind| *kind != ConsequenceKind::NewerSchema);
        check_consent(store, stack, &changes, others.collect())?;
        return Ok(changes);
    }

    let number = rollout.previous_revision;
    let target = store.stack_revisions(stack.id).find(|revision| revision.id.number == number);
    let target = target.ok_or(UndoError::Missing(number))?;

    let mut changes = Changes::default();
    let summary = restore_services(store, stack, target, context, &mut changes)?;
    missing::check_changes(store, &changes, is_missing)?;
    commit_rollback(store, rollout, target, &summary, context, &mut changes)?;

    if let Some(access) = &rollout.access {
        let user = rollout.author.as_ref().map_or("", |author| &author.user);
        Policy::new(store, access).for_user(user).authorize_changes(&mut changes)?;
    }
    check_consent(store, stack, &changes, Consent::default())?;
    Ok(changes)
}

/// Checks that the automatic rollback in `changes` needs no more than `consent`.
fn check_consent(
    store: &Store,
    stack: &Stack,
    changes: &Changes,
    consent: Consent,
) -> Result<(), UndoError> {
    let request = Request { consent, ..Request::new(Origin::AutomaticRollback) };
    let Err(required) = consequence::review(store, changes, request)?.accept() else {
        return Ok(());
    };

    let name = &stack.spec.name;
    let command = format!("ctl stack rollback {name} --accept {}", required.kinds());
    let remedy = Box::new(RemedyKind::RollBackStack.with_command(name, &command));
    Err(UndoError::Consent { remedy, required })
}

/// Returns the stack's services to the revision `target`. Stopped services stay stopped.
fn restore_services(
    store: &Store,
    stack: &Stack,
    target: &StackRevision,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<DeploySummary, UndoError> {
    let options = RollbackOptions { after_failure: true, ..RollbackOptions::default() };
    let mut summary = history::roll_back(store, target, options, context, changes)?;
    crate::deploy::keep_stopped(store, &mut summary, changes);

    let is_stopped = conflict::is_stack_stopped(store, stack);
    for name in summary.created.iter().chain(&summary.updated) {
        if let Some(service) = changes.service_mut(name) {
            // The stack raises one alert, instead of each restored service.
            service.update.after_failure = false;
            if is_stopped {
                *service = run_state::with_state(store, service, RunState::Stopped, context);
            }
        }
    }
    Ok(summary)
}

/// Commits the return to `target` as a new revision, which continues the failed `rollout`.
fn commit_rollback(
    store: &Store,
    rollout: &StackRollout,
    target: &StackRevision,
    summary: &DeploySummary,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), Conflict> {
    let mut unrestored = history::rules_kept_after_failure(store, target);
    unrestored.extend(history::unrestored_paths(store, target));
    let unrestored = unrestored.iter().take(MAX_REASONS).map(|text| truncate(text, MAX_TEXT_LEN));
    let mut failed = rollout.clone();
    failed.reasons.extend(unrestored);

    let source = history::restored_source(store, target);
    let commit = Commit {
        stack: &target.snapshot.name,
        action: Action::AutomaticRollback { target, failed: &failed },
        source: source.as_ref(),
        author: rollout.author.as_ref(),
    };
    stack::commit(store, commit, summary, context, changes).map(drop)
}

/// Names the next step after a deploy or a requested rollback in which a job has failed.
fn failed_job_hint(
    store: &Store,
    stack: &Stack,
    rollout: &StackRollout,
    context: &Context<'_>,
) -> Option<String> {
    let failed = targets(rollout).find(|target| {
        let is_job = store.service(target.service).is_some_and(|service| service.is_job());
        (is_job || one_shots(&stack.spec).any(|name| name == target.name))
            && matches!(rollout::evaluate(store, target, context.now).0, RolloutOutcome::Failed(_))
    })?;
    let job = failed.name;
    let name = &stack.spec.name;
    let is_rollback = rollout.restored_revision != 0;
    let can_roll_back = rollout.previous_revision != 0;
    if is_rollback {
        Some(format!(
            "to roll back without running {job}, choose not to run jobs again (--skip-jobs)"
        ))
    } else if can_roll_back {
        Some(format!(
            "fix {job} and deploy again, or roll back without running jobs again (\"ctl stack \
             rollback {name} --skip-jobs\")"
        ))
    } else {
        None
    }
}
