//! Standalone containers as store objects.

use shoal_proto::{ContainerId, NodeId};

use super::Meta;
use super::network::Attachment;

/// The cluster's record of a standalone container.
#[derive(Debug, Clone, PartialEq)]
pub struct Container {
    /// The container ID.
    pub id: ContainerId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The node that hosts the container. Never changes.
    pub node: NodeId,
    /// DNS names on all networks. The first is the container name.
    pub names: Vec<String>,
    /// Attachments to cluster networks.
    pub networks: Vec<Attachment>,
    /// Whether the container is running. Its DNS names only resolve while it runs.
    pub running: bool,
}

impl Container {
    /// Returns the container's name, or its ID if it has no name.
    #[must_use]
    pub fn name(&self) -> String {
        self.names.first().cloned().unwrap_or_else(|| self.id.to_string())
    }
}
