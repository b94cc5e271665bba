//! Implements `ctl volume ls --all-nodes`, which joins the cluster's records with each node's
//! volumes. Data on a node that is down or removed is listed from the records.

use std::collections::BTreeMap;
use std::process::ExitCode;

use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    ClusterVolume, HealthState, ListNodesRequest, ListVolumesRequest, NodeError, Volume,
};
use shoal_rpc::client::ALL_NODES;

use super::{Ls, backup, matcher, records};
use crate::client::Client;
use crate::ui::listing::{Row, Table, label, labels};
use crate::ui::natural_sort::natural_key;
use crate::ui::output;

const TABLE: Table<'_> = Table {
    headers: &[
        ("Name", "VOLUME NAME"),
        ("Node", "NODE"),
        ("Status", "STATUS"),
        ("Size", "SIZE"),
        ("Users", "USED BY"),
        ("LastBackup", "LAST BACKUP"),
        ("Mirror", "MIRROR"),
        ("Verified", "VERIFIED"),
        ("Driver", "DRIVER"),
        ("Mountpoint", "MOUNTPOINT"),
        ("Labels", "LABELS"),
    ],
    shown: &["Name", "Node", "Status", "Size", "Users", "LastBackup"],
};

/// The table for a listing that has a mirrored volume.
const MIRROR_TABLE: Table<'_> = Table {
    shown: &["Name", "Node", "Status", "Mirror", "Verified", "Size", "Users", "LastBackup"],
    ..TABLE
};

/// The volumes of one node.
struct NodeVolumes {
    name: String,
    /// If false, `volumes` is the node's last report, which has no sizes or labels.
    is_reachable: bool,
    volumes: Vec<Volume>,
}

/// One copy of a volume or host path.
struct Entry<'a> {
    volume: Volume,
    node: String,
    status: String,
    /// The record, if this is its current copy.
    record: Option<&'a ClusterVolume>,
}

pub(super) async fn run(client: &mut Client, args: &Ls) -> anyhow::Result<ExitCode> {
    let records = records::list(client).await?;
    let mut entries = join(&records, list_nodes(client).await?);
    let matches = matcher(&args.filter)?;
    entries.retain(|entry| matches(&entry.volume));
    entries.sort_by_cached_key(|entry| (natural_key(&entry.volume.name), natural_key(&entry.node)));
    let rows: Vec<Row> = entries.iter().map(row).collect();
    let listed = || entries.iter().filter_map(|entry| entry.record);
    let has_mirror = listed().any(|record| record.mirror_status.is_some());
    args.ids.print(if has_mirror { MIRROR_TABLE } else { TABLE }, &rows, listed())?;
    listed().for_each(|record| backup::warn(&record.name, record.backup.as_ref()));
    Ok(ExitCode::SUCCESS)
}

/// Returns the volumes of all nodes by node ID.
async fn list_nodes(client: &mut Client) -> anyhow::Result<BTreeMap<String, NodeVolumes>> {
    let members = client.list(ListNodesRequest::default()).await?;
    let request =
        ListVolumesRequest { sizes: true, node: ALL_NODES.to_owned(), node_timeout: None };
    let listed = client.volumes.list_volumes(request).await?.into_inner();

    let mut nodes = BTreeMap::new();
    for node in members {
        let name = node.spec.unwrap_or_default().name;
        let error = listed.node_errors.iter().find(|error| error.node_id == node.id);
        let mut volumes = Vec::new();
        if let Some(NodeError { message, .. }) = error {
            output::note(format!(
                "warning: cannot reach node {name}; showing its last report ({message})"
            ));
            let reported = node.description.unwrap_or_default().volumes.into_iter();
            let reported = reported.filter(|(name, copy)| !copy.removed && !name.starts_with('/'));
            volumes.extend(reported.map(|(name, copy)| Volume {
                copy_id: copy.copy_id,
                stale: copy.stale,
                ..placeholder_volume(name)
            }));
        }
        nodes.insert(node.id, NodeVolumes { name, is_reachable: error.is_none(), volumes });
    }

    for volume in listed.volumes {
        if let Some(node) = nodes.get_mut(&volume.node_id) {
            node.volumes.push(volume);
        }
    }
    Ok(nodes)
}

/// Returns a volume of which only the name is known.
fn placeholder_volume(name: String) -> Volume {
    Volume { name, driver: "local".to_owned(), ..Volume::default() }
}

/// Returns an entry for each record, and for each volume that is no record's current copy.
fn join(records: &[ClusterVolume], mut nodes: BTreeMap<String, NodeVolumes>) -> Vec<Entry<'_>> {
    let mut entries = Vec::new();
    for record in records {
        let primary = take_primary(record, &mut nodes);
        let standby = take_standby(record, &primary.volume, &mut nodes);
        entries.push(primary);
        entries.extend(standby);
        mark_stale_copies(record, &mut nodes);
    }

    for node in nodes.into_values() {
        entries.extend(node.volumes.into_iter().map(|volume| unrecorded(volume, &node.name)));
    }
    entries
}

/// Returns the entry for the record's current copy, and removes that copy from `nodes`.
fn take_primary<'a>(
    record: &'a ClusterVolume,
    nodes: &mut BTreeMap<String, NodeVolumes>,
) -> Entry<'a> {
    let node = nodes.get_mut(&record.node_id);
    let is_reachable = node.as_ref().is_some_and(|node| node.is_reachable);
    let is_shared = record.storage.as_ref().is_some_and(|storage| storage.shared);
    let is_current = |volume: &Volume| {
        let is_same_copy = is_shared || volume.copy_id == record.copy_id;
        volume.name == record.name && is_same_copy
    };
    let found = node.and_then(|node| {
        let index = node.volumes.iter().position(is_current)?;
        Some(node.volumes.swap_remove(index))
    });

    let verdict = record.health.clone().unwrap_or_default();
    let status = match verdict.state() {
        _ if is_shared => "shared",
        HealthState::Deleted
        | HealthState::Failed
        | HealthState::Pending
        | HealthState::NodeRemoved => verdict.label.as_str(),
        // The rest is what this listing has found on the node.
        _ if !is_reachable => "unreachable",
        _ if found.is_some() || records::is_path(record) => "current",
        _ => "missing",
    }
    .to_owned();

    let volume = found.unwrap_or_else(|| placeholder_volume(record.name.clone()));
    let volume = Volume { services: records::services(record), ..volume };
    Entry { volume, node: record.node_name.clone(), status, record: Some(record) }
}

/// Returns the entry for the standby of a mirrored volume, and removes that copy from `nodes`.
fn take_standby<'a>(
    record: &'a ClusterVolume,
    primary: &Volume,
    nodes: &mut BTreeMap<String, NodeVolumes>,
) -> Option<Entry<'a>> {
    let standby = records::standby(record)?;
    if let Some(node) = nodes.get_mut(&standby.node_id) {
        // The last report of a lost primary still has the volume.
        node.volumes.retain(|volume| volume.name != record.name || volume.stale);
    }

    let volume = Volume {
        labels: primary.labels.clone(),
        services: records::services(record),
        ..placeholder_volume(record.name.clone())
    };
    Some(Entry {
        volume,
        node: standby.node_name.clone(),
        status: "standby".to_owned(),
        record: None,
    })
}

/// Marks the record's stale copies, because a node that is down has not marked its copy yet.
fn mark_stale_copies(record: &ClusterVolume, nodes: &mut BTreeMap<String, NodeVolumes>) {
    for copy in &record.stale_copies {
        let Some(node) = nodes.get_mut(&copy.node_id) else { continue };
        for volume in &mut node.volumes {
            volume.stale |= volume.name == record.name;
        }
    }
}

/// Returns the entry for a volume that is not the current copy or the standby of any record.
fn unrecorded<'a>(volume: Volume, node: &str) -> Entry<'a> {
    let status = match (volume.stale, volume.anonymous) {
        (true, _) => "stale",
        (false, true) => "anonymous",
        (false, false) => "untracked",
    };
    let volume = Volume { services: Vec::new(), ..volume };
    Entry { volume, node: node.to_owned(), status: status.to_owned(), record: None }
}

/// Returns the services that use a volume, followed by the containers that are not their tasks.
fn users(volume: &Volume) -> String {
    let is_task = |name: &str| {
        name.rsplit_once('.')
            .is_some_and(|(service, _)| volume.services.iter().any(|user| user == service))
    };
    let containers = volume.used_by.iter().filter(|name| !is_task(name));
    volume.services.iter().chain(containers).cloned().collect::<Vec<_>>().join(", ")
}

fn row(entry: &Entry<'_>) -> Row {
    let volume = &entry.volume;
    let is_measured = !volume.mountpoint.is_empty() && volume.options.is_empty();
    let last_backup = entry.record.and_then(|record| record.backup.as_ref());

    let fields = object! {
        "Name": &volume.name,
        "Node": &entry.node,
        "Status": &entry.status,
        "Mirror": entry.record.and_then(records::protection).unwrap_or_default(),
        "Verified": entry.record.and_then(records::last_verification).unwrap_or_default(),
        "Size": if is_measured { ByteSize(volume.size).to_string() } else { "N/A".to_owned() },
        "Users": users(volume),
        "LastBackup": last_backup.map(backup::summary).unwrap_or_default(),
        "Driver": &volume.driver,
        "Mountpoint": &volume.mountpoint,
        "Labels": labels(&volume.labels),
        "Label": label(&volume.labels),
    };
    Row::new(&volume.name, fields)
}
