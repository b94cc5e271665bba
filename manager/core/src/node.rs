//! Operator actions on nodes. Each is validated and then committed as one atomic change.

mod description;
mod impact;
mod logs;
mod mirrors;
mod overlay_address;
mod readmission;
mod reclaim;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use shoal_proto::api::time::{std_duration, system_time, timestamp};
use shoal_proto::v1::{NodeAvailability, NodeRole, NodeState, RemedyKind, RemovedNode, TaskState};

use crate::clock_random::Context;
use crate::rules::edge::{self, EdgeError};
use crate::rules::raft_membership;
use crate::rules::settings::Settings;
use crate::rules::version::{self, VersionError};
use crate::store::{Changes, Node, Object, Store, Task};
use crate::volume::unrecorded;

pub use description::{ObservedError, check_description, check_name};
pub use impact::{DataAtRisk, check_demotion, check_drain, check_removal, node_impact};
pub use logs::has_log_owner;
pub use overlay_address::allocate_overlay_addresses;
pub use readmission::readmitted_key;
pub(crate) use reclaim::joined_as;
pub use reclaim::{ReclaimError, reclaim};
pub(crate) use status::port_conflicts;
pub use status::{
    Registration, heartbeat_timeout, mark_unknown, marked_down, marked_ready, record_changes,
    registered, with_inventory,
};

/// Tells an operator how to discard a node's cluster membership without losing its volumes.
pub const RESET_HINT: &str = "stop the agent and delete only identity, node, raft and ca in its \
     data directory, which also holds the volumes";
/// Tells an operator what to do after [`RESET_HINT`] to return to the same cluster.
pub const REJOIN_HINT: &str =
    "then start it with --join and --token, and run \"ctl node reclaim NODE\" on a manager";

/// Error returned when a node cannot be updated or removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// The node is not down.
    #[error(
        "node {name} is not down; stop its agent, or force the removal (--force) to reschedule \
         its tasks on other nodes"
    )]
    InUse {
        /// The node.
        name: String,
    },
    /// Replacements would start while the node's fenced tasks may still be running.
    #[error(
        "node {name} may still run fenced tasks; try again when their lease has expired, or force \
         the removal (--force) if the host is off"
    )]
    Fenced {
        /// The node.
        name: String,
    },
    /// A manager must be demoted before it is removed.
    #[error(
        "node {name} is a manager; demote it first with \"{demote}\", or force the removal \
         (--force) if it is permanently lost",
        demote = RemedyKind::DemoteNode.of(.name)
    )]
    Manager {
        /// The node.
        name: String,
    },
    /// A running manager cannot be removed, even by force.
    #[error(
        "node {name} is a running manager; demote it first with \"{demote}\", or stop its agent",
        demote = RemedyKind::DemoteNode.of(.name)
    )]
    LiveManager {
        /// The node.
        name: String,
    },
    /// The node is the only manager.
    #[error("node {name} is the only manager; promote another first")]
    LastManager {
        /// The node.
        name: String,
    },
    /// The remaining managers would not have a quorum.
    #[error(
        "without node {name} the managers would lose their quorum: of the {left} left, {reachable} \
         can be reached and {needed} are needed; restore or promote other managers first"
    )]
    Quorum {
        /// The node.
        name: String,
        /// Number of remaining managers.
        left: usize,
        /// Number of remaining managers that are reachable.
        reachable: usize,
        /// Number of managers required for a quorum.
        needed: usize,
    },
    /// The cluster already has the maximum number of managers.
    #[error("the cluster already has the maximum of {} managers", raft_membership::MAX_MANAGERS)]
    TooMany,
    /// A node that is down cannot be promoted.
    #[error("node {name} is down: start its agent before it is promoted")]
    Down {
        /// The node.
        name: String,
    },
    /// The node's version does not allow the role.
    #[error(transparent)]
    Version(#[from] VersionError),
    /// No edge node would remain.
    #[error(transparent)]
    Edge(#[from] EdgeError),
    /// A label is malformed.
    #[error("invalid label {label:?}: expected name=value with a non-empty name")]
    Label {
        /// The invalid label.
        label: String,
    },
}

/// Requested changes to a node. Unset fields are left unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeUpdate {
    /// The new availability.
    pub availability: Option<NodeAvailability>,
    /// The new role.
    pub role: Option<NodeRole>,
    /// Labels to set.
    pub add_labels: BTreeMap<String, String>,
    /// Labels to remove. Missing labels are ignored.
    pub remove_labels: Vec<String>,
    /// Names of lost nodes for which the node no longer stands in. Other names are ignored.
    pub remove_stand_ins: Vec<String>,
}

/// Records the changes for a node update.
///
/// # Errors
///
/// Returns an error if a label has no name, a down node is promoted, a role change would leave
/// too few or too many managers, or no edge node would remain.
pub fn update(
    store: &Store,
    node: &Node,
    update: &NodeUpdate,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<(), NodeError> {
    let mut new = node.clone();
    match update.role.filter(|role| *role != node.spec.role()) {
        None => {}
        Some(NodeRole::Manager) => {
            if !node.is_connected() {
                return Err(NodeError::Down { name: node.spec.name.clone() });
            }
            check_manager_limit(store)?;
            version::check_promotion(store, node)?;

            serialize_role_change(store, context, changes);
            new.spec.set_role(NodeRole::Manager);
            // A node whose demotion has not completed keeps its Raft ID.
            new.raft_id = node.raft_id.or_else(|| Some(raft_id(context.bits())));
        }
        Some(NodeRole::Worker) => {
            check_quorum_without(store, node)?;
            new.spec.set_role(NodeRole::Worker);
            serialize_role_change(store, context, changes);
        }
    }

    if let Some(availability) = update.availability {
        new.spec.set_availability(availability);
    }
    for (name, value) in &update.add_labels {
        if name.is_empty() {
            return Err(NodeError::Label { label: format!("{name}={value}") });
        }
        new.spec.labels.insert(name.clone(), value.clone());
    }
    for name in &update.remove_labels {
        new.spec.labels.remove(name);
    }
    new.spec.stands_in_for.retain(|former| !update.remove_stand_ins.contains(&former.name));

    // Fails if no edge node would remain.
    edge::check_change(store, node, Some(&new), changes)?;
    if new != *node {
        changes.update(context, new);
    }
    Ok(())
}

/// Records the removal of a node. Its tasks are treated as terminated, and its agent can no longer
/// connect.
///
/// # Errors
///
/// Returns an error if the node is a running manager or quorum would be lost. Without `force`, also
/// fails if it is a manager or the last edge node, its agent is running or it may still run fenced
/// tasks.
pub fn remove(
    store: &Store,
    node: &Node,
    force: bool,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), NodeError> {
    // A compromised node must be removable at once.
    if !force {
        edge::check_change(store, node, None, changes)?;
    }
    remove_entry(store, node, force, context, changes)?;
    // Create records for the node's unrecorded data, so that tasks wait for it.
    unrecorded::records(store, node).into_iter().for_each(|record| changes.put(context, record));
    Ok(())
}

/// Removes a node like [`remove`], but changes no volume record.
pub(crate) fn remove_entry(
    store: &Store,
    node: &Node,
    force: bool,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), NodeError> {
    let name = node.spec.name.clone();
    if node.spec.role() == NodeRole::Manager {
        check_quorum_without(store, node)?;
        if !force {
            return Err(NodeError::Manager { name });
        }
    }

    // The other managers may need its vote to commit its removal.
    if node.raft_id.is_some() && node.is_connected() {
        return Err(NodeError::LiveManager { name });
    }
    if !force && node.status.state() != NodeState::Down && !node.is_restarting() {
        return Err(NodeError::InUse { name });
    }
    if !force && status::may_run_fenced_tasks(store, node, context.now) {
        return Err(NodeError::Fenced { name });
    }

    release_tasks(store, node, context, changes);
    for container in store.containers().filter(|container| container.node == node.id) {
        changes.delete(&Object::Container(container.clone()));
    }
    for network in store.local_networks(node.id) {
        changes.delete(&Object::Network(network.clone()));
    }
    changes.delete(&Object::from(node.clone()));
    revoke_certificate(store, node, context, changes);
    Ok(())
}

/// Treats the tasks of a node as terminated.
pub(crate) fn release_tasks(
    store: &Store,
    node: &Node,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for task in store.node_tasks(node.id) {
        // Keep finished tasks, so that the restart policy decides whether they run again.
        let has_ended = matches!(task.state(), TaskState::Complete | TaskState::Failed);
        if has_ended && task.desired < TaskState::Shutdown {
            let detached = Task { node: None, storage_superseded: true, ..(**task).clone() };
            changes.update(context, detached);
        } else {
            changes.delete(&Object::Task(task.clone()));
        }
    }
}

/// Touches the cluster object to serialize manager membership changes. Concurrent changes then
/// conflict, and the loser revalidates against the new manager count.
pub fn serialize_role_change(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    if let Some(cluster) = store.cluster() {
        changes.update(context, (**cluster).clone());
    }
}

/// Derives a unique Raft ID for a new manager from random bits.
#[must_use]
pub fn raft_id(bits: u128) -> NonZeroU64 {
    // ID 1 is reserved for the cluster's first manager.
    let low_63_bits = bits as u64 & (u64::MAX >> 1);
    NonZeroU64::MIN.saturating_add(low_63_bits.max(1))
}

/// Returns the longest validity that an existing node certificate may have, including certificates
/// issued before `--cert-expiry` was reduced.
#[must_use]
pub fn longest_validity(store: &Store) -> Duration {
    let former = store.cluster().and_then(|cluster| cluster.state.former_validity);
    former
        .as_ref()
        .map_or(Duration::ZERO, std_duration)
        .max(Settings::from_store(store).certificate_validity)
}

/// Revokes the node's certificate until it expires. Writing the cluster object also serializes
/// concurrent removals.
fn revoke_certificate(store: &Store, node: &Node, context: &Context<'_>, changes: &mut Changes) {
    let Some(cluster) = store.cluster() else { return };
    let mut new = (**cluster).clone();
    let is_unexpired = |removed: &RemovedNode| {
        removed.until.as_ref().is_some_and(|until| system_time(until) > context.now)
    };
    new.state.removed.retain(is_unexpired);

    let until = context.now + longest_validity(store);
    let until = Some(timestamp(until));
    new.state.removed.push(RemovedNode {
        id: node.id.to_string(),
        until,
        spec: Some(node.spec.clone()),
        removed_at: Some(timestamp(context.now)),
    });
    changes.update(context, new);
}

/// Completes demotions by clearing the Raft ID of workers that are no longer in `members`.
pub fn finish_demotions(
    store: &Store,
    members: &BTreeSet<u64>,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    for node in store.nodes().filter(|node| node.spec.role() == NodeRole::Worker) {
        if node.raft_id.is_some_and(|id| !members.contains(&id.get())) {
            let mut new = (**node).clone();
            new.raft_id = None;
            changes.update(context, new);
        }
    }
}

/// Checks that another manager can be added.
///
/// # Errors
///
/// Returns an error if the cluster already has the maximum number of managers.
pub fn check_manager_limit(store: &Store) -> Result<(), NodeError> {
    let managers = store.nodes().filter(|node| node.spec.role() == NodeRole::Manager);
    if managers.count() < raft_membership::MAX_MANAGERS { Ok(()) } else { Err(NodeError::TooMany) }
}

/// Checks that a majority of the managers other than `node` is reachable.
fn check_quorum_without(store: &Store, node: &Node) -> Result<(), NodeError> {
    let name = node.spec.name.clone();
    let others = store.nodes().filter(|other| other.id != node.id);
    let others = others.filter(|other| other.spec.role() == NodeRole::Manager);
    let mut left = 0;
    let mut reachable = 0;
    for other in others {
        left += 1;
        reachable += usize::from(other.is_connected());
    }

    let needed = left / 2 + 1;
    if left == 0 {
        return Err(NodeError::LastManager { name });
    }
    if reachable < needed {
        return Err(NodeError::Quorum { name, left, reachable, needed });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
