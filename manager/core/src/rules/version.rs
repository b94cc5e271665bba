//! The cluster's protocol version: the newest version that all managers support.
//!
//! The version never decreases, and no older node becomes a manager. A change that uses a newer
//! [`Feature`] is refused until all nodes have it. [`migration`] converts old state and raises the
//! version.

mod feature;
pub mod migration;

use std::sync::Arc;

use shoal_proto::v1::{ClusterVersions, NodeRole};
use shoal_proto::{OLDEST_NODE_PROTOCOL, PROTOCOL_VERSION};

#[cfg(test)]
pub(crate) use feature::TEST_LABEL;
pub use feature::{ClientTooOld, Feature, UpgradeRequired, check_update};
pub(crate) use feature::{spec_features, supports, task_protocol};

pub use crate::store::cluster_protocol;
use crate::store::{Node, Store};

/// Error returned when a node's version does not fit the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    /// The node is too old for its role.
    #[error(
        "the node has protocol version {found}, but a {role} of this cluster needs at least \
         {needed}; upgrade Shoal on the node"
    )]
    TooOld {
        /// The node's protocol version.
        found: u32,
        /// The oldest acceptable version.
        needed: u32,
        /// The role that the node has or asks for.
        role: NodeRole,
    },
    /// The node is more than one version ahead of this manager.
    #[error(
        "the node has protocol version {found}, but the leader has version {PROTOCOL_VERSION}; \
         upgrade the managers first, one minor release at a time"
    )]
    TooNew {
        /// The node's protocol version.
        found: u32,
    },
    /// Other managers may be more than one version behind this build.
    #[error(
        "the cluster has protocol version {found}, and this version of Shoal needs at least \
         {OLDEST_NODE_PROTOCOL} on all nodes; upgrade every node one minor release at a time"
    )]
    SkippedRelease {
        /// The cluster's protocol version.
        found: u32,
    },
}

/// Checks that a node with the protocol version `found` may join or connect with `role`.
///
/// # Errors
///
/// Returns an error if the node is more than one version behind or ahead of this build, or would be
/// a manager that lacks active features.
pub fn check_node(store: &Store, found: u32, role: NodeRole) -> Result<(), VersionError> {
    // Compare with this build, because the cluster's version lags after an upgrade or a restore.
    let needed = match role {
        NodeRole::Manager => cluster_protocol(store).max(OLDEST_NODE_PROTOCOL),
        NodeRole::Worker => OLDEST_NODE_PROTOCOL,
    };
    if found < needed {
        return Err(VersionError::TooOld { found, needed, role });
    }
    if found > PROTOCOL_VERSION + 1 {
        return Err(VersionError::TooNew { found });
    }
    Ok(())
}

/// Checks that a connected worker has all active features, which it needs to become a manager.
pub(crate) fn check_promotion(store: &Store, node: &Node) -> Result<(), VersionError> {
    let found = node.description.protocol;
    let needed = cluster_protocol(store);
    match found < needed {
        true => Err(VersionError::TooOld { found, needed, role: NodeRole::Manager }),
        false => Ok(()),
    }
}

/// Checks that this build may run in a cluster that has the protocol version `found`.
///
/// # Errors
///
/// Returns an error if a manager may be too old to store what this build writes. A single manager
/// can skip releases, because it then rejects the workers that are too old.
pub fn check_upgrade(found: u32, manager_count: usize) -> Result<(), VersionError> {
    match found < OLDEST_NODE_PROTOCOL && manager_count > 1 {
        true => Err(VersionError::SkippedRelease { found }),
        false => Ok(()),
    }
}

/// Summarizes the versions in the cluster.
#[must_use]
pub fn versions(store: &Store) -> ClusterVersions {
    let newest = store.nodes().map(|node| node.description.protocol).max().unwrap_or(0);
    let outdated = managers(store).filter(|node| node.description.protocol < newest);
    let mut versions = ClusterVersions {
        protocol: cluster_protocol(store),
        outdated_managers: outdated.map(|node| node.spec.name.clone()).collect(),
        ..ClusterVersions::default()
    };
    versions.outdated_managers.sort();
    for node in store.nodes().filter(|node| !node.description.agent_version.is_empty()) {
        *versions.agents.entry(node.description.agent_version.clone()).or_default() += 1;
    }
    versions
}

/// Returns the nodes that receive the Raft log, including those that are down or being demoted.
fn managers(store: &Store) -> impl Iterator<Item = &Arc<Node>> {
    store.nodes().filter(|node| node.effective_role() == NodeRole::Manager)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::ClusterState;

    use super::*;
    use crate::node::{NodeError, NodeUpdate, update};
    use crate::store::{self, Meta};
    use crate::testing::{Cluster, node};

    fn cluster_at(protocol: u32) -> Cluster {
        let mut cluster = Cluster::default();
        let state = ClusterState { protocol, ..ClusterState::default() };
        cluster.put(store::Cluster { meta: Meta::default(), state });
        cluster
    }

    #[test]
    fn admits_only_adjacent_versions() {
        let own = PROTOCOL_VERSION;
        for (cluster, role, oldest) in [
            (own, NodeRole::Worker, own - 1),
            (own, NodeRole::Manager, own),
            (own - 1, NodeRole::Worker, own - 1),
            (own - 1, NodeRole::Manager, own - 1),
            // The state comes from an old backup.
            (own - 2, NodeRole::Worker, own - 1),
            (own - 2, NodeRole::Manager, own - 1),
        ] {
            let store = cluster_at(cluster).store;
            let admitted: Vec<u32> =
                (0..own + 5).filter(|found| check_node(&store, *found, role).is_ok()).collect();
            assert_eq!(admitted, Vec::from_iter(oldest..=own + 1), "a {role} at {cluster}");
        }
    }

    #[test]
    fn only_a_single_manager_can_skip_a_release() {
        let own = PROTOCOL_VERSION;
        for (found, managers, is_allowed) in
            [(own, 3, true), (own - 1, 3, true), (own - 2, 1, true), (own - 2, 2, false)]
        {
            assert_eq!(check_upgrade(found, managers).is_ok(), is_allowed, "{found} {managers}");
        }
    }

    #[test]
    fn old_worker_cannot_be_promoted() {
        let promote = NodeUpdate { role: Some(NodeRole::Manager), ..NodeUpdate::default() };
        let (result, _) = cluster_at(1)
            .propose(|store, context, changes| update(store, &node(1), &promote, context, changes));
        assert!(matches!(result, Err(NodeError::Version(_))), "{result:?}");
    }
}
