//! Builds the `GetInfo` response: local node details and cluster totals.

use shoal_core::store::Store;
use shoal_proto::v1::{GetInfoResponse, NodeDescription, NodeRole, TaskState};

use super::{Shared, nodes};

/// Static information about the local node.
#[derive(Debug, Clone, Default)]
pub struct NodeInfo {
    /// The agent's version.
    pub version: String,
    /// The node's name.
    pub name: String,
    /// Description of the host.
    pub description: NodeDescription,
    /// The data directory.
    pub data_dir: String,
    /// Listen address for cluster traffic.
    pub listen_address: String,
    /// Cgroup mode: "v2", "v1" or "hybrid".
    pub cgroups: String,
    /// Name of the firewall backend.
    pub firewall: String,
    /// The kernel's boot ID.
    pub boot_id: String,
}

impl Shared {
    pub(super) fn describe(&self, store: &Store) -> GetInfoResponse {
        let Self { info, raft, .. } = self;
        let managers = store.nodes().filter(|node| node.spec.role() == NodeRole::Manager);
        let running = store.tasks().filter(|task| {
            task.state() == TaskState::Running && !task.status.is_stopped_manually()
        });
        GetInfoResponse {
            cluster_id: store.cluster().map(|cluster| cluster.state.id.clone()).unwrap_or_default(),
            version: info.version.clone(),
            node_id: self.node.to_string(),
            node_name: info.name.clone(),
            leader_id: nodes::leader(store, raft).map(|id| id.to_string()).unwrap_or_default(),
            raft_index: raft.status().applied,
            nodes: store.nodes().count() as u64,
            managers: managers.count() as u64,
            stacks: store.stacks().count() as u64,
            services: store.services().count() as u64,
            tasks_running: running.count() as u64,
            description: Some(info.description.clone()),
            data_dir: info.data_dir.clone(),
            listen_address: info.listen_address.clone(),
            advertise_address: self.address.borrow().clone(),
            cgroups: info.cgroups.clone(),
            firewall: info.firewall.clone(),
            findings: store
                .node(self.node)
                .map_or_else(Vec::new, |own| own.status.findings().to_vec()),
            boot_id: info.boot_id.clone(),
        }
    }
}
