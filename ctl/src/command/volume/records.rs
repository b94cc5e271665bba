//! Reads and describes the cluster's records of volumes and writable host paths.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::v1::{ClusterVolume, ListClusterVolumesRequest, Volume, VolumeState};
use tonic::Status;

use crate::client::Client;

const DELETION_TIMEOUT: Duration = Duration::from_secs(10);
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn list(client: &mut Client) -> Result<Vec<ClusterVolume>, Status> {
    let response = client.control.list_cluster_volumes(ListClusterVolumesRequest {}).await?;
    Ok(response.into_inner().volumes)
}

/// Waits until the managers know that `volumes` were deleted. A service deployed before then would
/// wait for the deleted data. Gives up if the records are unavailable, as on a worker.
pub(crate) async fn wait_for_deletion(client: &mut Client, volumes: &[Volume]) {
    let copies = volumes.iter().filter(|one| !one.copy_id.is_empty());
    let copies: BTreeSet<_> = copies.map(|one| (one.name.clone(), one.copy_id.clone())).collect();
    let is_outdated = |record: ClusterVolume| {
        record.state() == VolumeState::Ready && copies.contains(&(record.name, record.copy_id))
    };
    let wait = async {
        while !copies.is_empty() && list(client).await.into_iter().flatten().any(is_outdated) {
            tokio::time::sleep(DELETION_POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(DELETION_TIMEOUT, wait).await;
}

pub(crate) fn is_path(record: &ClusterVolume) -> bool {
    record.name.starts_with('/')
}

/// Returns whether `text` is the record's name, `NAME@NODE` or ID.
pub(crate) fn is_named(record: &ClusterVolume, text: &str) -> bool {
    let on_node = |node: &String| text == format!("{}@{node}", record.name);
    text == record.name
        || text == record.id
        || on_node(&record.node_name)
        || on_node(&record.node_id)
}

/// Returns the services that mount the volume at present.
pub(crate) fn services(record: &ClusterVolume) -> Vec<String> {
    let users = record.users.iter().filter(|user| !user.former);
    Vec::from_iter(users.map(|user| user.service.clone()).collect::<BTreeSet<_>>())
}

/// Formats a record as `volume shop_data on n1, used by shop_db`.
pub(crate) fn describe(record: &ClusterVolume) -> String {
    let kind = if is_path(record) { "path" } else { "volume" };
    format!("{kind} {} on {}{}", record.name, record.node_name, used_by(&services(record)))
}

/// Formats `, used by A, B`, or nothing if there are no services.
pub(crate) fn used_by(services: &[String]) -> String {
    match services {
        [] => String::new(),
        services => format!(", used by {}", services.join(", ")),
    }
}
