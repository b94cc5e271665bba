//! The cluster as a swarm: its description, the `Swarm` object of `/info`, and cluster events.

use std::future::ready;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use serde_json::{Value, json};
use shoal_docker::inspect_json::without_port;
use shoal_docker::text::rfc3339;
use shoal_proto::StatusExt as _;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{
    ErrorReason, GetClusterRequest, GetEngineInfoRequest, GetInfoRequest, HistoryEntry,
    ListNodesRequest, WatchHistoryRequest,
};
use shoal_rpc::client::Client;
use tonic::Status;

use super::settings::MISSED_HEARTBEATS;
use crate::Api;

/// The kinds of cluster events that Docker has.
const EVENT_KINDS: [&str; 5] = ["service", "node", "secret", "config", "network"];

pub(super) async fn describe(client: &mut Client) -> Result<Value, Status> {
    let cluster = client.control.get_cluster(GetClusterRequest {}).await?.into_inner();
    let spec = cluster.spec.unwrap_or_default();
    let created = rfc3339(&cluster.created_at.unwrap_or_default());
    let heartbeat = std_duration(&spec.node_down_after.unwrap_or_default()) / MISSED_HEARTBEATS;
    let validity = std_duration(&spec.certificate_validity.unwrap_or_default());
    Ok(json!({
        "ID": cluster.id,
        "Version": { "Index": 1 },
        "CreatedAt": created,
        "UpdatedAt": created,
        "Spec": {
            "Name": "default",
            "Labels": {},
            "Orchestration": { "TaskHistoryRetentionLimit": 5 },
            "Raft": { "ElectionTick": 0, "HeartbeatTick": 0 },
            "Dispatcher": { "HeartbeatPeriod": i64::try_from(heartbeat.as_nanos()).ok() },
            "CAConfig": { "NodeCertExpiry": i64::try_from(validity.as_nanos()).ok() },
            "TaskDefaults": {},
            "EncryptionConfig": { "AutoLockManagers": spec.autolock },
        },
        "TLSInfo": { "TrustRoot": cluster.root_pem },
        "RootRotationInProgress": !cluster.next_root_pem.is_empty(),
        // Zero values stand for the defaults.
        "DefaultAddrPool": null,
        "SubnetSize": 0,
        "DataPathPort": 0,
    }))
}

/// Returns a client that reads this manager's own state, and so works without a quorum.
fn stale_reader(api: &Api) -> Client {
    Client::new(api.client.transport().with_metadata("shoal-read", "stale"))
}

/// Returns the `Swarm` object of `/info`.
pub(crate) async fn info(api: &mut Api) -> Value {
    let status = match manager_info(stale_reader(api)).await {
        Ok(info) => return info,
        Err(status) => status,
    };
    let (state, error) = match status.error_info().unwrap_or_default().reason {
        ErrorReason::NotManager => ("active", ""),
        ErrorReason::ManagerLocked => ("locked", ""),
        _ => ("pending", status.message()),
    };
    let engine = api.client.containers.get_engine_info(GetEngineInfoRequest::default()).await;
    json!({
        "NodeID": engine.map(|engine| engine.into_inner().node_id).unwrap_or_default(),
        "NodeAddr": "",
        "LocalNodeState": state,
        "ControlAvailable": false,
        "Error": error,
        "RemoteManagers": [],
    })
}

async fn manager_info(mut client: Client) -> Result<Value, Status> {
    let info = client.control.get_info(GetInfoRequest {}).await?.into_inner();
    let cluster = describe(&mut client).await?;
    let constraints = vec!["node.role==manager".to_owned()];
    let managers = client.list(ListNodesRequest { constraints, ..Default::default() }).await?;
    let managers = managers
        .into_iter()
        .map(|node| json!({ "NodeID": node.id, "Addr": node.status.unwrap_or_default().address }));
    Ok(json!({
        "NodeID": info.node_id,
        "NodeAddr": without_port(&info.advertise_address),
        "LocalNodeState": "active",
        "ControlAvailable": true,
        "Error": "",
        "RemoteManagers": managers.collect::<Value>(),
        "Nodes": info.nodes,
        "Managers": info.managers,
        "Cluster": cluster,
    }))
}

/// Streams the cluster events that Docker reports with the scope `swarm`. A worker has none.
pub(crate) fn events(api: &Api, request: WatchHistoryRequest) -> BoxStream<'static, HistoryEntry> {
    let mut control = stale_reader(api).control;
    stream::once(async move { control.watch_history(request).await.ok() })
        .filter_map(ready)
        .flat_map(tonic::Response::into_inner)
        .filter_map(|entry| ready(entry.ok().filter(|entry| EVENT_KINDS.contains(&&*entry.kind))))
        .boxed()
}
