//! Reads and describes the cluster's records of volumes and writable host paths.

use std::collections::BTreeSet;

use shoal_proto::v1::{
    ClusterVolume, ListClusterVolumesRequest, MirrorStandby, MirrorStatus, MirrorVerification,
    MirrorVerificationResult,
};
use tonic::Status;

use crate::client::Client;
use crate::ui::time;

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
    listed.into_iter().flatten().flatten().filter(|record| record.mirror_status.is_some()).collect()
}

pub(crate) fn standby(record: &ClusterVolume) -> Option<&MirrorStandby> {
    record.mirror.as_ref()?.standby.as_ref()
}

pub(crate) fn verification(record: &ClusterVolume) -> Option<&MirrorVerification> {
    record.mirror.as_ref()?.verification.as_ref()
}

/// Returns the names of the nodes from which and on which a difference is being repaired.
pub(crate) fn repair_nodes(record: &ClusterVolume) -> Option<(&str, &str)> {
    verification(record).filter(|last| last.result() == MirrorVerificationResult::Different)?;
    let (primary, standby) = (record.node_name.as_str(), standby(record)?.node_name.as_str());
    match record.mirror.as_ref()?.trusted_node_id.as_str() {
        "" => None,
        trusted if trusted == record.node_id => Some((primary, standby)),
        _ => Some((standby, primary)),
    }
}

/// Returns the state of the volume's mirror, such as `syncing (40%)`.
pub(crate) fn protection(record: &ClusterVolume) -> Option<String> {
    let status = record.mirror_status.as_ref()?;
    let problem = if status.filesystem_problem.is_empty() { "" } else { ", filesystem problem" };
    Some(format!("{}{problem}", status.summary()))
}

/// Returns the last result of a mirror's verification, such as `equal, 2 days ago`, and the
/// progress of a running verification.
pub(crate) fn last_verification(record: &ClusterVolume) -> Option<String> {
    let last = record.mirror.as_ref()?.verification.clone().unwrap_or_default();
    let ago = time::ago(last.finished_at.as_ref()).to_lowercase();
    let result = match last.result() {
        MirrorVerificationResult::Unspecified => "never".to_owned(),
        MirrorVerificationResult::Equal => format!("equal, {ago}"),
        MirrorVerificationResult::Different => format!("different, {ago}"),
        MirrorVerificationResult::Repaired => format!("repaired, {ago}"),
    };

    Some(match record.mirror_status.as_ref()?.verification_percent {
        Some(percent) => format!("{result} (running: {percent}%)"),
        None => result,
    })
}

/// Returns a sentence about the filesystem of the volume `name`, if it has a problem.
pub(crate) fn describe_filesystem(name: &str, status: &MirrorStatus) -> Option<String> {
    let problem = &status.filesystem_problem;
    (!problem.is_empty()).then(|| format!("{name} needs a repair: {problem}"))
}

/// Describes the volume's mirror, its nodes and its last verification.
pub(crate) fn describe_mirror(record: &ClusterVolume) -> Option<String> {
    let (name, node, status) = (&record.name, &record.node_name, record.mirror_status.as_ref()?);
    let standby = standby(record).map_or("none", |standby| &standby.node_name);

    let mut lines =
        vec![format!("Volume {name} (primary: {node}, standby: {standby}) is {status}.")];
    lines.extend(describe_filesystem(name, status).map(|problem| format!("Volume {problem}.")));
    lines.extend(last_verification(record).map(|last| format!("Last verification: {last}.")));
    Some(lines.join("\n"))
}

/// Formats a record as `volume shop_data on n1, used by shop_db`.
pub(crate) fn describe(record: &ClusterVolume) -> String {
    let kind = if is_path(record) { "path" } else { "volume" };
    let place = match record.node_name.as_str() {
        "" => String::new(),
        node => format!(" on {node}"),
    };
    format!("{kind} {}{place}{}", record.name, used_by(&services(record)))
}

/// Formats `, used by A, B`, or nothing if there are no services.
pub(crate) fn used_by(services: &[String]) -> String {
    match services {
        [] => String::new(),
        services => format!(", used by {}", services.join(", ")),
    }
}
