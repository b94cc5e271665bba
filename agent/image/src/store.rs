//! The node's image store and its core operations.
//!
//! Lock order: the catalog writer, then the content state. Neither lock is held across `.await`,
//! and disk I/O runs on blocking threads.

pub(crate) mod assemble;
mod background_delete;
pub(crate) mod blob_reader;
mod build_cache;
mod built_layers;
mod cache_mounts;
mod content;
mod index;
mod index_file;
pub(crate) mod inflight_blobs;
pub(crate) mod ingest;
pub(crate) mod inventory;
mod layer_copy;
mod layout;
mod lease;
pub(crate) mod peer_client;
pub(crate) mod peer_denylist;
#[cfg(test)]
pub(crate) mod power_loss_tests;
pub(crate) mod pull_metrics;
mod repair;
mod retained_layers;
pub(crate) mod retention;
mod snapshot;
mod spare_index;
mod staging;
pub(crate) mod verify;

use std::collections::BTreeMap;
use std::iter;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::SystemTime;

use shoal_lock::Mutex;
use shoal_proto::spec::platform::Platform;
use tokio::sync::Semaphore;

pub use build_cache::{CachedStep, PruneSteps};
pub use cache_mounts::CachedDir;
pub use index::Removed;
pub use snapshot::{Parents, Snapshot};

pub(crate) use build_cache::{PREVIEW_SCOPE_KEY, StepOrigin, StepResult};
pub(crate) use cache_mounts::{CacheGuard, DirAttrs, Fill, Sharing};
pub(crate) use content::{Content, LayerBlob, use_now};
pub(crate) use index::{Index, Record};
pub(crate) use layer_copy::copy_layer;
pub(crate) use layout::names;
pub(crate) use lease::Lease;
pub(crate) use retained_layers::boot_id;
pub(crate) use staging::Staging;

use crate::concurrency::singleflight::SingleFlight;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::image::{Image, ImageSummary};
use crate::oci::manifest;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::progress::{Counter, PullTracker};
use crate::registry::{Registries, RegistryConfig, RegistryCredentials};
use background_delete::BackgroundDeleter;
use build_cache::BuildCache;
use cache_mounts::Caches;
use index_file::Catalog;
use ingest::IngestError;
use layout::Layout;
use peer_client::{Peers, Removal};
use peer_denylist::Denylist;
use pull_metrics::PullMetrics;

/// In-flight pulls by reference, platform and credentials. Each resolves to an image ID.
type Pulls =
    SingleFlight<(String, Platform, RegistryCredentials), Result<Digest, ImageError>, PullTracker>;

/// In-flight layer downloads by registry, diff ID and blob. The registry is part of the key so that
/// a malicious registry cannot stall a layer that another registry also serves.
type Layers = SingleFlight<(String, Digest, Digest), Result<(), IngestError>, Counter>;

/// The image store of a node. Clones are cheap and share the same store.
#[derive(Clone)]
pub struct ImageStore {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) content: Content,
    pub(crate) catalog: Catalog,
    /// Serializes catalog flushes, so that waiters do not occupy blocking threads.
    flush_lock: Arc<shoal_spawn::sync::Mutex<()>>,
    pub(crate) registries: Arc<Registries>,
    pub(crate) downloads: Semaphore,
    /// Serializes evictions.
    pub(crate) evictions: shoal_spawn::sync::Mutex<()>,
    pub(crate) pulls: Pulls,
    pub(crate) pull_metrics: PullMetrics,
    pub(crate) layers: Layers,
    /// Layers that are being packed for peers.
    pub(crate) packs: SingleFlight<Digest, Result<bool, ImageError>, ()>,
    /// The compressed blobs that were pushed for uncompressed layers, by diff ID. Only the digests
    /// are kept, which saves compressing a layer that the registry already has.
    pub(crate) pushed_blobs: Mutex<BTreeMap<Digest, LayerBlob>>,
    /// The owners of the images that are being pulled, by image ID.
    pending_owners: Mutex<BTreeMap<Digest, Weak<Owners>>>,
    steps: BuildCache,
    caches: Caches,
    /// The interface to other nodes, once it has been set.
    pub(crate) peers: OnceLock<Arc<dyn Peers>>,
    pub(crate) denylist: Denylist,
}

impl ImageStore {
    /// Converts the store in `root`, which must not be open, from the format of an earlier release.
    ///
    /// # Errors
    ///
    /// Fails if the index is corrupt or cannot be written.
    pub fn migrate(root: &Path) -> Result<(), ImageError> {
        Catalog::load(&Layout::new(root))?.update(|index| {
            index.infer_owners();
            Ok(())
        })
    }

    /// Opens or creates the store in `root` and removes the leftovers of interrupted operations.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created or read, or if the index is corrupt.
    pub async fn open(root: &Path, registries: RegistryConfig) -> Result<Self, ImageError> {
        let layout = Layout::new(root);
        let work = move || {
            layout.create()?;
            let deleter = BackgroundDeleter::start(&layout)?;
            let catalog = Catalog::load(&layout)?;
            let content = Content::load(layout.clone(), deleter, &catalog.current())?;

            catalog.update(|index| {
                // Drop the images that cannot run, so that they are pulled again.
                index.retain(|id, record| {
                    let has_all = content.has_all(id, record);
                    if !has_all {
                        tracing::error!(%id, "image content is missing; pull it again");
                    }
                    has_all
                });
                Ok(())
            })?;

            let steps = BuildCache::load(&layout, &content)?;
            let inner = Inner {
                content,
                catalog,
                flush_lock: Arc::default(),
                downloads: Semaphore::new(registries.max_downloads.max(1)),
                registries: Arc::new(Registries::new(registries)),
                evictions: shoal_spawn::sync::Mutex::default(),
                pulls: Pulls::new(),
                pull_metrics: PullMetrics::default(),
                layers: Layers::new(),
                packs: SingleFlight::new(),
                pushed_blobs: Mutex::default(),
                pending_owners: Mutex::default(),
                steps,
                caches: Caches::default(),
                peers: OnceLock::new(),
                denylist: Denylist::default(),
            };

            inner.collect_garbage();
            let inner = Arc::new(inner);
            inner.flush_in_background();
            Ok(Self { inner })
        };

        let opened = shoal_spawn::blocking(work).await;
        opened.unwrap_or_else(|_| Err(ImageError::Interrupted(root.display().to_string())))
    }

    /// Enables fetching from other nodes. Only the first call has an effect.
    pub fn set_peers(&self, peers: Arc<dyn Peers>) {
        let _ = self.inner.peers.set(peers);
    }

    /// Sets the predicate for container addresses that registries may not redirect to. Only the
    /// first call has an effect.
    pub fn set_isolated_addresses(
        &self,
        is_isolated: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) {
        let _ = self.inner.registries.is_isolated.set(Arc::new(is_isolated));
    }

    /// Flushes all images to disk so that they survive a crash or power failure.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub async fn flush(&self) -> Result<(), ImageError> {
        let persist_usage = |inner: &Arc<Inner>| {
            let persist_all = true;
            inner.persist_usage(persist_all);
            Ok(())
        };
        self.blocking("the build cache", persist_usage).await?;
        self.inner.flush().await
    }

    /// Looks up a local image by tag, `NAME@DIGEST`, digest, ID or unique ID prefix. Returns `None`
    /// if there is no match.
    ///
    /// # Errors
    ///
    /// Fails if `name` is invalid or is an ambiguous ID prefix.
    pub async fn resolve(&self, name: &str) -> Result<Option<Image>, ImageError> {
        let key = name.to_owned();
        self.blocking(name, move |inner| match inner.catalog.current().find(&key)? {
            Some(id) => inner.image(&id),
            None => Ok(None),
        })
        .await
    }

    /// Returns the ID of the local image with the given name, digest or ID.
    #[must_use]
    pub fn id_of(&self, name: &str) -> Option<Digest> {
        self.inner.catalog.current().find(name).ok().flatten()
    }

    /// Returns the ID of the local image of `name` for `platform`.
    #[must_use]
    pub fn variant_of(&self, name: &str, platform: &Platform) -> Option<Digest> {
        let index = self.inner.catalog.current();
        let reference = name.parse().ok()?;
        // A short image ID takes precedence over a tag of the same name.
        let is_resolved_as_reference = || index.by_reference(&reference) == self.id_of(name);
        index.variant(&reference, platform).filter(|_| is_resolved_as_reference())
    }

    /// Returns the platform of the local image with the given name, digest or ID.
    #[must_use]
    pub fn platform_of(&self, name: &str) -> Option<Platform> {
        Some(self.inner.catalog.current().images.get(&self.id_of(name)?)?.platform.clone())
    }

    /// Returns when `name` was last resolved at a registry, or `None` if the image was not pulled.
    #[must_use]
    pub fn pulled_at(&self, name: &Reference) -> Option<SystemTime> {
        self.inner.catalog.current().pulled(name)
    }

    /// Returns the size in bytes of a stored manifest or index.
    ///
    /// # Errors
    ///
    /// Fails if the document cannot be read.
    pub async fn document_size(&self, digest: Digest) -> Result<u64, ImageError> {
        let read = move |inner: &Arc<Inner>| inner.content.read_blob(&digest);
        Ok(self.blocking("a manifest", read).await?.len() as u64)
    }

    /// Returns the number of snapshots that are based on an image.
    #[must_use]
    pub fn user_count(&self, image: &Digest) -> usize {
        self.inner.content.users(image).len()
    }

    /// Lists all images, newest first.
    ///
    /// # Errors
    ///
    /// Currently never fails.
    pub async fn list(&self) -> Result<Vec<ImageSummary>, ImageError> {
        Ok(self.inner.catalog.current().summaries())
    }

    /// Removes a tag, following the rules of `docker rmi`. Removing the last tag deletes the image
    /// and any layers that are no longer needed.
    ///
    /// # Errors
    ///
    /// Fails if the image does not exist. Without `force`, also fails if it is in use or is tagged
    /// in several repositories.
    pub async fn remove(&self, name: &str, force: bool) -> Result<Removed, ImageError> {
        self.remove_sparing(name, force, Vec::new()).await
    }

    /// Removes an image like [`Self::remove`], except that `force` only untags an image that one of
    /// `snapshots` uses.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::remove`], and also if such an image has no tag.
    pub async fn remove_sparing(
        &self,
        name: &str,
        force: bool,
        snapshots: Vec<String>,
    ) -> Result<Removed, ImageError> {
        let key = name.to_owned();
        self.blocking(name, move |inner| {
            let blocks_deletion = |user: &String| !force || snapshots.contains(user);
            let users =
                |id: &Digest| inner.content.users(id).into_iter().filter(blocks_deletion).collect();
            let (id, removed) = inner.catalog.update(|index| {
                let id = index.find(&key)?;
                Ok((id, index.remove(&key, force, users)?))
            })?;
            if !removed.deleted.is_empty() {
                inner.collect_garbage();
            }
            inner.report_removed(id.map(|id| Removal::new(id, &removed, "")));
            tracing::info!(image = key, deleted = removed.deleted.len(), "image removed");
            Ok(removed)
        })
        .await
    }

    /// Creates a writable overlay layer on top of `parents`. If the snapshot already exists, it is
    /// returned with its contents.
    ///
    /// # Errors
    ///
    /// Fails if `id` is invalid, is in use with different parents, or a layer is missing.
    pub async fn prepare_snapshot(
        &self,
        id: &str,
        parents: impl Into<Parents>,
    ) -> Result<Snapshot, ImageError> {
        let id = id.to_owned();
        let parents = parents.into();
        // A container survives a host crash, so its image must be durable first.
        if parents.image.as_ref().is_some_and(|image| self.inner.catalog.is_pending(image)) {
            self.inner.flush().await?;
        }
        self.blocking(&id.clone(), move |inner| {
            let snapshot = inner.content.prepare_snapshot(&id, &parents)?;
            parents.image.iter().for_each(|image| inner.content.mark_used(image));
            Ok(snapshot)
        })
        .await
    }

    /// Flushes a snapshot's directory entry and parent links to disk, but not its contents. Blocks
    /// the thread. Succeeds if the snapshot does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn sync_snapshot(&self, id: &str) -> std::io::Result<()> {
        shoal_files::fsync::sync_entry(&self.inner.content.layout().snapshot(id))
    }

    /// Returns a snapshot's directories and its image, if that still exists. Returns `None` if
    /// there is no such snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the image config cannot be read, or if a layer is missing and the image has not
    /// been pulled again.
    pub async fn snapshot(
        &self,
        id: &str,
    ) -> Result<Option<(Snapshot, Option<Image>)>, ImageError> {
        let key = id.to_owned();
        let found = self.blocking(id, move |inner| match inner.content.snapshot(&key) {
            Some((snapshot, Parents { image: Some(image_id), .. })) => {
                let image = inner.image(&image_id)?;
                let is_broken = inner.content.is_broken(&key);
                match image {
                    None if is_broken => Err(ImageError::ContentMissing { content: image_id }),
                    image => Ok(Some((snapshot, image, is_broken))),
                }
            }
            Some((snapshot, _)) => Ok(Some((snapshot, None, false))),
            None => Ok(None),
        });

        match found.await? {
            // The snapshot is broken but its image was pulled again, so link it to the new layers.
            Some((_, Some(image), true)) => {
                Ok(Some((self.prepare_snapshot(id, &image).await?, Some(image))))
            }
            found => Ok(found.map(|(snapshot, image, _)| (snapshot, image))),
        }
    }

    /// Renames a snapshot if it is based on `image` and `to` is unused. Returns whether it was
    /// renamed. The snapshot must not be mounted.
    ///
    /// # Errors
    ///
    /// Fails if `to` is invalid or the directory cannot be renamed.
    pub async fn rename_snapshot(
        &self,
        from: &str,
        to: &str,
        image: &Image,
    ) -> Result<bool, ImageError> {
        let from = from.to_owned();
        let to = to.to_owned();
        let image = image.id.clone();
        self.blocking(&to.clone(), move |inner| inner.content.rename_snapshot(&from, &to, &image))
            .await
    }

    /// Removes a snapshot and its contents if it exists. The snapshot must not be mounted.
    ///
    /// # Errors
    ///
    /// Fails if its directory cannot be moved to the trash.
    pub async fn remove_snapshot(&self, id: &str) -> Result<(), ImageError> {
        let id = id.to_owned();
        self.blocking(&id.clone(), move |inner| {
            let parents = inner.content.snapshot(&id).map(|(_, parents)| parents);
            inner.content.remove_snapshot(&id)?;
            let image = parents.as_ref().and_then(|parents| parents.image.as_ref());
            image.iter().for_each(|image| inner.content.mark_used(image));
            // No garbage collection is needed while the image still refers to the layers.
            let is_stored = |image| inner.catalog.current().images.contains_key(&image);
            let may_free_layers =
                parents.is_some_and(|parents| !parents.image.is_some_and(is_stored));
            if may_free_layers {
                inner.collect_garbage();
            }
            Ok(())
        })
        .await
    }

    /// Waits until the space of the removed snapshots and images is free.
    pub async fn finish_deletions(&self) {
        let finish = |inner: &Arc<Inner>| {
            inner.content.deleter().finish();
            Ok(())
        };
        // The work is interrupted only if the agent stops.
        let _ = self.blocking("the trash", finish).await;
    }

    /// Returns a snapshot's directories for a read-only mount, topmost first, or `None` if it does
    /// not exist.
    #[must_use]
    pub fn layers(&self, id: &str) -> Option<Vec<PathBuf>> {
        let (snapshot, _) = self.inner.content.snapshot(id)?;
        Some(iter::once(snapshot.upper).chain(snapshot.lower).collect())
    }

    /// Returns whether the snapshot `id` exists.
    #[must_use]
    pub fn has_snapshot(&self, id: &str) -> bool {
        self.inner.content.snapshot(id).is_some()
    }

    /// Returns the ID of the image that a snapshot is based on, without reading from disk.
    #[must_use]
    pub fn snapshot_image_id(&self, id: &str) -> Option<Digest> {
        self.inner.content.snapshot(id)?.1.image
    }

    /// Returns the sorted IDs of the snapshots that start with `prefix`.
    #[must_use]
    pub fn snapshots_with_prefix(&self, prefix: &str) -> Vec<String> {
        self.inner.content.snapshots_with_prefix(prefix)
    }

    /// Returns the sorted IDs of all snapshots.
    ///
    /// # Errors
    ///
    /// Currently never fails.
    pub async fn snapshots(&self) -> Result<Vec<String>, ImageError> {
        Ok(self.inner.content.snapshots())
    }

    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        what: &str,
        work: impl FnOnce(&Arc<Inner>) -> Result<T, ImageError> + Send + 'static,
    ) -> Result<T, ImageError> {
        self.inner.blocking(what, work).await
    }
}

impl Inner {
    /// Runs `work` on a blocking thread. `what` names its subject in the error if it is
    /// interrupted.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        what: &str,
        work: impl FnOnce(&Arc<Self>) -> Result<T, ImageError> + Send + 'static,
    ) -> Result<T, ImageError> {
        let done = self.spawn(work).await;
        done.unwrap_or_else(|_| Err(ImageError::Interrupted(what.to_owned())))
    }

    /// Flushes the catalog and its content to disk. One thread does this for all waiters.
    async fn flush(self: &Arc<Self>) -> Result<(), ImageError> {
        let guard = Arc::clone(&self.flush_lock).lock_owned().await;
        // The previous lock holder has usually flushed these changes already.
        if self.catalog.is_durable() {
            return Ok(());
        }
        let write_pending = move |inner: &Arc<Self>| {
            // Move the guard into the thread so that flushes stay serialized even if the caller is
            // cancelled.
            let _guard = guard;
            let Some(pending) = inner.catalog.pending_sync() else { return Ok(()) };
            if pending.has_content() {
                inner.sync()?;
            }
            inner.catalog.persist(&pending)
        };
        self.blocking("the index", write_pending).await
    }

    /// Flushes the catalog in the background.
    fn flush_in_background(self: &Arc<Self>) {
        let inner = Arc::clone(self);
        shoal_spawn::task(async move {
            if let Err(error) = inner.flush().await {
                tracing::error!(%error, "cannot flush the image store; recent changes may be lost in a crash");
            }
        });
    }

    /// Applies an additive change to the catalog and flushes it in the background.
    pub(crate) fn add<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Index) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        let added = self.catalog.add(change)?;
        self.flush_in_background();
        Ok(added)
    }

    /// Keeps an image for as long as it has one of `tags`, even if a deploy uses them too.
    pub(crate) fn keep_for_tags(
        self: &Arc<Self>,
        id: &Digest,
        tags: &[Reference],
    ) -> Result<(), ImageError> {
        self.add(|index| {
            index.record_user_tags(id, tags);
            Ok(())
        })
    }

    /// Records that a deploy has built the images of the manifest or index `digest` as `tags`, so that
    /// they expire even if the deploy is refused.
    pub(crate) fn record_deploy_build(
        self: &Arc<Self>,
        digest: &Digest,
        tags: &[Reference],
    ) -> Result<(), ImageError> {
        self.add(|index| {
            for image in index.images.values_mut().filter(|image| image.documents.contains(digest))
            {
                image.retention.record_deploy_build(tags);
            }
            Ok(())
        })
    }

    /// Looks up an image by ID and reads its config from disk.
    pub(crate) fn image(&self, id: &Digest) -> Result<Option<Image>, ImageError> {
        let index = self.catalog.current();
        let Some(record) = index.images.get(id) else {
            return Ok(None);
        };

        let bytes = self.content.read_blob(id)?;
        let (config, layers) = manifest::read_config(&bytes).map_err(|source| {
            ImageError::Manifest { image: id.to_string(), what: "configuration", source }
        })?;
        let (tags, digests) = index.names_of(id);

        Ok(Some(Image {
            id: id.clone(),
            health_check: manifest::read_health_check(&bytes),
            config,
            layers,
            manifest_digest: record.manifest.clone(),
            platform: record.platform.clone(),
            tags,
            digests,
            size: record.size,
        }))
    }

    /// Returns the known owners of an image that is stored or is being pulled.
    pub(crate) fn owners(&self, id: &Digest) -> Owners {
        // Look at pulls first: an image is registered before its pull ends.
        let pending = self.pending_owners.lock();
        let mut owners =
            pending.get(id).and_then(Weak::upgrade).map(Arc::unwrap_or_clone).unwrap_or_default();
        owners.add(self.catalog.current().owners(id).cloned().unwrap_or_default());
        owners
    }

    /// Registers the owners of an image that is being pulled. [`Self::owners`] includes them until
    /// the returned `Arc` is dropped.
    pub(crate) fn hold_owners(&self, id: &Digest, owners: Owners) -> Arc<Owners> {
        let owners = Arc::new(owners);
        let mut pending = self.pending_owners.lock();
        pending.retain(|_, owners| owners.strong_count() > 0);
        pending.insert(id.clone(), Arc::downgrade(&owners));
        owners
    }

    /// Deletes the content that no image, snapshot or lease refers to.
    pub(crate) fn collect_garbage(&self) {
        self.catalog.with_locked(|index| self.content.collect(index));
    }

    /// Reports removed images to the cluster as events.
    pub(crate) fn report_removed(&self, images: impl IntoIterator<Item = Removal>) {
        let images: Vec<Removal> = images.into_iter().collect();
        if let Some(peers) = self.peers.get().filter(|_| !images.is_empty()) {
            peers.report_removed(images);
        }
    }

    /// Applies `remove` to the index and collects garbage. Also returns the bytes freed. They are
    /// read from a running total, because another thread may collect the content first.
    pub(crate) fn remove_and_collect<T>(
        &self,
        remove: impl FnOnce(&mut Index) -> Result<T, ImageError>,
    ) -> Result<(T, u64), ImageError> {
        let before = self.content.collected();
        let removed = self.catalog.update(remove)?;
        self.collect_garbage();
        Ok((removed, self.content.collected() - before))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn pending_flushes_do_not_exhaust_blocking_threads() {
        let threads = 2;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().max_blocking_threads(threads).build().unwrap();
        runtime.block_on(async {
            let dir = tempfile::tempdir().unwrap();
            let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
            let _busy = store.inner.flush_lock.lock().await;
            for _ in 0..=threads {
                let added = store.blocking("nothing", |inner| inner.add(|_| Ok(())));
                let added = tokio::time::timeout(Duration::from_secs(10), added).await;
                added.expect("a blocking thread should be available").unwrap();
            }
        });
    }

    #[tokio::test]
    async fn last_use_is_recorded_at_most_once_a_minute() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
        let (content, image) = (&store.inner.content, Digest::of(b"image"));
        content.write_blob(&image, b"image").unwrap();
        let blob = std::fs::File::open(content.layout().blob(&image)).unwrap();
        for (age, is_written) in [(90, true), (30, false)] {
            let before = SystemTime::now() - Duration::from_secs(age);
            blob.set_modified(before).unwrap();
            content.mark_used(&image);
            assert_eq!(content.last_used(&image) != Some(before), is_written, "after {age} s");
        }
    }
}
