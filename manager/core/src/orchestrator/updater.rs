//! Drives rolling updates: how many slots may start updating, when a replacement counts as
//! successful, and what happens when too many fail.
//!
//! An update never leaves more slots without a running task than its parallelism. A slot counts
//! against that limit until its new task runs successfully, including across retries, or until the
//! progress deadline passes.
//!
//! All inputs come from the tasks and [`UpdateStatus`], except for running and failure durations,
//! which the leader tracks in memory.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{
    TaskState, UpdateConfig, UpdateFailureAction, UpdateOrder, UpdateState, UpdateStatus,
};

use super::leader_state::Memory;
use super::restart::{Decision, decide, is_done};
use super::slots::{self, Slots, Wanted};
use super::update_budget::Budget;
use crate::allocator;
use crate::context::{Context, earliest};
use crate::revision;
use crate::store::{Changes, Revision, Service, Slot, Store, Task, container_name};

const MONITOR: Duration = Duration::from_secs(5);
const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);

/// The reason why a failed update cannot be rolled back automatically.
#[derive(Debug, thiserror::Error)]
enum RollbackBlocked {
    #[error("there is no earlier revision")]
    NoEarlierRevision,
    #[error("port {port} is now used by service {owner}")]
    PortInUse { port: u32, owner: String },
    #[error("container name {name} is now used by service {owner}")]
    NameInUse { name: String, owner: String },
}

/// The update actions allowed for a service in this pass.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) budget: Budget,
    /// Whether new tasks start before old tasks stop.
    pub(super) start_first: bool,
    /// Whether a task of the current spec is running successfully.
    pub(super) is_proven: bool,
    /// Whether no update is in progress or paused.
    pub(super) is_updated: bool,
    /// Time at which the plan may change without any event.
    pub(super) wake_at: Option<SystemTime>,
}

/// An update config with defaults applied.
struct Rules {
    parallelism: usize,
    /// How long a slot still counts against the parallelism after its new task starts running.
    pace: Duration,
    monitor: Duration,
    deadline: Duration,
    max_failure_ratio: f64,
    action: UpdateFailureAction,
    start_first: bool,
}

impl Rules {
    fn of(config: Option<&UpdateConfig>) -> Self {
        let config = config.copied().unwrap_or_default();
        let or = |set: &Option<shoal_proto::ProtoDuration>, default| {
            set.as_ref().map_or(default, std_duration)
        };
        let monitor = or(&config.monitor, MONITOR);
        Self {
            parallelism: match config.parallelism {
                None => 1,
                Some(0) => usize::MAX,
                Some(bound) => usize::try_from(bound).unwrap_or(usize::MAX),
            },
            pace: monitor.max(or(&config.delay, Duration::ZERO)),
            monitor,
            deadline: or(&config.progress_deadline, PROGRESS_DEADLINE),
            max_failure_ratio: config.max_failure_ratio,
            action: config.failure_action(),
            start_first: config.order() == UpdateOrder::StartFirst,
        }
    }
}

/// A slot's progress toward the current spec.
#[derive(Debug)]
enum Stage {
    /// The slot has no task yet.
    Empty,
    /// The slot has not started updating.
    Old,
    /// The new task is in progress. Check again at the given time.
    Busy(SystemTime),
    /// The new task is running successfully.
    Good,
    /// The new task failed. Holds the error and, if a retry is running, the end of its monitor
    /// period.
    Failed(String, Option<SystemTime>),
    /// The new task missed the progress deadline. Holds the error.
    Overdue(String),
}

/// Update progress summed over all slots.
#[derive(Debug, Default)]
struct Census {
    slots: usize,
    old: usize,
    busy: usize,
    /// Slots without a running old task whose new task has not succeeded yet.
    down: usize,
    /// Updating slots whose old task is still running.
    preparing: usize,
    /// Slots whose new task failed and whose old task is still running.
    retrying: BTreeSet<Slot>,
    empty: usize,
    good: usize,
    /// Slots that have passed the monitor period but not the update delay.
    pacing: usize,
    failed: Vec<String>,
    overdue: Vec<String>,
    wake_at: Option<SystemTime>,
}

struct Updater<'a> {
    store: &'a Store,
    service: &'a Service,
    rules: Rules,
    began: Option<SystemTime>,
    now: SystemTime,
    is_going: bool,
}

/// Plans the next update step and records changes to the update status. Returns `None` if it starts
/// a rollback, which changes the spec.
pub(super) fn plan(
    store: &Store,
    service: &Service,
    slots: &Slots<'_>,
    wanted: &Wanted,
    memory: &mut Memory,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<Plan> {
    let state = service.update.state();
    let is_back = matches!(state, UpdateState::RollingBack | UpdateState::RollbackPaused);
    let config = if is_back { &service.spec.rollback } else { &service.spec.update };
    let rules = Rules::of(config.as_ref());
    let began = service.update.started_at.as_ref().map(system_time);
    let is_going = matches!(state, UpdateState::Updating | UpdateState::RollingBack);
    let updater = Updater { store, service, rules, began, now: context.now, is_going };
    if !is_going {
        memory.forget(slots.values().flatten().map(|task| task.id));
    }
    let census = updater.census(slots, wanted, memory);
    match state {
        UpdateState::None | UpdateState::Completed | UpdateState::RolledBack => {
            Some(updater.at_rest(&census, context, changes))
        }
        UpdateState::Paused | UpdateState::RollbackPaused => {
            let is_updated = census.is_all_good();
            if is_updated {
                updater.end(is_back, &census, context, changes);
            }
            Some(Plan { is_updated, ..updater.hold(&census) })
        }
        UpdateState::Updating | UpdateState::RollingBack => {
            updater.go_on(is_back, &census, context, changes)
        }
    }
}

impl Census {
    fn is_all_good(&self) -> bool {
        self.old + self.busy + self.empty + self.failures() == 0
    }

    fn failures(&self) -> usize {
        self.failed.len() + self.overdue.len()
    }

    fn exceeds(&self, ratio: f64) -> bool {
        let failed = self.failures();
        failed > 0 && failed as f64 > ratio * self.slots as f64
    }

    fn words(&self) -> String {
        let first = self.failed.iter().chain(&self.overdue).next().map_or("", String::as_str);
        match self.failures() {
            0 | 1 => first.to_owned(),
            failed => format!("{first} ({failed} of {} tasks failed)", self.slots),
        }
    }
}

impl Updater<'_> {
    fn census(&self, slots: &Slots<'_>, wanted: &Wanted, memory: &mut Memory) -> Census {
        let mut census = Census { slots: wanted.slots.len(), ..Census::default() };
        let mut failing = BTreeSet::new();
        for slot in wanted.slots.keys() {
            let tasks = slots.get(slot).map(Vec::as_slice).unwrap_or_default();
            let older_runs = tasks.iter().any(|task| self.is_older_and_runs(task));
            match self.stage(tasks, memory) {
                Stage::Empty => census.empty += 1,
                Stage::Old => census.old += 1,
                Stage::Busy(until) => {
                    census.busy += 1;
                    match older_runs {
                        true => census.preparing += 1,
                        false => census.down += 1,
                    }
                    census.wake_at = earliest(census.wake_at, Some(until));
                }
                Stage::Good => {
                    census.good += 1;
                    if let Some(until) = self.pacing(tasks, memory) {
                        census.pacing += 1;
                        census.wake_at = earliest(census.wake_at, Some(until));
                    }
                }
                Stage::Failed(words, until) => {
                    census.failed.push(words);
                    census.wake_at = earliest(census.wake_at, until);
                    if older_runs {
                        census.retrying.insert(*slot);
                    } else if !self.gets_no_other(tasks) {
                        failing.insert(*slot);
                    }
                }
                Stage::Overdue(words) => {
                    census.overdue.push(words);
                    if older_runs {
                        census.retrying.insert(*slot);
                    }
                }
            }
        }
        for passed in memory.failing_for(self.service.id, &failing) {
            let left = self.rules.deadline.saturating_sub(passed);
            if !left.is_zero() {
                census.down += 1;
                census.wake_at = earliest(census.wake_at, Some(self.now + left));
            }
        }
        census
    }

    fn is_older_and_runs(&self, task: &Task) -> bool {
        !self.is_current(task)
            && task.is_live()
            && task.state() == TaskState::Running
            && !self.store.is_lost(task)
    }

    fn is_current(&self, task: &Task) -> bool {
        task.spec_version == self.service.spec_version
    }

    /// Returns whether the task was created by this update.
    fn is_of_update(&self, task: &Task) -> bool {
        task.meta.created_version >= self.service.update.started_version
    }

    fn current<'t>(&self, tasks: &[&'t Arc<Task>]) -> Option<&'t Arc<Task>> {
        let live = |task: &&&Arc<Task>| {
            self.is_current(task) && task.is_live() && !self.store.is_lost(task)
        };
        tasks.iter().rfind(live).copied()
    }

    fn stage(&self, tasks: &[&Arc<Task>], memory: &mut Memory) -> Stage {
        let wanted = || tasks.iter().filter(|task| task.desired < TaskState::Remove);
        let of_update = || wanted().filter(|task| self.is_current(task) && self.is_of_update(task));
        let failed = of_update()
            .rfind(|task| matches!(task.state(), TaskState::Failed | TaskState::Rejected));
        let failure = || failed.map(|task| explain(task));
        let Some(current) = self.current(tasks) else {
            if let Some(words) = failure() {
                return Stage::Failed(words, None);
            }
            return match slots::last(self.service, tasks) {
                None => Stage::Empty,
                // The task completed as intended.
                Some(last) if self.is_current(last) && is_done(last) => Stage::Good,
                Some(last) if self.is_current(last) && self.is_given_up(last) => {
                    Stage::Failed(explain(last), None)
                }
                // The task exited or its node was lost, and it will be replaced.
                Some(last) if self.is_current(last) => Stage::Busy(self.now + self.rules.deadline),
                Some(_) => Stage::Old,
            };
        };
        if current.state() == TaskState::Running {
            let ran = match self.is_going && self.is_of_update(current) {
                true => memory.running_for(current),
                false => self.rules.monitor,
            };
            if ran < self.rules.monitor {
                let until = self.now + (self.rules.monitor - ran);
                return failure()
                    .map_or(Stage::Busy(until), |words| Stage::Failed(words, Some(until)));
            }
            let has_older = tasks.iter().any(|task| {
                task.id != current.id && !task.state().is_terminal() && !self.store.is_lost(task)
            });
            return match has_older {
                true => Stage::Busy(self.now + self.rules.deadline),
                false => Stage::Good,
            };
        }
        if let Some(words) = failure() {
            return Stage::Failed(words, None);
        }
        // Consecutive short-lived tasks share one deadline.
        let mut first = current;
        for task in of_update().rev().skip_while(|task| task.id != current.id) {
            first = task;
            if task.failures <= 1 {
                break;
            }
        }
        let created = system_time(&first.meta.created_at);
        let since = self.began.map_or(created, |began| began.max(created));
        let passed = memory.passed_since(first.id, since, self.now);
        let left = self.rules.deadline.saturating_sub(passed);
        if !left.is_zero() {
            return Stage::Busy(self.now + left);
        }
        let deadline = self.rules.deadline.as_secs_f64();
        Stage::Overdue(format!("{} within {deadline} s", stuck(current)))
    }

    /// Returns whether the slot has no current task and will not be restarted.
    fn gets_no_other(&self, tasks: &[&Arc<Task>]) -> bool {
        let last = slots::last(self.service, tasks);
        self.current(tasks).is_none() && last.is_some_and(|last| self.is_given_up(last))
    }

    /// Returns whether the task has terminated and its policy forbids a restart.
    fn is_given_up(&self, last: &Task) -> bool {
        let policy = last.spec.restart.unwrap_or_default();
        last.state().is_terminal()
            && last.desired < TaskState::Shutdown
            && decide(&policy, last, self.now) == Decision::Leave
    }

    /// Returns the time until which an updated slot still counts against the parallelism.
    fn pacing(&self, tasks: &[&Arc<Task>], memory: &mut Memory) -> Option<SystemTime> {
        let current = self.current(tasks).filter(|current| self.is_of_update(current))?;
        if !self.is_going {
            return None;
        }
        let left = self.rules.pace.checked_sub(memory.running_for(current))?;
        (!left.is_zero()).then(|| self.now + left)
    }

    /// Returns the plan for an update in progress.
    fn go(&self, census: &Census) -> Plan {
        let take_over = self.rules.parallelism.saturating_sub(census.down + census.pacing);
        let free = take_over.saturating_sub(census.preparing);
        let failed = census.retrying.clone();
        let budget = Budget { begin: free, take_over, retry: free, failed };
        let (start_first, is_proven) = (self.rules.start_first, census.good > 0);
        Plan { budget, start_first, is_proven, is_updated: false, wake_at: census.wake_at }
    }

    /// Returns a plan in which no further slot starts updating.
    fn hold(&self, census: &Census) -> Plan {
        let mut plan = self.go(census);
        plan.budget.begin = 0;
        plan
    }

    fn put(&self, update: UpdateStatus, context: &Context<'_>, changes: &mut Changes) {
        if update != self.service.update {
            changes.update(context, Service { update, ..self.service.clone() });
        }
    }

    /// Handles a service with no active update: starts an update if tasks are outdated, and reports
    /// a new service that misses its progress deadline.
    fn at_rest(&self, census: &Census, context: &Context<'_>, changes: &mut Changes) -> Plan {
        if census.old > 0 {
            let state = UpdateState::Updating.into();
            let started_at = Some(context.stamp());
            self.put(
                UpdateStatus { state, started_at, ..UpdateStatus::default() },
                context,
                changes,
            );
            return self.go(census);
        }
        let is_new = self.service.update.state() == UpdateState::None;
        if let Some(words) = census.overdue.first().filter(|_| is_new) {
            let update = UpdateStatus {
                state: UpdateState::Paused.into(),
                ended_at: Some(context.stamp()),
                message: words.clone(),
                ..UpdateStatus::default()
            };
            self.put(update, context, changes);
        }
        let mut plan = Plan { is_updated: true, ..self.go(census) };
        plan.budget.begin = usize::MAX;
        // No timer is needed in other cases.
        let has_older = census.preparing > 0 || !census.retrying.is_empty();
        plan.wake_at = plan.wake_at.filter(|_| is_new || has_older);
        plan
    }

    fn go_on(
        &self,
        is_back: bool,
        census: &Census,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<Plan> {
        if census.exceeds(self.rules.max_failure_ratio) {
            match self.rules.action {
                UpdateFailureAction::Continue => {}
                UpdateFailureAction::Rollback if !is_back => match self.way_back() {
                    Ok(earlier) => {
                        let (store, words) = (self.store, census.words());
                        let back = revision::back_to(store, self.service, earlier, &words, context);
                        back.put(store, context, changes);
                        return None;
                    }
                    Err(why) => {
                        let why = format!("; cannot roll back: {why}");
                        return Some(self.pause(is_back, census, &why, context, changes));
                    }
                },
                UpdateFailureAction::Pause | UpdateFailureAction::Rollback => {
                    return Some(self.pause(is_back, census, "", context, changes));
                }
            }
        }
        let is_updated = census.old + census.busy + census.empty == 0;
        if is_updated {
            self.end(is_back, census, context, changes);
        }
        Some(Plan { is_updated, ..self.go(census) })
    }

    /// Returns the revision to roll back to, or the reason why a rollback is impossible.
    fn way_back(&self) -> Result<&Revision, RollbackBlocked> {
        let (store, service) = (self.store, self.service);
        let earlier = revision::before_update(store, service);
        let earlier = earlier.ok_or(RollbackBlocked::NoEarlierRevision)?;
        if let Some(clash) = allocator::clash(store, &service.spec.name, &earlier.spec.ports) {
            return Err(RollbackBlocked::PortInUse { port: clash.port, owner: clash.owner });
        }
        if let Some(name) = container_name(&earlier.spec)
            && let Some(owner) = store.service_by_container(name)
            && owner.id != service.id
        {
            return Err(RollbackBlocked::NameInUse {
                name: name.to_owned(),
                owner: owner.spec.name.clone(),
            });
        }
        Ok(earlier)
    }

    fn pause(
        &self,
        is_back: bool,
        census: &Census,
        more: &str,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Plan {
        let mut update = self.service.update.clone();
        update.set_state(match is_back {
            true => UpdateState::RollbackPaused,
            false => UpdateState::Paused,
        });
        update.ended_at = Some(context.stamp());
        update.message = census.words() + more;
        self.put(update, context, changes);
        self.hold(census)
    }

    fn end(&self, is_back: bool, census: &Census, context: &Context<'_>, changes: &mut Changes) {
        let mut update = self.service.update.clone();
        update.ended_at = Some(context.stamp());
        match is_back {
            // Keep the message, which explains the rollback.
            true => update.set_state(UpdateState::RolledBack),
            false => {
                update.set_state(UpdateState::Completed);
                update.message = census.words();
            }
        }
        self.put(update, context, changes);
    }
}

fn explain(task: &Task) -> String {
    let words = match task.status.error.as_str() {
        "" => "exited and will not be restarted",
        error => error,
    };
    format!("{}.{}: {words}", task.service_name, task.slot)
}

/// Describes a task that has not reached the running state.
fn stuck(task: &Task) -> String {
    let words = task.says();
    format!("{}.{}: {words}: did not reach the running state", task.service_name, task.slot)
}
