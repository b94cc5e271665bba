//! Archives of images: an OCI layout (image-spec, image-layout.md) that has Docker's `manifest.json` as well, so
//! that `docker load`, `podman load` and skopeo read it as either.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use oci_spec::image::MediaType;
use serde_json::{Value, json};

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Document};
use crate::oci::reference::Reference;
use crate::store::{ImageStore, Inner, LayerBlob, Lease};

/// What containerd and Docker call an image by, with its registry.
pub(crate) const FULL_NAME: &str = "io.containerd.image.name";
/// What skopeo finds an image by in a layout that has several (image-spec, annotations.md).
pub(crate) const REF_NAME: &str = "org.opencontainers.image.ref.name";

/// All that an image is taken away by.
pub(crate) struct Bundle {
    pub(crate) config: (Digest, Bytes),
    /// As it came, if all that it names is here; else made for what is.
    pub(crate) manifest: (Digest, Bytes),
    /// By their diff ids, lowest first.
    pub(crate) layers: Vec<(Digest, LayerBlob)>,
    /// The manifest as it came, where that names a layer in another compression than it has here.
    pub(crate) original: Option<Bytes>,
    /// Keeps all of it on the disk.
    _lease: Lease,
}

impl Bundle {
    /// Of documents that have been made, and of layers that are here.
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
            let blob = blob.ok_or_else(|| ImageError::ContentGone { content: layer.clone() })?;
            Ok((layer.clone(), blob))
        };
        layers.iter().map(blob).collect()
    }

    /// The manifest among an image's documents that `top` is, or lists.
    fn manifest_in(&self, top: &Digest, documents: &BTreeSet<Digest>) -> Option<Digest> {
        match manifest::read(None, &self.content.read_blob(top).ok()?).ok()? {
            Document::Manifest(_) => documents.get(top).cloned(),
            Document::Index(list) => list.digests().find(|one| documents.contains(one)).cloned(),
        }
    }

    /// What is needed to pass an image on. `top`: what the name stands for that it is asked for by.
    pub(crate) fn bundle(
        self: &Arc<Self>,
        id: &Digest,
        top: Option<&Digest>,
    ) -> Result<Bundle, ImageError> {
        let index = self.catalog.current();
        let record = index.images.get(id).ok_or_else(|| ImageError::NotHere(id.to_string()))?;
        let own = top.and_then(|top| self.manifest_in(top, &record.documents));
        let own = own.unwrap_or_else(|| record.manifest.clone());
        let _lease = Lease::new(self, [&[id.clone(), own.clone()], &record.layers[..]].concat());
        let layers = self.blobs(&record.layers)?;
        let config = self.content.read_blob(id)?;
        let own = self.content.read_blob(&own)?;
        // The same layer may have come from elsewhere, compressed in another way.
        let is_whole = matches!(
            manifest::read(None, &own),
            Ok(Document::Manifest(own)) if own.config.size == config.len() as u64
                && own.layers.iter().map(|layer| (&layer.digest, layer.size))
                    .eq(layers.iter().map(|(_, blob)| (&blob.digest, blob.size)))
        );
        let (manifest, original) = match is_whole {
            true => (own, None),
            false => {
                (self.make_manifest(id, config.len() as u64, &record.layers)?, Some(own.into()))
            }
        };
        let manifest = (Digest::of(&manifest), manifest.into());
        Ok(Bundle { config: (id.clone(), config.into()), manifest, layers, original, _lease })
    }

    /// Remembers images by what they are passed on as, and by the index of them all if there is one: other nodes ask
    /// for them by that.
    pub(crate) fn keep_manifests(
        self: &Arc<Self>,
        images: &[Bundle],
        list: Option<&(Digest, Bytes)>,
    ) -> Result<(), ImageError> {
        let documents: Vec<_> = images.iter().map(|one| &one.manifest).chain(list).collect();
        let _lease = Lease::new(self, documents.iter().map(|(digest, _)| digest.clone()).collect());
        self.keep_documents(documents)?;
        self.add(|index| {
            for Bundle { config, manifest, .. } in images {
                index.renew(&config.0, &manifest.0, list.map(|(digest, _)| digest));
            }
            Ok(())
        })
    }
}

impl ImageStore {
    /// Writes images as one archive, which [`Self::load`] reads and others do. A name without a tag stands for
    /// all tags of its repository, as with `docker save`; an id for the image without its names.
    ///
    /// # Errors
    ///
    /// When there is no such image, or the archive can't be written.
    pub async fn save(
        &self,
        names: &[String],
        output: impl Write + Send + 'static,
    ) -> Result<(), ImageError> {
        let names = names.to_vec();
        self.blocking("to save", move |store| {
            let mut wanted: BTreeMap<Digest, Vec<Reference>> = BTreeMap::new();
            for name in &names {
                for (id, tag) in store.catalog.current().named(name)? {
                    let tags = wanted.entry(id).or_default();
                    tags.extend(tag.filter(|tag| !tags.contains(tag)));
                }
            }
            let bundles = wanted.into_iter().map(|(id, tags)| {
                let top = tags.first().and_then(|tag| store.catalog.current().top(tag));
                Ok((store.bundle(&id, top.as_ref())?, tags))
            });
            let bundles = bundles.collect::<Result<Vec<_>, ImageError>>()?;
            let output = BufWriter::with_capacity(256 << 10, output);
            let written = write_archive(store, &bundles, None, output);
            written.map_err(|source| ImageError::Save(source.into()))
        })
        .await
    }
}

/// An archive of images with their names. `whole`: an index of them all, which has the names for who knows indexes.
pub(crate) fn write_archive(
    store: &Inner,
    images: &[(Bundle, Vec<Reference>)],
    whole: Option<&(Digest, Bytes)>,
    output: impl Write,
) -> io::Result<()> {
    let mut archive = tar::Builder::new(output);
    let layout = br#"{"imageLayoutVersion":"1.0.0"}"#;
    add(&mut archive, "oci-layout", layout.len() as u64, &layout[..])?;
    let top: Vec<(&(Digest, Bytes), Vec<&Reference>)> = match whole {
        Some(whole) => vec![(whole, images.iter().flat_map(|(_, tags)| tags).collect())],
        None => images.iter().map(|(one, tags)| (&one.manifest, tags.iter().collect())).collect(),
    };
    for (name, document) in [("index.json", index(&top)), ("manifest.json", docker(images))] {
        let bytes = document.to_string().into_bytes();
        add(&mut archive, name, bytes.len() as u64, &bytes[..])?;
    }
    let documents = images.iter().flat_map(|(image, _)| [&image.manifest, &image.config]);
    let documents: BTreeMap<&Digest, &Bytes> =
        documents.chain(whole).map(|(name, it)| (name, it)).collect();
    for (digest, bytes) in documents {
        add(&mut archive, &place(digest), bytes.len() as u64, &bytes[..])?;
    }
    let layers = images.iter().flat_map(|(image, _)| &image.layers);
    let layers: BTreeMap<&Digest, (&Digest, &LayerBlob)> =
        layers.map(|(diff_id, blob)| (&blob.digest, (diff_id, blob))).collect();
    for (digest, (diff_id, blob)) in layers {
        let file = store.open_layer(diff_id, blob).map_err(io::Error::other)?;
        add(&mut archive, &place(digest), blob.size, file)?;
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

fn place(digest: &Digest) -> String {
    format!("blobs/{}", digest.as_str().replace(':', "/"))
}

/// One entry for each name, as docker and podman write and expect it.
fn index(documents: &[(&(Digest, Bytes), Vec<&Reference>)]) -> Value {
    let mut entries = Vec::new();
    for ((digest, bytes), tags) in documents {
        let kind =
            serde_json::from_slice::<Value>(bytes).ok().and_then(|it| it.get("mediaType").cloned());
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

fn docker(images: &[(Bundle, Vec<Reference>)]) -> Value {
    let image = |(image, tags): &(Bundle, Vec<Reference>)| {
        let tags: Vec<String> = tags.iter().map(Reference::familiar).collect();
        let layers: Vec<String> =
            image.layers.iter().map(|(_, blob)| place(&blob.digest)).collect();
        json!({"Config": place(&image.config.0), "RepoTags": tags, "Layers": layers})
    };
    images.iter().map(image).collect()
}
