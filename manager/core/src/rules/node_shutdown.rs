//! The planned absence of a node whose host has shut down.
//!
//! The node keeps [`NodeCondition::HostShutdown`] while it is down. The leader removes the condition
//! when the node is overdue, so other rules need no clock and survive a leader change.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use shoal_proto::NodeId;
use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{NodeCondition, NodeState, TaskState};

use crate::rules::settings::Settings;
use crate::store::{Node, Store};

/// How long a node may stay down after a host shutdown before it counts as failed.
pub const RETURN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long placement waits for the other hosts after the managers have returned from a shutdown.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns how much longer to delay placement, `elapsed` after the managers have returned from a
/// shutdown. The first host to boot would otherwise get all tasks.
pub(crate) fn placement_delay(store: &Store, elapsed: Duration) -> Option<Duration> {
    let has_several_nodes = store.nodes().nth(1).is_some();
    if !has_several_nodes {
        return None;
    }
    let limit = match store.nodes().any(|node| node.is_shutting_down()) {
        true => PLACEMENT_TIMEOUT,
        // A node that could not announce its shutdown appears ready until it times out.
        false => Settings::from_store(store).node_down_after + Duration::from_secs(1),
    };
    limit.min(PLACEMENT_TIMEOUT).checked_sub(elapsed).filter(|left| !left.is_zero())
}

/// Returns whether no host is left to wait for. A node that had failed before the shutdown is not
/// awaited.
pub(crate) fn have_all_returned(store: &Store, has_session: impl Fn(NodeId) -> bool) -> bool {
    store.nodes().all(|node| {
        let is_known = node.status.state() == NodeState::Down || has_session(node.id);
        is_known && !node.is_shutting_down()
    })
}

/// Returns the node as an ordinary failed node, if it has not returned from a shutdown in time.
#[must_use]
pub fn overdue(node: &Node, now: SystemTime) -> Option<Node> {
    let is_away = node.is_shutting_down() && node.status.state() == NodeState::Down;
    let since = system_time(&node.status.changed_at.unwrap_or_default());
    (is_away && abs_diff(now, since) >= RETURN_TIMEOUT).then(|| {
        let mut node = node.clone();
        node.status.unschedulable_reason = None;
        node.status.message = "the host shut down and did not return".to_owned();
        node
    })
}

/// Returns the node as if it had announced a shutdown, which it could not do without a quorum.
#[must_use]
pub fn presumed(node: &Node) -> Node {
    let mut node = node.clone();
    let message = "the node stopped while the managers' hosts were shut down";
    node.status.unschedulable_reason = Some(NodeCondition::HostShutdown.with_message(message));
    node
}

/// Returns whether the cluster has a quorum only with the managers that are shutting down.
#[must_use]
pub fn suspends_quorum(store: &Store) -> bool {
    let managers = || store.nodes().filter(|node| node.raft_id.is_some());
    let quorum = managers().count() / 2 + 1;
    let staying = managers().filter(|node| node.is_connected()).count();
    let returning = managers().filter(|node| node.is_shutting_down()).count();
    staying < quorum && staying + returning >= quorum
}

/// Returns whether the tasks that the shutdown of `node` has stopped are replaced as far as possible.
#[must_use]
pub fn is_handed_over(store: &Store, node: NodeId) -> bool {
    let stopped = store.node_tasks(node).filter(|task| task.status.is_stopped_by_host());
    let services: BTreeSet<_> = stopped.map(|task| task.service).collect();
    !services.into_iter().flat_map(|id| store.service_tasks(id)).any(|task| {
        let host = task.node.and_then(|id| store.node(id));
        task.is_live()
            && task.state() < TaskState::Running
            && host.is_some_and(|host| host.is_connected())
    })
}

/// Returns a note for each node that is not ready because of a host shutdown.
#[must_use]
pub fn notes(store: &Store) -> Vec<String> {
    let minutes = RETURN_TIMEOUT.as_secs() / 60;
    let nodes = store.nodes().filter(|node| node.is_shutting_down());
    let notes = nodes.map(|node| match (&node.spec.name, node.status.state()) {
        (name, NodeState::Ready) => format!("node {name} is shutting down"),
        (name, _) => {
            format!("node {name} was shut down; it counts as failed after {minutes} minutes")
        }
    });
    notes.collect()
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::node::marked_down;
    use crate::testing::{Cluster, node};

    #[test]
    fn only_host_shutdowns_explain_a_lost_quorum() {
        // Managers are ready, shutting down or failed.
        let cases = [
            ("s", true),
            ("rs", true),
            ("rrs", false),
            ("rss", true),
            ("rsf", true),
            ("sff", false),
        ];
        for (states, expected) in cases {
            let mut cluster = Cluster::default();
            for (number, state) in (1_u64..).zip(states.chars()) {
                let manager = Node { raft_id: NonZeroU64::new(number), ..node(number.into()) };
                cluster.put(match state {
                    's' => presumed(&manager),
                    'f' => marked_down(&manager, SystemTime::UNIX_EPOCH),
                    _ => manager,
                });
            }
            assert_eq!(suspends_quorum(&cluster.store), expected, "{states}");
        }
    }

    #[test]
    fn boot_ends_when_every_awaited_node_has_a_session() {
        let failed = marked_down(&node(2), SystemTime::UNIX_EPOCH);
        for (case, other, has_session, expected) in [
            ("returned", node(2), true, true),
            ("could not announce its shutdown", node(2), false, false),
            ("still shut down", presumed(&node(2)), false, false),
            ("failed earlier", failed, false, true),
        ] {
            let mut cluster = Cluster::default();
            cluster.put(node(1));
            cluster.put(other);

            let sessions = |id| id == NodeId::from_bits(1) || has_session;
            assert_eq!(have_all_returned(&cluster.store, sessions), expected, "{case}");
        }
    }
}
