//! The cluster's protocol version: the newest version that all managers support.
//!
//! A manager drops the fields that it does not know from its store, so a feature must stay inactive
//! until the cluster's version includes it ([`shoal_proto::Feature`]). The version never decreases,
//! and no older node becomes a manager.

use std::sync::Arc;

use shoal_proto::v1::{ClusterVersions, NodeRole};
use shoal_proto::{Feature, NodeId, PROTOCOL_VERSION};

use crate::clock_random::Context;
use crate::rules::settings::Settings;
pub use crate::store::cluster_protocol;
use crate::store::{Changes, Node, Store};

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
    /// Nodes would let their containers reach cloud metadata services.
    #[error(
        "cannot block cloud metadata, because these nodes would ignore the setting: {0}; upgrade \
         Shoal on them, or remove them"
    )]
    CannotBlockMetadata(String),
    /// The node would ignore that the cluster blocks cloud metadata services.
    #[error(
        "the cluster blocks cloud metadata, which this node's version would ignore; upgrade Shoal \
         on the node, or run \"ctl cluster update --cloud-metadata allow\""
    )]
    IgnoresMetadataBlock,
    /// The node would open published ports even if it is not an edge node.
    #[error(
        "the cluster limits published ports to edge nodes, which this node's version would ignore; \
         upgrade Shoal on the node, or run \"ctl cluster update --edge-nodes all\""
    )]
    IgnoresEdgeNodes,
    /// The node would not isolate or route the containers of this network.
    #[error(
        "network {0} has bridge options or IPv6 addresses that this node's version would ignore; \
         upgrade Shoal on the node"
    )]
    IgnoresNetworkOptions(String),
}

/// Checks that a node with the protocol version `found` may have `role`.
///
/// # Errors
///
/// Returns an error if the node is more than one version behind or ahead, would be a manager
/// that lacks active features, or would ignore a security setting.
pub fn check_node(store: &Store, found: u32, role: NodeRole) -> Result<(), VersionError> {
    let cluster = cluster_protocol(store);
    let ignores_isolation = store.is_isolated() && !Feature::ClusterBackups.is_in(found);
    let needed = cluster.saturating_sub(u32::from(role == NodeRole::Worker && !ignores_isolation));
    if found < needed {
        return Err(VersionError::TooOld { found, needed, role });
    }
    // Compare with this build, so that a single manager that skipped a release accepts itself.
    if found > PROTOCOL_VERSION + 1 {
        return Err(VersionError::TooNew { found });
    }
    if Settings::from_store(store).block_cloud_metadata
        && !Feature::CloudMetadataBlocking.is_in(found)
    {
        return Err(VersionError::IgnoresMetadataBlock);
    }
    if store.cluster().is_some_and(|cluster| !cluster.state.edge_constraints.is_empty())
        && !Feature::EdgeNodes.is_in(found)
    {
        return Err(VersionError::IgnoresEdgeNodes);
    }
    if !Feature::NetworkOptions.is_in(found)
        && let Some(network) = store
            .cluster_networks()
            .find(|one| one.spec.needs_network_options() || !one.leases.is_empty())
    {
        return Err(VersionError::IgnoresNetworkOptions(network.spec.name.clone()));
    }
    Ok(())
}

/// Checks that every node can block cloud metadata services, including the nodes that are down.
///
/// # Errors
///
/// Returns an error that names the first few nodes that cannot.
pub fn check_metadata_blocking(store: &Store) -> Result<(), VersionError> {
    const MAX_NAMES: usize = 10;
    let is_active = |protocol| Feature::CloudMetadataBlocking.is_in(protocol);
    let outdated = store.nodes().filter(|node| !is_active(node.description.protocol));
    let names: Vec<&str> = outdated.map(|node| node.spec.name.as_str()).take(MAX_NAMES).collect();
    match names.is_empty() {
        true => Ok(()),
        false => Err(VersionError::CannotBlockMetadata(names.join(", "))),
    }
}

/// Returns whether the cluster and all of its nodes support [`Feature::ProjectFiles`].
#[must_use]
pub fn delivers_files(store: &Store) -> bool {
    is_everywhere(store, Feature::ProjectFiles)
}

/// Returns whether the cluster and all of its nodes support a feature. A node that has not yet
/// reported its version does not count.
pub(crate) fn is_everywhere(store: &Store, feature: Feature) -> bool {
    let nodes = store.nodes().map(|node| node.description.protocol).filter(|found| *found != 0);
    nodes.chain([cluster_protocol(store)]).all(|protocol| feature.is_in(protocol))
}

/// Raises the cluster's protocol version to that of its oldest manager. Joins and promotions also
/// write the cluster object, so a concurrent change of the managers causes a conflict.
pub fn activate(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    let oldest = managers(store).map(|node| node.description.protocol).min().unwrap_or(0);
    if let Some(cluster) = store.cluster().filter(|cluster| cluster.state.protocol < oldest) {
        let mut new = (**cluster).clone();
        new.state.protocol = oldest;
        changes.update(context, new);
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

/// Returns whether all managers have [`Feature::ClusterBackups`], and also `node` if it exists.
pub(crate) fn has_cluster_backups(store: &Store, node: Option<NodeId>) -> bool {
    let own = node.and_then(|id| store.node(id)).map(|node| node.description.protocol);
    Feature::ClusterBackups.is_in(cluster_protocol(store).min(own.unwrap_or(u32::MAX)))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use shoal_proto::v1::{ClusterState, NodeState};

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

    fn manager(number: u64, protocol: u32) -> Node {
        let mut node = node(number.into());
        (node.raft_id, node.description.protocol) = (NonZeroU64::new(number), protocol);
        node
    }

    fn activated(cluster: &mut Cluster) -> u32 {
        cluster.commit(|store, context, changes| activate(store, context, changes));
        cluster_protocol(&cluster.store)
    }

    #[test]
    fn version_rises_with_the_last_manager_and_never_falls() {
        let mut cluster = cluster_at(3);
        let mut down = manager(2, 3);
        down.status.set_state(NodeState::Down);
        for node in [manager(1, 4), down, node(3)] {
            cluster.put(node);
        }
        assert_eq!(activated(&mut cluster), 3);
        assert_eq!(versions(&cluster.store).outdated_managers, ["node-2"]);
        cluster.put(manager(2, 4));
        assert_eq!(activated(&mut cluster), 4, "an old worker does not delay the activation");
        cluster.put(manager(2, 3));
        assert_eq!(activated(&mut cluster), 4);
    }

    #[test]
    fn admits_only_adjacent_versions() {
        let own = PROTOCOL_VERSION;
        let store = cluster_at(own).store;
        let admitted = |role| -> Vec<u32> {
            (0..own + 5).filter(|found| check_node(&store, *found, role).is_ok()).collect()
        };
        assert_eq!(admitted(NodeRole::Worker), [own - 1, own, own + 1]);
        assert_eq!(admitted(NodeRole::Manager), [own, own + 1]);
    }

    #[test]
    fn old_worker_and_metadata_blocking_exclude_each_other() {
        let (mut cluster, mut worker) = (cluster_at(10), node(2));
        worker.description.protocol = 9;
        cluster.put(manager(1, 10));
        assert_eq!(check_metadata_blocking(&cluster.store), Ok(()));
        cluster.put(worker);
        let refusal = VersionError::CannotBlockMetadata("node-2".to_owned());
        assert_eq!(check_metadata_blocking(&cluster.store), Err(refusal));

        let mut blocking = (**cluster.store.cluster().unwrap()).clone();
        blocking.state.spec.get_or_insert_default().block_cloud_metadata = true;
        cluster.put(blocking);
        let joins = [9, 10].map(|found| check_node(&cluster.store, found, NodeRole::Worker));
        assert_eq!(joins, [Err(VersionError::IgnoresMetadataBlock), Ok(())]);
    }

    #[test]
    fn old_worker_cannot_be_promoted() {
        let promote = NodeUpdate { role: Some(NodeRole::Manager), ..NodeUpdate::default() };
        let (result, _) = cluster_at(1)
            .propose(|store, context, changes| update(store, &node(1), &promote, context, changes));
        assert!(matches!(result, Err(NodeError::Version(_))), "{result:?}");
    }
}
