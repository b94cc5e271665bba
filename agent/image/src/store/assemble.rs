//! Assembles images from their config, manifests and locally stored layers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use oci_spec::image::{Descriptor, ImageManifest, ImageManifestBuilder, MediaType};
use serde_json::{Map, Value, json};
use shoal_proto::spec::platform::Platform;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::store::retention::Retention;
use crate::store::{Inner, LayerBlob, Lease, Record};

/// The metadata blobs of an image.
pub(crate) struct Documents {
    /// The image config and its digest, which is the image ID.
    pub(crate) config: (Digest, Bytes),
    /// The manifest followed by the indexes that led to it, with their digests. If empty, a
    /// manifest is generated.
    pub(crate) manifests: Vec<(Digest, Bytes)>,
    /// The platform to use if the config does not specify one.
    pub(crate) platform: Platform,
}

/// The history entry for an image's top layer. Empty fields are omitted.
pub(crate) struct LayerHistory<'a> {
    pub(crate) created_by: &'a str,
    pub(crate) author: &'a str,
    pub(crate) comment: &'a str,
}

/// Creates an image config that contains only the platform (OCI image-spec, config.md).
pub(crate) fn base_config(platform: &Platform) -> Map<String, Value> {
    let mut config = Map::new();
    config.insert("os".to_owned(), platform.os.as_str().into());
    config.insert("architecture".to_owned(), platform.architecture.as_str().into());
    if let Some(variant) = &platform.variant {
        config.insert("variant".to_owned(), variant.as_str().into());
    }
    config
}

/// Sets the layers, author and creation time in `config`, appends a history entry and serializes
/// the result.
pub(crate) fn finalize_config(
    mut config: Map<String, Value>,
    layers: &[Digest],
    step: &LayerHistory<'_>,
) -> (Digest, Bytes) {
    let created = jiff::Timestamp::now().to_string();
    // Drop legacy fields that describe how the parent image was created.
    for old in ["container", "container_config", "docker_version", "id", "parent"] {
        config.remove(old);
    }

    let fields = [
        ("created", created.as_str()),
        ("created_by", step.created_by),
        ("author", step.author),
        ("comment", step.comment),
    ];
    let fields = fields.into_iter().filter(|(_, text)| !text.is_empty());
    let fields: Map<_, _> = fields.map(|(name, text)| (name.to_owned(), text.into())).collect();
    if !step.author.is_empty() {
        config.insert("author".to_owned(), step.author.into());
    }

    let mut history = match config.remove("history") {
        Some(Value::Array(history)) => history,
        _ => Vec::new(),
    };
    history.push(fields.into());

    config.insert("history".to_owned(), history.into());
    config.insert("created".to_owned(), created.into());
    let diff_ids: Vec<&str> = layers.iter().map(Digest::as_str).collect();
    config.insert("rootfs".to_owned(), json!({"type": "layers", "diff_ids": diff_ids}));
    let bytes = Value::from(config).to_string().into_bytes();
    (Digest::of(&bytes), bytes.into())
}

impl Inner {
    /// Registers an image and points `names` at it, taking them from other images if necessary. The
    /// documents must be verified, and the layers stored and leased. `pulled` is when the names
    /// were resolved at a registry.
    pub(crate) fn register_image(
        self: &Arc<Self>,
        documents: Documents,
        names: &[Reference],
        owners: Owners,
        pulled: Option<SystemTime>,
    ) -> Result<Digest, ImageError> {
        self.register_for_stack(documents, names, owners, pulled, None)
    }

    /// Adds an image like [`Self::register_image`]. With a `stack`, it becomes that stack's last
    /// build of `names`.
    pub(crate) fn register_for_stack(
        self: &Arc<Self>,
        mut documents: Documents,
        names: &[Reference],
        owners: Owners,
        pulled: Option<SystemTime>,
        stack: Option<&str>,
    ) -> Result<Digest, ImageError> {
        let (id, config_bytes) = documents.config;
        let read = manifest::read_config(&config_bytes);
        let (config, layers) = read.map_err(|source| ImageError::Manifest {
            image: id.to_string(),
            what: "configuration",
            source,
        })?;

        if documents.manifests.is_empty() {
            let manifest = self.generate_manifest(&id, config_bytes.len() as u64, &layers)?;
            documents.manifests.push((Digest::of(&manifest), manifest.into()));
        }

        let size = layers.iter().filter_map(|layer| self.content.layer_size(layer)).sum();
        let record = Record {
            manifest: documents.manifests[0].0.clone(),
            documents: documents.manifests.iter().map(|(digest, _)| digest.clone()).collect(),
            layers: layers.clone(),
            size,
            signatures: BTreeMap::new(),
            created: config.created().as_deref().and_then(|text| text.parse().ok()),
            platform: manifest::platform_of(&config).unwrap_or(documents.platform),
            owners: Some(owners),
            retention: Retention::default(),
        };

        let mut all = documents.manifests;
        let top = all[all.len() - 1].0.clone();
        all.push((id.clone(), config_bytes));
        let _lease = Lease::new(self, all.iter().map(|(digest, _)| digest.clone()).collect());
        self.store_documents(&all)?;

        self.content.mark_used(&id);
        self.add(|index| {
            if let Some(stack) = stack {
                index.insert(id.clone(), record, &[], &top);
                for name in names {
                    index.name_for_stack(stack, name, id.clone(), top.clone());
                }
            } else {
                index.insert(id.clone(), record, names, &top);
            }

            if let Some(at) = pulled {
                names.iter().for_each(|name| index.set_pulled(name, at));
            } else if let Some(record) = index.images.get_mut(&id) {
                record.retention.record_creation(names, SystemTime::now());
            }
            Ok(())
        })?;
        self.content.release_retained(&layers);
        Ok(id)
    }

    /// Stores metadata blobs. The caller must hold a lease on them.
    pub(crate) fn store_documents<'a>(
        &self,
        documents: impl IntoIterator<Item = &'a (Digest, Bytes)>,
    ) -> Result<(), ImageError> {
        for (digest, bytes) in documents {
            let is_intact = || self.content.read_blob(digest).is_ok_and(|stored| *bytes == stored);
            let is_stored = self.content.has_blob(digest) && is_intact();
            if !is_stored {
                self.content.write_blob(digest, bytes)?;
            }
        }
        Ok(())
    }

    /// Generates a manifest for a config and the locally stored layer blobs.
    pub(crate) fn generate_manifest(
        &self,
        config: &Digest,
        config_size: u64,
        layers: &[Digest],
    ) -> Result<Vec<u8>, ImageError> {
        let blob = |layer: &Digest| {
            let blob = self.content.layer_blob(layer);
            blob.ok_or_else(|| ImageError::ContentMissing { content: layer.clone() })
        };
        let blobs = layers.iter().map(blob).collect::<Result<Vec<_>, _>>()?;
        Ok(to_json(&manifest(config, config_size, &blobs)))
    }
}

/// Describes an image whose layers are the given blobs.
pub(crate) fn manifest(config: &Digest, config_size: u64, layers: &[LayerBlob]) -> ImageManifest {
    let layers = layers
        .iter()
        .map(|layer| descriptor(layer.compression.media_type(), layer.size, &layer.digest));
    ImageManifestBuilder::default()
        .schema_version(2u32)
        .media_type(MediaType::ImageManifest)
        .config(descriptor(MediaType::ImageConfig, config_size, config))
        .layers(layers.collect::<Vec<_>>())
        .build()
        .expect("all required manifest fields are set")
}

/// Generates a multi-platform image index (image-spec, image-index.md).
pub(crate) fn index(manifests: &[(Digest, Bytes, Platform)]) -> (Digest, Bytes) {
    let entries = manifests.iter().map(|(digest, bytes, platform)| {
        let kind = manifest::media_type(bytes).into();
        let mut entry = serde_json::to_value(descriptor(kind, bytes.len() as u64, digest));
        if let Ok(entry) = &mut entry {
            entry["platform"] = serde_json::to_value(platform).unwrap_or_default();
        }
        entry.unwrap_or_default()
    });
    let entries: Vec<Value> = entries.collect();
    let kind = MediaType::ImageIndex.to_string();
    let bytes = to_json(&json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries}));
    (Digest::of(&bytes), bytes.into())
}

pub(crate) fn descriptor(kind: MediaType, size: u64, digest: &Digest) -> Descriptor {
    let digest: oci_spec::image::Digest =
        digest.as_str().parse().expect("oci-spec accepts every digest that this crate produces");
    Descriptor::new(kind, size, digest)
}

pub(crate) fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("image metadata always serializes to JSON")
}
