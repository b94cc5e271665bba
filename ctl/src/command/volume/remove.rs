//! Implements `ctl volume rm`.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::bail;
use shoal_docker::filter::volume::dependents;
use shoal_proto::StatusExt;
use shoal_proto::v1::{ClusterVolumeRequest, ListNodesRequest, NodeState, Volume, VolumeRequest};
use tonic::{Code, Status};

use super::{locate, records};
use crate::client::Client;
use crate::ui::batch_errors::{Batch, concurrently};
use crate::ui::confirm::accept;
use crate::ui::output;

/// A confirmed deletion of a volume on a node.
struct Deletion {
    node: Client,
    request: VolumeRequest,
}

/// Asks all questions, and then deletes the volumes concurrently.
pub(super) async fn run(
    client: &mut Client,
    volumes: Vec<String>,
    force: bool,
) -> anyhow::Result<ExitCode> {
    // The deletion of one copy can make the next copy the last, which needs a question.
    let round_size = if has_repeated_volume(&volumes) { 1 } else { usize::MAX };

    let mut outcome = Batch::new();
    for round in volumes.chunks(round_size) {
        let mut prepared = Vec::new();
        for name in round {
            if let Some(deletion) = outcome.value(prepare(client, name, force).await) {
                prepared.push((name.clone(), deletion));
            }
        }
        concurrently(prepared, delete, |deleted| outcome.add(deleted, |name| name)).await?;
    }
    Ok(outcome.code)
}

/// Returns whether two of the arguments `NAME[@NODE]` have the same name.
fn has_repeated_volume(arguments: &[String]) -> bool {
    let names: BTreeSet<_> = arguments.iter().map(|text| text.split('@').next()).collect();
    names.len() < arguments.len()
}

/// Carries out the deletion, if there is one. Returns `name`.
async fn delete((name, deletion): (String, Option<Deletion>)) -> Result<String, Status> {
    if let Some(Deletion { mut node, request }) = deletion {
        node.volumes.remove_volume(request).await?;
    }
    Ok(name)
}

/// Warns and returns `true` if `volume` is a stale copy whose current copy may be lost.
pub(super) async fn warn_if_last_copy(client: &mut Client, volume: &Volume) -> bool {
    if !volume.stale {
        return false;
    }
    let name = &volume.name;
    let problem = match is_current_copy_unavailable(client, name).await {
        Ok(false) => return false,
        Ok(true) => "is unavailable",
        Err(_) => "cannot be checked from this node",
    };
    output::note(format!(
        "warning: the current copy of {name} {problem}, so this stale copy may be the only one; \
         run \"ctl volume ls --all-nodes\" on a manager"
    ));
    true
}

/// Returns whether the volume has a record whose copy is on no ready node. Fails on a worker.
async fn is_current_copy_unavailable(client: &mut Client, name: &str) -> Result<bool, Status> {
    let all = records::list(client).await?;
    let nodes = client.list(ListNodesRequest::default()).await?;
    Ok(all.iter().filter(|record| record.name == name).any(|record| {
        let node = nodes.iter().find(|node| {
            node.id == record.node_id
                && node.status.as_ref().is_some_and(|status| status.state() == NodeState::Ready)
        });
        let copy = node.and_then(|node| node.description.as_ref()?.volumes.get(name));
        copy.is_none_or(|copy| copy.removed || copy.copy_id != record.copy_id)
    }))
}

/// Finds the volume `NAME[@NODE]` and confirms its deletion. If the name has only a record, removes
/// the record and returns `None`.
async fn prepare(client: &mut Client, text: &str, force: bool) -> anyhow::Result<Option<Deletion>> {
    let (mut node, request) = locate::split(client, text);
    let mut found = node.volumes.inspect_volume(request.clone()).await;
    if found.as_ref().is_err_and(|status| status.code() == Code::NotFound)
        && request.name == text
        && let Some(copy) = remote_copy(client, text, force).await?
    {
        output::note(format!("Volume {text} is on node {}.", copy.node_name));
        node = client.for_node(&copy.node_id);
        found = node.volumes.inspect_volume(request.clone()).await;
    }

    let name = &request.name;
    let volume = match found {
        Ok(found) => found.into_inner(),
        Err(status)
            if matches!(status.code(), Code::NotFound | Code::InvalidArgument)
                || text.starts_with('/') =>
        {
            return remove_record(client, text, force, status).await.map(|()| None);
        }
        // A volume with unreadable metadata can still be removed.
        Err(_) if force => Volume::default(),
        Err(status) => return Err(status.into()),
    };

    // The node refuses to remove a volume that a container uses, so there is nothing to confirm.
    if volume.used_by.is_empty() && !dependents(&volume).is_empty() {
        output::note(format!(
            "Volume {name} holds the data of {}. Without it, tasks wait until you restore it or run \
             \"ctl volume reset {name}\".",
            volume.services.join(", ")
        ));
        accept(&format!("delete volume {name}"), force)?;
    } else if warn_if_last_copy(client, &volume).await {
        accept(&format!("delete the stale copy of {name}"), force)?;
    }
    Ok(Some(Deletion { node, request }))
}

/// Returns the copy to remove for a name that this node does not have.
async fn remote_copy(
    client: &mut Client,
    name: &str,
    force: bool,
) -> Result<Option<Volume>, Status> {
    let mut copies = locate::copies(client, name).await;
    if copies.is_empty() {
        return Ok(None);
    }
    let mut records = records::list(client).await?;
    records.retain(|record| record.name == name);
    let is_current = |copy: &Volume| records.iter().any(|record| record.node_id == copy.node_id);
    // Scripts run `rm -f NAME` to free the name on this node, whether or not it is taken. And if the
    // current copy is lost, the name refers to its record, and the other copies may be the last.
    if (force || !records.is_empty()) && !copies.iter().any(is_current) {
        let choices = locate::choices(&copies);
        output::note(format!("warning: to remove {name} from another node, use {choices}"));
        return Ok(None);
    }
    match copies.len() {
        1 => Ok(copies.pop()),
        _ => Err(locate::ambiguous(name, &copies)),
    }
}

/// Removes the record of a host path, or of a volume that no node has. `not_found` is the node's
/// error for the name.
async fn remove_record(
    client: &mut Client,
    name: &str,
    force: bool,
    not_found: Status,
) -> anyhow::Result<()> {
    // A worker cannot read the records.
    let all = records::list(client).await.unwrap_or_default();
    let Some(record) = all.iter().find(|record| records::is_named(record, name)) else {
        let is_about_node = not_found.error_info().is_some_and(|info| info.kind == "node");
        let is_ignored = force && not_found.code() == Code::NotFound && !is_about_node;
        return if is_ignored { Ok(()) } else { Err(not_found.into()) };
    };

    let nodes = client.list(ListNodesRequest::default()).await?;
    let node = nodes.into_iter().find(|node| node.id == record.node_id);
    let copies = node.and_then(|node| node.description).unwrap_or_default().volumes;
    if !records::is_path(record) && copies.get(&record.name).is_some_and(|copy| !copy.removed) {
        bail!(
            "volume {0} is on node {1}; to delete it, use {0}@{1}",
            record.name,
            record.node_name
        );
    }
    output::note(format!(
        "This removes the cluster's record of {}. No files are deleted, but a service that mounts \
         it later may start empty.",
        records::describe(record)
    ));
    accept(&format!("remove the record of {name}"), force)?;
    client.control.remove_cluster_volume(ClusterVolumeRequest { volume: name.to_owned() }).await?;
    Ok(())
}
