//! The target of a move: copies the volumes from the source.

use std::fs::File;
use std::io::{self, BufWriter, Seek};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_files::truncate_text::excerpt;
use shoal_files::{SafeDir, tree_sync};
use shoal_image::{Platform, Reference};
use shoal_lock::Mutex;
use shoal_proto::v1::volume_transfer_client::VolumeTransferClient;
use shoal_proto::v1::{VolumeChunk, VolumePhase};
use shoal_rpc::dial::{Channel, Dialer, root_cause};
use shoal_rpc::identity::node_name;
use tokio::time::Instant;
use tonic::{Code, Response, Status, Streaming};

use super::{Job, StepError, chunks, run};
use crate::container::image_mounts::resolve_local;

/// The timeout is long because pings queue behind the data.
const DIALER: Dialer = Dialer::with_timeout(Duration::from_secs(20));
/// Maximum HTTP/2 frame size in bytes, large enough for a whole chunk.
const MAX_FRAME_SIZE: u32 = 512 << 10;
/// An online pass that takes longer is followed by another, to shorten the final pass.
const SHORT_PASS: Duration = Duration::from_secs(10);
/// How long a pass waits for a source that is unavailable.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

type Source = VolumeTransferClient<Channel>;

/// Brings the staged copies up to date with the source.
pub(super) async fn copy(job: &Job) -> Result<(), StepError> {
    job.blocking(run::is_mounted).await?;
    let source = connect(job).await?;
    if job.operation.phase() == VolumePhase::Offline {
        return pass(job, &source).await;
    }
    pull_images(job).await;

    let mut previous = Duration::MAX;
    loop {
        let started = Instant::now();
        pass(job, &source).await?;
        // Stop once the copy no longer gains on the writers.
        let elapsed = started.elapsed();
        if elapsed < SHORT_PASS || elapsed > previous / 2 {
            return Ok(());
        }
        previous = elapsed;
    }
}

async fn connect(job: &Job) -> Result<Source, StepError> {
    let tls = (job.tls)().ok_or(StepError::NotAssigned)?;
    let source = job.operation.source_node_id.parse().map_err(|_| StepError::NotAssigned)?;
    let tls = tls.domain_name(node_name(source));
    let failed = |error: tonic::transport::Error| StepError::Source(root_cause(&error));
    let endpoint = DIALER.endpoint(&job.step.source_address, tls).map_err(failed)?;
    Ok(Source::new(endpoint.max_frame_size(MAX_FRAME_SIZE).connect().await.map_err(failed)?))
}

/// Pulls the users' images, so that the pull does not add to the downtime. If this fails, the tasks
/// try again with their services' own credentials.
async fn pull_images(job: &Job) {
    let node = job.node();
    for image in &job.step.images {
        let Ok(reference) = image.parse::<Reference>() else { continue };
        if !matches!(resolve_local(node, image).await, Ok(None)) {
            continue;
        }
        let pull = async {
            let credentials = node.registry_auth(None);
            node.images.pull(&reference, &Platform::host(), &credentials, |_| {}).await?;
            node.images.adopt_tag(&reference).await
        };
        if let Err(error) = pull.await {
            tracing::warn!(image, %error, "cannot pull an image ahead of a volume move");
        }
    }
}

/// Runs one pass over each volume.
async fn pass(job: &Job, source: &Source) -> Result<(), StepError> {
    for name in job.step.volumes.keys() {
        let index = job.state.indexes.lock().await.remove(name);
        if index.is_none() {
            // Starting over would keep the users stopped for a full copy.
            if job.operation.phase() == VolumePhase::Offline {
                return Err(StepError::Restarted);
            }
            job.empty_staging_dir(name).await?;
        }
        let index = copy_volume(job, source.clone(), name.clone(), index).await?;
        job.state.indexes.lock().await.insert(name.clone(), index);
    }
    Ok(())
}

/// Applies the changes since the pass that wrote `index`, and returns the new index.
async fn copy_volume(
    job: &Job,
    source: Source,
    name: String,
    index: Option<File>,
) -> Result<File, StepError> {
    let (operation_id, volume) = (job.operation.id.clone(), name.clone());
    let header = VolumeChunk { operation_id, volume, ..VolumeChunk::default() };
    let mut changes = start_reading(source, header, index).await.map_err(failed)?;
    // The first chunk describes the volume, and the changes follow it.
    let first = changes.message().await.map_err(failed)?.unwrap_or_default();

    let progress = Arc::clone(&job.progress);
    let changes = changes.map_err(|status| io::Error::other(failed(status)));
    let (mut changes, _feed) = chunks::reader(changes.inspect_ok(move |chunk| {
        progress.fetch_add(chunk.data.len() as u64, Ordering::Relaxed);
    }));

    job.blocking(move |job| {
        let (volumes, id) = (&job.node().volumes, &job.operation.id);
        volumes.set_staged_labels(id, &name, &first.labels)?;
        volumes.set_staged_delivered_files(id, &name, &first.delivered_files)?;
        let root = SafeDir::from_path(&volumes.staged_data(id, &name))?;
        let index = root.create_tmpfile()?;
        tree_sync::receive(&root, &mut changes, &mut BufWriter::new(&index))?;
        Ok(index)
    })
    .await
}

/// Requests the changes. An agent that has just started refuses peers until it has reached a manager.
async fn start_reading(
    mut source: Source,
    header: VolumeChunk,
    index: Option<File>,
) -> Result<Streaming<VolumeChunk>, Status> {
    // A refused call may still be reading the index when the next one starts.
    let index = Arc::new(Mutex::new(index));
    let deadline = Instant::now() + SOURCE_TIMEOUT;
    loop {
        let index = Arc::clone(&index);
        let index = chunks::produce(move |output| {
            let Some(index) = &mut *index.lock() else { return Ok(()) };
            index.rewind()?;
            io::copy(index, output).map(drop)
        });
        match source.read_volume(request(header.clone(), index)).await {
            Err(status) if status.code() == Code::Unavailable && Instant::now() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result.map(Response::into_inner),
        }
    }
}

/// Builds the request stream. After an error it lacks its last chunk, which fails the call.
fn request(
    header: VolumeChunk,
    index: chunks::Chunks,
) -> impl stream::Stream<Item = VolumeChunk> + Send {
    async_stream::stream! {
            yield header;
    let mut index = index;
            while let Some(Ok(chunk)) = index.next().await {
                yield chunk;
            }
        }
}

/// Converts a failed call. A status has an underlying error only if the transport has failed.
fn failed(status: Status) -> StepError {
    StepError::Source(match std::error::Error::source(&status) {
        Some(_) => "the connection was lost".to_owned(),
        None => excerpt(status.message()),
    })
}
