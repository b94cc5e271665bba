//! Property tests for the availability and final state of failing updates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proptest::prelude::any;
use proptest::sample::select;
use shoal_proto::v1::{TaskState, UpdateConfig, UpdateFailureAction, UpdateOrder, UpdateState};

use super::super::place;
use super::{Script, config, seconds};
use crate::store::{Slot, Task};
use crate::testing::{Lcg, for_any};

/// The percentage of new-spec tasks that fail, and the state in which they fail.
#[derive(Debug, Clone, Copy)]
struct Failing {
    percent: u64,
    state: TaskState,
}

/// Advances most tasks by one state.
fn advance(script: &mut Script, random: &mut Lcg, failing: Failing) {
    place(&mut script.cluster);
    let tasks: Vec<Arc<Task>> = script.cluster.store.tasks().cloned().collect();
    for task in tasks {
        if task.state().is_terminal() || task.node.is_none() || random.below(3) == 0 {
            continue;
        }
        let fails = task.spec_version == 2 && random.below(100) < failing.percent;
        let next = match task.state() {
            _ if task.desired > TaskState::Running => TaskState::Shutdown,
            TaskState::Preparing if fails && failing.state == TaskState::Preparing => {
                TaskState::Rejected
            }
            state if fails && failing.state == state => TaskState::Failed,
            state if state >= task.desired => continue,
            TaskState::Assigned => TaskState::Preparing,
            TaskState::Preparing => TaskState::Ready,
            TaskState::Ready => TaskState::Starting,
            _ => TaskState::Running,
        };
        script.cluster.report(task.id, next);
    }
    script.reconcile();
}

/// Time after which a failing slot is skipped.
const DEADLINE: Duration = Duration::from_secs(60);

/// Returns the slots with a live running task, optionally of a specific spec version.
fn running(script: &Script, version: Option<u64>) -> BTreeSet<Slot> {
    let tasks = script.cluster.store.tasks().filter(|task| {
        task.state() == TaskState::Running
            && task.desired <= TaskState::Running
            && version.is_none_or(|version| task.spec_version == version)
    });
    tasks.map(|task| task.slot).collect()
}

/// The time since which each unavailable slot has had no running task.
#[derive(Default)]
struct Outages(BTreeMap<Slot, SystemTime>);

impl Outages {
    fn observe(&mut self, script: &Script) {
        let up = running(script, None);
        let slots: BTreeSet<Slot> = script.cluster.store.tasks().map(|task| task.slot).collect();
        self.0.retain(|slot, _| !up.contains(slot));
        for slot in slots.difference(&up) {
            self.0.entry(*slot).or_insert(script.cluster.now);
        }
    }

    /// Counts the outages that have not reached the deadline.
    fn recent(&self, now: SystemTime) -> u64 {
        let times = self.0.values();
        times.filter(|since| now.duration_since(**since).unwrap() < DEADLINE).count() as u64
    }
}

/// Returns the slots that have had a task of the new spec.
fn begun(script: &Script) -> BTreeSet<Slot> {
    let tasks = script.cluster.store.tasks().filter(|task| task.spec_version == 2);
    tasks.map(|task| task.slot).collect()
}

fn order(start_first: bool) -> i32 {
    let order = if start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
    order.into()
}

/// A failing update never takes down more slots than its order and parallelism allow, except for
/// slots that fail past the deadline. It ends rolled back, paused or completed, as configured.
#[test]
fn failing_update_respects_budget_and_failure_action() {
    use UpdateFailureAction::{Continue, Pause, Rollback};
    let update = (0u64..4, any::<bool>(), select(vec![Pause, Continue, Rollback]), any::<bool>());
    let rollback = (0u64..4, any::<bool>());
    let states = vec![TaskState::Preparing, TaskState::Starting, TaskState::Running];
    let failing = (select(vec![0u64, 30, 100]), select(states));
    let inputs = (1u64..6, update, rollback, failing, any::<u64>());
    for_any(150, inputs, |(replicas, update, rollback, (percent, state), seed)| {
        let (parallelism, start_first, action, has_ratio) = update;
        let (back_parallelism, back_start_first) = rollback;
        let ratio = if has_ratio { 0.5 } else { 0.0 };
        let update = UpdateConfig {
            parallelism: Some(parallelism),
            order: order(start_first),
            failure_action: action.into(),
            max_failure_ratio: ratio,
            progress_deadline: seconds(DEADLINE.as_secs()),
            ..config()
        };
        let rollback = UpdateConfig {
            parallelism: Some(back_parallelism),
            order: order(back_start_first),
            ..config()
        };
        // A task that fails after it starts running causes an outage that the update cannot
        // prevent.
        let ends_late = state == TaskState::Running && percent > 0;
        let at_once = |parallelism| if parallelism == 0 { replicas } else { parallelism };
        let costs = |start_first, parallelism| if start_first { 0 } else { at_once(parallelism) };
        let max_down =
            costs(start_first, parallelism).max(costs(back_start_first, back_parallelism));
        let mut outages = Outages::default();
        let mut check = |script: &Script| {
            outages.observe(script);
            let down = outages.recent(script.cluster.now);
            assert!(ends_late || down <= max_down, "{down} of {max_down}: {}", script.line());
        };

        let mut random = Lcg(seed);
        let mut script = Script::with_rollback(replicas, update, rollback);
        script.deploy("app:2");
        let failing = Failing { percent, state };
        let mut rounds = 0;
        let end = loop {
            advance(&mut script, &mut random, failing);
            check(&script);
            script.wait(random.below(3));
            check(&script);
            match script.service().update.state() {
                UpdateState::Updating | UpdateState::RollingBack => {}
                end => break end,
            }
            rounds += 1;
            assert!(rounds < 1500, "the update did not finish: {}", script.line());
        };
        let (done, failed) = match action {
            Pause => (percent < 100, UpdateState::Paused),
            Rollback => (percent < 100, UpdateState::RolledBack),
            Continue => (true, UpdateState::Completed),
        };
        let may_be_done = done || ends_late;
        assert!(
            (may_be_done && end == UpdateState::Completed) || (percent > 0 && end == failed),
            "{}",
            script.line()
        );
        match end {
            UpdateState::RolledBack => {
                assert_eq!(running(&script, Some(1)).len() as u64, replicas, "{}", script.line());
                let mut left =
                    script.cluster.store.tasks().filter(|task| !task.state().is_terminal());
                assert!(left.all(|task| task.spec_version == 1), "{}", script.line());
            }
            UpdateState::Completed if !has_ratio && action != Continue => {
                assert_eq!(running(&script, Some(2)).len() as u64, replicas, "{}", script.line());
            }
            UpdateState::Paused => {
                assert!(script.service().update.message.contains("web."), "{}", script.line());
                let before = begun(&script);
                for _ in 0..20 {
                    advance(&mut script, &mut random, failing);
                    script.wait(random.below(3));
                    check(&script);
                }
                assert_eq!(
                    begun(&script),
                    before,
                    "a slot started updating while paused: {}",
                    script.line()
                );
            }
            _ => {}
        }
    });
}
