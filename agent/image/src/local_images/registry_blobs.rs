//! Stores this node's blobs of the built-in registry exactly as they were pushed.
//!
//! They share the image store's directory. A blob that a local image also has is hard-linked, so it
//! uses disk space only once.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::error::ImageError;
use crate::layer::FreeSpaceGuard;
use crate::oci::digest::{Algorithm, Digest, Hasher};
use crate::store::{ImageStore, Inner, Staging, names, use_now};

const BUFFER_SIZE: usize = 256 << 10;

/// The built-in registry's blob storage on this node. Clones share the same storage.
#[derive(Clone)]
pub struct RegistryBlobs {
    store: Arc<Inner>,
}

/// A blob upload in progress. It is invisible until committed, and is removed on drop or, after a
/// crash, at the next start.
pub struct BlobUpload {
    store: Arc<Inner>,
    staging: Staging,
    file: File,
    hasher: Hasher,
    size: u64,
    space: FreeSpaceGuard,
}

impl ImageStore {
    /// Returns the built-in registry's blob storage.
    #[must_use]
    pub fn registry_blobs(&self) -> RegistryBlobs {
        RegistryBlobs { store: Arc::clone(&self.inner) }
    }
}

impl RegistryBlobs {
    /// Opens a blob and returns it with its size, or `None` if this node does not have it.
    ///
    /// # Errors
    ///
    /// Fails if the blob cannot be read.
    pub async fn open(&self, digest: &Digest) -> Result<Option<(File, u64)>, ImageError> {
        self.with_blob(digest, |_, path| {
            let file = File::open(path)?;
            let size = file.metadata()?.len();
            Ok((file, size))
        })
        .await
    }

    /// Returns a blob's size and marks it as recently used, which protects it from [`Self::sweep`].
    /// Returns `None` if this node does not have it.
    ///
    /// # Errors
    ///
    /// Fails if the blob's metadata cannot be read or updated.
    pub async fn touch(&self, digest: &Digest) -> Result<Option<u64>, ImageError> {
        self.with_blob(digest, |_, path| {
            let size = fs::metadata(path)?.len();
            use_now(path)?;
            Ok(size)
        })
        .await
    }

    /// Links a blob of a local image into the registry and returns its size, or `None` if no image
    /// has it. Only call this for clients that may read every image.
    ///
    /// # Errors
    ///
    /// Fails if the blob cannot be synced or linked.
    pub async fn adopt(&self, digest: &Digest) -> Result<Option<u64>, ImageError> {
        let wanted = digest.clone();
        self.with_blob(digest, move |store, path| {
            let image_blob = store.content.layout().blob(&wanted);
            // Sync first, because image blobs become visible before they are durable.
            File::open(&image_blob)?.sync_data()?;
            match fs::hard_link(image_blob, path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => use_now(path)?,
            }
            Ok(fs::metadata(path)?.len())
        })
        .await
    }

    /// Removes a blob from this node if it exists.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be moved to the trash.
    pub async fn remove(&self, digest: &Digest) -> Result<(), ImageError> {
        let path = self.store.content.layout().registry_blob(digest);
        let remove = move |store: &Arc<Inner>| store.content.deleter().discard(&path);
        self.store.blocking(digest.as_str(), remove).await
    }

    /// Calls `work` with the blob's path on a blocking thread. Maps a missing file to `None`.
    async fn with_blob<T: Send + 'static>(
        &self,
        digest: &Digest,
        work: impl FnOnce(&Inner, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, ImageError> {
        let path = self.store.content.layout().registry_blob(digest);
        let work = move |store: &Arc<Inner>| match work(store, &path) {
            Ok(found) => Ok(Some(found)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ImageError::io("read", &path, error)),
        };
        self.store.blocking(digest.as_str(), work).await
    }

    /// Starts a blob upload.
    ///
    /// # Errors
    ///
    /// Fails if the staging file cannot be created.
    pub async fn receive(&self) -> Result<BlobUpload, ImageError> {
        let begin = |store: &Arc<Inner>| {
            let staging = store.content.staging()?;
            let path = staging.path().join("blob");
            let file = File::options().read(true).write(true).create_new(true).open(&path);
            let file = file.map_err(|error| ImageError::io("create", &path, error))?;
            let hasher = Hasher::for_digest(None);
            let space = FreeSpaceGuard::new();
            Ok(BlobUpload { store: Arc::clone(store), staging, file, hasher, size: 0, space })
        };
        self.store.blocking("a registry blob", begin).await
    }

    /// Removes the blobs that are not in `needed` and have been unused for `idle`. Returns how many
    /// were removed.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read.
    pub async fn sweep(
        &self,
        needed: BTreeSet<Digest>,
        idle: Duration,
    ) -> Result<usize, ImageError> {
        let sweep = move |store: &Arc<Inner>| {
            let mut removed = 0;
            for dir in store.content.layout().registry_dirs() {
                let algorithm = dir.file_name().unwrap_or_default().to_string_lossy();
                for name in names(&dir)? {
                    let path = dir.join(&name);
                    let digest = format!("{algorithm}:{name}").parse::<Digest>();
                    let used = fs::metadata(&path).and_then(|found| found.modified()).ok();
                    let age = used.and_then(|used| used.elapsed().ok()).unwrap_or_default();
                    if age >= idle && !digest.is_ok_and(|digest| needed.contains(&digest)) {
                        store.content.deleter().discard(&path)?;
                        removed += 1;
                    }
                }
            }
            Ok(removed)
        };

        self.store.blocking("a registry blob", sweep).await
    }
}

impl BlobUpload {
    /// Returns the number of bytes received.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Appends `bytes`. The upload is discarded on error.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or cannot be written.
    pub async fn write(mut self, bytes: Bytes) -> Result<Self, ImageError> {
        let store = Arc::clone(&self.store);
        let write = move |store: &Arc<Inner>| {
            let written = self
                .space
                .charge(&self.file, bytes.len() as u64)
                .and_then(|()| self.file.write_all(&bytes));
            written.map_err(|error| {
                ImageError::io("write to", store.content.layout().root(), error)
            })?;
            self.hasher.update(&bytes);
            self.size += bytes.len() as u64;
            Ok(self)
        };
        store.blocking("a registry blob", write).await
    }

    /// Commits the blob if it matches `digest`, and discards it otherwise. Returns whether it
    /// matched.
    ///
    /// # Errors
    ///
    /// Fails if the blob cannot be written to disk.
    pub async fn commit(self, digest: &Digest) -> Result<bool, ImageError> {
        let store = Arc::clone(&self.store);
        let digest = digest.clone();

        let keep = move |store: &Arc<Inner>| {
            let path = store.content.layout().registry_blob(&digest);
            let failed = |error| ImageError::io("create", &path, error);
            // The upload was hashed with SHA-256 before its digest was known.
            let got = match digest.algorithm() == Algorithm::Sha256 {
                true => self.hasher.finish(),
                false => rehash(&self.file, &digest).map_err(failed)?,
            };
            if got != digest {
                return Ok(false);
            }

            // Manifests are stored durably by the managers, so the blobs they refer to must be
            // durable too.
            self.file.sync_data().map_err(failed)?;
            fs::rename(self.staging.path().join("blob"), &path).map_err(failed)?;
            Ok(true)
        };
        store.blocking("a registry blob", keep).await
    }
}

/// Hashes a file from the start with the algorithm of `expected`.
fn rehash(mut file: &File, expected: &Digest) -> io::Result<Digest> {
    file.rewind()?;
    let mut hasher = Hasher::for_digest(Some(expected));
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finish()),
            length => hasher.update(&buffer[..length]),
        }
    }
}
