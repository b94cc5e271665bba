//! The store: what is on this node, and the operations on it.
//!
//! Two locks, always in this order: the catalog's writer, then the content's state. Neither is
//! held over an `.await`; whatever touches the disk runs on a blocking thread.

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
mod layout;
mod lease;
pub(crate) mod peer_client;
pub(crate) mod peer_denylist;
#[cfg(test)]
pub(crate) mod power_loss_tests;
mod retained_layers;
mod snapshot;
mod staging;
pub(crate) mod verify;

use std::iter;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use shoal_proto::spec::platform::Platform;
use tokio::sync::Semaphore;

pub use build_cache::{CachedStep, PruneSteps};
pub use cache_mounts::CachedFolder;
pub use index::Removed;
pub use snapshot::{Parents, Snapshot};

pub(crate) use build_cache::Made;
pub(crate) use cache_mounts::{Fill, Held, Like, Sharing};
pub(crate) use content::{Content, LayerBlob, use_now};
pub(crate) use index::{Index, Record};
pub(crate) use layout::names;
pub(crate) use lease::Lease;
pub(crate) use retained_layers::boot;
pub(crate) use staging::Staging;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::image::{Image, ImageSummary};
use crate::oci::manifest;
use crate::oci::reference::Reference;
use crate::progress::{Board, Counter};
use crate::registry::{Logins, Registries, RegistryConfig};
use crate::task::singleflight::Flights;
use background_delete::Janitor;
use build_cache::Steps;
use cache_mounts::Caches;
use index_file::Catalog;
use ingest::IntakeError;
use layout::Layout;
use peer_client::{Peers, Removal};
use peer_denylist::Shunned;

/// Pulls under way, by reference, platform and logins; each ends with an image's id.
type Pulls = Flights<(String, Platform, Logins), Result<Digest, ImageError>, Board>;

/// Layers under way, by registry, diff id and blob; each ends with the layer in the store. Any registry can name another's
/// layer, and take for ever to send it.
type Layers = Flights<(String, Digest, Digest), Result<(), IntakeError>, Counter>;

/// The images of one node. Cheap to clone; all clones are one store.
#[derive(Clone)]
pub struct ImageStore {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) content: Content,
    pub(crate) catalog: Catalog,
    /// Held by who has the disk catch up with the catalog; the others wait without a thread.
    settling: Arc<tokio::sync::Mutex<()>>,
    pub(crate) registries: Arc<Registries>,
    pub(crate) downloads: Semaphore,
    /// One at a time makes room.
    pub(crate) evictions: tokio::sync::Mutex<()>,
    pub(crate) pulls: Pulls,
    pub(crate) layers: Layers,
    /// Layers that are being packed for others.
    pub(crate) packs: Flights<Digest, Result<bool, ImageError>, ()>,
    steps: Steps,
    caches: Caches,
    /// Once they are known.
    pub(crate) peers: OnceLock<Arc<dyn Peers>>,
    pub(crate) shunned: Shunned,
}

impl ImageStore {
    /// Opens a store's folder, or makes it, and removes what interrupted work has left there.
    ///
    /// # Errors
    ///
    /// When the folder can't be made or read, or its index is damaged.
    pub async fn open(root: &Path, registries: RegistryConfig) -> Result<Self, ImageError> {
        let layout = Layout::new(root);
        let work = move || {
            layout.create()?;
            let janitor = Janitor::start(&layout)?;
            let catalog = Catalog::load(&layout)?;
            let content = Content::load(layout.clone(), janitor, &catalog.current())?;
            catalog.update(|index| {
                index.retain(|id, record| {
                    let has_all = content.has_all(id, record);
                    if !has_all {
                        tracing::error!(%id, "a part of the image is gone; pull it again");
                    }
                    has_all
                });
                Ok(())
            })?;
            let steps = Steps::load(&layout, &content)?;
            let inner = Inner {
                content,
                catalog,
                settling: Arc::default(),
                downloads: Semaphore::new(registries.max_downloads.max(1)),
                registries: Arc::new(Registries::new(registries)),
                evictions: tokio::sync::Mutex::default(),
                pulls: Pulls::new(),
                layers: Layers::new(),
                packs: Flights::new(),
                steps,
                caches: Caches::default(),
                peers: OnceLock::new(),
                shunned: Shunned::default(),
            };
            inner.collect();
            let inner = Arc::new(inner);
            inner.settle_soon();
            Ok(Self { inner })
        };
        let opened = tokio::task::spawn_blocking(work).await;
        opened.unwrap_or_else(|_| Err(ImageError::Interrupted(root.display().to_string())))
    }

    /// From now on other nodes are asked for what is not here. Only the first ones count.
    pub fn set_peers(&self, peers: Arc<dyn Peers>) {
        let _ = self.inner.peers.set(peers);
    }

    /// From now on registries point to no address of which that says that it is a container's. Only the first one counts.
    pub fn set_apart(&self, is_apart: impl Fn(IpAddr) -> bool + Send + Sync + 'static) {
        let _ = self.inner.registries.apart.set(Arc::new(is_apart));
    }

    /// Waits until the disk has all images that are here: they outlive the host's end then.
    ///
    /// # Errors
    ///
    /// When the disk can't be written.
    pub async fn settle(&self) -> Result<(), ImageError> {
        let keep_uses = |inner: &Arc<Inner>| {
            inner.keep_uses(true);
            Ok(())
        };
        self.blocking("the build cache", keep_uses).await?;
        self.inner.settle().await
    }

    /// The image that a name means: a tag, `NAME@DIGEST`, a digest, an id or the unique start of
    /// one. `None` when there is no such image on this node.
    ///
    /// # Errors
    ///
    /// When the text can't be a name, or is the start of several ids.
    pub async fn resolve(&self, name: &str) -> Result<Option<Image>, ImageError> {
        let wanted = name.to_owned();
        self.blocking(name, move |inner| match inner.catalog.current().find(&wanted)? {
            Some(id) => inner.image(&id),
            None => Ok(None),
        })
        .await
    }

    /// The id of the image that a name, digest or id means; none where there is none.
    #[must_use]
    pub fn id_of(&self, name: &str) -> Option<Digest> {
        self.inner.catalog.current().find(name).ok().flatten()
    }

    /// When a registry was last asked what a name means that is here; none for what came from elsewhere.
    #[must_use]
    pub fn pulled_at(&self, name: &Reference) -> Option<SystemTime> {
        self.inner.catalog.current().pulled(name)
    }

    /// All images, the newest first.
    ///
    /// # Errors
    ///
    /// None today; the list may come from the disk one day.
    pub async fn list(&self) -> Result<Vec<ImageSummary>, ImageError> {
        Ok(self.inner.catalog.current().summaries())
    }

    /// Removes a name and, with its last name, the image; then the layers that no image and no
    /// snapshot needs any more. Docker's rules hold: see `docker rmi`.
    ///
    /// # Errors
    ///
    /// When there is no such image, or it is in use, or has names in several repositories, and
    /// `force` is not set.
    pub async fn remove(&self, name: &str, force: bool) -> Result<Removed, ImageError> {
        self.remove_sparing(name, force, Vec::new()).await
    }

    /// As [`Self::remove`], but force takes only the names of an image that one of these snapshots is of.
    ///
    /// # Errors
    ///
    /// Those of [`Self::remove`]; and when such an image has no name.
    pub async fn remove_sparing(
        &self,
        name: &str,
        force: bool,
        snapshots: Vec<String>,
    ) -> Result<Removed, ImageError> {
        let wanted = name.to_owned();
        self.blocking(name, move |inner| {
            let counts = |user: &String| !force || snapshots.contains(user);
            let users = |id: &Digest| inner.content.users(id).into_iter().filter(counts).collect();
            let (id, removed) = inner.catalog.update(|index| {
                let id = index.find(&wanted)?;
                Ok((id, index.remove(&wanted, force, users)?))
            })?;
            if !removed.deleted.is_empty() {
                inner.collect();
            }
            inner.tell_removed(id.map(|id| Removal::new(id, &removed, "")));
            tracing::info!(image = wanted, deleted = removed.deleted.len(), "image removed");
            Ok(removed)
        })
        .await
    }

    /// A writable layer on top of others, to be mounted as an overlay. Asked for again, the same
    /// one, with what has been written to it.
    ///
    /// # Errors
    ///
    /// When the id can't name a folder, is taken by a snapshot of other layers, or a layer is gone.
    pub async fn prepare_snapshot(
        &self,
        id: &str,
        parents: impl Into<Parents>,
    ) -> Result<Snapshot, ImageError> {
        let (id, parents) = (id.to_owned(), parents.into());
        // A container outlives the host's end, and so must its image.
        if parents.image.as_ref().is_some_and(|image| self.inner.catalog.owes(image)) {
            self.inner.settle().await?;
        }
        self.blocking(&id.clone(), move |inner| {
            let snapshot = inner.content.prepare_snapshot(&id, &parents)?;
            parents.image.iter().for_each(|image| inner.content.use_now(image));
            Ok(snapshot)
        })
        .await
    }

    /// Blocks until the disk has a snapshot's id and what it stands on; not what was written to it. Fine when there is none.
    ///
    /// # Errors
    ///
    /// When the disk can't be written.
    pub fn sync_snapshot(&self, id: &str) -> std::io::Result<()> {
        shoal_files::fsync::sync_entry(&self.inner.content.layout().snapshot(id))
    }

    /// A snapshot's folders, and the image that it is of if there is one and it was not removed meanwhile.
    /// `None` when there is no such snapshot.
    ///
    /// # Errors
    ///
    /// When the image's configuration can't be read, or a layer is gone and the image is not here again.
    pub async fn snapshot(
        &self,
        id: &str,
    ) -> Result<Option<(Snapshot, Option<Image>)>, ImageError> {
        let wanted = id.to_owned();
        let found = self.blocking(id, move |inner| match inner.content.snapshot(&wanted) {
            Some((snapshot, Parents { image: Some(content), .. })) => {
                let (image, is_broken) = (inner.image(&content)?, inner.content.is_broken(&wanted));
                match image {
                    None if is_broken => Err(ImageError::ContentGone { content }),
                    image => Ok(Some((snapshot, image, is_broken))),
                }
            }
            Some((snapshot, _)) => Ok(Some((snapshot, None, false))),
            None => Ok(None),
        });
        match found.await? {
            // Its image was fetched again.
            Some((_, Some(image), true)) => {
                Ok(Some((self.prepare_snapshot(id, &image).await?, Some(image))))
            }
            found => Ok(found.map(|(snapshot, image, _)| (snapshot, image))),
        }
    }

    /// Gives a snapshot another id, with all that was written to it, where it is of that image and the
    /// new id is free; says whether it did. It must not be mounted.
    ///
    /// # Errors
    ///
    /// When the id can't name a folder, or the folder can't be renamed.
    pub async fn rename_snapshot(
        &self,
        from: &str,
        to: &str,
        image: &Image,
    ) -> Result<bool, ImageError> {
        let (from, to, image) = (from.to_owned(), to.to_owned(), image.id.clone());
        self.blocking(&to.clone(), move |inner| inner.content.rename_snapshot(&from, &to, &image))
            .await
    }

    /// Removes a snapshot and what was written to it; nothing happens when there is none. It must
    /// not be mounted.
    ///
    /// # Errors
    ///
    /// When its folder can't be moved away.
    pub async fn remove_snapshot(&self, id: &str) -> Result<(), ImageError> {
        let id = id.to_owned();
        self.blocking(&id.clone(), move |inner| {
            let parents = inner.content.snapshot(&id).map(|(_, parents)| parents);
            inner.content.remove_snapshot(&id)?;
            let image = parents.as_ref().and_then(|parents| parents.image.as_ref());
            image.iter().for_each(|image| inner.content.use_now(image));
            // Its layers are an image's, as long as that is here.
            let is_kept = |image| inner.catalog.current().images.contains_key(&image);
            if parents.is_some_and(|parents| !parents.image.is_some_and(is_kept)) {
                inner.collect();
            }
            Ok(())
        })
        .await
    }

    /// The folders of a snapshot to be mounted read-only, the topmost first; none when there is no such
    /// snapshot.
    #[must_use]
    pub fn layers(&self, id: &str) -> Option<Vec<PathBuf>> {
        let (snapshot, _) = self.inner.content.snapshot(id)?;
        Some(iter::once(snapshot.upper).chain(snapshot.lower).collect())
    }

    /// Whether there is a snapshot of that id.
    #[must_use]
    pub fn has_snapshot(&self, id: &str) -> bool {
        self.inner.content.snapshot(id).is_some()
    }

    /// The ids of those snapshots that begin so, sorted.
    #[must_use]
    pub fn snapshots_of(&self, prefix: &str) -> Vec<String> {
        self.inner.content.snapshots_of(prefix)
    }

    /// The ids of all snapshots, sorted.
    ///
    /// # Errors
    ///
    /// None today; the list may come from the disk one day.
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
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        what: &str,
        work: impl FnOnce(&Arc<Self>) -> Result<T, ImageError> + Send + 'static,
    ) -> Result<T, ImageError> {
        let done = self.spawn(work).await;
        done.unwrap_or_else(|_| Err(ImageError::Interrupted(what.to_owned())))
    }

    /// Has the disk catch up with the catalog, for as long as that takes. One thread does it for all who wait.
    async fn settle(self: &Arc<Self>) -> Result<(), ImageError> {
        let turn = Arc::clone(&self.settling).lock_owned().await;
        // Mostly whoever was here before has done it.
        if self.catalog.is_settled() {
            return Ok(());
        }
        let settle = move |inner: &Arc<Self>| {
            // Also when nobody waits any more, there is one at a time.
            let _turn = turn;
            let Some(owed) = inner.catalog.owed() else { return Ok(()) };
            if owed.has_content() {
                inner.sync()?;
            }
            inner.catalog.settle(&owed)
        };
        self.blocking("the index", settle).await
    }

    /// The same without anybody who waits for it.
    fn settle_soon(self: &Arc<Self>) {
        let inner = Arc::clone(self);
        tokio::spawn(async move {
            if let Err(error) = inner.settle().await {
                tracing::error!(%error, "what was added last would not outlive the host's end");
            }
        });
    }

    /// Changes the catalog by what takes nothing away; the disk follows.
    pub(crate) fn add<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Index) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        let added = self.catalog.add(change)?;
        self.settle_soon();
        Ok(added)
    }

    /// An image by its id, as the index has it. Reads its configuration from the disk.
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

    /// Deletes the content that no image, snapshot or work under way needs.
    pub(crate) fn collect(&self) {
        self.catalog.hold(|index| self.content.collect(index));
    }

    /// Has people read of what is gone.
    pub(crate) fn tell_removed(&self, images: impl IntoIterator<Item = Removal>) {
        let images: Vec<Removal> = images.into_iter().collect();
        if let Some(peers) = self.peers.get().filter(|_| !images.is_empty()) {
            peers.removed(images);
        }
    }

    /// Takes images from the index and deletes what only they needed. Returns the bytes that it held with the
    /// result: the janitor may be first to see that nobody needs it.
    pub(crate) fn freeing<T>(
        &self,
        remove: impl FnOnce(&mut Index) -> Result<T, ImageError>,
    ) -> Result<(T, u64), ImageError> {
        let before = self.content.collected();
        let removed = self.catalog.update(remove)?;
        self.collect();
        Ok((removed, self.content.collected() - before))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn however_much_is_added_the_disk_holds_up_one_thread() {
        let threads = 2;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().max_blocking_threads(threads).build().unwrap();
        runtime.block_on(async {
            let dir = tempfile::tempdir().unwrap();
            let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
            let _busy = store.inner.settling.lock().await;
            for _ in 0..=threads {
                let added = store.blocking("nothing", |inner| inner.add(|_| Ok(())));
                let added = tokio::time::timeout(Duration::from_secs(10), added).await;
                added.expect("a thread is left").unwrap();
            }
        });
    }

    #[tokio::test]
    async fn that_an_image_is_used_is_written_down_once_a_minute() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path(), RegistryConfig::default()).await.unwrap();
        let (content, image) = (&store.inner.content, Digest::of(b"image"));
        content.write_blob(&image, b"image").unwrap();
        let blob = std::fs::File::open(content.layout().blob(&image)).unwrap();
        for (age, is_written) in [(90, true), (30, false)] {
            let before = SystemTime::now() - Duration::from_secs(age);
            blob.set_modified(before).unwrap();
            content.use_now(&image);
            assert_eq!(content.used(&image) != Some(before), is_written, "after {age} s");
        }
    }
}
