//! What people do with images that are here: name them, look into them, clean up.

pub(crate) mod evict;
pub(crate) mod registry_blobs;

use std::sync::Arc;
use std::time::SystemTime;

use serde_json::Value;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::image::{Image, ImageSummary};
use crate::oci::reference::Reference;
use crate::store::peer_client::Removal;
use crate::store::{ImageStore, Index, Inner, Removed};

const PRUNE: &str = "to prune";

/// All that is known of an image.
#[derive(Debug, Clone)]
pub struct Details {
    /// As the rest of the node sees it.
    pub image: Image,
    /// Its configuration as it came, with what the OCI's types leave out.
    pub config: String,
    /// Lowest first.
    pub layers: Vec<LayerDetails>,
}

/// A layer of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerDetails {
    /// Digest of its archive.
    pub diff_id: Digest,
    /// Bytes that its files hold.
    pub size: u64,
    /// Bytes that the disk has of it, with the archive that it came as.
    pub on_disk: u64,
}

/// Which images nobody needs.
#[derive(Debug, Clone, Default)]
pub struct PruneOptions {
    /// Also those that have a tag.
    pub all: bool,
    /// Only those that were made before.
    pub until: Option<SystemTime>,
    /// Only those that have all of these labels: `NAME` or `NAME=VALUE`.
    pub labels: Vec<String>,
    /// Only those that have none of these.
    pub without_labels: Vec<String>,
}

/// What a clean-up has done.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Names and images that are gone.
    pub removed: Removed,
    /// Bytes that the disk gets back.
    pub freed: u64,
    /// Images that stay because services need them from here.
    pub needed: Vec<Digest>,
}

impl ImageStore {
    /// Gives an image another name, which is taken from whatever image had it.
    ///
    /// # Errors
    ///
    /// When there is no such image, or the new name has a digest.
    pub async fn tag(&self, image: &str, name: &Reference) -> Result<(), ImageError> {
        if name.digest().is_some() {
            return Err(ImageError::NewName(name.clone()));
        }
        let (image, name) = (image.to_owned(), name.clone());
        self.blocking(&image.clone(), move |store| {
            store.add(|index| {
                let top = image.parse().ok().and_then(|image| index.top(&image));
                let id = index.find(&image)?.ok_or(ImageError::NotHere(image))?;
                index.name(&name, id, top);
                Ok(())
            })
        })
        .await
    }

    /// All about the image that a name means; nothing when there is none.
    ///
    /// # Errors
    ///
    /// As of [`Self::resolve`].
    pub async fn details(&self, name: &str) -> Result<Option<Details>, ImageError> {
        let wanted = name.to_owned();
        self.blocking(name, move |store| {
            let Some(id) = store.catalog.current().find(&wanted)? else { return Ok(None) };
            let Some(image) = store.image(&id)? else { return Ok(None) };
            let config = String::from_utf8_lossy(&store.content.read_blob(&id)?).into_owned();
            let layer = |diff_id: &Digest| LayerDetails {
                diff_id: diff_id.clone(),
                size: store.content.layer_size(diff_id).unwrap_or(0),
                on_disk: store.content.layer_room(diff_id),
            };
            let layers = image.layers.iter().map(layer).collect();
            Ok(Some(Details { image, config, layers }))
        })
        .await
    }

    /// Removes images that no snapshot is of: those without a tag, or all. Those stay that a service needs, as it is or to
    /// go back to, and that too few other nodes have.
    ///
    /// # Errors
    ///
    /// When nobody is in reach who knows what services need, or the index can't be written.
    pub async fn prune(&self, options: PruneOptions) -> Result<Pruned, ImageError> {
        let options = Arc::new(options);
        let wanted = Arc::clone(&options);
        let unused = self.blocking(PRUNE, move |store| store.unused(&wanted)).await?;
        let needed = self.inner.needed(unused.clone()).await.ok_or(ImageError::NoManager)?;
        self.blocking(PRUNE, move |store| {
            let (needed, going): (Vec<_>, Vec<_>) =
                unused.into_iter().partition(|id| needed.contains(id));
            let mut pruned = store.take_unused(&options, going)?;
            if options.until.is_none() && !options.has_labels() {
                pruned.freed += store.drop_waiting();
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
}

impl ImageStore {
    /// The images that have all of these labels: `NAME` or `NAME=VALUE`.
    ///
    /// # Errors
    ///
    /// When the configuration of one can't be read.
    pub async fn labelled(&self, labels: Vec<String>) -> Result<Vec<ImageSummary>, ImageError> {
        self.blocking("", move |inner| {
            let options = PruneOptions { labels, ..PruneOptions::default() };
            inner.catalog.hold(|index| {
                let mut found = Vec::new();
                for image in index.summaries() {
                    if options.fits(&inner.content.read_blob(&image.id)?) {
                        found.push(image);
                    }
                }
                Ok(found)
            })
        })
        .await
    }
}

impl Inner {
    /// Images that may go as far as this node knows.
    fn unused(&self, options: &PruneOptions) -> Result<Vec<Digest>, ImageError> {
        // None of them goes while their configurations are read.
        self.catalog.hold(|index| {
            let mut unused = Vec::new();
            for id in index.images.keys().filter(|id| self.is_unused(index, id, options)) {
                if !options.has_labels() || options.fits(&self.content.read_blob(id)?) {
                    unused.push(id.clone());
                }
            }
            Ok(unused)
        })
    }

    fn is_unused(&self, index: &Index, id: &Digest, options: &PruneOptions) -> bool {
        let Some(image) = index.images.get(id) else { return false };
        let is_named = !options.all && index.is_tagged(id);
        !is_named
            && !options.spares(image.created.map(SystemTime::from))
            && self.content.users(id).is_empty()
    }

    fn take_unused(&self, options: &PruneOptions, ids: Vec<Digest>) -> Result<Pruned, ImageError> {
        let (taken, freed) = self.freeing(|index| {
            let mut taken = Vec::new();
            for id in ids {
                // Somebody may have begun to use it, or named it, since it was looked at.
                if self.is_unused(index, &id, options) {
                    let removed = index.take(&id);
                    taken.push((id, removed));
                }
            }
            Ok(taken)
        })?;
        self.tell_removed(taken.iter().map(|(id, gone)| Removal::new(id.clone(), gone, "")));
        let mut pruned = Pruned { freed, ..Pruned::default() };
        for (_, Removed { untagged, deleted }) in taken {
            pruned.removed.untagged.extend(untagged);
            pruned.removed.deleted.extend(deleted);
        }
        Ok(pruned)
    }
}

impl PruneOptions {
    fn spares(&self, created: Option<SystemTime>) -> bool {
        self.until.is_some_and(|until| created.is_some_and(|created| created >= until))
    }

    fn has_labels(&self) -> bool {
        !(self.labels.is_empty() && self.without_labels.is_empty())
    }

    fn fits(&self, config: &[u8]) -> bool {
        let config: Value = serde_json::from_slice(config).unwrap_or_default();
        let labels = &config["config"]["Labels"];
        let has = |wanted: &String| {
            let (name, value) =
                wanted.split_once('=').map_or((wanted.as_str(), None), |(n, v)| (n, Some(v)));
            let own = labels.get(name).and_then(Value::as_str);
            own.is_some_and(|own| value.is_none_or(|value| own == value))
        };
        self.labels.iter().all(has) && !self.without_labels.iter().any(has)
    }
}
