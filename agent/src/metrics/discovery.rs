//! Lists scrape targets in the format of Prometheus's HTTP service discovery (`http_sd_config`).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use shoal_core::rules::lookup::{self, LookupError};
use shoal_core::store::{Node, Service, Store, Task};
use shoal_proto::NetworkId;
use shoal_proto::v1::{NodeRole, TaskState};

use super::cluster::stack_name;
use crate::cluster::role::RoleHandle;

/// How long to wait for the leader to confirm that the store is current.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Why there is no list of targets. After an error Prometheus keeps its targets, whereas an empty
/// list would remove them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error("this node is not a running manager; use a manager for service discovery")]
    NotManager,
    #[error("this manager cannot reach a leader, so its list of targets may be outdated")]
    NoLeader,
    #[error(transparent)]
    Network(#[from] LookupError),
}

/// A scrape target with its labels.
#[derive(Debug, Serialize)]
pub(crate) struct TargetGroup {
    targets: [String; 1],
    labels: BTreeMap<&'static str, String>,
}

/// Returns the agents that export metrics. Nodes that are down stay listed, so that `up` shows them.
pub(crate) async fn nodes(role: &RoleHandle) -> Result<Vec<TargetGroup>, DiscoveryError> {
    let store = current_store(role).await?;
    let nodes = store.nodes().filter(|node| node.description.metrics_port != 0);
    let groups = nodes.map(|node| {
        let role = if node.effective_role() == NodeRole::Manager { "manager" } else { "worker" };
        // A target label named `node` would displace the label that the metrics already have.
        let labels = [
            ("instance", node.spec.name.clone()),
            ("__meta_shoal_node_id", node.id.to_string()),
            ("__meta_shoal_node_role", role.to_owned()),
        ];
        let address = format!("{}:{}", host(node), node.description.metrics_port);
        TargetGroup { targets: [address], labels: labels.into() }
    });
    Ok(groups.collect())
}

/// Returns the running tasks of the services that opt in. With `network`, returns their addresses
/// on that network and omits the tasks of other networks.
pub(crate) async fn tasks(
    role: &RoleHandle,
    network: Option<&str>,
) -> Result<Vec<TargetGroup>, DiscoveryError> {
    let store = current_store(role).await?;
    let network =
        network.map(|name| lookup::network(&store, name)).transpose()?.map(|network| network.id);
    let mut groups = Vec::new();
    for service in store.services() {
        if label(service, "prometheus.io/scrape") == Some("true") {
            let tasks = store.service_tasks(service.id);
            let tasks = tasks.filter(|task| {
                task.is_live() && !task.is_suspended() && task.state() == TaskState::Running
            });
            groups.extend(tasks.filter_map(|task| task_group(&store, service, task, network)));
        }
    }
    Ok(groups)
}

async fn current_store(role: &RoleHandle) -> Result<Store, DiscoveryError> {
    let raft = role.running().ok_or(DiscoveryError::NotManager)?.raft();
    let store = tokio::time::timeout(READ_TIMEOUT, raft.read_barrier()).await;
    store.ok().and_then(Result::ok).ok_or(DiscoveryError::NoLeader)
}

fn task_group(
    store: &Store,
    service: &Service,
    task: &Task,
    network: Option<NetworkId>,
) -> Option<TargetGroup> {
    let node = store.node(task.node?)?;
    let address = if task.spec.container.as_ref()?.network_mode == "host" {
        host(node).to_owned()
    } else {
        let mut attachments = task.networks.iter();
        attachments
            .find(|attachment| network.is_none_or(|id| id == attachment.network))?
            .address
            .addr()
            .to_string()
    };
    // An invalid port becomes 0, so that the mistake shows as a failing target.
    let port: u16 =
        label(service, "prometheus.io/port").map_or(80, |port| port.parse().unwrap_or(0));

    let mut labels = BTreeMap::from([
        ("stack", stack_name(store, service).to_owned()),
        ("service", service.spec.name.clone()),
        ("slot", task.slot.to_string()),
        ("node", node.spec.name.clone()),
        ("__meta_shoal_task_id", task.id.to_string()),
    ]);
    for (name, source) in
        [("__metrics_path__", "prometheus.io/path"), ("__scheme__", "prometheus.io/scheme")]
    {
        labels.extend(label(service, source).map(|value| (name, value.to_owned())));
    }
    Some(TargetGroup { targets: [format!("{address}:{port}")], labels })
}

/// Returns a label of the service, or else of its containers.
fn label<'a>(service: &'a Service, name: &str) -> Option<&'a str> {
    let of_containers = || service.spec.task.as_ref()?.container.as_ref()?.labels.get(name);
    service.spec.labels.get(name).or_else(of_containers).map(String::as_str)
}

/// Returns a node's advertised address without the port.
fn host(node: &Node) -> &str {
    let address = node.status.address.as_str();
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
