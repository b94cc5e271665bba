//! Marks nodes down when their heartbeats time out, and as failed when a host shutdown lasts too long.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_core::ingress::floating_address;
use shoal_core::node;
use shoal_core::rules::node_shutdown;
use shoal_core::rules::settings::Settings;
use shoal_core::store::{Change, Changes, Store};
use shoal_proto::NodeId;
use shoal_proto::v1::NodeState;

use super::{Environment, Loop, Now, Step};
use crate::raft::ProposeError;

/// Interval between heartbeat timeout checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks while no timeout is near. It is less than half of the shortest timeout.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How much later than the managers the other hosts may finish booting.
const BOOT_TIMEOUT: Duration = Duration::from_secs(180);
/// A node's failure is logged under the same target as its sessions.
const LOG_TARGET: &str = "shoal_manager::dispatcher";

pub(super) struct LivenessLoop {
    env: Arc<dyn Environment>,
    /// Whether nodes timed out in the last step.
    has_timeouts: bool,
    /// The nodes that have not connected since the managers returned from a host shutdown. They may
    /// have shut down when no manager could record it.
    unseen: BTreeSet<NodeId>,
    /// The uptime before which no node is overdue. When a whole cluster is switched on, the other
    /// hosts need time to boot.
    booting_until: Duration,
}

impl LivenessLoop {
    /// Ends all sessions of earlier terms, and restarts the timeouts after `extra_grace`.
    pub(super) fn new(env: &Arc<dyn Environment>, extra_grace: Duration) -> Self {
        env.liveness().lock().reset(awaited_nodes(&env.raft().store()), env.uptime() + extra_grace);
        let store = env.raft().store();
        let (unseen, booting_until) = match node_shutdown::suspends_quorum(&store) {
            true => (awaited_nodes(&store).collect(), env.uptime() + BOOT_TIMEOUT),
            false => (BTreeSet::new(), Duration::ZERO),
        };
        Self { env: Arc::clone(env), has_timeouts: false, unseen, booting_until }
    }
}

/// Returns the nodes from which heartbeats are expected.
pub(super) fn awaited_nodes(store: &Store) -> impl Iterator<Item = NodeId> {
    store.nodes().filter(|node| node.status.state() != NodeState::Down).map(|node| node.id)
}

impl Loop for LivenessLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let liveness = self.env.liveness();
        let context = &now.context;
        let settings = Settings::from_store(store);
        let timeout = |id| node::heartbeat_timeout(store, &settings, id);
        liveness.lock().track(awaited_nodes(store), now.uptime);
        self.unseen.retain(|id| !liveness.lock().is_accepted(*id));
        let nodes = liveness.lock().take_timed_out(timeout, now.uptime, self.env.is_responsive());
        self.has_timeouts = !nodes.is_empty();
        if self.has_timeouts {
            tracing::warn!(target: LOG_TARGET, ?nodes, "nodes are down");
        }

        // These nodes reconnected while they were being marked down.
        let reconnected = store.down_nodes().filter(|id| liveness.lock().is_accepted(*id));
        let reconnected: Vec<NodeId> = reconnected.collect();

        // A status is written without a version check, so it must not predate a registration that
        // has committed during this step.
        let latest = self.env.raft().store();
        let mut changes = Changes::default();
        let known = nodes.iter().filter_map(|id| latest.node(*id));
        for old in known.filter(|node| node.status.state() != NodeState::Down) {
            let new = match self.unseen.remove(&old.id) && old.is_connected() {
                true => node::marked_down(&node_shutdown::presumed(old), context.now),
                false => node::marked_down(old, context.now),
            };
            node::record_changes(old, new, context, &mut changes);
        }

        for old in latest.nodes().filter(|node| node.is_shutting_down()) {
            if now.uptime >= self.booting_until
                && !reconnected.contains(&old.id)
                && let Some(new) = node_shutdown::overdue(old, context.now)
            {
                node::record_changes(old, new, context, &mut changes);
            }
        }

        let known = reconnected.iter().filter_map(|id| latest.node(*id));
        for old in known.filter(|node| node.status.state() == NodeState::Down) {
            node::record_changes(old, node::marked_ready(old, context.now), context, &mut changes);
        }

        // Floating addresses have shorter timeouts, and measure a silence up to the last check.
        let is_recent = |id| {
            let contact = liveness.lock().contact(id);
            contact.is_some_and(|contact| contact.silence < timeout(id) / 2)
        };
        let is_idle =
            floating_address::all(store).is_empty() && awaited_nodes(store).all(is_recent);
        let interval = if is_idle { IDLE_CHECK_INTERVAL } else { CHECK_INTERVAL };
        Step::new(changes, Some(now.uptime + interval))
    }

    fn is_trivial(&self) -> bool {
        true
    }

    fn rejected(&mut self, _: &Store, _: Vec<Change>, error: &ProposeError) -> Vec<Change> {
        let state = if self.has_timeouts { "down" } else { "ready" };
        let error = error.to_string();
        tracing::warn!(target: LOG_TARGET, error, "cannot mark nodes as {state}");
        Vec::new()
    }
}
