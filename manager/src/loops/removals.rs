//! Completes removals on a leader whose loops are paused. The logic is in
//! [`shoal_core::control_loops::Removals`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_core::control_loops::Removals;
use shoal_core::node;
use shoal_core::rules::settings::Settings;
use shoal_core::store::{Change, Store};
use shoal_proto::NodeId;

use super::liveness::awaited_nodes;
use super::{Environment, Loop, Now, Step};
use crate::raft::ProposeError;

/// Interval between passes. Heartbeat timeouts must be checked several times per second.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct RemovalLoop {
    env: Arc<dyn Environment>,
    removals: Removals,
    /// The nodes that the liveness loop would have marked down.
    unresponsive: BTreeSet<NodeId>,
}

impl RemovalLoop {
    /// Ends all sessions of earlier terms, and restarts the timeouts after `extra_grace`.
    pub(super) fn new(env: &Arc<dyn Environment>, extra_grace: Duration) -> Self {
        env.liveness().lock().reset(awaited_nodes(&env.raft().store()), env.uptime() + extra_grace);
        Self { env: Arc::clone(env), removals: Removals::default(), unresponsive: BTreeSet::new() }
    }

    fn check_heartbeats(&mut self, store: &Store, uptime: Duration) {
        let settings = Settings::from_store(store);
        let timeout = |id| node::heartbeat_timeout(store, &settings, id);
        let can_commit = self.env.is_responsive();

        let mut liveness = self.env.liveness().lock();
        liveness.track(awaited_nodes(store), uptime);
        self.unresponsive.extend(liveness.take_timed_out(timeout, uptime, can_commit));
        self.unresponsive.retain(|id| !liveness.is_accepted(*id));
    }
}

impl Loop for RemovalLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        self.check_heartbeats(store, now.uptime);
        let changes = self.removals.run(store, &self.unresponsive, now.uptime, &mut now.context);
        Step { changes, wake_at: Some(now.uptime + CHECK_INTERVAL) }
    }

    fn rejected(&mut self, _: &Store, _: Vec<Change>, error: &ProposeError) -> Vec<Change> {
        if matches!(error, ProposeError::TooLarge { .. }) {
            self.removals.shrink_batch();
        }
        Vec::new()
    }
}
