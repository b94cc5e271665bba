//! Judges a node.

use shoal_proto::v1::{
    HealthState, HealthVerdict, NodeAvailability, NodeCondition, NodeState, TaskState,
    UnschedulableReason,
};

use super::{most_urgent, of_alert, verdict};
use crate::store::{Node, Store};

pub(in crate::view) fn judge(store: &Store, node: &Node) -> HealthVerdict {
    if let Some(state) = absence(store, node) {
        return verdict(state);
    }

    let id = node.id.to_string();
    let mut alerts =
        store.alerts().filter(|alert| alert.subject.id == id).map(|alert| of_alert(alert));
    match alerts.next() {
        Some(first) => most_urgent(first, alerts),
        None => verdict(fitness(node)),
    }
}

/// Returns the state of a node that is away or leaving. Its alerts no longer matter.
fn absence(store: &Store, node: &Node) -> Option<HealthState> {
    let condition = node.status.unschedulable_reason.as_ref().map(UnschedulableReason::condition);
    match (node.status.state(), condition) {
        (NodeState::Ready, Some(NodeCondition::HostShutdown)) => Some(HealthState::ShuttingDown),
        (_, Some(NodeCondition::HostShutdown)) => Some(HealthState::ShutDown),
        (NodeState::Down, _) => Some(HealthState::Down),
        (NodeState::Unknown, _) => Some(HealthState::Unknown),
        (NodeState::Ready, Some(NodeCondition::Restarting)) => Some(HealthState::Restarting),
        (NodeState::Ready, _) if node.spec.availability() == NodeAvailability::Drain => {
            let still_runs = store.node_tasks(node.id).any(|task| {
                task.state() == TaskState::Running && !task.status.is_stopped_manually()
            });
            Some(if still_runs { HealthState::Draining } else { HealthState::Drained })
        }
        (NodeState::Ready, _) => None,
    }
}

/// Returns whether a connected node accepts tasks, or why not.
fn fitness(node: &Node) -> HealthState {
    if node.status.unschedulable_reason.is_some() {
        HealthState::Unschedulable
    } else if node.status.encryption_error().is_some() {
        HealthState::CannotEncrypt
    } else if node.spec.availability() == NodeAvailability::Pause {
        HealthState::Paused
    } else {
        HealthState::Ready
    }
}
