//! Control API handlers for listing, updating and removing nodes.

use shoal_core::node::{self, DataAtRisk, NodeError, NodeUpdate};
use shoal_core::rules::lookup;
use shoal_core::store::{Node, Store};
use shoal_core::view;
use shoal_proto::v1::{
    ErrorReason, NodeAvailability, NodeRole, NodeState, RemedyKind, RemoveNodeRequest,
    RemoveNodeResponse, UpdateNodeRequest, UpdateNodeResponse,
};
use shoal_proto::{NodeId, StatusExt};
use tonic::{Response, Status};

use super::error::not_found;
use super::turns::Basis;
use super::{Api, labels};
use crate::raft::Raft;

/// Returns the ID of the leader node, if known.
pub(super) fn leader(store: &Store, raft: &Raft) -> Option<NodeId> {
    let leader = raft.status().leader;
    let node = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == leader))?;
    Some(node.id)
}

/// Returns the addresses of the ready managers.
pub(super) fn manager_addresses(store: &Store) -> Vec<String> {
    let managers = store.nodes().filter(|node| node.spec.role() == NodeRole::Manager);
    let ready = managers.filter(|node| node.status.state() == NodeState::Ready);
    ready.map(|node| node.status.address.clone()).filter(|address| !address.is_empty()).collect()
}

fn to_status(error: NodeError) -> Status {
    let message = error.to_string();
    match error {
        NodeError::Label { .. } => Status::invalid_argument(message),
        NodeError::Manager { name } | NodeError::LiveManager { name } => {
            Status::failed_precondition(message).with_remedy(&RemedyKind::DemoteNode.of(&name))
        }
        NodeError::InUse { .. }
        | NodeError::Fenced { .. }
        | NodeError::LastManager { .. }
        | NodeError::Quorum { .. }
        | NodeError::TooMany
        | NodeError::Edge(_)
        | NodeError::Version(_)
        | NodeError::Down { .. } => Status::failed_precondition(message),
    }
}

fn at_risk(node: &Node, error: &DataAtRisk) -> Status {
    Status::failed_precondition(error.to_string()).with_object(
        ErrorReason::DataAtRisk,
        "node",
        &node.spec.name,
    )
}

fn parse_enum<T: TryFrom<i32>>(what: &str, number: Option<i32>) -> Result<Option<T>, Status> {
    let read = |number| {
        T::try_from(number)
            .map_err(|_| Status::invalid_argument(format!("unknown {what} {number}")))
    };
    number.map(read).transpose()
}

impl Api {
    pub(super) async fn handle_update_node(
        &self,
        request: UpdateNodeRequest,
    ) -> Result<Response<UpdateNodeResponse>, Status> {
        let update = NodeUpdate {
            availability: parse_enum::<NodeAvailability>("availability", request.availability)?,
            role: parse_enum::<NodeRole>("role", request.role)?,
            add_labels: request.add_labels,
            remove_labels: request.remove_labels,
            remove_stand_ins: request.remove_stand_ins,
        };
        let ((id, before), store) = self
            .change(|store, context, changes| {
                let node = lookup::node(store, &request.node).map_err(not_found)?;
                let basis = Basis::Node(Box::new(node.spec.clone()));
                if !self.is_current(request.version, node.meta.version, basis) {
                    let name = &node.spec.name;
                    return Err(Status::aborted(format!("node {name} has changed; try again")));
                }
                let (added, removed) = (&update.add_labels, &update.remove_labels);
                labels::check_growth("NodeSpec.labels", &node.spec.labels, added, removed)?;
                node::update(store, node, &update, context, changes).map_err(to_status)?;
                if update.availability == Some(NodeAvailability::Drain) && !request.accept_impact {
                    node::check_drain(store, node).map_err(|error| at_risk(node, &error))?;
                }
                if update.role == Some(NodeRole::Worker) && !request.accept_impact {
                    node::check_demotion(store, node).map_err(|error| at_risk(node, &error))?;
                }
                Ok((node.id, store.clone()))
            })
            .await?;
        self.await_edge_nodes(&before, &store).await;
        let group = self.shared.raft.group();
        let node = store.node(id).map(|node| view::node(&store, &group, node));
        Ok(Response::new(UpdateNodeResponse { node }))
    }

    pub(super) async fn handle_remove_node(
        &self,
        request: RemoveNodeRequest,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
        let RemoveNodeRequest { node: name, force, accept_impact } = request;
        let (id, _) = self
            .change(|store, context, changes| {
                let node = lookup::node(store, &name).map_err(not_found)?;
                node::remove(store, node, force, context, changes).map_err(to_status)?;
                if !force && !accept_impact {
                    node::check_removal(store, node).map_err(|error| at_risk(node, &error))?;
                }
                Ok(node.id)
            })
            .await?;
        Ok(Response::new(RemoveNodeResponse { id: id.to_string() }))
    }
}
