//! Property tests for jobs with random task outcomes and reconciliation timing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proptest::prelude::any;
use proptest::sample::select;
use shoal_proto::TaskId;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{ConcurrencyPolicy, JobStatus, RestartPolicy, TaskState};

use super::super::place;
use super::{Script, job, scheduled};
use crate::store::{Slot, Task};
use crate::testing::{Lcg, for_any};

/// Advances random tasks by one state. `failing` is the percentage of finishing tasks that fail.
fn advance(script: &mut Script, random: &mut Lcg, failing: u64) {
    place(&mut script.cluster);
    let tasks: Vec<Arc<Task>> = script.cluster.store.tasks().cloned().collect();
    for task in tasks {
        if task.state().is_terminal() || task.node.is_none() || random.below(2) == 0 {
            continue;
        }
        let next = match task.state() {
            _ if task.desired > TaskState::Running => TaskState::Shutdown,
            TaskState::Assigned => TaskState::Starting,
            TaskState::Starting => TaskState::Running,
            _ if random.below(100) < failing => TaskState::Failed,
            _ => TaskState::Complete,
        };
        script.cluster.report(task.id, next);
    }
}

fn in_state(script: &Script, state: TaskState) -> Vec<Slot> {
    let tasks = script.cluster.store.tasks().filter(|task| task.state() == state);
    tasks.map(|task| task.slot).collect()
}

fn active_slots(script: &Script) -> Vec<Slot> {
    let tasks = script.cluster.store.tasks().filter(|task| !task.state().is_terminal());
    tasks.map(|task| task.slot).collect()
}

#[test]
fn reaches_completions_within_concurrency_limit() {
    let inputs = (1u64..8, 0u64..5, 0u64..60, any::<u64>());
    for_any(100, inputs, |(total, concurrent, failing, seed)| {
        let mut random = Lcg(seed);
        let limit = if concurrent == 0 { total } else { concurrent.min(total) };
        let mut script = Script::new(job(concurrent, total));
        let mut rounds = 0;
        while script.service().job.ended_at.is_none() {
            advance(&mut script, &mut random, failing);
            script.wait(random.below(4));
            let (active, done) = (active_slots(&script), in_state(&script, TaskState::Complete));
            assert!(active.len() as u64 <= limit, "{active:?} are active at once");
            assert!(active.iter().all(|slot| !done.contains(slot)), "{active:?} after {done:?}");
            rounds += 1;
            assert!(rounds < 2000, "the job did not finish: {:?}", script.service().job);
        }
        let done = in_state(&script, TaskState::Complete);
        let different: BTreeSet<Slot> = done.iter().copied().collect();
        assert_eq!((done.len() as u64, different.len() as u64), (total, total));
        script.wait(3600);
        assert!(active_slots(&script).is_empty(), "a finished job was restarted");
    });
}

#[test]
fn attempts_never_exceed_policy_limit() {
    for_any(100, (1u64..6, 1u32..5, any::<u64>()), |(total, max_attempts, seed)| {
        let mut random = Lcg(seed);
        let mut spec = job(0, total);
        spec.task.get_or_insert_default().restart =
            Some(RestartPolicy { max_attempts, ..RestartPolicy::default() });
        let mut script = Script::new(spec);
        let mut tried: BTreeMap<Slot, BTreeSet<TaskId>> = BTreeMap::new();
        let mut rounds = 0;
        // No time passes, so all failures are consecutive.
        while script.service().job.ended_at.is_none() {
            advance(&mut script, &mut random, 70);
            script.reconcile();
            for task in script.cluster.store.tasks() {
                tried.entry(task.slot).or_default().insert(task.id);
            }
            rounds += 1;
            assert!(rounds < 2000, "the job did not finish: {:?}", script.service().job);
        }
        let limit = max_attempts as usize + 1;
        let done: BTreeSet<Slot> = in_state(&script, TaskState::Complete).into_iter().collect();
        for (slot, tasks) in &tried {
            assert!(tasks.len() <= limit, "{slot} was tried {} times", tasks.len());
            // A slot is only abandoned after its last attempt.
            assert!(done.contains(slot) || tasks.len() == limit, "{slot} was given up early");
        }
        let failed = total - done.len() as u64;
        let message = script.service().job.message;
        let expected = format!("{failed} of {total} tasks failed; ");
        assert!(message.starts_with(&expected) || (failed == 0 && message.is_empty()), "{message}");
    });
}

fn due(job: &JobStatus) -> Option<SystemTime> {
    job.due_at.as_ref().map(system_time)
}

/// Even with late reconciliation or a clock that moves backward, each due time starts at most one
/// run, and overlapping runs follow the concurrency policy.
#[test]
fn scheduled_runs_start_once_and_follow_concurrency_policy() {
    use ConcurrencyPolicy::{Allow, Forbid, Replace};
    let policies = select(vec![Forbid, Allow, Replace]);
    for_any(100, (1u64..6, policies, any::<u64>()), |(minutes, policy, seed)| {
        let mut random = Lcg(seed);
        let mut script = Script::new(scheduled(&format!("*/{minutes} * * * *"), policy));
        let begin = script.cluster.now;
        let (mut latest, mut before) = (begin, script.service().job);
        for _ in 0..120 {
            advance(&mut script, &mut random, 20);
            match random.below(8) {
                0 => script.cluster.now -= Duration::from_secs(30),
                _ => script.cluster.now += Duration::from_secs(random.below(100)),
            }
            latest = latest.max(script.cluster.now);
            script.reconcile();
            let job = script.service().job;
            if job.iteration != before.iteration {
                assert_eq!(job.iteration, before.iteration + 1);
                assert!(due(&job) > due(&before), "{job:?} after {before:?}");
                assert!(due(&job) <= Some(latest), "{job:?} begins early");
                let had_ended = before.iteration == 0 || before.ended_at.is_some();
                assert!(policy != Forbid || had_ended, "{job:?} after {before:?}");
            }
            let passed = latest.duration_since(begin).unwrap().as_secs() / (60 * minutes);
            assert!(job.iteration <= passed, "{} runs in {passed} periods", job.iteration);
            let mut at_once: BTreeMap<u64, usize> = BTreeMap::new();
            for task in script.cluster.store.tasks() {
                let is_older = task.job_iteration != job.iteration;
                assert!(!(is_older && task.is_live() && policy != Allow), "{task:?} is still live");
                assert!(policy != Allow || task.stop_reason.is_empty(), "{}", task.stop_reason);
                if !task.state().is_terminal() {
                    *at_once.entry(task.job_iteration).or_default() += 1;
                }
            }
            assert!(at_once.values().all(|count| *count == 1), "tasks of one run: {at_once:?}");
            before = job;
        }
        assert!(before.iteration > 0, "no run was started");
    });
}
