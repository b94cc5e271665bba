//! Copies Docker's volumes through the agent, and removes unwanted copies.

use std::fs::{self, Metadata};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use shoal_proto::v1::{
    ClusterVolumeRequest, ListNodesRequest, ListVolumesRequest, SyncVolumeRequest,
    SyncVolumeResponse, Volume,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::client::Client;
use crate::command::stack::remove_volume;
use crate::command::volume::records;
use crate::ui::output;

/// The label of a copy. Its value is the project's name.
pub(super) const PROJECT_LABEL: &str = "shoal.migrate.project";
/// The label that says where an anonymous copy is mounted, which its name does not.
pub(super) const MOUNT_LABEL: &str = "shoal.migrate.mount";
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A copy in progress. Dropping it before the last pass discards the copy.
pub(super) struct Transfer {
    source: String,
    requests: mpsc::Sender<SyncVolumeRequest>,
    responses: Streaming<SyncVolumeResponse>,
}

impl Transfer {
    /// Makes the first pass.
    pub(super) async fn start(
        client: &mut Client,
        request: SyncVolumeRequest,
    ) -> anyhow::Result<Self> {
        let source = request.source.clone();
        let (requests, queue) = mpsc::channel(1);
        requests.send(request).await?;
        let responses = client.volumes.sync_volume(ReceiverStream::new(queue)).await?.into_inner();
        let mut transfer = Self { source, requests, responses };
        transfer.finish_pass().await?;
        Ok(transfer)
    }

    async fn finish_pass(&mut self) -> anyhow::Result<()> {
        let reason = match self.responses.message().await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => "the agent ended the transfer".to_owned(),
            Err(status) => status.message().to_owned(),
        };
        Err(anyhow!("cannot copy {}: {reason}", self.source))
    }
}

/// Copies the changes of all volumes concurrently. Waits for every pass even after an error, so
/// that no volume appears after the cleanup.
pub(super) async fn copy_changes(transfers: &mut [Transfer], last: bool) -> anyhow::Result<()> {
    for transfer in transfers.iter() {
        // If the call has ended, its response has the reason.
        let _ = transfer.requests.send(SyncVolumeRequest { last, ..Default::default() }).await;
    }
    let mut result = Ok(());
    for transfer in transfers {
        result = result.and(transfer.finish_pass().await);
    }
    result
}

/// Waits until the managers know of a new volume. Until then, they refuse it as an external volume.
pub(super) async fn await_report(client: &Client, node_id: &str, name: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + REPORT_TIMEOUT;
    loop {
        let nodes = client.list(ListNodesRequest::default()).await?;
        let own = nodes.iter().find(|node| node.id == node_id);
        if own
            .and_then(|node| node.description().volumes.get(name))
            .is_some_and(|copy| !copy.removed)
        {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "this node has not reported volume {name} to the leader"
        );
        tokio::time::sleep(REPORT_POLL_INTERVAL).await;
    }
}

/// Returns a volume's name, and the mount of an anonymous copy.
pub(super) fn describe(volume: &Volume) -> String {
    let mount =
        volume.labels.get(MOUNT_LABEL).map(|mount| format!(" ({})", output::sanitize(mount)));
    format!("{}{}", volume.name, mount.unwrap_or_default())
}

/// Lists this node's volumes.
pub(super) async fn list(client: &mut Client) -> Result<Vec<Volume>, Status> {
    Ok(client.volumes.list_volumes(ListVolumesRequest::default()).await?.into_inner().volumes)
}

/// Returns whether the migration created `volume`. `names` are those in its journal.
pub(super) fn is_copy_for(volume: &Volume, project: &str, names: &[String]) -> bool {
    names.contains(&volume.name)
        || volume.labels.get(PROJECT_LABEL).is_some_and(|own| own == project)
}

/// Removes volumes of the node, and the records that would make tasks wait for their data.
pub(super) async fn remove(
    client: &mut Client,
    node_id: &str,
    names: &[String],
) -> anyhow::Result<()> {
    let unless_missing = |result: Result<(), Status>| match result {
        Err(status) if status.code() != Code::NotFound => Err(anyhow!("{}", status.message())),
        _ => Ok(()),
    };

    let records = records::list(client).await?;
    for name in names {
        let context = || format!("cannot remove Shoal's volume {name}");
        unless_missing(remove_volume(client, name).await).with_context(context)?;
        for record in
            records.iter().filter(|record| record.name == *name && record.node_id == node_id)
        {
            let request = ClusterVolumeRequest { volume: record.id.clone() };
            let removed = client.control.remove_cluster_volume(request).await;
            unless_missing(removed.map(drop)).with_context(context)?;
        }
    }
    Ok(())
}

/// Visits `root` and everything below it, for an estimate: unreadable entries are skipped.
pub(super) fn walk(root: &Path, mut visit: impl FnMut(&Path, &Metadata)) {
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        visit(&path, &metadata);
        if metadata.is_dir() {
            pending.extend(
                fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()),
            );
        }
    }
}
