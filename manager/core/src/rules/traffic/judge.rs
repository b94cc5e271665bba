//! The rule: a cheap hold on suspicion, and then a trial that may give a verdict.
//!
//! Requests are not independent, because one client can send any number of them. They therefore
//! only justify a hold. A verdict needs votes, of which each client has one, or requests that the
//! old version has served.

use std::time::Duration;

use shoal_proto::v1::{
    AnswerTotals, TrafficOutcome, TrafficVerdict, UpdateHold, UpdateState, UpdateStatus,
};

use super::comparison::Threshold;
use super::reports::Evidence;
use crate::clock_random::Context;

/// The difference between the requests of both versions that keeps an update from speeding up.
const DOUBT: Threshold = Threshold { min_failures: 2, margin: 0.02, significance: 0.1 };
/// The difference between the requests of both versions that holds an update.
const SUSPICION: Threshold = Threshold { min_failures: 2, margin: 0.02, significance: 0.0003 };
/// The difference between the votes of both versions that fails an update.
const WORSE_THAN_OLD: Threshold = Threshold { min_failures: 5, margin: 0.02, significance: 0.0001 };
/// Number of failed repeats that fail a version that has served nobody.
const MIN_FAILED_REPEATS: u64 = 5;

/// Minimum time for which a new task may fail requests before a trial opens.
const MIN_WARM_UP: Duration = Duration::from_secs(30);
/// Age of a trial before its votes count. The first votes are those of the fastest responses.
const MIN_VOTING_PERIOD: Duration = Duration::from_secs(10);
/// Length of the trial in a hold on suspicion.
const TRIAL_PERIOD: Duration = Duration::from_secs(60);
/// Length of each trial in a planned hold.
const PLANNED_TRIAL_PERIOD: Duration = Duration::from_secs(600);
/// Age of a hold on suspicion after which nothing restarts its trial, so that every such hold ends.
const MAX_POSTPONEMENT: Duration = Duration::from_secs(240);

/// Time without a failure that ends a hold on suspicion.
const QUIET_PERIOD: Duration = Duration::from_secs(15);
/// Number of answers that the quiet period must contain.
const MIN_QUIET_ANSWERS: u64 = 5;

/// The timers with which the leader judges one update. All times are uptimes.
#[derive(Debug)]
pub struct Judge {
    warm_up: Duration,
    /// When a trial may open.
    warm_at: Duration,
    trial: Option<Trial>,
    suspicion: Option<Suspicion>,
}

#[derive(Debug, Clone, Copy)]
struct Trial {
    id: u64,
    opened_at: Duration,
}

/// The progress of a hold on suspicion.
#[derive(Debug, Clone, Copy)]
struct Suspicion {
    since: Duration,
    /// When the new version was last seen to fail a request.
    failed_at: Duration,
    /// The new version's answers at `failed_at`.
    answers: AnswerTotals,
}

impl Judge {
    /// Creates the judge of an update whose tasks have a health check with `start_period`.
    #[must_use]
    pub fn new(start_period: Duration, uptime: Duration) -> Self {
        let warm_up = start_period.max(MIN_WARM_UP);
        Self { warm_up, warm_at: uptime.saturating_add(warm_up), trial: None, suspicion: None }
    }

    /// Returns the ID of the open trial, or 0.
    #[must_use]
    pub fn trial(&self) -> u64 {
        self.trial.map_or(0, |trial| trial.id)
    }

    /// Discards the trial and waits for another warm-up, because a new task has begun to serve or
    /// something that the tasks may need is down.
    pub fn restart_warm_up(&mut self, uptime: Duration) {
        if self.may_postpone(uptime) {
            self.warm_at = uptime.saturating_add(self.warm_up);
            self.trial = None;
        }
    }

    /// Discards the trial, because the shares of the versions have changed. A failure of both
    /// versions could otherwise seem to prefer one.
    pub fn restart_trial(&mut self, uptime: Duration) {
        if self.may_postpone(uptime) {
            self.trial = None;
        }
    }

    fn may_postpone(&self, uptime: Duration) -> bool {
        self.suspicion.is_none_or(|suspicion| uptime < suspicion.since + MAX_POSTPONEMENT)
    }

    /// Returns the outcome to store for `update`, if there is a new one. `random` provides the ID of
    /// a trial that opens.
    pub fn step(
        &mut self,
        update: &UpdateStatus,
        evidence: &Evidence,
        uptime: Duration,
        random: impl FnOnce() -> u64,
    ) -> Option<TrafficOutcome> {
        let Some(hold) = update.hold else {
            self.trial = None;
            self.suspicion = None;
            // An update has one hold on suspicion, which bounds the delay that an outsider can cause.
            let is_suspected = update.traffic.is_none() && is_suspicious(evidence);
            return is_suspected.then_some(TrafficOutcome::Suspected);
        };

        if self.trial.is_none() && uptime >= self.warm_at {
            self.trial = Some(Trial { id: random().max(1), opened_at: uptime });
        }
        if hold.is_planned() {
            self.step_planned(evidence, uptime)
        } else {
            let baseline = update.traffic.and_then(|traffic| traffic.old).unwrap_or(evidence.old);
            self.step_suspected(evidence, baseline, uptime)
        }
    }

    fn step_planned(&mut self, evidence: &Evidence, uptime: Duration) -> Option<TrafficOutcome> {
        self.suspicion = None;
        // Trials repeat without limit, so without the suspicion their false verdicts would add up.
        let verdict = self.verdict(evidence, uptime).filter(|_| is_suspicious(evidence));
        if verdict.is_none() && self.has_trial_lasted(PLANNED_TRIAL_PERIOD, uptime) {
            self.trial = None;
        }
        verdict
    }

    /// Takes a step in a hold on suspicion. `baseline` is what the old version had answered before
    /// the hold, so that a failure of both versions does not pass as a recovery.
    fn step_suspected(
        &mut self,
        evidence: &Evidence,
        baseline: AnswerTotals,
        uptime: Duration,
    ) -> Option<TrafficOutcome> {
        let fresh = Suspicion { since: uptime, failed_at: uptime, answers: evidence.new };
        let suspicion = self.suspicion.get_or_insert(fresh);
        if evidence.new.failed > suspicion.answers.failed {
            *suspicion = Suspicion { since: suspicion.since, ..fresh };
        }
        let quiet_answers = evidence.new.requests.saturating_sub(suspicion.answers.requests);
        if uptime >= suspicion.failed_at + QUIET_PERIOD && quiet_answers >= MIN_QUIET_ANSWERS {
            return Some(TrafficOutcome::Cleared);
        }

        if let Some(verdict) = self.verdict(evidence, uptime) {
            return Some(verdict);
        }
        if !self.has_trial_lasted(TRIAL_PERIOD, uptime) {
            return None;
        }

        let has_recovered =
            evidence.new.requests > 0 && !SUSPICION.is_exceeded(evidence.new, baseline);
        Some(if has_recovered { TrafficOutcome::Cleared } else { TrafficOutcome::NoVerdict })
    }

    /// Returns the failure that the open trial has shown, if any.
    fn verdict(&self, evidence: &Evidence, uptime: Duration) -> Option<TrafficOutcome> {
        if self.trial?.id != evidence.trial {
            return None;
        }

        let has_served_nobody = evidence.new.failed == evidence.new.requests;
        if has_served_nobody
            && evidence.failed_repeats >= MIN_FAILED_REPEATS
            && evidence.was_old_working
        {
            return Some(TrafficOutcome::NeverWorked);
        }

        let is_worse = self.has_trial_lasted(MIN_VOTING_PERIOD, uptime)
            && WORSE_THAN_OLD.is_met(evidence.new_votes, evidence.old_votes);
        is_worse.then_some(TrafficOutcome::WorseThanOld)
    }

    fn has_trial_lasted(&self, period: Duration, uptime: Duration) -> bool {
        self.trial.is_some_and(|trial| uptime >= trial.opened_at + period)
    }
}

/// Returns whether the new version may be worse, so that the update must give each task its whole
/// monitor period. The last old task could otherwise stop before the answers justify a hold.
#[must_use]
pub fn is_doubtful(evidence: &Evidence) -> bool {
    DOUBT.is_met(evidence.new, evidence.old)
}

fn is_suspicious(evidence: &Evidence) -> bool {
    SUSPICION.is_met(evidence.new, evidence.old)
}

/// Returns `update` with the `outcome` of `spec_version`, and with the hold that follows from it. A
/// failure keeps its hold until the failure action has run.
#[must_use]
pub fn with_outcome(
    update: &UpdateStatus,
    spec_version: u64,
    outcome: TrafficOutcome,
    evidence: &Evidence,
    context: &Context<'_>,
) -> UpdateStatus {
    // A new leader may have no reports, and then keeps the counts of its predecessor.
    let stored = update.traffic.unwrap_or_default();
    let latest = |reported: AnswerTotals, stored: Option<AnswerTotals>| {
        stored.filter(|_| reported.requests == 0).or(Some(reported))
    };
    let traffic = TrafficVerdict {
        outcome: outcome.into(),
        spec_version,
        new: latest(evidence.new, stored.new),
        old: latest(evidence.old, stored.old),
        old_beside_new: latest(evidence.old_beside_new, stored.old_beside_new),
    };

    let mut update = UpdateStatus { traffic: Some(traffic), ..update.clone() };
    match outcome {
        TrafficOutcome::Suspected => {
            // This reopens an update that has completed within the monitor period of its deploy.
            update.set_state(UpdateState::Updating);
            update.ended_at = None;
            update.hold = Some(UpdateHold::on_suspicion(context.stamp()));
        }
        TrafficOutcome::Cleared | TrafficOutcome::NoVerdict => update.hold = None,
        TrafficOutcome::Unspecified
        | TrafficOutcome::WorseThanOld
        | TrafficOutcome::NeverWorked => {}
    }
    update
}
