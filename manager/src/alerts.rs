//! Evaluates alerts on the leader and delivers them. The rules are in [`shoal_core::alert`].

pub(crate) mod archive;
mod commit_line;
pub(crate) mod delivery;
pub(crate) mod email;
mod message;
pub(crate) mod quorum;
pub(crate) mod webhook;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_core::alert::Evaluator;
use shoal_core::alert::outbox::Batch;
use shoal_core::alert::sender::Sender;
use shoal_core::store::{Change, Changes, Notifier, Store};
use shoal_proto::v1::NotifierKind;

use crate::loops::{Environment, Loop, NotifyError, Now, Step};
use crate::raft::{Commit, ProposeError, Raft};

/// Minimum pause between evaluations.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between evaluations of an unchanged cluster that has problems.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Ratio of the pause to the duration of an evaluation, which reads every task.
const PAUSE_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Raises and resolves alerts. It polls, because no commit reports an unreachable manager.
pub(crate) struct AlertLoop {
    env: Arc<dyn Environment>,
    last: Evaluation,
    /// The evaluation whose changes are being committed.
    proposed: Option<Evaluation>,
    pause: Duration,
    /// Uptime before which no evaluation starts.
    paused_until: Duration,
}

#[derive(Default)]
struct Evaluation {
    evaluator: Evaluator,
    /// The store's version and the unreachable managers.
    inputs: Option<(u64, BTreeSet<u64>)>,
    uptime: Duration,
}

impl AlertLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>, evaluator: Evaluator) -> Self {
        Self {
            env: Arc::clone(env),
            last: Evaluation { evaluator, ..Evaluation::default() },
            proposed: None,
            pause: CHECK_INTERVAL,
            paused_until: env.uptime() + CHECK_INTERVAL,
        }
    }
}

impl Loop for AlertLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        if now.uptime < self.paused_until {
            return Step::sleep_until(self.paused_until);
        }

        let last = &self.last;
        let unreachable = self.env.unreachable_managers();
        let inputs = Some((store.version(), unreachable.clone()));
        let is_due =
            last.evaluator.depends_on_time() && now.uptime >= last.uptime + RECHECK_INTERVAL;
        let mut changes = Changes::default();
        if inputs != last.inputs || is_due {
            let evaluator = last.evaluator.run(store, &unreachable, &mut now.context, &mut changes);
            let uptime = self.env.uptime();
            self.pause = ((uptime - now.uptime) * PAUSE_FACTOR).clamp(CHECK_INTERVAL, MAX_PAUSE);
            self.proposed = Some(Evaluation { evaluator, inputs, uptime });
        }
        self.paused_until = self.env.uptime() + self.pause;
        Step::new(changes, Some(self.paused_until))
    }

    fn committed(&mut self, _: Option<&Commit>) {
        if let Some(proposed) = self.proposed.take() {
            self.last = proposed;
        }
    }

    fn rejected(&mut self, _: &Store, _: Vec<Change>, error: &ProposeError) -> Vec<Change> {
        self.proposed = None;
        self.paused_until = match error {
            ProposeError::Conflict(_) => Duration::ZERO,
            _ => self.env.uptime() + MAX_PAUSE,
        };
        Vec::new()
    }
}

/// Sends `batch` as one message. An empty batch is a test message or a heartbeat.
pub(crate) async fn send(
    raft: &Raft,
    notifier: &Notifier,
    batch: &Batch,
) -> Result<(), NotifyError> {
    let store = raft.store();
    store.check_not_paused()?;
    let sender = Sender::from_store(&store);
    match notifier.kind {
        NotifierKind::Email => Ok(email::send(&sender, notifier, batch).await?),
        _ => Ok(webhook::send(&sender, notifier, batch).await?),
    }
}

/// Returns the Raft IDs of the voters to which this manager has no connection.
pub(crate) fn unreachable_managers(raft: &Raft) -> BTreeSet<u64> {
    let own = raft.status().id;
    raft.members().voters.into_iter().filter(|id| *id != own && !raft.is_connected(*id)).collect()
}
