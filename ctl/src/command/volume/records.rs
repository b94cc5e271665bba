//! Reads and describes the cluster's records of volumes and writable host paths.

use std::collections::BTreeSet;

use shoal_proto::v1::{ClusterVolume, ListClusterVolumesRequest, MirrorStandby};
use tonic::Status;

use crate::client::Client;

pub(crate) async fn list(client: &mut Client) -> Result<Vec<ClusterVolume>, Status> {
    client.list(ListClusterVolumesRequest::default()).await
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

/// Returns the records of mirrored volumes, or nothing if the managers do not respond promptly.
pub(crate) async fn mirrored(mut client: Client) -> Vec<ClusterVolume> {
    let listed = tokio::time::timeout(super::HINT_TIMEOUT, list(&mut client)).await;
    listed.into_iter().flatten().flatten().filter(|one| one.mirror_status.is_some()).collect()
}

pub(crate) fn standby(record: &ClusterVolume) -> Option<&MirrorStandby> {
    record.mirror.as_ref()?.standby.as_ref()
}

/// Returns the state of the volume's mirror, such as `syncing (40%)`.
pub(crate) fn protection(record: &ClusterVolume) -> Option<String> {
    Some(record.mirror_status.as_ref()?.summary())
}

/// Describes the volume's mirror and its nodes in one line.
pub(crate) fn describe_mirror(record: &ClusterVolume) -> Option<String> {
    let (name, node, status) = (&record.name, &record.node_name, record.mirror_status.as_ref()?);
    let standby = standby(record).map_or("none", |standby| &standby.node_name);
    Some(format!("Volume {name} (primary: {node}, standby: {standby}) is {status}."))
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
