//! Writes an image to a directory for a backup, and restores it from there.
//!
//! Unlike an archive, the directory keeps the digest that services are pinned to, even if the layers
//! are compressed differently here, and the image's owners. Each blob is a hard link named after its
//! digest, so it needs no space and is deduplicated in the repository.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::archive::load::store_layer;
use crate::concurrency::cancel::CancelToken;
use crate::error::ImageError;
use crate::layer::{Expected, FreeSpaceGuard};
use crate::oci::digest::Digest;
use crate::oci::reference::Reference;
use crate::store::assemble::{Documents, to_json};
use crate::store::{ImageStore, Inner, Lease, Record};

const DESCRIPTION_FILE: &str = "image.json";
const BUFFER_SIZE: usize = 256 << 10;

/// The contents of [`DESCRIPTION_FILE`].
#[derive(Serialize, Deserialize)]
struct Description {
    /// The image's name in service specs.
    name: String,
    /// The manifest or index that the name resolves to.
    top: Digest,
    /// Whether the name's tag was created in the cluster and referred to this image.
    has_local_tag: bool,
    /// The image of each platform, with its ID.
    images: Vec<(Digest, Record)>,
}

impl ImageStore {
    /// Writes all local platforms of the manifest or index `top` to the empty directory `dir`.
    ///
    /// # Errors
    ///
    /// Fails if the image is not stored here, or the disk is full.
    pub async fn back_up(&self, name: &str, top: &Digest, dir: &Path) -> Result<(), ImageError> {
        let reference = name.parse::<Reference>()?;
        let index = self.inner.catalog.current();
        let images = index.images.iter().filter(|(_, image)| image.documents.contains(top));
        let images: Vec<_> = images.map(|(id, image)| (id.clone(), image.clone())).collect();
        if images.is_empty() {
            return Err(ImageError::NotFound(name.to_owned()));
        }
        let tag = reference.without_digest().filter(|tag| index.is_created_locally(tag));
        let tagged = tag.and_then(|tag| index.by_reference(&tag));
        let has_local_tag = reference.digest().is_none()
            || images.iter().any(|(id, _)| tagged.as_ref() == Some(id));
        let description =
            Description { name: name.to_owned(), top: top.clone(), has_local_tag, images };
        let dir = dir.to_owned();
        self.blocking(name, move |store| write_backup(store, &description, &dir)).await
    }

    /// Verifies and stores an image that [`Self::back_up`] wrote, and returns its name. An existing
    /// tag is never moved.
    ///
    /// # Errors
    ///
    /// Fails if a file is missing or damaged, or the disk is full.
    pub async fn restore(&self, dir: &Path) -> Result<String, ImageError> {
        let dir = dir.to_owned();
        let stop = CancelToken::default();
        let _cancel_on_drop = stop.drop_guard();
        self.blocking("the backup", move |store| restore_backup(store, &dir, &stop)).await
    }

    /// Adds a blob of the built-in registry to `dir`, named after its digest.
    ///
    /// # Errors
    ///
    /// Fails if this node does not have the blob, or the disk is full.
    pub async fn back_up_registry_blob(&self, blob: &Digest, dir: &Path) -> Result<(), ImageError> {
        let from = self.inner.content.layout().registry_blob(blob);
        let to = blob_path(dir, blob);
        let open =
            |path: &Path| File::open(path).map_err(|error| ImageError::io("read", path, error));
        self.blocking(blob.as_str(), move |_| link_or_copy(&from, &to, || open(&from))).await
    }
}

fn blob_path(dir: &Path, digest: &Digest) -> PathBuf {
    dir.join(digest.as_str())
}

fn write_backup(
    store: &Arc<Inner>,
    description: &Description,
    dir: &Path,
) -> Result<(), ImageError> {
    let write = |path: PathBuf, bytes: Vec<u8>| {
        fs::write(&path, bytes).map_err(|error| ImageError::io("write", &path, error))
    };

    for (id, image) in &description.images {
        let bundle = store.bundle(id, None)?;
        for digest in image.documents.iter().chain([id]) {
            write(blob_path(dir, digest), store.content.read_blob(digest)?)?;
        }
        for (diff_id, blob) in &bundle.layers {
            // The packed form of a built layer is cached, so the next backup need not read it.
            if blob.digest == *diff_id && !store.content.has_blob(diff_id) {
                store.store_uncompressed(diff_id)?;
            }
            let stored = store.content.layout().blob(&blob.digest);
            link_or_copy(&stored, &blob_path(dir, diff_id), || store.open_layer(diff_id, blob))?;
        }
    }

    write(dir.join(DESCRIPTION_FILE), to_json(description))
}

/// Creates `to` unless it exists. `open` provides the contents if a hard link is impossible.
fn link_or_copy(
    from: &Path,
    to: &Path,
    open: impl FnOnce() -> Result<File, ImageError>,
) -> Result<(), ImageError> {
    if to.exists() || fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    copy(open()?, to).map_err(|error| {
        // A partial file must not pass for the blob.
        let _ = fs::remove_file(to);
        ImageError::io("write", to, error)
    })
}

fn copy(mut source: File, to: &Path) -> io::Result<()> {
    let mut target = File::create_new(to)?;
    let mut space = FreeSpaceGuard::new();
    let mut buffer = vec![0; BUFFER_SIZE];
    while let length @ 1.. = source.read(&mut buffer)? {
        space.charge(&target, length as u64)?;
        target.write_all(&buffer[..length])?;
    }
    Ok(())
}

fn restore_backup(
    store: &Arc<Inner>,
    dir: &Path,
    stop: &CancelToken,
) -> Result<String, ImageError> {
    let path = dir.join(DESCRIPTION_FILE);
    let parsed = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    let Description { name, top, has_local_tag, images } =
        parsed.map_err(|error| ImageError::io("read", &path, error))?;
    let reference = name.parse::<Reference>()?;
    let pinned = reference.with_digest(top.clone());

    for (id, image) in images {
        let _lease = Lease::new(store, image.layers.clone());
        for layer in image.layers.iter().filter(|layer| store.content.needs_layer(layer)) {
            let expected =
                Expected { blob: None, diff_id: Some(layer.clone()), stop: stop.clone() };
            store_layer(store, layer.as_str(), &blob_path(dir, layer), expected)?;
        }

        // The platform's manifest comes first, and the document that the name resolves to last.
        let manifests = [&image.manifest].into_iter().chain(&image.documents).chain([&top]);
        let documents = Documents {
            config: read_document(dir, &id)?,
            manifests: manifests
                .map(|digest| read_document(dir, digest))
                .collect::<Result<_, _>>()?,
            platform: image.platform,
        };
        let owners = image.owners.unwrap_or_default();
        store.register_image(documents, std::slice::from_ref(&pinned), owners, None)?;
    }

    store.add(|index| {
        let tag = reference.without_digest().filter(|tag| index.by_reference(tag).is_none());
        if let Some((tag, id)) = tag.filter(|_| has_local_tag).zip(index.by_reference(&pinned)) {
            index.name(&tag, id, Some(top));
        }
        Ok(name)
    })
}

fn read_document(dir: &Path, digest: &Digest) -> Result<(Digest, Bytes), ImageError> {
    let path = blob_path(dir, digest);
    let bytes = fs::read(&path).map_err(|error| ImageError::io("read", &path, error))?;
    match digest.matches(&bytes) {
        true => Ok((digest.clone(), bytes.into())),
        false => Err(ImageError::ContentMissing { content: digest.clone() }),
    }
}
