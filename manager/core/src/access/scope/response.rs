//! Removes what concerns other stacks from the responses to a limited viewer.
//!
//! Messages about the cluster or a node are rebuilt from a few fields, so that a new field is hidden
//! until it is listed here.

use prost::{DecodeError, Message};
use shoal_proto::v1::watch_event::Object;
use shoal_proto::v1::{self, ResourceUsage};

use super::StackScope;

impl StackScope<'_> {
    /// Returns the visible part of an encoded response of `method`, or `None` if the whole message
    /// must be left out of its stream. [`Self::authorize_request`] must have accepted the call.
    ///
    /// # Errors
    /// Fails if the message is malformed.
    pub fn filter_response(
        &self,
        method: &str,
        message: &[u8],
    ) -> Result<Option<Vec<u8>>, DecodeError> {
        match method {
            "WatchNode" => Ok(None),
            "WatchHistory" => {
                let is_visible = self.has_event(&v1::HistoryEntry::decode(message)?);
                Ok(is_visible.then(|| message.to_vec()))
            }
            "ListNodeNetworks" => Ok(Some(Vec::new())),
            "GetInfo" | "GetCluster" | "GetIngress" | "GetNode" | "ListNodes" => {
                reduce_cluster(method, message).map(Some)
            }
            _ => self.filter_objects(method, message).map(Some),
        }
    }

    fn filter_objects(&self, method: &str, message: &[u8]) -> Result<Vec<u8>, DecodeError> {
        match method {
            "Watch" => edit(message, |batch: &mut v1::WatchResponse| {
                batch.events.iter_mut().for_each(|event| self.reduce_watched(event));
            }),
            "ListGitSources" => edit(message, |list: &mut v1::ListGitSourcesResponse| {
                list.sources.retain(|source| self.has_stack(&source.stack));
            }),
            "ListClosedPorts" => edit(message, |list: &mut v1::ListClosedPortsResponse| {
                list.ports.retain(|port| self.has_stack(&port.stack));
            }),
            "ListImageUpdates" => edit(message, |list: &mut v1::ListImageUpdatesResponse| {
                list.updates.retain(|update| self.has_stack(&update.stack));
            }),
            "ListRoutes" => edit(message, |list: &mut v1::ListRoutesResponse| {
                list.routes.retain(|route| self.has_stack(&route.stack));
                list.node_errors.clear();
            }),
            "GetRouteTraffic" => edit(message, |list: &mut v1::GetRouteTrafficResponse| {
                list.routes.retain(|route| self.has_service(&route.service));
            }),
            "ListContainers" => edit(message, |list: &mut v1::ListContainersResponse| {
                list.containers.retain(|container| self.has_task(&container.task_id));
            }),
            "ContainerStats" => edit(message, |list: &mut v1::ContainerStatsResponse| {
                list.containers.retain(|container| self.has_task(&container.id));
            }),
            "ListVolumes" => edit(message, |list: &mut v1::ListVolumesResponse| {
                list.volumes.retain(|volume| self.has_copies(&volume.name));
            }),
            "GetUsage" => edit(message, |usage: &mut v1::GetUsageResponse| {
                usage.services.retain(|service| self.has_stack(&service.stack));
                usage.total = Some(total_usage(&usage.services));
                usage.nodes.clear();
            }),
            // Other stacks may be attached to the network, or mount the secret or config.
            "GetNetwork" | "GetNodeNetwork" => {
                edit(message, |found: &mut v1::GetNetworkResponse| found.allocated.clear())
            }
            "GetSecret" => edit(message, |found: &mut v1::GetSecretResponse| {
                self.hide_other_users(found.secret.iter_mut());
            }),
            "GetConfig" => edit(message, |found: &mut v1::GetConfigResponse| {
                self.hide_other_users(found.config.iter_mut());
            }),
            "ListSecrets" => edit(message, |list: &mut v1::ListSecretsResponse| {
                self.hide_other_users(list.secrets.iter_mut());
            }),
            "ListConfigs" => edit(message, |list: &mut v1::ListConfigsResponse| {
                self.hide_other_users(list.configs.iter_mut());
            }),
            _ => Ok(message.to_vec()),
        }
    }

    fn hide_other_users<'s>(&self, summaries: impl Iterator<Item = &'s mut v1::PayloadSummary>) {
        for summary in summaries {
            summary.services.retain(|service| self.has_service(service));
        }
    }

    /// Reduces an object that the handler of a watch has [selected](Self::has_watched).
    fn reduce_watched(&self, event: &mut v1::WatchEvent) {
        match &mut event.object {
            Some(Object::Node(node)) => reduce_node(node),
            Some(Object::Secret(summary) | Object::Config(summary)) => {
                self.hide_other_users(std::iter::once(summary));
            }
            _ => {}
        }
    }
}

fn edit<M: Message + Default>(
    encoded: &[u8],
    change: impl FnOnce(&mut M),
) -> Result<Vec<u8>, DecodeError> {
    let mut message = M::decode(encoded)?;
    change(&mut message);
    Ok(message.encode_to_vec())
}

/// Keeps the facts about the cluster that clients need in order to show a stack.
fn reduce_cluster(method: &str, message: &[u8]) -> Result<Vec<u8>, DecodeError> {
    Ok(match method {
        "GetInfo" => {
            let v1::GetInfoResponse { cluster_id, version, node_id, node_name, leader_id, .. } =
                Message::decode(message)?;
            let info = v1::GetInfoResponse::default();
            v1::GetInfoResponse { cluster_id, version, node_id, node_name, leader_id, ..info }
                .encode_to_vec()
        }
        "GetCluster" => {
            let v1::GetClusterResponse { id, name, dashboard_url, root_pem, .. } =
                Message::decode(message)?;
            v1::GetClusterResponse { id, name, dashboard_url, root_pem, ..Default::default() }
                .encode_to_vec()
        }
        "GetIngress" => {
            let v1::GetIngressResponse { internal_ca_pem, public_url, .. } =
                Message::decode(message)?;
            v1::GetIngressResponse { internal_ca_pem, public_url, ..Default::default() }
                .encode_to_vec()
        }
        "GetNode" => edit(message, |found: &mut v1::GetNodeResponse| {
            found.node.iter_mut().for_each(reduce_node);
        })?,
        _ => edit(message, |list: &mut v1::ListNodesResponse| {
            list.nodes.iter_mut().for_each(reduce_node);
        })?,
    })
}

/// Keeps a node's identity and state. Its reports name the volumes and services of all stacks.
fn reduce_node(node: &mut v1::Node) {
    let full = std::mem::take(node);
    let v1::NodeSpec { name, role, availability, .. } = full.spec.unwrap_or_default();
    let v1::NodeDescription { platform, agent_version, protocol, .. } =
        full.description.unwrap_or_default();
    let state = full.status.unwrap_or_default().state;

    *node = v1::Node {
        id: full.id,
        meta: full.meta,
        spec: Some(v1::NodeSpec { name, role, availability, ..Default::default() }),
        description: Some(v1::NodeDescription {
            platform,
            agent_version,
            protocol,
            ..Default::default()
        }),
        status: Some(v1::NodeStatus { state, ..Default::default() }),
        leader: full.leader,
        manager: full.manager,
        health: full.health,
        ..Default::default()
    };
}

fn total_usage(services: &[v1::ServiceUsage]) -> ResourceUsage {
    let sum = |field: fn(&ResourceUsage) -> f64| -> f64 {
        services.iter().filter_map(|service| service.usage.as_ref()).map(field).sum()
    };
    ResourceUsage {
        cpu_cores: sum(|usage| usage.cpu_cores),
        memory_bytes: sum(|usage| usage.memory_bytes),
        received_bytes_per_second: sum(|usage| usage.received_bytes_per_second),
        sent_bytes_per_second: sum(|usage| usage.sent_bytes_per_second),
        read_bytes_per_second: sum(|usage| usage.read_bytes_per_second),
        written_bytes_per_second: sum(|usage| usage.written_bytes_per_second),
        disk_bytes: sum(|usage| usage.disk_bytes),
    }
}
