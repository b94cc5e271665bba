//! Starts each [`Action`] in each [`Stage`] of another operation, on the real store and loops.
//!
//! The agents stand still while the two operations meet, so the first stays in its stage. They then
//! continue, and both operations must end. Each test reports all of its failing pairs.

mod admission;
mod scenario;
mod site;

use std::panic::{AssertUnwindSafe, catch_unwind};

use self::scenario::{is_possible, needs_stalled_rollout};
use self::site::{Answer, STACK, Site};
use crate::conflict::{Action, Activity, Decision, Stage, decision};

/// Number of passes in which the leader's loops start an operation that need not wait.
const PASSES_TO_START: usize = 6;

/// The event that occurs while both operations exist.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Variant {
    Plain,
    LeaderChange,
    CancelRunning,
    CancelRequested,
}

/// An action that is requested during a stage.
struct Pair {
    site: Site,
    action: Action,
    stage: Stage,
    /// The activities at the time of the request.
    running: Vec<Activity>,
    /// The latest answer to the request.
    answer: Answer,
}

impl Pair {
    fn run(mut site: Site, action: Action, stage: Stage, variant: Variant) {
        site.is_frozen = true;
        site.lead();
        let running = site.activities();
        let answer = site.request(action);
        let mut pair = Self { site, action, stage, running, answer };

        for _ in 0..PASSES_TO_START {
            pair.step();
        }
        pair.assert_table_is_followed();

        match variant {
            Variant::Plain => {}
            Variant::LeaderChange => pair.site = pair.site.with_new_leader(),
            Variant::CancelRunning => pair.cancel_running(),
            Variant::CancelRequested => pair.cancel_requested(),
        }
        pair.step();

        pair.finish();
        pair.assert_refusal_is_explained();
        pair.assert_no_interruption(variant);
    }

    /// Repeats a waiting request, as its client does, and lets the cluster advance.
    fn step(&mut self) {
        if matches!(self.answer, Answer::Waits(_)) {
            self.answer = self.site.submit(self.action);
        }
        self.site.lead();
        self.site.run_agents();
    }

    /// Returns whether the table has `wanted` for the action and any running activity.
    fn table_has(&self, wanted: Decision) -> bool {
        self.running.iter().any(|activity| decision(self.action, activity.stage) == wanted)
    }

    fn assert_table_is_followed(&self) {
        let is_blocked = self.table_has(Decision::Wait) || self.table_has(Decision::Refuse);
        let has_started = self.answer == Answer::Done && self.site.has_started(self.action);
        let answer = &self.answer;

        if is_blocked {
            assert!(!has_started, "turn: the action has started, although the table blocks it");
            let remains = self.site.activity(self.stage).is_some();
            assert!(remains, "turn: a blocked action has ended the stage");
        } else if self.stage != Stage::Removal {
            let state = self.site.describe();
            assert!(has_started, "turn: the table lets the action start: {answer:?}; {state}");
        }
    }

    fn cancel_running(&mut self) {
        let original = self.running.iter().find(|activity| activity.stage == self.stage);
        let id = &original.expect("the stage was reached").operation.id;
        let current = self.site.activities();
        if let Some(activity) = current.iter().find(|activity| activity.operation.id == *id) {
            self.site.cancel(activity);
        }
    }

    fn cancel_requested(&mut self) {
        if matches!(self.answer, Answer::Waits(_)) {
            self.answer = Answer::Withdrawn;
            return;
        }

        let is_new = |activity: &Activity| {
            self.running.iter().all(|old| old.operation.id != activity.operation.id)
        };
        if let Some(activity) = self.site.activities().into_iter().find(is_new) {
            self.site.cancel(&activity);
        }
    }

    /// Lets the agents continue until nothing is left.
    fn finish(&mut self) {
        let mut quiet_passes = 0;
        for _ in 0..site::MAX_PASSES {
            // A drain that has waited commits only now, and the database is bound to its node.
            self.site.release();
            self.step();
            quiet_passes = if self.leftover().is_none() { quiet_passes + 1 } else { 0 };
            if quiet_passes == 3 {
                return;
            }
        }
        let leftover = self.leftover().unwrap_or_else(|| "the stack does not stay idle".to_owned());
        panic!("end: {leftover}; {}", self.site.describe());
    }

    /// Describes something that still waits, runs, is held or is stopped without a request.
    fn leftover(&self) -> Option<String> {
        if let Answer::Waits(stage) = self.answer {
            return Some(format!("the request still waits for {stage:?}"));
        }
        if let Some(work) = self.site.unfinished_work() {
            return Some(work);
        }

        let may_be_down = match self.action {
            Action::Stop | Action::Remove => true,
            // The scenario has stopped the database.
            Action::Start => self.answer != Answer::Done,
            _ => false,
        };
        if may_be_down || self.stage == Stage::Removal {
            return None;
        }
        let down = ["db", "web"].into_iter().find(|name| !self.site.is_running(name));
        down.map(|name| format!("service {STACK}_{name} does not run"))
    }

    fn assert_refusal_is_explained(&self) {
        let Answer::Refused(message) = &self.answer else { return };
        let names =
            |other: &Activity| message.contains(&format!("the {} of", other.operation.kind()));
        let is_explained = self.stage == Stage::Removal || self.running.iter().any(names);
        assert!(is_explained, "refusal: the message names no running operation: {message}");
    }

    fn assert_no_interruption(&self, variant: Variant) {
        let ends_stage =
            matches!(decision(self.action, self.stage), Decision::Supersede | Decision::Replace);
        let may_interrupt = ends_stage || variant == Variant::CancelRunning;
        for &interrupted in &self.site.interrupted {
            let is_allowed = may_interrupt && interrupted == self.stage;
            assert!(is_allowed, "interruption: a task was stopped during a {interrupted:?}");
        }
    }
}

/// Runs `work`, and returns the message of its panic as an error.
fn caught<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        formatted.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default().to_owned()
    })
}

/// Returns the failures of the pairs that start from the same setup of `stage`.
fn failures_in(idle: &Site, stage: Stage, is_stalled: bool, variant: Variant) -> Vec<String> {
    let mut actions = Action::ALL.to_vec();
    actions.retain(|action| is_possible(*action, stage));
    actions.retain(|action| needs_stalled_rollout(*action, stage) == is_stalled);
    if actions.is_empty() {
        return Vec::new();
    }

    let setup = caught(|| {
        let mut site = idle.with_new_leader();
        if is_stalled {
            site.stall_rollout();
        }
        site.enter(stage);
        site
    });
    let site = match setup {
        Ok(site) => site,
        Err(why) => {
            return vec![format!("{actions:?} during {stage:?}, {variant:?}: setup: {why}")];
        }
    };

    let mut failures = Vec::new();
    for action in actions {
        if let Err(why) = caught(|| Pair::run(site.fork(), action, stage, variant)) {
            failures.push(format!("{action:?} during {stage:?}, {variant:?}: {why}"));
        }
    }
    failures
}

fn assert_all_pairs_end(variant: Variant) {
    let idle = Site::new();
    let mut failures = Vec::new();
    for stage in Stage::ALL {
        for is_stalled in [false, true] {
            failures.extend(failures_in(&idle, stage, is_stalled, variant));
        }
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn every_pair_of_operations_ends() {
    assert_all_pairs_end(Variant::Plain);
}

#[test]
fn every_pair_ends_after_a_leader_change() {
    assert_all_pairs_end(Variant::LeaderChange);
}

#[test]
fn every_pair_ends_after_the_running_operation_is_canceled() {
    assert_all_pairs_end(Variant::CancelRunning);
}

#[test]
fn every_pair_ends_after_the_requested_operation_is_canceled() {
    assert_all_pairs_end(Variant::CancelRequested);
}
