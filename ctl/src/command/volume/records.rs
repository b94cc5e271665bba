//! Reads and describes the cluster's records of volumes and writable host paths.

use std::collections::BTreeSet;

use shoal_proto::v1::{ClusterVolume, ListClusterVolumesRequest};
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
