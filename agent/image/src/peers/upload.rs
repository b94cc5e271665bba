//! Serves blob ranges to other nodes, including blobs that are still being downloaded or packed.
//! When many nodes pull at once, each streams from the nodes that started earlier.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::peers::MAX_PART_BYTES;
use crate::store::ImageStore;
use crate::store::blob_reader::OpenBlob;
use crate::store::peer_client::BlobPart;

/// How long a request waits for data that has not arrived before the peer has to retry.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval for polling a growing file. Polling is cheaper than a notification per chunk.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Minimum number of bytes to send while the blob is still downloading.
const MIN_PART_BYTES: u64 = 64 << 10;

/// A blob range to send to another node.
#[derive(Debug)]
pub struct ServedPart<P> {
    /// The data. If it is empty, it is not available yet and the peer should retry.
    pub part: BlobPart,
    /// The upload permit. Drop it once the data has been sent.
    pub permit: Option<P>,
}

impl<P> Default for ServedPart<P> {
    fn default() -> Self {
        Self { part: BlobPart::default(), permit: None }
    }
}

impl ImageStore {
    /// Returns the digest of the blob to serve for a peer's request. If `any_form` is set, `digest`
    /// is a diff ID and any local blob of that layer is acceptable.
    #[must_use]
    pub fn resolve_peer_blob(&self, digest: Digest, any_form: bool) -> Digest {
        if !any_form {
            return digest;
        }
        let layer = self.inner.content.layer_blob(&digest);
        layer.map_or(digest, |layer| layer.digest)
    }

    /// Reads up to 1 MiB of a stored or downloading blob for another node. Returns `None` if the
    /// blob is neither.
    ///
    /// Waits briefly for the data to arrive and then for `permit`, with which the caller limits
    /// concurrent reads. Returns an empty chunk if either takes too long.
    ///
    /// # Errors
    ///
    /// Fails if the blob cannot be read.
    pub async fn serve_part<P>(
        &self,
        blob: &Digest,
        at: u64,
        length: u64,
        permit: impl Future<Output = P>,
    ) -> Result<Option<ServedPart<P>>, ImageError> {
        let length = length.min(MAX_PART_BYTES);
        let deadline = Instant::now() + LONG_POLL_TIMEOUT;
        let content = &self.inner.content;

        let mut packing = self.start_packing(blob);

        let (open, size) = loop {
            if let Some(finished) = packing.take_if(|packing| packing.is_finished()) {
                finished.await.map_err(|_| ImageError::Interrupted(blob.to_string()))??;
            }

            // Check in-flight blobs first: a blob is stored before it stops being in flight, so
            // this order cannot miss it.
            let inflight = content.inflight().file(blob);
            if let Some(open) = self.open_stored_blob(blob).await? {
                let size = open.size();
                break (open, Some(size));
            }

            if inflight.is_none() && packing.is_none() {
                return Ok(None);
            }
            let is_late = Instant::now() >= deadline;
            let min_bytes = if is_late { 1 } else { length.min(MIN_PART_BYTES) };
            match inflight.flatten().and_then(open_partial) {
                Some(open) if open.size() >= at.saturating_add(min_bytes) => break (open, None),
                _ if is_late => return Ok(Some(ServedPart::default())),
                _ => sleep(POLL_INTERVAL).await,
            }
        };

        let Ok(permit) = timeout_at(deadline, permit).await else {
            return Ok(Some(ServedPart::default()));
        };

        let chunks: Vec<_> = open
            .read(at, length)
            .try_collect()
            .await
            .map_err(|error| ImageError::io("read", &content.layout().blob(blob), error))?;
        let data = if let [whole] = &chunks[..] { whole.clone() } else { chunks.concat().into() };
        let owners = self.inner.owners(blob).to_proto();
        Ok(Some(ServedPart { part: BlobPart { data, size, owners }, permit: Some(permit) }))
    }

    /// Starts to pack a locally built layer that has no blob yet. The peer streams the archive while
    /// it is written, and packing continues after the request has ended.
    fn start_packing(&self, layer: &Digest) -> Option<JoinHandle<Result<(), ImageError>>> {
        let content = &self.inner.content;
        if !content.is_built_locally(layer) || content.has_blob(layer) {
            return None;
        }

        let store = self.clone();
        let layer = layer.clone();
        Some(shoal_spawn::task(async move { store.pack(&layer).await }))
    }
}

/// Opens the part of a blob that has been written so far.
fn open_partial(file: Arc<File>) -> Option<OpenBlob> {
    let size = file.metadata().ok()?.len();
    Some(OpenBlob::new(file, size))
}
