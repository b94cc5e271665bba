//! Cluster bootstrap: the first leader creates the cluster object and its own node.

use std::num::NonZeroU64;
use std::time::SystemTime;

use shoal_core::clock_random::Context;
use shoal_core::rules::encryption;
use shoal_core::store::{Changes, Cluster, Meta, Node, Store};
use shoal_proto::v1::{
    ClusterSpec, ClusterState, EncryptionMode, NodeRole, NodeSpec, NodeState, NodeStatus,
};
use shoal_proto::{NodeId, PROTOCOL_VERSION};

use crate::ca::ClusterCa;
use crate::raft::{ProposeError, Raft};
use crate::transaction;

/// The first node of a cluster.
#[derive(Debug, Clone)]
pub struct BootstrapNode {
    /// The node ID.
    pub node: NodeId,
    /// The node name.
    pub name: String,
    /// The advertised address.
    pub address: String,
    /// The Raft member ID.
    pub raft_id: NonZeroU64,
}

/// The initial writes of a manager that has started a single-member Raft group.
pub struct Bootstrap {
    /// The manager's own node.
    pub node: BootstrapNode,
    /// The CA for a new cluster, or `None` if the store already has a CA.
    pub ca: Option<ClusterCa>,
    /// Whether this is a forced recovery, which demotes all other managers.
    pub force_new_cluster: bool,
}

impl Bootstrap {
    /// Commits any missing bootstrap state.
    pub(crate) async fn commit(&self, raft: &Raft) -> Result<(), ProposeError> {
        let write = transaction::commit(raft, raft.store(), |store, context, changes| {
            self.write_missing(store, context, changes);
            Ok(())
        });
        write.await.map(drop)
    }

    fn write_missing(&self, store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
        if store.cluster().is_none() {
            self.create_cluster(context, changes);
        }

        if self.force_new_cluster
            && let Some(cluster) = store.cluster()
        {
            let mut new = (**cluster).clone();
            new.state.epoch = next_epoch(new.state.epoch, context.now);
            changes.update(context, new);
        }
        if self.force_new_cluster && store.node(self.node.node).is_some() {
            // The lost managers may have committed transitions that this log lacks.
            shoal_core::volume::mark_mirrors_restored(store, context, changes);
        }

        self.write_own_node(store, context, changes);
        if self.force_new_cluster {
            self.demote_other_managers(store, context, changes);
        }
    }

    /// Creates the cluster object, if this manager has the CA for it.
    fn create_cluster(&self, context: &mut Context<'_>, changes: &mut Changes) {
        let Some(ca) = &self.ca else { return };
        let state = ClusterState {
            id: ca.cluster().to_owned(),
            worker_secret: secret(context.bits()),
            manager_secret: secret(context.bits()),
            root: Some(ca.root().clone()),
            spec: Some(ClusterSpec { block_cloud_metadata: true, ..ClusterSpec::default() }),
            encryption: Some(encryption::new_setting(EncryptionMode::On, 1)),
            protocol: PROTOCOL_VERSION,
            ..ClusterState::default()
        };
        changes.create(context, Cluster { meta: Meta::default(), state });
    }

    /// Creates or updates this node's record, so that it is a manager with its current Raft ID.
    fn write_own_node(&self, store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
        let BootstrapNode { node, name, address, raft_id } = &self.node;
        match store.node(*node) {
            None => {
                // Any other nodes in the store come from a backup.
                shoal_core::volume::mark_restored(store, context, changes);
                shoal_core::node::mark_unknown(store, changes);

                let taken = store.nodes().any(|node| node.spec.name == *name);
                let name = if taken { format!("{name}-{node}") } else { name.clone() };
                let mut spec = NodeSpec { name, ..NodeSpec::default() };
                spec.set_role(NodeRole::Manager);
                changes.create(context, joined(*node, spec, Some(*raft_id), address));
            }
            Some(old) if old.raft_id != Some(*raft_id) || old.spec.role() != NodeRole::Manager => {
                let mut new = (**old).clone();
                new.spec.set_role(NodeRole::Manager);
                new.raft_id = Some(*raft_id);
                changes.update(context, new);
            }
            Some(_) => {}
        }
    }

    fn demote_other_managers(
        &self,
        store: &Store,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) {
        let others = store.nodes().filter(|other| other.id != self.node.node);
        for other in others.filter(|other| other.spec.role() == NodeRole::Manager) {
            let mut new = (**other).clone();
            new.spec.set_role(NodeRole::Worker);
            new.raft_id = None;
            changes.update(context, new);
        }
    }
}

/// Returns the next cluster epoch. It is based on the clock, so that the later of two recoveries
/// from the same state wins.
fn next_epoch(epoch: u64, now: SystemTime) -> u64 {
    let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.as_secs().max(epoch.saturating_add(1))
}

/// Builds the record for a node that has joined but not yet connected.
pub(crate) fn joined(
    id: NodeId,
    spec: NodeSpec,
    raft_id: Option<NonZeroU64>,
    address: &str,
) -> Node {
    Node {
        id,
        meta: Meta::default(),
        spec,
        description: Default::default(),
        status: NodeStatus {
            state: NodeState::Down.into(),
            message: "joined but not connected yet".to_owned(),
            address: address.to_owned(),
            ..NodeStatus::default()
        },
        raft_id,
        overlay_address: None,
    }
}

/// Encodes random bits as an alphanumeric token secret, in the same format as IDs.
pub(crate) fn secret(bits: u128) -> String {
    NodeId::from_bits(bits).to_string()
}
