//! Writes image archives as an OCI layout (image-spec, image-layout.md) with Docker's
//! `manifest.json`, so that `docker load`, `podman load` and skopeo can all read them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use oci_spec::image::MediaType;
use serde_json::{Value, json};

use crate::archive::multi_platform::updated_index;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Document};
use crate::oci::reference::Reference;
use crate::store::{ImageStore, Inner, LayerBlob, Lease};

/// The annotation in which containerd and Docker store the fully qualified image name.
pub(crate) const FULL_NAME: &str = "io.containerd.image.name";
/// The annotation by which skopeo selects an image in a layout (image-spec, annotations.md).
pub(crate) const REF_NAME: &str = "org.opencontainers.image.ref.name";

/// The config, manifest and layers needed to save or push an image.
pub(crate) struct Bundle {
    pub(crate) config: (Digest, Bytes),
    /// The original manifest if all of its blobs are stored locally, otherwise a regenerated
    /// manifest.
    pub(crate) manifest: (Digest, Bytes),
    /// The diff ID and blob of each layer, lowest first.
    pub(crate) layers: Vec<(Digest, LayerBlob)>,
    /// The original manifest, if it refers to layers that are compressed differently from the local
    /// blobs.
    pub(crate) original: Option<Bytes>,
    /// Protects the contents from garbage collection.
    _lease: Lease,
}

impl Bundle {
    /// Creates a bundle from generated metadata and locally stored layers.
    pub(crate) fn new(
        store: &Arc<Inner>,
        config: (Digest, Bytes),
        manifest: (Digest, Bytes),
        layers: &[Digest],
    ) -> Result<Self, ImageError> {
        let _lease = Lease::new(store, layers.to_vec());
        let layers = store.blobs(layers)?;
        Ok(Self { config, manifest, layers, original: None, _lease })
    }
}

impl Inner {
    fn blobs(&self, layers: &[Digest]) -> Result<Vec<(Digest, LayerBlob)>, ImageError> {
        let blob = |layer: &Digest| {
            let blob = self.content.layer_blob(layer);
            let blob = blob.ok_or_else(|| ImageError::ContentMissing { content: layer.clone() })?;
            Ok((layer.clone(), blob))
        };
        layers.iter().map(blob).collect()
    }

    /// Returns the manifest among `documents` that is `top` or is listed in it.
    fn manifest_in(&self, top: &Digest, documents: &BTreeSet<Digest>) -> Option<Digest> {
        match manifest::read(None, &self.content.read_blob(top).ok()?).ok()? {
            Document::Manifest(_) => documents.get(top).cloned(),
            Document::Index(list) => {
                list.digests().find(|digest| documents.contains(digest)).cloned()
            }
        }
    }

    /// Creates the bundle for an image. `top` is the digest that the requested name resolves to.
    pub(crate) fn bundle(
        self: &Arc<Self>,
        id: &Digest,
        top: Option<&Digest>,
    ) -> Result<Bundle, ImageError> {
        let index = self.catalog.current();
        let record = index.images.get(id).ok_or_else(|| ImageError::NotFound(id.to_string()))?;
        let manifest_digest = top.and_then(|top| self.manifest_in(top, &record.documents));
        let manifest_digest = manifest_digest.unwrap_or_else(|| record.manifest.clone());

        let _lease =
            Lease::new(self, [&[id.clone(), manifest_digest.clone()], &record.layers[..]].concat());
        let layers = self.blobs(&record.layers)?;
        let config = self.content.read_blob(id)?;
        let stored = self.content.read_blob(&manifest_digest)?;

        // A layer may have been pulled from another source with different compression.
        let matches_local = matches!(
            manifest::read(None, &stored),
            Ok(Document::Manifest(parsed)) if parsed.config.size == config.len() as u64
                && parsed.layers.iter().map(|layer| (&layer.digest, layer.size))
                    .eq(layers.iter().map(|(_, blob)| (&blob.digest, blob.size)))
        );
        let (manifest, original) = match matches_local {
            true => (stored, None),
            false => (
                self.generate_manifest(id, config.len() as u64, &record.layers)?,
                Some(stored.into()),
            ),
        };
        let manifest = (Digest::of(&manifest), manifest.into());
        Ok(Bundle { config: (id.clone(), config.into()), manifest, layers, original, _lease })
    }

    /// Stores the exported manifests and optional index, so that other nodes can request the images
    /// by those digests.
    pub(crate) fn store_manifests(
        self: &Arc<Self>,
        images: &[Bundle],
        list: Option<&(Digest, Bytes)>,
    ) -> Result<(), ImageError> {
        let documents: Vec<_> = images.iter().map(|image| &image.manifest).chain(list).collect();
        let _lease = Lease::new(self, documents.iter().map(|(digest, _)| digest.clone()).collect());
        self.store_documents(documents)?;
        self.add(|index| {
            for Bundle { config, manifest, .. } in images {
                index.update_manifest(&config.0, &manifest.0, list.map(|(digest, _)| digest));
            }
            Ok(())
        })
    }
}

impl ImageStore {
    /// Writes images to an archive that [`Self::load`] and other tools can read. As with
    /// `docker save`, a name without a tag selects all tags of the repository, and an ID saves the
    /// image without tags.
    ///
    /// # Errors
    ///
    /// Fails if an image does not exist or the archive cannot be written.
    pub async fn save(
        &self,
        names: &[String],
        output: impl Write + Send + 'static,
    ) -> Result<(), ImageError> {
        let names = names.to_vec();
        self.blocking("the images to save", move |store| {
            let index = store.catalog.current();
            // Group the tags by image ID and platform set, so that each image is saved once.
            let mut selected: BTreeMap<_, Vec<Reference>> = BTreeMap::new();
            for name in &names {
                for (id, tag) in index.named(name)? {
                    let top = tag.as_ref().and_then(|tag| index.top_digest(tag));
                    let platforms = store.platform_set(&index, &id, top)?;
                    let tags = selected.entry((id, platforms)).or_default();
                    tags.extend(tag.filter(|tag| !tags.contains(tag)));
                }
            }

            let mut bundles = Vec::new();
            let mut roots = Vec::new();
            for ((tagged, (list, ids)), tags) in selected {
                let top = tags.first().and_then(|tag| index.top_digest(tag));
                let platform_bundles = ids.iter().map(|id| store.bundle(id, top.as_ref()));
                let platform_bundles = platform_bundles.collect::<Result<Vec<_>, _>>()?;
                let list = list.map(|list| updated_index(list, &platform_bundles, &index));
                roots.push((
                    list.unwrap_or_else(|| platform_bundles[0].manifest.clone()),
                    tags.clone(),
                ));
                for bundle in platform_bundles {
                    let tags = if bundle.config.0 == tagged { tags.clone() } else { Vec::new() };
                    bundles.push((bundle, tags));
                }
            }

            let output = BufWriter::with_capacity(256 << 10, output);
            let written = write_archive(store, &bundles, &roots, output);
            written.map_err(|source| ImageError::Save(source.into()))
        })
        .await
    }
}

/// A manifest or multi-platform index that `index.json` lists, and its tags.
pub(crate) type Root = ((Digest, Bytes), Vec<Reference>);

/// Writes an archive whose `manifest.json` lists `images` and whose `index.json` lists `roots`.
pub(crate) fn write_archive(
    store: &Inner,
    images: &[(Bundle, Vec<Reference>)],
    roots: &[Root],
    output: impl Write,
) -> io::Result<()> {
    let mut archive = tar::Builder::new(output);
    let layout = br#"{"imageLayoutVersion":"1.0.0"}"#;
    add(&mut archive, "oci-layout", layout.len() as u64, &layout[..])?;
    for (name, document) in
        [("index.json", index_json(roots)), ("manifest.json", docker_manifest_json(images))]
    {
        let bytes = document.to_string().into_bytes();
        add(&mut archive, name, bytes.len() as u64, &bytes[..])?;
    }

    let documents = images.iter().flat_map(|(image, _)| [&image.manifest, &image.config]);
    let documents: BTreeMap<&Digest, &Bytes> = documents
        .chain(roots.iter().map(|(root, _)| root))
        .map(|(name, bytes)| (name, bytes))
        .collect();
    for (digest, bytes) in documents {
        add(&mut archive, &blob_path(digest), bytes.len() as u64, &bytes[..])?;
    }

    let layers = images.iter().flat_map(|(image, _)| &image.layers);
    let layers: BTreeMap<&Digest, (&Digest, &LayerBlob)> =
        layers.map(|(diff_id, blob)| (&blob.digest, (diff_id, blob))).collect();
    for (digest, (diff_id, blob)) in layers {
        let file = store.open_layer(diff_id, blob).map_err(io::Error::other)?;
        add(&mut archive, &blob_path(digest), blob.size, file)?;
    }
    archive.into_inner()?.flush()
}

fn add(
    archive: &mut tar::Builder<impl Write>,
    name: &str,
    size: u64,
    data: impl Read,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(size);
    archive.append_data(&mut header, name, data.take(size))
}

fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}", digest.as_str().replace(':', "/"))
}

/// Builds `index.json` with one entry per tag, as Docker and Podman expect.
fn index_json(documents: &[Root]) -> Value {
    let mut entries = Vec::new();
    for ((digest, bytes), tags) in documents {
        let kind = serde_json::from_slice::<Value>(bytes)
            .ok()
            .and_then(|document| document.get("mediaType").cloned());
        let entry = json!({
            "mediaType": kind.unwrap_or_else(|| MediaType::ImageManifest.to_string().into()),
            "digest": digest,
            "size": bytes.len(),
        });

        for tag in tags {
            let mut entry = entry.clone();
            entry["annotations"] = json!({FULL_NAME: tag.to_string(), REF_NAME: tag.tag()});
            entries.push(entry);
        }
        if tags.is_empty() {
            entries.push(entry);
        }
    }
    json!({"schemaVersion": 2, "mediaType": MediaType::ImageIndex.to_string(), "manifests": entries})
}

fn docker_manifest_json(images: &[(Bundle, Vec<Reference>)]) -> Value {
    let image = |(image, tags): &(Bundle, Vec<Reference>)| {
        let tags: Vec<String> = tags.iter().map(Reference::familiar).collect();
        let layers: Vec<String> =
            image.layers.iter().map(|(_, blob)| blob_path(&blob.digest)).collect();
        json!({"Config": blob_path(&image.config.0), "RepoTags": tags, "Layers": layers})
    };
    images.iter().map(image).collect()
}
