//! Verifies stored images against their digests.

use std::io::{self, Write};
use std::path::Path;

use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::layer::{Expected, is_unpacked_in, pack_without_dir_times};
use crate::oci::digest::{Algorithm, Digest, Hasher};
use crate::store::built_layers::hash_files;
use crate::store::ingest::{IngestError, feed_file, receive_file};
use crate::store::{ImageStore, Inner, Lease};

/// A corruption found in an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The image ID.
    pub image: Digest,
    /// A description of the corruption.
    pub reason: String,
}

impl ImageStore {
    /// Verifies the metadata, layer blobs and unpacked files of one image, or of all images if
    /// `name` is `None`. A layer that is damaged or has an unusual archive is unpacked again, which
    /// needs space for that layer. Dropping the future cancels it.
    ///
    /// # Errors
    ///
    /// Fails if the image does not exist or the disk is full.
    pub async fn verify(&self, name: Option<&str>) -> Result<Vec<Damage>, ImageError> {
        let name = name.map(str::to_owned);
        let stop = CancelToken::default();
        let _waiting = stop.drop_guard();
        self.blocking("the images to verify", move |store| {
            let index = store.catalog.current();
            let mut images = index.images.clone();
            if let Some(name) = name {
                let id = index.find(&name)?.ok_or(ImageError::NotFound(name))?;
                images.retain(|image, _| *image == id);
            }

            let mut damages = Vec::new();
            let mut seen = std::collections::BTreeSet::new();
            for (id, record) in images {
                let parts = record.layers.iter().chain(&record.documents).chain([&id]);
                let _lease = Lease::new(store, parts.cloned().collect());
                // The image may have been evicted to free space for verifying another.
                if !store.catalog.current().images.contains_key(&id) {
                    continue;
                }

                let mut found = Vec::new();
                for document in record.documents.iter().chain([&id]) {
                    let bytes = store.content.read_blob(document);
                    if !bytes.is_ok_and(|bytes| document.matches(&bytes)) {
                        found.push(format!("document {document} does not match its digest"));
                    }
                }
                for layer in record.layers.iter().filter(|layer| seen.insert((*layer).clone())) {
                    found.extend(store.verify_layer(layer, &stop)?);
                }

                let damage = |reason| Damage { image: id.clone(), reason };
                damages.extend(found.into_iter().map(damage));
            }
            Ok(damages)
        })
        .await
    }
}

impl Inner {
    /// Verifies a layer, records the result and returns a description of any corruption.
    pub(super) fn verify_layer(
        &self,
        diff_id: &Digest,
        stop: &CancelToken,
    ) -> Result<Option<String>, ImageError> {
        let damage = self.find_damage(diff_id, stop)?;
        // A canceled read looks like damage.
        stop.check().map_err(|_| ImageError::Interrupted(diff_id.to_string()))?;
        self.content.set_damaged(diff_id, damage.is_some());
        Ok(damage)
    }

    fn find_damage(
        &self,
        diff_id: &Digest,
        stop: &CancelToken,
    ) -> Result<Option<String>, ImageError> {
        let (Some(blob), Some(root)) =
            (self.content.layer_blob(diff_id), self.content.layer_files(diff_id))
        else {
            return Ok(Some(format!("layer {diff_id} is missing")));
        };

        if !self.content.has_blob(&blob.digest) {
            // A locally built layer has no blob, so verify it by packing its files.
            let is_same = match hash_files(&root, || stop.check().is_ok()) {
                Ok(hashed) => hashed.diff_id == *diff_id,
                Err(ImageError::Pack(_)) => false,
                Err(error) => return Err(error),
            };
            let damage = || format!("the files of layer {diff_id} have changed since it was built");
            return Ok((!is_same).then(damage));
        }

        let expected = Expected {
            blob: Some((blob.digest.clone(), blob.size)),
            diff_id: Some(diff_id.clone()),
            stop: stop.clone(),
        };
        let archive = self.content.layout().blob(&blob.digest);
        let compare = |feed| is_unpacked_in(feed, &root, expected.clone());
        if feed_file(&archive, compare).unwrap_or(false) {
            return Ok(None);
        }
        self.compare_with_new_copy(diff_id, &archive, &root, expected)
    }

    /// Unpacks a layer's archive again, and describes how the archive or the stored files in `root`
    /// are damaged, if they are.
    fn compare_with_new_copy(
        &self,
        diff_id: &Digest,
        archive: &Path,
        root: &Path,
        expected: Expected,
    ) -> Result<Option<String>, ImageError> {
        let stop = &expected.stop.clone();
        let unpacked = match receive_file(&self.content, archive, expected) {
            Ok(unpacked) => unpacked,
            Err(IngestError::Other(ImageError::Io { path, source, .. })) if path == archive => {
                return Ok(Some(format!("the archive of layer {diff_id}: {source}")));
            }
            Err(IngestError::Other(error)) => return Err(error),
            Err(IngestError::Content(error)) => {
                return Ok(Some(format!("the archive of layer {diff_id}: {error}")));
            }
        };

        let digest = |root: &Path| {
            let packed =
                pack_without_dir_times(root, HashingWriter(Hasher::new(Algorithm::Sha256), stop));
            packed.map(|hashed| hashed.0.finish())
        };
        match (digest(root), digest(&unpacked.root())) {
            (Ok(stored), Ok(fresh)) if stored == fresh => Ok(None),
            (Err(error), _) => Ok(Some(format!("the files of layer {diff_id}: {error}"))),
            _ => Ok(Some(format!("the files of layer {diff_id} do not match its archive"))),
        }
    }
}

/// A cancellable hashing writer. A small layer can contain sparse files that would take years to
/// hash.
struct HashingWriter<'a>(Hasher, &'a CancelToken);

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.check().map_err(io::Error::other)?;
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
