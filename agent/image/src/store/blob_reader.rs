//! Reads local blobs for serving to peers and registry clients.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::store::ImageStore;

/// Read size in bytes.
const CHUNK_SIZE: u64 = 256 << 10;

/// An open blob, which stays readable even if its image is removed.
#[derive(Debug, Clone)]
pub struct OpenBlob {
    file: Arc<File>,
    size: u64,
}

impl ImageStore {
    /// Opens a manifest, index, config or layer blob. Returns `None` if it is not stored locally.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened.
    pub async fn open_blob(&self, digest: &Digest) -> Result<Option<OpenBlob>, ImageError> {
        let content = &self.inner.content;
        if content.is_built_locally(digest) && !content.has_blob(digest) {
            self.pack(digest).await?;
        }
        self.open_stored_blob(digest).await
    }

    /// Opens a blob like [`Self::open_blob`], but packs no layer.
    pub(crate) async fn open_stored_blob(
        &self,
        digest: &Digest,
    ) -> Result<Option<OpenBlob>, ImageError> {
        let digest = self.inner.catalog.current().signature(digest).unwrap_or(digest).clone();
        self.blocking(&digest.to_string(), move |store| store.content.open_blob(&digest)).await
    }

    /// Packs a locally built layer into a blob. Concurrent callers share the work.
    pub(crate) async fn pack(&self, layer: &Digest) -> Result<(), ImageError> {
        let name = layer.to_string();
        let (flight, _) = self.inner.packs.join(layer.clone(), |_| {
            let store = Arc::clone(&self.inner);
            let layer = layer.clone();
            let name = name.clone();
            async move { store.blocking(&name, move |store| store.store_uncompressed(&layer)).await }
        });
        flight.wait().await.ok_or(ImageError::Interrupted(name))??;
        Ok(())
    }
}

impl OpenBlob {
    pub(crate) const fn new(file: Arc<File>, size: u64) -> Self {
        Self { file, size }
    }

    /// Returns the blob's size in bytes.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Streams up to `length` bytes from offset `start`, in chunks of at most 256 KiB.
    pub fn read(
        &self,
        start: u64,
        length: u64,
    ) -> impl Stream<Item = io::Result<Bytes>> + Send + use<> {
        let end = self.size.min(start.saturating_add(length));
        stream::try_unfold((Arc::clone(&self.file), start), move |(file, at)| async move {
            if at >= end {
                return Ok(None);
            }
            let chunk = read_at(Arc::clone(&file), at, CHUNK_SIZE.min(end - at)).await?;
            let next = at + chunk.len() as u64;
            Ok(Some((chunk, (file, next))))
        })
    }
}

/// Reads exactly `length` bytes at offset `at`.
async fn read_at(file: Arc<File>, at: u64, length: u64) -> io::Result<Bytes> {
    let read = shoal_spawn::blocking(move || {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, at)?;
        Ok(bytes.into())
    });
    read.await.map_err(io::Error::other)?
}
