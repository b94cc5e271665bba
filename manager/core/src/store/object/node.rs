//! Nodes as store objects.

use std::num::NonZeroU64;

use shoal_proto::NodeId;
use shoal_proto::v1::{NodeCondition, NodeDescription, NodeRole, NodeSpec, NodeStatus, VolumeCopy};

use super::Meta;

/// A host with an agent.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// The node ID, which also appears in its certificate.
    pub id: NodeId,
    /// Version and timestamps.
    pub meta: Meta,
    /// Settings controlled by operators.
    pub spec: NodeSpec,
    /// Host information reported by the agent.
    pub description: NodeDescription,
    /// Observed status, including reachability.
    pub status: NodeStatus,
    /// Raft member ID, or `None` for a worker. A demoted node keeps it until it has been removed
    /// from the Raft group.
    pub raft_id: Option<NonZeroU64>,
    /// The node's address inside the overlay, or `None` if it has not been allocated yet.
    pub overlay_address: Option<std::net::Ipv4Addr>,
}

impl Node {
    /// Returns whether `new` differs only in the list of services that have logs on the node. No
    /// control loop depends on that list.
    pub(crate) fn differs_only_in_logs(&self, new: &Self) -> bool {
        if self.status.logged_services == new.status.logged_services {
            return false;
        }
        let mut old = self.clone();
        old.status.logged_services.clone_from(&new.status.logged_services);
        old == *new
    }

    /// Returns a shell-safe reference to the node for suggested commands. Nodes choose their own
    /// names, so a name with special characters is replaced by the ID.
    #[must_use]
    pub fn shell_safe_name(&self) -> String {
        let name = &self.spec.name;
        let is_plain = name
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character));
        if is_plain && !name.starts_with('-') { name.clone() } else { self.id.to_string() }
    }

    /// Returns the copy that the node has reported under a volume name or host path.
    #[must_use]
    pub fn copy(&self, name: &str) -> Option<&VolumeCopy> {
        self.description.volumes.get(name).filter(|copy| !copy.removed)
    }

    /// Returns the condition that keeps new tasks off this node, if any.
    #[must_use]
    pub fn condition(&self) -> Option<NodeCondition> {
        self.status.unschedulable_reason.as_ref().map(|reason| reason.condition())
    }

    /// Returns whether the node's agent has announced a restart and has not returned yet.
    #[must_use]
    pub fn is_restarting(&self) -> bool {
        self.condition() == Some(NodeCondition::Restarting)
    }

    /// Returns whether the node's host is shutting down, or has done so and is not overdue yet.
    #[must_use]
    pub fn is_shutting_down(&self) -> bool {
        self.condition() == Some(NodeCondition::HostShutdown)
    }

    /// Returns whether the node has announced a restart of its agent or a shutdown of its host.
    #[must_use]
    pub fn has_announced_stop(&self) -> bool {
        self.is_restarting() || self.is_shutting_down()
    }

    /// Returns whether the node's agent is running and not about to stop, as far as the managers
    /// know.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.status.state() == shoal_proto::v1::NodeState::Ready && !self.has_announced_stop()
    }

    /// Returns the node's effective role. A demoted node remains a manager until it has left the
    /// Raft group, because its vote may be needed for that change.
    #[must_use]
    pub fn effective_role(&self) -> NodeRole {
        match self.raft_id {
            Some(_) => NodeRole::Manager,
            None => NodeRole::Worker,
        }
    }
}
