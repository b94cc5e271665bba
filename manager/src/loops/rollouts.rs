//! Follows stack rollouts to their result. The logic is in
//! [`shoal_core::operation::stack_rollout`].

use std::sync::Arc;
use std::time::Duration;

use shoal_core::operation::stack_rollout::Supervisor;
use shoal_core::store::{Event, Store};

use super::{Environment, Loop, Now, Step};
use crate::raft::Commit;

/// Ratio of the pause to the duration of a run, which reads every task of the changed stacks.
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct RolloutLoop {
    env: Arc<dyn Environment>,
    supervisor: Supervisor,
    /// Uptime before which no run starts.
    paused_until: Duration,
}

impl RolloutLoop {
    pub(super) fn new(env: &Arc<dyn Environment>) -> Self {
        Self {
            env: Arc::clone(env),
            supervisor: Supervisor::default(),
            paused_until: Duration::ZERO,
        }
    }
}

impl Loop for RolloutLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        if now.uptime < self.paused_until {
            return Step::sleep_until(self.paused_until);
        }
        let is_missing = |image| self.env.is_image_missing(store, image);
        let changes = self.supervisor.advance(store, now.uptime, &is_missing, &mut now.context);
        let uptime = self.env.uptime();
        self.paused_until = uptime + ((uptime - now.uptime) * PAUSE_FACTOR).min(MAX_PAUSE);
        Step::new(changes, self.supervisor.wake_at().map(|at| at.max(self.paused_until)))
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit
            .events
            .iter()
            .flat_map(Event::objects)
            .for_each(|object| self.supervisor.observe(object));
        self.supervisor.has_work()
    }

    fn resync(&mut self, store: &Store) {
        self.supervisor.resync(store);
    }
}
