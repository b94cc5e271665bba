//! Gives a rejoined or restored host the volumes, name and labels of its former node.
//!
//! Only an operator can do this. A node's name and its reports are its own claims, so they never
//! transfer a record.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::NodeId;
use shoal_proto::v1::{NodeSpec, NodeState, ReclaimNodeResponse, VolumeState};

use super::readmission::readmit;
use super::{NodeError, remove_entry};
use crate::clock_random::Context;
use crate::rules::lockout::{Lockout, invalid_certificate, lockout};
use crate::store::{Changes, Node, Object, Store, Volume};

/// Error returned when a node cannot take the place of a former node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReclaimError {
    /// No former node has the name or ID.
    #[error("no former node named {0}; specify the host's previous node name or ID with --from")]
    NotFound(String),
    /// Several former nodes had the name.
    #[error("several former nodes had that name: {}; specify one of them with --from", .0.join(", "))]
    Ambiguous(Vec<String>),
    /// The former node is connected.
    #[error(
        "node {0} is not down; stop its agent, or use \"ctl volume move\" if it is another host"
    )]
    Running(String),
    /// The host's present node is not connected.
    #[error("node {0} is down; start its agent, and specify the node that the host has joined as")]
    Down(String),
    /// The worker cannot reconnect, but has not missed enough heartbeats to count as down.
    #[error("node {0} is not marked as down yet, although {1}; try again in a minute")]
    NotDownYet(String, Lockout),
    /// The host has none of the former node's volumes.
    #[error(
        "node {node} has none of the volumes of {former}; check that it is the same host and uses \
         the same data directory, or use \"ctl volume adopt\" or \"ctl volume reset\""
    )]
    OtherHost {
        /// The present node.
        node: String,
        /// The former node.
        former: String,
    },
    /// The node belongs to the cluster of which this is an isolated copy.
    #[error(
        "node {0} belongs to the original cluster, which this restored copy does not contact; if \
         the original is lost, run \"ctl cluster resume\" first"
    )]
    Isolated(String),
    /// The former node cannot be removed.
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Makes `node` the successor of the node with the name or ID `former`, and removes that node. An
/// empty `former` stands for the name with which the host joined.
///
/// A worker that is [locked out](lockout) is its own former node, and is readmitted instead.
///
/// # Errors
///
/// See [`ReclaimError`].
pub fn reclaim(
    store: &Store,
    node: &Node,
    former: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<ReclaimNodeResponse, ReclaimError> {
    let node = successor(store, node);
    if former.is_empty() && lockout(node, context.now).is_some() {
        return readmit(store, node, context, changes);
    }
    // Managers that have just started still have the state from before the outage.
    if former.is_empty()
        && let Some(cause) = invalid_certificate(node, context.now)
        && matches!(find_former(store, node, joined_as(node)), Err(ReclaimError::NotFound(_)))
    {
        return Err(ReclaimError::NotDownYet(node.spec.name.clone(), cause));
    }
    if node.status.state() != NodeState::Ready || node.description.volumes_outdated {
        return Err(ReclaimError::Down(node.spec.name.clone()));
    }

    let former = if former.is_empty() { joined_as(node) } else { former };
    let (id, spec) = find_former(store, node, former)?;
    if let Some(old) = store.node(id) {
        if old.status.state() != NodeState::Down && !old.description.volumes_outdated {
            return Err(ReclaimError::Running(spec.name));
        }
        let force = true;
        remove_entry(store, old, force, context, changes)?;
    }

    let mut new = node.clone();
    if store.node_by_name(&spec.name).is_none_or(|holder| holder.id == id) {
        new.spec.name.clone_from(&spec.name);
    }
    new.spec.labels = spec.labels.into_iter().chain(new.spec.labels).collect();
    new.spec.former_ids.extend(spec.former_ids.into_iter().chain([id.to_string()]));

    let response = transfer_volumes(store, id, &new, context, changes);
    let is_other_host = node.description.volumes.values().all(|copy| copy.copy_id.is_empty());
    if response.volumes.is_empty() && !response.missing.is_empty() && is_other_host {
        return Err(ReclaimError::OtherHost { node: node.spec.name.clone(), former: spec.name });
    }
    changes.update(context, new);
    Ok(response)
}

/// Returns the name that a host asked for. If the name was taken, the node's ID has been appended.
pub(crate) fn joined_as(node: &Node) -> &str {
    node.spec.name.strip_suffix(&format!("-{}", node.id)).unwrap_or(&node.spec.name)
}

/// Resolves a node that has not connected since a restore to the manager that was restored under
/// its name. Workers are never chosen implicitly, because they can give themselves any name.
fn successor<'a>(store: &'a Store, node: &'a Node) -> &'a Node {
    let mut managers = store.nodes().filter(|other| other.raft_id.is_some() && other.id != node.id);
    let restored = managers.find(|other| joined_as(other) == node.spec.name);
    restored.filter(|_| node.description.volumes_outdated).map_or(node, |other| other)
}

/// Finds a present or removed node that no host has reclaimed.
fn find_former(store: &Store, node: &Node, text: &str) -> Result<(NodeId, NodeSpec), ReclaimError> {
    // Records outlive the list of removed nodes, but know only the name. Later entries win.
    let in_records = store.volumes().filter_map(|volume| {
        Some((volume.node?, NodeSpec { name: volume.node_name.clone(), ..NodeSpec::default() }))
    });
    let removed = store.cluster().into_iter().flat_map(|cluster| &cluster.state.removed);
    let removed = removed.filter_map(|entry| Some((entry.id.parse().ok()?, entry.spec.clone()?)));
    let present = store.nodes().map(|other| (other.id, other.spec.clone()));
    let mut found: BTreeMap<NodeId, NodeSpec> = in_records.chain(removed).chain(present).collect();
    found.retain(|id, spec| {
        let is_reclaimed = || store.host(&id.to_string()).is_some_and(|host| host.id != *id);
        let is_match = spec.name == text || text.parse() == Ok(*id);
        is_match && *id != node.id && !is_reclaimed()
    });

    // Among several matches, prefer those that are still nodes or still have volumes.
    let has_node_or_volumes =
        |id: NodeId| store.node(id).is_some() || store.node_volumes(id).next().is_some();
    if found.keys().any(|id| has_node_or_volumes(*id)) {
        found.retain(|id, _| has_node_or_volumes(*id));
    }
    if found.len() > 1 {
        return Err(ReclaimError::Ambiguous(found.keys().map(NodeId::to_string).collect()));
    }
    found.pop_first().ok_or_else(|| ReclaimError::NotFound(text.to_owned()))
}

/// Moves the volume records of the node `former` to `node`, and reports whose data it lacks.
fn transfer_volumes(
    store: &Store,
    former: NodeId,
    node: &Node,
    context: &Context<'_>,
    changes: &mut Changes,
) -> ReclaimNodeResponse {
    let mut response = ReclaimNodeResponse { name: node.spec.name.clone(), ..Default::default() };
    for old in store.node_volumes(former) {
        if old.standby() == Some(node.id) && old.node == Some(former) {
            // The host has the other copy, which only a failover or an adoption makes current.
            response.missing.push(old.name.clone());
            continue;
        }
        if old.node != Some(former) {
            changes.update(context, with_replaced_standby(old, former, node));
            continue;
        }

        let local = store.volume_on(&old.name, node.id);
        if let Some(local) = local.filter(|_| old.per_node || old.is_path()) {
            // A task has used the same data since the host rejoined.
            changes.delete(&Object::Volume(Arc::clone(old)));
            changes.update(context, merged(local, old, former));
            response.volumes.push(old.name.clone());
            continue;
        }

        let copy = node.copy(&old.name).filter(|copy| copy.copy_id == old.copy_id && !copy.stale);
        let needs_copy = old.state == VolumeState::Ready && !old.is_path() && !old.storage.shared;
        match needs_copy && copy.is_none() {
            true => response.missing.push(old.name.clone()),
            false => response.volumes.push(old.name.clone()),
        }
        let node_name = node.spec.name.clone();
        changes.update(context, Volume { node: Some(node.id), node_name, ..(**old).clone() });
    }

    response.volumes.sort_unstable();
    response.missing.sort_unstable();
    response
}

/// Returns a record that has only a standby or a stale copy on `former`, with `node` in the place
/// of that standby.
fn with_replaced_standby(old: &Volume, former: NodeId, node: &Node) -> Volume {
    let mut volume = old.clone();
    let is_standby = old.standby() == Some(former) && old.node != Some(node.id);
    let standby = volume.mirror.as_mut().and_then(|mirror| mirror.standby.as_mut());
    if let Some(standby) = standby.filter(|_| is_standby) {
        standby.node_id = node.id.to_string();
        standby.node_name.clone_from(&node.spec.name);
        standby.attachment_id.clear();
    }

    // Reconciliation lists the copy under the host's new ID.
    volume.stale_copies.retain(|stale| stale.node_id != former.to_string());
    volume
}

/// Returns `local` with the users of `old`, the record of the same data on the node `former`.
fn merged(local: &Volume, old: &Volume, former: NodeId) -> Volume {
    let mut volume = local.clone();
    let other_users = old.users.iter().filter(|user| local.user(&user.service).is_none());
    volume.users.extend(other_users.cloned());
    volume.stale_copies.retain(|stale| stale.node_id != former.to_string());
    volume
}
