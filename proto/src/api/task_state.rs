//! Task state predicates and `Display` implementations for protobuf enums.

use std::fmt;

use crate::v1::{
    Health, NodeAvailability, NodeCondition, NodeRole, NodeState, PayloadKind, PortProtocol,
    Semantics, TaskState, UnhealthyAction, UnschedulableReason, UpdateState,
};

impl TaskState {
    /// Returns whether the task has stopped and will never run again.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        self as i32 > Self::Running as i32
    }

    /// Returns whether the task failed, was rejected or was orphaned.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::Rejected | Self::Orphaned)
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Orphaned => "orphaned",
            Self::Remove => "remove",
        })
    }
}

impl fmt::Display for NodeCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unspecified => "unschedulable",
            Self::DiskFull => "disk full",
            Self::RaftLogUnwritable => "Raft log unwritable",
            Self::HostShutdown => "host shutdown",
            Self::Restarting => "restarting",
        })
    }
}

impl crate::v1::TaskStatus {
    /// Returns whether a shutdown of the task's host is stopping the task, or has stopped it.
    #[must_use]
    pub fn is_stopped_by_host(&self) -> bool {
        self.host_shutdown() != crate::v1::HostShutdownStep::Unspecified
    }

    /// Returns whether the task has started a command that must not run again after a host shutdown:
    /// its policy allows no restart, and nothing shows that it is a server.
    #[must_use]
    pub fn is_unrepeatable(
        &self,
        spec: &crate::v1::TaskSpec,
        ports: &[crate::v1::PortSpec],
    ) -> bool {
        let is_server = !ports.is_empty()
            || !self.routed_ports.is_empty()
            || self.health() == crate::v1::Health::Healthy;
        spec.restart.unwrap_or_default().condition() == crate::v1::RestartCondition::None
            && !self.container_id.is_empty()
            && !is_server
    }

    /// Returns whether the container runs, but has yet to open its routed ports.
    #[must_use]
    pub fn awaits_ports(&self) -> bool {
        self.activity() == crate::v1::TaskActivity::AwaitingPorts
    }

    /// Returns the first routed port that is closed although the task is expected to open it.
    #[must_use]
    pub fn missing_port(&self) -> Option<&crate::v1::RoutedPort> {
        self.routed_ports.iter().find(|port| port.expected && !port.open)
    }

    /// Returns whether the check of the routed ports has found any open port, routed or not.
    #[must_use]
    pub fn has_listener(&self) -> bool {
        self.routed_ports.iter().any(|port| port.open || !port.other_ports.is_empty())
    }

    /// Returns whether an operator has stopped the container and not started it again.
    #[must_use]
    pub fn is_stopped_manually(&self) -> bool {
        self.manual_state() == crate::v1::ManualState::Stopped
    }

    /// Returns whether an operator has stopped or paused the container.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.is_stopped_manually() || self.manual_state() == crate::v1::ManualState::Paused
    }
}

impl crate::v1::RoutedPort {
    /// Describes this port if the task listens on it, but has not accepted a connection yet.
    #[must_use]
    pub fn describe_not_accepting(&self) -> Option<String> {
        self.not_accepting
            .then(|| format!("port {} is open, but nothing accepts connections yet", self.port))
    }

    /// Describes where the task listens instead of on this closed port, such as "the task listens
    /// only on localhost".
    #[must_use]
    pub fn describe_listeners(&self) -> String {
        let others = Vec::from_iter(self.other_ports.iter().map(u32::to_string)).join(", ");
        if self.loopback_only {
            "the task listens only on localhost".to_owned()
        } else if others.is_empty() {
            "the task listens on no port".to_owned()
        } else {
            format!("the task listens on {others}")
        }
    }
}

impl NodeCondition {
    /// Combines the condition with human-readable details.
    #[must_use]
    pub fn with_message(self, message: impl Into<String>) -> UnschedulableReason {
        UnschedulableReason { condition: self.into(), message: message.into() }
    }
}

impl fmt::Display for UnschedulableReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.condition(), self.message)
    }
}

impl fmt::Display for PayloadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Files => "files",
            Self::Login => "login",
            Self::ServiceLogin => "service credentials",
            Self::RegistryUser => "registry-user",
            Self::Manifest => "manifest",
            Self::Tag => "tag",
        })
    }
}

impl fmt::Display for UpdateState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::None => "none",
            Self::Updating => "updating",
            Self::Paused => "paused",
            Self::Completed => "completed",
            Self::RollingBack => "rolling back",
            Self::RollbackPaused => "rollback paused",
            Self::RolledBack => "rolled back",
        })
    }
}

impl fmt::Display for PortProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        })
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unknown => "unknown",
            Self::Down => "down",
            Self::Ready => "ready",
        })
    }
}

impl fmt::Display for NodeAvailability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Active => "active",
            Self::Pause => "pause",
            Self::Drain => "drain",
        })
    }
}

impl fmt::Display for crate::v1::UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unspecified => "unspecified",
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        })
    }
}

impl fmt::Display for NodeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        })
    }
}

impl fmt::Display for Semantics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Swarm => "Swarm",
            Self::Compose => "Compose",
        })
    }
}

impl fmt::Display for UnhealthyAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Restart => "restart",
            Self::Report => "report",
        })
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::None => "",
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        })
    }
}
