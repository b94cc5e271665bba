//! Drives rolling updates: how many slots may start updating, when a replacement counts as
//! successful, and what happens when too many fail.
//!
//! An update never leaves more slots without a running task than its parallelism. A slot counts
//! against that limit until its new task runs successfully, including across retries, or until the
//! progress deadline passes. If the user has set no pace and a task has passed its monitor period,
//! one healthy task at a time counts before the end of that period, unless the answers of the new
//! version are doubtful.
//!
//! All inputs come from the tasks and [`UpdateStatus`], except for running and failure durations,
//! which the leader tracks in memory.

mod canary;
mod next_start;
mod pacing;
pub(super) mod rollback;
mod slot_stage;
mod summary;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::{UpdateConfig, UpdateFailureAction, UpdateOrder, UpdateState, UpdateStatus};

use self::summary::SlotSummary;
use super::held_back::HeldBack;
use super::leader_state::LeaderState;
use super::slots::{DesiredSlots, Slots};
use super::update_budget::Budget;
use crate::clock_random::{Context, earliest};
use crate::rules::revision;
use crate::store::{Changes, Service, Slot, Store, Task};

const DEFAULT_MONITOR: Duration = Duration::from_secs(5);
const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);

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

/// Plans one step of a service's update.
struct Updater<'a> {
    store: &'a Store,
    service: &'a Service,
    rules: UpdateRules,
    held_back: HeldBack<'a>,
    /// When the latest update or rollback started.
    began: Option<SystemTime>,
    now: SystemTime,
    /// Whether an update or rollback is running, and not paused.
    in_progress: bool,
    /// Whether no node has the image that a rollback of the update would restore.
    lacks_earlier_image: bool,
    /// Whether the new version fails more requests than the old, although too few for a hold.
    has_doubtful_answers: bool,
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
/// another healthy task. Nor may it after a verdict, which healthy tasks do not disprove.
pub(crate) fn is_safe_to_resume(store: &Store, service: &Service, now: SystemTime) -> bool {
    if service.failed_verdict().is_some() {
        return false;
    }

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
/// a rollback, which changes the spec, or a canary.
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
    let rules = UpdateRules::from_config(config(service)).during_canary(store, service);
    let began = service.update.started_at.as_ref().map(system_time);
    let in_progress = matches!(state, UpdateState::Updating | UpdateState::RollingBack);
    let lacks_earlier_image = in_progress
        && revision::rollback_target(store, service)
            .is_some_and(|earlier| leader_state.without_image.contains(&earlier.id));
    let now = context.now;
    let held_back = HeldBack::new(store, service, now);
    let has_doubtful_answers = leader_state.traffic.is_doubtful(service);
    let updater = Updater {
        store,
        service,
        rules,
        held_back,
        began,
        now,
        in_progress,
        lacks_earlier_image,
        has_doubtful_answers,
    };

    if service.is_updated() {
        leader_state.stop_tracking(slots.values().flatten().map(|task| task.id));
    }
    let mut summary = updater.summarize(slots, wanted, leader_state);
    summary.failed.extend(canary::rejection(store, service));

    let uptime = leader_state.uptime();
    if let Some(update) = leader_state.traffic.judge(store, service, uptime, context) {
        // The next pass acts on the stored hold or verdict.
        updater.record_status(update, context, changes);
        return Some(updater.held_plan(&summary));
    }

    let plan = match state {
        UpdateState::None | UpdateState::Completed | UpdateState::RolledBack => {
            Some(updater.plan_idle(&summary, context, changes))
        }
        UpdateState::Paused | UpdateState::RollbackPaused => {
            let is_updated = summary.is_all_good() && service.failed_verdict().is_none();
            if is_updated {
                updater.finish(is_rollback, &summary, context, changes);
            }
            Some(Plan { is_updated, ..updater.paused_plan(&summary) })
        }
        UpdateState::Updating | UpdateState::RollingBack => {
            updater.advance(is_rollback, &summary, context, changes)
        }
    }?;
    let plan = updater.limit_to_canary(plan, &summary);
    updater.record_next_start(&summary, &plan, context, changes);
    let wake_at = earliest(plan.wake_at, leader_state.traffic.check_at(service, now));
    Some(Plan { wake_at, ..plan })
}

impl Updater<'_> {
    fn record_status(
        &self,
        mut update: UpdateStatus,
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let waits =
            |status: &UpdateStatus| status.hold.is_some() || !status.awaited_canary.is_empty();
        if waits(&self.service.update) && !waits(&update) {
            update.hold_ended_at = Some(context.stamp());
        }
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
    /// starts a rollback or a canary.
    fn advance(
        &self,
        is_rollback: bool,
        summary: &SlotSummary,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Option<Plan> {
        let has_verdict = self.service.failed_verdict().is_some();
        if has_verdict || summary.exceeds_failure_ratio(self.rules.max_failure_ratio) {
            match self.rules.action {
                UpdateFailureAction::Continue if !has_verdict => {}
                UpdateFailureAction::Rollback if !is_rollback => {
                    let Err(reason) = self.start_rollback(summary, context, changes) else {
                        return None;
                    };
                    let message =
                        format!("{}; cannot roll back: {reason}", self.failure_message(summary));
                    return Some(self.pause(is_rollback, summary, message, context, changes));
                }
                // A rollback that fails is paused rather than rolled back again.
                UpdateFailureAction::Pause
                | UpdateFailureAction::Rollback
                | UpdateFailureAction::Continue => {
                    let message = self.failure_message(summary);
                    return Some(self.pause(is_rollback, summary, message, context, changes));
                }
            }
        }

        if let Some(update) = self.canary_step(summary, context.stamp()) {
            let begins = !self.service.is_in_canary() && update.is_in_canary();
            self.record_status(update, context, changes);
            // Until the canary is stored, an empty slot would get the new spec.
            return (!begins).then(|| self.paused_plan(summary));
        }

        let is_held = self.service.update.hold.is_some();
        let is_updated = !is_held && summary.old + summary.busy + summary.empty == 0;
        if is_updated {
            self.finish(is_rollback, summary, context, changes);
        }
        Some(Plan { is_updated, ..self.active_plan(summary) })
    }

    /// Describes why the update has failed.
    fn failure_message(&self, summary: &SlotSummary) -> String {
        let verdict = self.service.failed_verdict();
        verdict.map_or_else(|| summary.failure_message(), |verdict| verdict.to_string())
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
        update.end_hold();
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
