//! Operations on local images: tag, inspect and prune.

pub(crate) mod evict;
pub(crate) mod expire;
pub(crate) mod registry_blobs;
pub(crate) mod stack_removal;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::spec::label::matches_labels;

use crate::error::ImageError;
use crate::oci::config_json;
use crate::oci::digest::Digest;
use crate::oci::image::{Image, ImageSummary};
use crate::oci::reference::Reference;
use crate::store::peer_client::Removal;
use crate::store::{ImageStore, Index, Inner, Removed};

const PRUNE: &str = "the images to prune";

/// Detailed information about an image.
#[derive(Debug, Clone)]
pub struct Details {
    /// The parsed image.
    pub image: Image,
    /// The original config JSON, including fields that the OCI types omit.
    pub config: String,
    /// The layers, lowest first.
    pub layers: Vec<LayerDetails>,
}

/// A layer of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerDetails {
    /// The digest of the uncompressed layer archive.
    pub diff_id: Digest,
    /// The total file size in bytes.
    pub size: u64,
    /// The disk usage in bytes, including the layer's blob.
    pub on_disk: u64,
}

/// Filters that select the unused images to prune.
#[derive(Debug, Clone, Default)]
pub struct PruneOptions {
    /// Also prune tagged images.
    pub all: bool,
    /// Only prune images created before this time.
    pub until: Option<SystemTime>,
    /// Only prune images that have all of these labels, given as `NAME` or `NAME=VALUE`.
    pub labels: Vec<String>,
    /// Only prune images that have none of these labels.
    pub without_labels: Vec<String>,
}

/// The result of pruning or evicting images.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The removed tags and images.
    pub removed: Removed,
    /// The disk space reclaimed, in bytes.
    pub freed: u64,
    /// Images that were kept because services need this node's copy.
    pub needed: Vec<Digest>,
}

impl ImageStore {
    /// Tags an image. If another image has the tag, it is moved. The stack that `name` belongs to
    /// becomes an owner of the image.
    ///
    /// # Errors
    ///
    /// Fails if the image does not exist or `name` contains a digest.
    pub async fn tag(&self, image: &str, name: &Reference) -> Result<(), ImageError> {
        self.set_tag(image, name, true).await
    }

    /// Tags an image like [`Self::tag`], but leaves its owners unchanged.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::tag`].
    pub async fn alias(&self, image: &str, name: &Reference) -> Result<(), ImageError> {
        self.set_tag(image, name, false).await
    }

    async fn set_tag(
        &self,
        image: &str,
        name: &Reference,
        adds_owner: bool,
    ) -> Result<(), ImageError> {
        if name.digest().is_some() {
            return Err(ImageError::TagRequired(name.clone()));
        }

        let image = image.to_owned();
        let name = name.clone();
        self.blocking(&image.clone(), move |store| {
            store.add(|index| {
                let top = image.parse().ok().and_then(|image| index.top_digest(&image));
                let id = index.find(&image)?.ok_or(ImageError::NotFound(image))?;
                index.record_user_tags(&id, std::slice::from_ref(&name));
                index.name(&name, id, top);
                if adds_owner {
                    index.hand_over(&name);
                }
                Ok(())
            })
        })
        .await
    }

    /// Returns details of the image `name`, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Self::resolve`].
    pub async fn details(&self, name: &str) -> Result<Option<Details>, ImageError> {
        let query = name.to_owned();
        self.blocking(name, move |store| {
            let Some(id) = store.catalog.current().find(&query)? else { return Ok(None) };
            let Some(image) = store.image(&id)? else { return Ok(None) };
            let config =
                config_json::read(&store.content.read_blob(&id)?).unwrap_or_default().to_string();
            let layer = |diff_id: &Digest| LayerDetails {
                diff_id: diff_id.clone(),
                size: store.content.layer_size(diff_id).unwrap_or(0),
                on_disk: store.content.layer_disk_usage(diff_id),
            };
            let layers = image.layers.iter().map(layer).collect();
            Ok(Some(Details { image, config, layers }))
        })
        .await
    }

    /// Removes images that no container uses, by default only untagged images. An image is kept if
    /// a service needs it, including for rollback, and too few other nodes have it.
    ///
    /// # Errors
    ///
    /// Fails if no manager is reachable or the index cannot be written.
    pub async fn prune(&self, options: PruneOptions) -> Result<Pruned, ImageError> {
        let options = Arc::new(options);
        let query = Arc::clone(&options);
        let unused = self.blocking(PRUNE, move |store| store.unused(&query)).await?;
        let needed = self.inner.needed(unused.clone()).await.ok_or(ImageError::NoManager)?;

        self.blocking(PRUNE, move |store| {
            let (needed, removable): (Vec<_>, Vec<_>) =
                unused.into_iter().partition(|id| needed.contains(id));
            let mut pruned = store.remove_unused(&options, removable)?;
            if options.until.is_none() && !options.has_labels() {
                pruned.freed += store.evict_retained();
            }

            tracing::info!(
                images = pruned.removed.deleted.len(),
                bytes = pruned.freed,
                "images pruned"
            );
            Ok(Pruned { needed, ..pruned })
        })
        .await
    }

    /// Returns the IDs of the images that a prune of all unused images would remove.
    ///
    /// # Errors
    ///
    /// Fails if no manager is reachable.
    pub async fn prunable(&self) -> Result<Vec<Digest>, ImageError> {
        let options = PruneOptions { all: true, ..PruneOptions::default() };
        let mut unused = self.blocking(PRUNE, move |store| store.unused(&options)).await?;
        let needed = self.inner.needed(unused.clone()).await.ok_or(ImageError::NoManager)?;
        unused.retain(|id| !needed.contains(id));
        Ok(unused)
    }

    /// Lists all images with their labels, newest first. An unreadable config has no labels.
    ///
    /// # Errors
    ///
    /// Fails if the operation is interrupted.
    pub async fn list_with_labels(
        &self,
    ) -> Result<Vec<(ImageSummary, BTreeMap<String, String>)>, ImageError> {
        self.blocking("the image list", |inner| {
            let with_labels = |image: ImageSummary| {
                let config = inner.content.read_blob(&image.id).unwrap_or_default();
                (image, labels(&config))
            };
            Ok(inner.catalog.current().summaries().into_iter().map(with_labels).collect())
        })
        .await
    }
}

impl Inner {
    /// Returns the images that can be pruned according to local state.
    fn unused(&self, options: &PruneOptions) -> Result<Vec<Digest>, ImageError> {
        // Hold the catalog so that no image is removed while its config is read.
        self.catalog.with_locked(|index| {
            let mut unused = Vec::new();
            for id in index.images.keys().filter(|id| self.is_unused(index, id, options)) {
                if !options.has_labels() || options.matches_labels(&self.content.read_blob(id)?) {
                    unused.push(id.clone());
                }
            }
            Ok(unused)
        })
    }

    fn is_unused(&self, index: &Index, id: &Digest, options: &PruneOptions) -> bool {
        let Some(image) = index.images.get(id) else { return false };
        let is_kept_for_tag = !options.all && index.is_tagged(id);
        !is_kept_for_tag
            && !options.is_too_recent(image.created.map(SystemTime::from))
            && self.content.users(id).is_empty()
    }

    fn remove_unused(
        &self,
        options: &PruneOptions,
        ids: Vec<Digest>,
    ) -> Result<Pruned, ImageError> {
        let (removals, freed) = self.remove_and_collect(|index| {
            let mut removals = Vec::new();
            for id in ids {
                // Check again, because the image may have been used or tagged since it was
                // selected.
                if self.is_unused(index, &id, options) {
                    let removed = index.remove_image(&id);
                    removals.push((id, removed));
                }
            }
            Ok(removals)
        })?;

        self.report_removed(removals.iter().map(|(id, gone)| Removal::new(id.clone(), gone, "")));
        let mut pruned = Pruned { freed, ..Pruned::default() };
        for (_, Removed { untagged, deleted }) in removals {
            pruned.removed.untagged.extend(untagged);
            pruned.removed.deleted.extend(deleted);
        }
        Ok(pruned)
    }
}

impl PruneOptions {
    fn is_too_recent(&self, created: Option<SystemTime>) -> bool {
        self.until.is_some_and(|until| created.is_some_and(|created| created >= until))
    }

    fn has_labels(&self) -> bool {
        !(self.labels.is_empty() && self.without_labels.is_empty())
    }

    fn matches_labels(&self, config: &[u8]) -> bool {
        matches_labels(&labels(config), &self.labels, &self.without_labels)
    }
}

fn labels(config: &[u8]) -> BTreeMap<String, String> {
    let config = config_json::read(config).unwrap_or_default();
    serde_json::from_value(config["config"]["Labels"].clone()).unwrap_or_default()
}
