//! Evaluates alerts on the leader and delivers them. This module only does I/O; the rules are in
//! [`shoal_core::alert`]. It runs in tasks of its own, so it never delays the control loops.

mod delivery;
mod message;
pub(crate) mod quorum;
pub(crate) mod webhook;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use shoal_core::alert::Evaluator;
use tokio::task::JoinSet;

use crate::raft::{ProposeError, Raft};
use crate::transaction;

/// Minimum pause between evaluations.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between evaluations of an unchanged cluster that has problems.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Ratio of the pause to the duration of an evaluation, which reads every task.
const PAUSE_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Evaluates and delivers alerts until the future is dropped.
pub(crate) async fn run(raft: &Raft) {
    let mut tasks = JoinSet::new();
    tasks.spawn(evaluate(raft.clone()));
    tasks.spawn(delivery::run(raft.clone()));
    tasks.join_next().await;
}

async fn evaluate(raft: Raft) {
    let mut evaluator = Evaluator::default();
    let (mut evaluated, mut evaluated_at) = (None, Instant::now());
    let mut pause = CHECK_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        let (store, unreachable) = (raft.store(), unreachable_managers(&raft));
        let inputs = Some((store.version(), unreachable.clone()));
        let is_due = evaluator.depends_on_time() && evaluated_at.elapsed() >= RECHECK_INTERVAL;
        if inputs == evaluated && !is_due {
            continue;
        }
        let committed = transaction::commit(&raft, store, |store, context, changes| {
            let start = Instant::now();
            let next = evaluator.run(store, &unreachable, context, changes);
            Ok::<_, ProposeError>((next, start.elapsed()))
        })
        .await;
        match committed {
            Ok(((next, duration), _)) => {
                (evaluator, evaluated, evaluated_at) = (next, inputs, Instant::now());
                pause = (duration * PAUSE_FACTOR).clamp(CHECK_INTERVAL, MAX_PAUSE);
            }
            Err(error) => {
                tracing::debug!(%error, "cannot commit alerts; retrying");
                pause = MAX_PAUSE;
            }
        }
    }
}

/// Returns the Raft IDs of the voters to which this manager has no connection.
pub(crate) fn unreachable_managers(raft: &Raft) -> BTreeSet<u64> {
    let own = raft.status().id;
    raft.members().voters.into_iter().filter(|id| *id != own && !raft.is_connected(*id)).collect()
}
