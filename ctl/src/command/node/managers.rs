//! Warns when a command leaves the cluster with two managers.

use std::collections::BTreeSet;

use shoal_proto::v1::{ListNodesRequest, Node, NodeRole};
use tonic::Status;

use crate::client::Client;
use crate::ui::output;

/// The IDs of the nodes whose desired role is manager.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Managers(BTreeSet<String>);

impl Managers {
    pub(super) async fn load(client: &Client) -> Result<Self, Status> {
        let mut managers = Self(BTreeSet::new());
        for node in client.list(ListNodesRequest::default()).await? {
            managers.record(&node);
        }
        Ok(managers)
    }

    /// Records the role of an updated node. A manager that has demoted itself lists no nodes.
    pub(super) fn record(&mut self, node: &Node) {
        match node.spec().role() {
            NodeRole::Manager => self.0.insert(node.id.clone()),
            NodeRole::Worker => self.0.remove(&node.id),
        };
    }

    /// Prints a warning if there are two managers.
    pub(super) fn warn_if_two(&self) {
        if self.0.len() == 2 {
            output::note(
                "warning: the cluster has two managers, and loses its quorum if either fails; it \
                 then cannot deploy, replace tasks, or fail over volumes and addresses. Add a \
                 third, which can be small and drained, or demote one",
            );
        }
    }

    /// Prints a warning if the managers have changed since `self` was loaded, and are now two.
    pub(super) async fn warn_if_changed_to_two(&self, client: &Client) {
        // The command has succeeded, and `ctl status` shows the same warning.
        if let Ok(current) = Self::load(client).await
            && current != *self
        {
            current.warn_if_two();
        }
    }
}
