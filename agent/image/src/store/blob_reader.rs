//! Blobs that are here, for whoever passes them on: other nodes and registries' clients.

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

/// Bytes that are read at once.
const PIECE: u64 = 256 << 10;

/// A blob of the store, open: it can be read to its end though its image is removed meanwhile.
#[derive(Debug, Clone)]
pub struct OpenBlob {
    file: Arc<File>,
    size: u64,
}

impl ImageStore {
    /// Opens a manifest, an index, a configuration or a compressed layer; nothing when it is not here.
    ///
    /// # Errors
    ///
    /// When its file can't be opened.
    pub async fn open_blob(&self, digest: &Digest) -> Result<Option<OpenBlob>, ImageError> {
        let content = &self.inner.content;
        if content.is_made(digest) && !content.has_blob(digest) {
            self.pack(digest).await?;
        }
        let digest = self.inner.catalog.current().signature(digest).unwrap_or(digest).clone();
        self.blocking(&digest.to_string(), move |store| store.content.open_blob(&digest)).await
    }

    /// Packs a layer that was made here, once for all who want it.
    async fn pack(&self, layer: &Digest) -> Result<(), ImageError> {
        let name = layer.to_string();
        let (flight, _) = self.inner.packs.join(layer.clone(), |_| {
            let (store, layer, name) = (Arc::clone(&self.inner), layer.clone(), name.clone());
            async move { store.blocking(&name, move |store| store.keep_plain(&layer)).await }
        });
        flight.wait().await.ok_or(ImageError::Interrupted(name))??;
        Ok(())
    }
}

impl OpenBlob {
    pub(crate) const fn new(file: Arc<File>, size: u64) -> Self {
        Self { file, size }
    }

    /// Bytes of the whole.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Its bytes from `start` on, `length` at most, in pieces of up to 256 KiB.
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
            let piece = read_at(Arc::clone(&file), at, PIECE.min(end - at)).await?;
            let next = at + piece.len() as u64;
            Ok(Some((piece, (file, next))))
        })
    }
}

/// That part of a file, whole.
async fn read_at(file: Arc<File>, at: u64, length: u64) -> io::Result<Bytes> {
    let read = tokio::task::spawn_blocking(move || {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, at)?;
        Ok(bytes.into())
    });
    read.await.map_err(io::Error::other)?
}
