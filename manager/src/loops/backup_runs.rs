//! Drives the backups of the cluster and of stacks. The logic is in [`run`].

use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use shoal_core::backup::run::{self, RunError};
use shoal_core::store::{Changes, Object, Store};
use shoal_proto::v1::{BackupRunPhase, SavedState};

use super::{Environment, Jobs, Loop, Now, Step};
use crate::raft::Commit;

/// Longest sleep until a scheduled run, because the wall clock may be adjusted.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// Pause between steps, per volume of the runs. Each step rewrites a whole run, so a large run
/// advances in batches.
const PAUSE_PER_VOLUME: Duration = Duration::from_millis(1);
/// Interval between checks during a run of whether the repository still responds.
const PROBE_INTERVAL: Duration = Duration::from_secs(20);

pub(super) struct BackupRunLoop {
    env: Arc<dyn Environment>,
    /// Saves the state for one run at a time, because expiring a backup locks the repository.
    saves: Jobs<(String, Result<SavedState, RunError>)>,
    /// Checks of the repository. Only the latest result is kept.
    probes: Jobs<Result<(), RunError>>,
    has_runs: bool,
    /// Uptime before which no step starts.
    paused_until: Duration,
}

impl BackupRunLoop {
    pub(super) fn new(env: &Arc<dyn Environment>) -> Self {
        Self {
            env: Arc::clone(env),
            saves: Jobs::new(),
            probes: Jobs::new(),
            has_runs: false,
            paused_until: Duration::ZERO,
        }
    }

    /// Keeps checking the repository while there are runs. Returns the error of the last check.
    fn probe(&mut self, store: &Store, uptime: Duration) -> Option<&RunError> {
        if !self.has_runs {
            self.probes = Jobs::new();
        } else if !self.probes.is_running() {
            self.probes.finished = Vec::from_iter(self.probes.finished.pop());
            let env = Arc::clone(&self.env);
            let store = store.clone();
            self.probes.start(async move {
                env.sleep_until(uptime + PROBE_INTERVAL).await;
                env.probe_backups(&store).await
            });
        }
        self.probes.finished.last()?.as_ref().err()
    }
}

impl Loop for BackupRunLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        if now.uptime < self.paused_until {
            return Step::sleep_until(self.paused_until);
        }
        let volumes = run::unfinished(store).flat_map(|record| &record.run.volumes);
        self.paused_until = now.uptime + volumes.map(|_| PAUSE_PER_VOLUME).sum::<Duration>();

        let mut changes = Changes::default();
        self.saves
            .finished
            .retain(|(id, _)| store.backup_run(id).is_some_and(|record| !record.has_ended()));
        if let Some((id, saved)) = self.saves.finished.first() {
            run::finish(store, id, saved, &now.context, &mut changes);
            return Step::new(changes, None);
        }

        self.has_runs = run::running(store).is_some();
        if let Some(error) = self.probe(store, now.uptime) {
            run::abandon_location(store, error, &now.context, &mut changes);
            if !changes.is_empty() {
                return Step::new(changes, None);
            }
        }

        if !self.has_runs {
            self.saves = Jobs::new();
        }
        let ready =
            run::unfinished(store).find(|record| record.run.phase() == BackupRunPhase::State);
        if let Some(record) = ready
            && !self.saves.is_running()
        {
            let env = Arc::clone(&self.env);
            let store = store.clone();
            let run = record.run.clone();
            self.saves.start(async move { (run.id.clone(), env.save_state(&store, &run).await) });
        }

        let wake_at = run::reconcile(store, &mut now.context, &mut changes);
        Step::new(changes, wake_at.map(|at| now.uptime_at(at, MAX_SLEEP)))
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.touches(|object| match object {
            Object::Volume(_) | Object::Stack(_) => self.has_runs,
            other => matches!(other, Object::BackupRun(_) | Object::Cluster(_)),
        })
    }

    fn poll_jobs(&mut self, context: &mut task::Context<'_>) -> Poll<()> {
        // `|` does not short-circuit, so both sets of jobs are polled.
        let is_ready = self.saves.poll(context).is_ready() | self.probes.poll(context).is_ready();
        if is_ready { Poll::Ready(()) } else { Poll::Pending }
    }
}
