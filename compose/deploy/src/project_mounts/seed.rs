//! Fills a new volume from a project path, with an import that never replaces data.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::time::Duration;

use shoal_compose::Stack;
use shoal_proto::v1::{
    StartVolumeImportRequest, VolumeChunk, VolumeOperation, VolumeOperationRequest, VolumePhase,
};
use shoal_rpc::client::Client;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::{ArchiveWriter, DeployError, Event, EventSink, ProjectSource};

const CHUNK_BYTES: usize = 128 << 10;
const MAX_QUEUED_CHUNKS: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the node may take to put the volume in place after the upload.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(300);

/// A volume to fill.
#[derive(Debug, PartialEq)]
pub(crate) struct Seed {
    pub(super) volume: String,
    /// The absolute project path.
    pub(super) path: String,
}

impl Seed {
    /// Creates the volume on `node`, unless a node already has it.
    pub(super) async fn import(
        &self,
        client: &mut Client,
        source: &impl ProjectSource,
        stack: &Stack,
        node: &str,
        events: EventSink<'_>,
    ) -> Result<(), DeployError> {
        let archive = source.archive(stack, &self.path, true).map_err(|error| self.error(error))?;
        let request = StartVolumeImportRequest {
            name: self.volume.clone(),
            node: node.to_owned(),
            ..StartVolumeImportRequest::default()
        };
        let operation = match client.control.start_volume_import(request).await {
            Err(status) if status.code() == Code::AlreadyExists => return Ok(()),
            started => started?.into_inner().operation.unwrap_or_default(),
        };
        events(Event::Seeding { path: self.path.clone(), volume: self.volume.clone() });

        let (sender, chunks) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let id = operation.id.clone();
        let mut target = client.for_node(&operation.target_node_id);
        let packed = tokio::task::spawn_blocking(move || ChunkSender(sender).send_all(id, archive));
        let uploaded = target.volumes.import_volume(ReceiverStream::new(chunks)).await;
        let request = VolumeOperationRequest { operation_id: operation.id };
        if let Err(status) = uploaded {
            // Otherwise, the operation would block the next attempt until it times out.
            drop(client.control.cancel_volume_operation(request).await);
            return Err(self.error(status.message()));
        }
        if let Ok(Err(error)) = packed.await
            && error.kind() != ErrorKind::BrokenPipe
        {
            return Err(self.error(error));
        }

        match tokio::time::timeout(COMMIT_TIMEOUT, wait(client, request)).await {
            Ok(Ok(ended)) if ended.phase() == VolumePhase::Succeeded => Ok(()),
            Ok(ended) => Err(self.error(ended?.error)),
            Err(_) => Err(self.error("timed out waiting for the node")),
        }
    }

    fn error(&self, reason: impl ToString) -> DeployError {
        let path = self.path.clone();
        let volume = self.volume.clone();
        DeployError::Seed { path, volume, reason: reason.to_string() }
    }
}

/// Waits until an operation has ended, also across a change of leader.
async fn wait(
    client: &mut Client,
    request: VolumeOperationRequest,
) -> Result<VolumeOperation, Status> {
    loop {
        match client.control.get_volume_operation(request.clone()).await {
            Err(status) if status.code() == Code::Unavailable => {}
            found => {
                let operation = found?.into_inner().operation.unwrap_or_default();
                if !operation.is_running() {
                    return Ok(operation);
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

struct ChunkSender(mpsc::Sender<VolumeChunk>);

impl ChunkSender {
    /// Sends an archive. After an error the last chunk is missing, so the node discards the rest.
    fn send_all(mut self, operation_id: String, archive: ArchiveWriter) -> io::Result<()> {
        self.send(VolumeChunk { operation_id, ..VolumeChunk::default() })?;
        let mut output = BufWriter::with_capacity(CHUNK_BYTES, &mut self);
        archive(&mut output)?;
        output.flush()?;
        drop(output);
        self.send(VolumeChunk { last: true, ..VolumeChunk::default() })
    }

    fn send(&self, chunk: VolumeChunk) -> io::Result<()> {
        self.0.blocking_send(chunk).map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let data = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.send(VolumeChunk { data: data.to_vec().into(), ..VolumeChunk::default() })?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
