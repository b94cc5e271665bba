//! Resolves the `node` field of a request to the nodes to query.

use shoal_core::rules::lookup;
use shoal_core::store::{Node, Store};
use shoal_manager::not_found;
use shoal_proto::v1::{ErrorReason, NodeState};
use shoal_proto::{NodeId, StatusExt};
use shoal_rpc::client::{ALL_NODES, TARGET_NODE_KEY};
use tonic::Status;

use super::Call;
use crate::cluster::role::Role;

/// A node to query.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) id: NodeId,
    pub(super) name: String,
    /// Whether the node is known to be down, so that dialing it would only delay the response.
    pub(super) is_down: bool,
}

/// The nodes that a call covers.
#[derive(Debug, Clone)]
pub(super) enum Selection {
    /// One node, which must respond.
    One(Target),
    /// Any number of nodes, each of which may fail.
    Several(Vec<Target>),
}

impl From<&Node> for Target {
    fn from(node: &Node) -> Self {
        let is_down = node.status.state() == NodeState::Down;
        Self { id: node.id, name: node.spec.name.clone(), is_down }
    }
}

impl Call {
    /// Returns the node that `field` names or, if it is empty, that the call's metadata names.
    pub(super) fn requested_node(&self, field: &str) -> Option<String> {
        let node = match self.head.headers.get(TARGET_NODE_KEY) {
            Some(node) if field.is_empty() => String::from_utf8_lossy(node.as_bytes()).into_owned(),
            _ => field.to_owned(),
        };
        (!node.is_empty()).then_some(node)
    }

    /// Selects the requested nodes, by default this node.
    pub(super) async fn select(&self, field: &str) -> Result<Selection, Status> {
        let local = self.local();
        match self.requested_node(field) {
            Some(node) if node != local.name && !self.nodes.is_local(&node) => {
                resolve(&self.store().await?, &node, local)
            }
            _ => Ok(Selection::One(local)),
        }
    }

    /// Selects the requested nodes, by default all nodes.
    pub(super) fn select_in(&self, store: &Store, field: &str) -> Result<Selection, Status> {
        resolve(store, self.requested_node(field).as_deref().unwrap_or(ALL_NODES), self.local())
    }

    pub(super) fn local(&self) -> Target {
        let node = self.nodes.standalone.node();
        // The cluster may know the node by another name than the agent's configuration.
        let manager = self.nodes.role.running();
        let name =
            manager.and_then(|manager| Some(manager.store().node(node.id)?.spec.name.clone()));
        Target { id: node.id, name: name.unwrap_or_else(|| node.name.clone()), is_down: false }
    }

    /// Returns the local manager's store. It may be stale, so that nodes can be queried without a
    /// quorum.
    pub(super) async fn store(&self) -> Result<Store, Status> {
        let (reason, role) = match self.nodes.role.current().await {
            Role::Manager(manager) => return Ok(manager.store()),
            Role::Locked => (ErrorReason::ManagerLocked, "a locked manager"),
            Role::Worker | Role::Unknown => (ErrorReason::NotManager, "a worker"),
        };
        let managers = self.nodes.managers.addresses().join(", ");
        Err(Status::failed_precondition(format!(
            "this node is {role} and cannot query other nodes: run this command on a running \
             manager ({managers})"
        ))
        .with_reason(reason))
    }
}

fn resolve(store: &Store, node: &str, local: Target) -> Result<Selection, Status> {
    if node == ALL_NODES {
        let stored = store.nodes().map(|node| Target::from(&**node));
        // A manager that has just started may not have its own record yet.
        let unlisted = store.node(local.id).is_none().then_some(local);
        return Ok(Selection::Several(stored.chain(unlisted).collect()));
    }
    let node = lookup::node(store, node).map_err(not_found)?;
    Ok(Selection::One(Target::from(&**node)))
}
