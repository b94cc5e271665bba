//! Drives rolling updates: how many slots may start updating, when a replacement counts as
//! successful, and what happens when too many fail.
//!
//! An update never leaves more slots without a running task than its parallelism. A slot counts
//! against that limit until its new task runs successfully, including across retries, or until the
//! progress deadline passes. If the user has set no pace and a task has passed its monitor period,
//! one healthy task at a time counts before the end of that period.
//!
//! All inputs come from the tasks and [`UpdateStatus`], except for running and failure durations,
//! which the leader tracks in memory.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{
    Health, TaskState, UpdateConfig, UpdateFailureAction, UpdateOrder, UpdateState, UpdateStatus,
};

use super::leader_state::LeaderState;
use super::restart::{Decision, decide, is_done};
use super::slots::{self, DesiredSlots, Slots};
use super::update_budget::Budget;
use crate::clock_random::{Context, earliest};
use crate::rules::revision;
use crate::store::{Changes, Key, Revision, Service, Slot, Store, Task, container_name};
use crate::{allocator, ingress};

const DEFAULT_MONITOR: Duration = Duration::from_secs(5);
const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);

/// The reason why a failed update cannot be rolled back automatically.
#[derive(Debug, thiserror::Error)]
pub(super) enum RollbackBlocked {
    #[error(
        "that {lost}; to roll back anyway, run \"ctl service rollback {service} --accept \
         public-route\""
    )]
    PublicRoute { service: String, lost: String },
    #[error("there is no earlier revision")]
    NoEarlierRevision,
    #[error("no reachable node has the earlier image; deploy that version again to build it")]
    MissingImage,
    #[error("its earlier version would run again, and release the services that wait for it")]
    OneShot,
    #[error("port {port} is now used by service {owner}")]
    PortInUse { port: u32, owner: String },
    #[error("port {0} is now used by the HTTP ingress")]
    IngressPort(u16),
    #[error("container name {name} is now used by service {owner}")]
    NameInUse { name: String, owner: String },
    #[error("host {host} is now routed to service {owner}")]
    HostInUse { host: String, owner: String },
    #[error(transparent)]
    Reserved(crate::store::Reserved),
}

/// The update actions allowed for a service in this pass.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) budget: Budget,
    /// Whether a task of the current spec is running successfully.
    pub(super) is_proven: bool,
    /// Whether no update is in progress or paused.
    pub(super) is_updated: bool,
    /// Time at which the plan may change without any event.
    pub(super) wake_at: Option<SystemTime>,
}

/// An update config with defaults applied.
struct UpdateRules {
    parallelism: usize,
    /// How long a slot still counts against the parallelism after its new task starts running.
    pace: Duration,
    monitor: Duration,
    /// Whether the user has set `monitor` or `delay`.
    is_paced_by_user: bool,
    deadline: Duration,
    max_failure_ratio: f64,
    action: UpdateFailureAction,
}

impl UpdateRules {
    fn from_config(config: Option<UpdateConfig>) -> Self {
        let config = config.unwrap_or_default();
        let duration_or = |set: &Option<shoal_proto::ProtoDuration>, default| {
            set.as_ref().map_or(default, std_duration)
        };
        let monitor = duration_or(&config.monitor, DEFAULT_MONITOR);
        Self {
            parallelism: match config.parallelism {
                None => 1,
                Some(0) => usize::MAX,
                Some(bound) => usize::try_from(bound).unwrap_or(usize::MAX),
            },
            pace: monitor.max(duration_or(&config.delay, Duration::ZERO)),
            monitor,
            is_paced_by_user: config.monitor.is_some() || config.delay.is_some(),
            deadline: duration_or(&config.progress_deadline, PROGRESS_DEADLINE),
            max_failure_ratio: config.max_failure_ratio,
            action: config.failure_action(),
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
struct SlotSummary {
    slots: usize,
    /// Slots in [`Stage::Old`].
    old: usize,
    /// Slots in [`Stage::Busy`].
    busy: usize,
    /// Slots without a running old task whose new task has not succeeded yet.
    down: usize,
    /// Slots among `down` whose new task is healthy, and only awaits its monitor period.
    healthy: usize,
    /// Updating slots whose old task is still running.
    preparing: usize,
    /// Slots whose new task failed and whose old task is still running.
    retrying: BTreeSet<Slot>,
    /// Slots in [`Stage::Empty`].
    empty: usize,
    /// Slots in [`Stage::Good`].
    good: usize,
    /// Slots that have passed the monitor period but not the update delay.
    pacing: usize,
    /// The errors of the slots in [`Stage::Failed`].
    failed: Vec<String>,
    /// The errors of the slots in [`Stage::Overdue`].
    overdue: Vec<String>,
    wake_at: Option<SystemTime>,
}

/// Plans one step of a service's update.
struct Updater<'a> {
    store: &'a Store,
    service: &'a Service,
    rules: UpdateRules,
    /// When the latest update or rollback started.
    began: Option<SystemTime>,
    now: SystemTime,
    /// Whether an update or rollback is running, and not paused.
    in_progress: bool,
    /// Whether no node has the image that a rollback of the update would restore.
    lacks_earlier_image: bool,
}

fn is_rollback(service: &Service) -> bool {
    matches!(service.update.state(), UpdateState::RollingBack | UpdateState::RollbackPaused)
}

/// Returns the config of the service's current update or rollback. Unlike in Swarm, a rollback
/// without its own config follows the update config, so that it is as safe as the update.
fn config(service: &Service) -> Option<UpdateConfig> {
    let spec = &service.spec;
    if !is_rollback(service) {
        return spec.update;
    }
    let failure_action = UpdateFailureAction::Pause.into();
    spec.rollback.or(spec.update.map(|update| UpdateConfig { failure_action, ..update }))
}

/// Returns whether new tasks start before old tasks stop.
pub(super) fn may_overlap(service: &Service) -> bool {
    config(service).is_some_and(|config| config.order() == UpdateOrder::StartFirst)
        && !service.spec.task.as_ref().is_some_and(|task| task.fenced)
}

/// Returns whether a paused update may resume without the operator's explicit request. It may not
/// while a new task has ended and no stable task has taken its place: each attempt would replace
/// another healthy task.
pub(crate) fn is_safe_to_resume(store: &Store, service: &Service, now: SystemTime) -> bool {
    let (new, old): (Vec<&Arc<Task>>, Vec<_>) =
        store.service_tasks(service.id).partition(|task| service.is_current(task));
    let period = UpdateRules::from_config(config(service)).monitor.max(revision::STABLE_PERIOD);
    let is_stable = |task: &Task| {
        let since = task.status.since.as_ref().map_or(now, system_time);
        task.is_healthy()
            && !store.is_lost(task)
            && now.duration_since(since).is_ok_and(|ran| ran >= period)
    };

    let stable: BTreeSet<Slot> =
        new.iter().filter(|task| is_stable(task)).map(|task| task.slot).collect();
    let mut ended = new.iter().filter(|task| task.had_container() && task.state().is_terminal());
    ended.all(|task| stable.contains(&task.slot)) || !old.iter().any(|task| task.is_live())
}

/// Plans the next update step and records changes to the update status. Returns `None` if it starts
/// a rollback, which changes the spec.
pub(super) fn plan(
    store: &Store,
    service: &Service,
    slots: &Slots<'_>,
    wanted: &DesiredSlots,
    leader_state: &mut LeaderState,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<Plan> {
    let state = service.update.state();
    let is_rollback = is_rollback(service);
    let rules = UpdateRules::from_config(config(service));
    let began = service.update.started_at.as_ref().map(system_time);
    let in_progress = matches!(state, UpdateState::Updating | UpdateState::RollingBack);
    let lacks_earlier_image = in_progress
        && revision::rollback_target(store, service)
            .is_some_and(|earlier| leader_state.without_image.contains(&earlier.id));
    let now = context.now;
    let updater = Updater { store, service, rules, began, now, in_progress, lacks_earlier_image };

    if !in_progress {
        leader_state.stop_tracking(slots.values().flatten().map(|task| task.id));
    }
    let summary = updater.summarize(slots, wanted, leader_state);
    match state {
        UpdateState::None | UpdateState::Completed | UpdateState::RolledBack => {
            Some(updater.plan_idle(&summary, context, changes))
        }
        UpdateState::Paused | UpdateState::RollbackPaused => {
            let is_updated = summary.is_all_good();
            if is_updated {
                updater.finish(is_rollback, &summary, context, changes);
            }
            Some(Plan { is_updated, ..updater.paused_plan(&summary) })
        }
        UpdateState::Updating | UpdateState::RollingBack => {
            updater.advance(is_rollback, &summary, context, changes)
        }
    }
}

impl SlotSummary {
    fn is_all_good(&self) -> bool {
        self.old + self.busy + self.empty + self.failures() == 0
    }

    fn failures(&self) -> usize {
        self.failed.len() + self.overdue.len()
    }

    fn exceeds_failure_ratio(&self, ratio: f64) -> bool {
        let failed = self.failures();
        failed > 0 && failed as f64 > ratio * self.slots as f64
    }

    fn failure_message(&self) -> String {
        let first = self.failed.iter().chain(&self.overdue).next().map_or("", String::as_str);
        match self.failures() {
            0 | 1 => first.to_owned(),
            failed => format!("{first} ({failed} of {} tasks failed)", self.slots),
        }
    }
}

impl Updater<'_> {
    /// Determines the stage of each wanted slot and adds up the results.
    fn summarize(
        &self,
        slots: &Slots<'_>,
        wanted: &DesiredSlots,
        leader_state: &mut LeaderState,
    ) -> SlotSummary {
        let mut summary = SlotSummary { slots: wanted.slots.len(), ..SlotSummary::default() };
        let mut failing = BTreeSet::new();

        for slot in wanted.slots.keys() {
            let tasks = slots.get(slot).map(Vec::as_slice).unwrap_or_default();
            let has_running_old_task = tasks.iter().any(|task| self.is_running_old_task(task));
            match self.stage(tasks, leader_state) {
                Stage::Empty => summary.empty += 1,
                Stage::Old => summary.old += 1,
                Stage::Busy(until) => {
                    summary.busy += 1;
                    match has_running_old_task {
                        true => summary.preparing += 1,
                        false => summary.down += 1,
                    }
                    summary.healthy += usize::from(self.has_only_healthy_task(tasks));
                    summary.wake_at = earliest(summary.wake_at, Some(until));
                }
                Stage::Good => {
                    summary.good += 1;
                    if let Some(until) = self.paced_until(tasks, leader_state) {
                        summary.pacing += 1;
                        summary.wake_at = earliest(summary.wake_at, Some(until));
                    }
                }
                Stage::Failed(text, until) => {
                    summary.failed.push(text);
                    summary.wake_at = earliest(summary.wake_at, until);
                    if has_running_old_task {
                        summary.retrying.insert(*slot);
                    } else if !self.is_exhausted(tasks) {
                        failing.insert(*slot);
                    }
                }
                Stage::Overdue(text) => {
                    summary.overdue.push(text);
                    if has_running_old_task {
                        summary.retrying.insert(*slot);
                    }
                }
            }
        }

        // A slot that keeps failing counts against the parallelism until the deadline passes.
        for elapsed in leader_state.failing_for(self.service.id, &failing) {
            let remaining = self.rules.deadline.saturating_sub(elapsed);
            if !remaining.is_zero() {
                summary.down += 1;
                summary.wake_at = earliest(summary.wake_at, Some(self.now + remaining));
            }
        }
        summary
    }

    fn is_running_old_task(&self, task: &Task) -> bool {
        !self.is_current(task)
            && task.is_live()
            && task.state() == TaskState::Running
            && !self.store.is_lost(task)
    }

    /// Returns whether the slot's new task has passed its health check, and all others have ended.
    fn has_only_healthy_task(&self, tasks: &[&Arc<Task>]) -> bool {
        let Some(current) = self.live_current_task(tasks) else { return false };
        current.state() == TaskState::Running
            && current.status.health() == Health::Healthy
            && !self.has_other_task(current, tasks)
    }

    /// Returns whether a task of the slot other than `current` has yet to end.
    fn has_other_task(&self, current: &Task, tasks: &[&Arc<Task>]) -> bool {
        tasks.iter().any(|task| {
            task.id != current.id && !task.state().is_terminal() && !self.store.is_lost(task)
        })
    }

    fn is_current(&self, task: &Task) -> bool {
        task.spec_version == self.service.spec_version
    }

    /// Returns whether the task was created by this update.
    fn is_from_update(&self, task: &Task) -> bool {
        task.meta.created_version >= self.service.update.started_version
    }

    /// Returns the slot's newest live task of the current spec, unless its node is down.
    fn live_current_task<'t>(&self, tasks: &[&'t Arc<Task>]) -> Option<&'t Arc<Task>> {
        let live = |task: &&&Arc<Task>| {
            self.is_current(task) && task.is_live() && !self.store.is_lost(task)
        };
        tasks.iter().rfind(live).copied()
    }

    /// Returns the slot's tasks that this update has created and not removed, oldest first.
    fn tasks_of_update<'t>(
        &self,
        tasks: &[&'t Arc<Task>],
    ) -> impl DoubleEndedIterator<Item = &'t Arc<Task>> {
        tasks.iter().copied().filter(move |task| {
            task.desired < TaskState::Remove && self.is_current(task) && self.is_from_update(task)
        })
    }

    /// Returns the stage of the slot that has `tasks`, and updates the timers of its current task.
    fn stage(&self, tasks: &[&Arc<Task>], leader_state: &mut LeaderState) -> Stage {
        let failure = self
            .tasks_of_update(tasks)
            .filter(|task| !task.status.lost_in_host_failure)
            .rfind(|task| matches!(task.state(), TaskState::Failed | TaskState::Rejected))
            .map(|task| describe_failure(task));

        let Some(current) = self.live_current_task(tasks) else {
            return match failure {
                Some(text) => Stage::Failed(text, None),
                None => self.stage_without_task(tasks),
            };
        };

        if self.awaits_health(current) {
            // The monitor period restarts when the task recovers.
            leader_state.stop_tracking(std::iter::once(current.id));
        } else if current.state() == TaskState::Running {
            return self.running_stage(current, tasks, failure, leader_state);
        }

        match failure {
            Some(text) => Stage::Failed(text, None),
            None => self.starting_stage(current, tasks, leader_state),
        }
    }

    /// Returns the stage of a slot that has no live task of the current spec.
    fn stage_without_task(&self, tasks: &[&Arc<Task>]) -> Stage {
        match slots::last(self.service, tasks) {
            None => Stage::Empty,
            // The task completed as intended.
            Some(last) if self.service.is_current(last) && is_done(last) => Stage::Good,
            Some(last) if self.is_current(last) && self.is_given_up(last) => {
                Stage::Failed(describe_failure(last), None)
            }
            // The task exited or its node was lost, and it will be replaced.
            Some(last) if self.is_current(last) => Stage::Busy(self.now + self.rules.deadline),
            Some(_) => Stage::Old,
        }
    }

    /// Returns the stage of a slot whose task `current` runs. `failure` is the error of an earlier
    /// attempt, which counts until `current` has passed the monitor period.
    fn running_stage(
        &self,
        current: &Task,
        tasks: &[&Arc<Task>],
        failure: Option<String>,
        leader_state: &mut LeaderState,
    ) -> Stage {
        // Only the tasks of a running update are monitored; others count as having passed.
        let ran = match self.in_progress && self.is_from_update(current) {
            true => leader_state.running_for(current),
            false => self.rules.monitor,
        };
        if ran < self.rules.monitor {
            let until = self.now + (self.rules.monitor - ran);
            return failure.map_or(Stage::Busy(until), |text| Stage::Failed(text, Some(until)));
        }

        match self.has_other_task(current, tasks) {
            true => Stage::Busy(self.now + self.rules.deadline),
            false => Stage::Good,
        }
    }

    /// Returns the stage of a slot whose task `current` has yet to run or to become healthy.
    fn starting_stage(
        &self,
        current: &Task,
        tasks: &[&Arc<Task>],
        leader_state: &mut LeaderState,
    ) -> Stage {
        // The deadline starts again when the slot's node returns from a host shutdown.
        let interrupted = tasks.iter().rfind(|task| task.status.is_stopped_by_host());
        let host = interrupted.and_then(|task| self.store.node(task.node?));
        let host = host.filter(|host| current.node.is_none_or(|node| node == host.id));
        if host.is_some_and(|host| host.is_shutting_down()) {
            return Stage::Busy(self.now + self.rules.deadline);
        }
        let returned = host.and_then(|host| host.status.changed_at.as_ref()).map(system_time);

        // Consecutive short-lived tasks share one deadline, so go back to the first of them.
        let mut first = current;
        for task in self.tasks_of_update(tasks).rev().skip_while(|task| task.id != current.id) {
            first = task.as_ref();
            if task.failures <= 1 {
                break;
            }
        }

        let created = system_time(&first.meta.created_at);
        let since = self.began.max(returned).map_or(created, |began| began.max(created));
        let elapsed = leader_state.elapsed_since(first.id, since, self.now);
        let remaining = self.rules.deadline.saturating_sub(elapsed);
        if !remaining.is_zero() {
            return Stage::Busy(self.now + remaining);
        }

        let deadline = self.rules.deadline.as_secs_f64();
        Stage::Overdue(format!("{} within {deadline} s", describe_stuck(current)))
    }

    /// Returns whether an update must wait for this unhealthy task to recover. A rollback does not
    /// wait for tasks that the failed update never replaced.
    fn awaits_health(&self, task: &Task) -> bool {
        task.status.health() == Health::Unhealthy
            && match self.service.update.state() {
                UpdateState::Updating | UpdateState::Paused => true,
                UpdateState::RollingBack | UpdateState::RollbackPaused => self.is_from_update(task),
                UpdateState::None | UpdateState::Completed | UpdateState::RolledBack => false,
            }
    }

    /// Returns whether the slot has no current task and will not be restarted.
    fn is_exhausted(&self, tasks: &[&Arc<Task>]) -> bool {
        let last = slots::last(self.service, tasks);
        self.live_current_task(tasks).is_none() && last.is_some_and(|last| self.is_given_up(last))
    }

    /// Returns whether the task has terminated and its policy forbids a restart.
    fn is_given_up(&self, last: &Task) -> bool {
        let policy = last.spec.restart.unwrap_or_default();
        last.state().is_terminal()
            && last.desired < TaskState::Shutdown
            && decide(&policy, last, self.now) == Decision::NoRestart
    }

    /// Returns the time until which an updated slot still counts against the parallelism.
    fn paced_until(
        &self,
        tasks: &[&Arc<Task>],
        leader_state: &mut LeaderState,
    ) -> Option<SystemTime> {
        let current =
            self.live_current_task(tasks).filter(|current| self.is_from_update(current))?;
        if !self.in_progress {
            return None;
        }
        let remaining = self.rules.pace.checked_sub(leader_state.running_for(current))?;
        (!remaining.is_zero()).then(|| self.now + remaining)
    }

    /// Returns the plan for an update in progress.
    fn active_plan(&self, summary: &SlotSummary) -> Plan {
        let is_proven = summary.good > 0;
        let trusts_health = is_proven && !self.rules.is_paced_by_user && summary.failures() == 0;
        // A faster pace would let a version that fails after its health check reach every slot first.
        let trusted = usize::from(trusts_health && summary.healthy > 0);
        let down = summary.down - trusted;

        let take_over = self.rules.parallelism.saturating_sub(down + summary.pacing);
        let free = take_over.saturating_sub(summary.preparing);
        let failed = summary.retrying.clone();
        let budget = Budget { begin: free, take_over, retry: free, failed };
        Plan { budget, is_proven, is_updated: false, wake_at: summary.wake_at }
    }

    /// Returns a plan in which no further slot starts updating.
    fn paused_plan(&self, summary: &SlotSummary) -> Plan {
        let mut plan = self.active_plan(summary);
        plan.budget.begin = 0;
        plan
    }

    fn record_status(&self, update: UpdateStatus, context: &Context<'_>, changes: &mut Changes) {
        if update != self.service.update {
            changes.update(context, Service { update, ..self.service.clone() });
        }
    }

    /// Handles a service with no active update: starts an update if tasks are outdated, and reports
    /// a new service that misses its progress deadline.
    fn plan_idle(
        &self,
        summary: &SlotSummary,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Plan {
        if summary.old > 0 {
            let state = UpdateState::Updating.into();
            let started_at = Some(context.stamp());
            self.record_status(
                UpdateStatus { state, started_at, ..UpdateStatus::default() },
                context,
                changes,
            );
            return self.active_plan(summary);
        }
        let is_new = self.service.update.state() == UpdateState::None;
        if let Some(text) = summary.overdue.first().filter(|_| is_new) {
            let update = UpdateStatus {
                state: UpdateState::Paused.into(),
                ended_at: Some(context.stamp()),
                message: text.clone(),
                ..UpdateStatus::default()
            };
            self.record_status(update, context, changes);
        }

        let mut plan = Plan { is_updated: true, ..self.active_plan(summary) };
        plan.budget.begin = usize::MAX;
        // Outside an update, only a new service or a slot with a running old task needs a timer.
        let has_older = summary.preparing > 0 || !summary.retrying.is_empty();
        plan.wake_at = plan.wake_at.filter(|_| is_new || has_older);
        plan
    }

    /// Continues, completes, pauses or rolls back the update in progress. Returns `None` if it
    /// starts a rollback.
    fn advance(
        &self,
        is_rollback: bool,
        summary: &SlotSummary,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<Plan> {
        if summary.exceeds_failure_ratio(self.rules.max_failure_ratio) {
            match self.rules.action {
                UpdateFailureAction::Continue => {}
                UpdateFailureAction::Rollback if !is_rollback => {
                    let Err(reason) = self.start_rollback(summary, context, changes) else {
                        return None;
                    };
                    let message =
                        format!("{}; cannot roll back: {reason}", summary.failure_message());
                    return Some(self.pause(is_rollback, summary, message, context, changes));
                }
                // A rollback that fails is paused rather than rolled back again.
                UpdateFailureAction::Pause | UpdateFailureAction::Rollback => {
                    let message = summary.failure_message();
                    return Some(self.pause(is_rollback, summary, message, context, changes));
                }
            }
        }

        let is_updated = summary.old + summary.busy + summary.empty == 0;
        if is_updated {
            self.finish(is_rollback, summary, context, changes);
        }
        Some(Plan { is_updated, ..self.active_plan(summary) })
    }

    /// Records the automatic rollback of a failed update, or returns why it is impossible.
    fn start_rollback(
        &self,
        summary: &SlotSummary,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Result<(), RollbackBlocked> {
        let earlier = self.rollback_target()?;
        let text = summary.failure_message();
        let mut revised =
            ingress::access::roll_back(self.store, self.service, earlier, &text, context);
        revised.service.update.after_failure = true;
        revised.put(self.store, context, changes);
        Ok(())
    }

    /// Returns the revision to roll back to, or the reason why a rollback is impossible.
    fn rollback_target(&self) -> Result<&Revision, RollbackBlocked> {
        let (store, service) = (self.store, self.service);
        if super::dependency::is_one_shot(store, service) {
            return Err(RollbackBlocked::OneShot);
        }
        let earlier = revision::rollback_target(store, service);
        let earlier = earlier.ok_or(RollbackBlocked::NoEarlierRevision)?;
        if self.lacks_earlier_image {
            return Err(RollbackBlocked::MissingImage);
        }
        check_rollback(store, service, earlier)?;
        Ok(earlier)
    }

    /// Records that the update or rollback is paused, with `message` as the reason.
    fn pause(
        &self,
        is_rollback: bool,
        summary: &SlotSummary,
        message: String,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Plan {
        let mut update = self.service.update.clone();
        update.set_state(match is_rollback {
            true => UpdateState::RollbackPaused,
            false => UpdateState::Paused,
        });
        update.ended_at = Some(context.stamp());
        update.message = message;
        self.record_status(update, context, changes);
        self.paused_plan(summary)
    }

    /// Records that the update or rollback has completed.
    fn finish(
        &self,
        is_rollback: bool,
        summary: &SlotSummary,
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let mut update = self.service.update.clone();
        update.ended_at = Some(context.stamp());
        update.cancellation.clear();
        match is_rollback {
            // Keep the message, which explains the rollback.
            true => update.set_state(UpdateState::RolledBack),
            false => {
                update.set_state(UpdateState::Completed);
                update.message = summary.failure_message();
            }
        }
        self.record_status(update, context, changes);
    }
}

/// Checks that nothing else has taken the ports and names of `earlier`, and that it opens no route.
pub(super) fn check_rollback(
    store: &Store,
    service: &Service,
    earlier: &Revision,
) -> Result<(), RollbackBlocked> {
    let mut spec = (*earlier.spec).clone();
    ingress::access::keep_in_service(store, service, &mut spec);

    if let Some(clash) = allocator::find_port_conflict(store, &service.spec.name, &spec.ports) {
        return Err(RollbackBlocked::PortInUse { port: clash.port, owner: clash.owner });
    }
    if let Some(port) = ingress::port_taken_by(store, service, &spec) {
        return Err(RollbackBlocked::IngressPort(port));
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

    if let Some(lost) = ingress::access::lost_in_service(store, service, &spec).first() {
        let service = service.spec.name.clone();
        return Err(RollbackBlocked::PublicRoute { service, lost: lost.to_string() });
    }
    for route in &spec.routes {
        let own = Key::Service(service.id);
        if let Some(owner) = store.route_conflict(own, &route.host, &route.path) {
            let (host, owner) = (route.host.clone(), owner.spec.name.clone());
            return Err(RollbackBlocked::HostInUse { host, owner });
        }
    }

    let restored = Service { spec: spec.into(), ..service.clone() };
    if let Some((_, _, reserved)) = store.reservation_conflict(&restored, store.host_owner(service))
    {
        return Err(RollbackBlocked::Reserved(reserved));
    }
    Ok(())
}

fn describe_failure(task: &Task) -> String {
    let text = match task.status.error.as_str() {
        "" => "exited and will not be restarted",
        error => error,
    };
    format!("{}.{}: {text}", task.service_name, task.slot)
}

/// Describes a task that is not running or not healthy.
fn describe_stuck(task: &Task) -> String {
    let text = task.status_text();
    let goal = match task.state() {
        TaskState::Running => "become healthy",
        _ => "reach the running state",
    };
    format!("{}.{}: {text}: did not {goal}", task.service_name, task.slot)
}
