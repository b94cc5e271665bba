//! Property tests for restarts with random task lifetimes and final states.

use std::time::{Duration, SystemTime};

use proptest::collection::vec;
use proptest::option;
use proptest::sample::select;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{RestartCondition, RestartPolicy, TaskState};

use super::{reconcile, seconds};
use crate::testing::{Cluster, for_any, placed, service, task_spec_of};

const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// The outcome of one task in the slot.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    /// Delay before the task could start.
    waited: Duration,
    lived: Duration,
    end: TaskState,
}

/// Runs successive tasks with the given lifetimes and final states. Returns the attempts and
/// whether another task follows.
fn attempts(policy: RestartPolicy, lives: &[(u64, TaskState)]) -> (Vec<Attempt>, bool) {
    let mut cluster = Cluster::default();
    let mut web = service(1, "web", 1);
    task_spec_of(&mut web).restart = Some(policy);
    cluster.put(web);
    reconcile(&mut cluster);
    let mut attempts = Vec::new();
    for &(lived, end) in lives {
        let task = cluster.store.tasks().find(|task| task.is_live()).cloned();
        let Some(task) = task else { break };
        let start: SystemTime = task.not_before.as_ref().map_or(cluster.now, system_time);
        let waited = start.duration_since(cluster.now).unwrap();
        let lived = Duration::from_secs(lived);
        cluster.now = start + lived;
        cluster.put(placed((*task).clone(), 1, TaskState::Assigned));
        cluster.report(task.id, end);
        reconcile(&mut cluster);
        attempts.push(Attempt { waited, lived, end });
    }
    // An abandoned slot must stay abandoned.
    cluster.now += Duration::from_secs(3600);
    reconcile(&mut cluster);
    let has_next = cluster.store.tasks().any(|task| task.is_live());
    (attempts, has_next)
}

#[test]
fn backoff_grows_and_respects_max_attempts() {
    use RestartCondition::{Any, None as Never, OnFailure};
    use TaskState::{Complete, Failed, Rejected};
    let policy = (
        option::of(0u64..20),
        0u32..5,
        option::of(1u64..60),
        select(vec![Any, Any, OnFailure, OnFailure, Never]),
    );
    let lives = vec((0u64..70, select(vec![Failed, Failed, Rejected, Complete])), 1..20);
    for_any(256, (policy, lives), |((delay, max_attempts, window, condition), lives)| {
        let policy = RestartPolicy {
            condition: condition.into(),
            delay: delay.and_then(seconds),
            max_attempts,
            window: window.and_then(seconds),
            ..RestartPolicy::default()
        };
        let (attempts, has_next) = attempts(policy, &lives);
        let window = Duration::from_secs(window.unwrap_or(10));
        let min_delay = Duration::from_secs(delay.unwrap_or(0)).min(MAX_BACKOFF);
        // Number of restarts since a task last survived the window.
        let mut in_row = 0;
        for (index, attempt) in attempts.iter().enumerate() {
            let was_stable = attempt.end != Rejected && attempt.lived >= window;
            in_row = if was_stable { 1 } else { in_row + 1 };
            let is_wanted = match condition {
                Any => true,
                OnFailure => attempt.end != Complete,
                Never => false,
            };
            let next = attempts.get(index + 1);
            let follows = next.is_some() || has_next;
            let may_follow = is_wanted && (max_attempts == 0 || in_row <= max_attempts);
            assert_eq!(follows, may_follow, "after task {index} of {attempts:?}");
            let Some(next) = next else { break };
            assert!(next.waited <= MAX_BACKOFF && next.waited >= min_delay, "{attempts:?}");
            assert!(was_stable || next.waited >= attempt.waited, "{index}: {attempts:?}");
        }
    });
}
