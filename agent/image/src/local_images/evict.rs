//! Frees disk space before the disk fills up. Data is evicted in this order: regenerable blobs and
//! leftovers of interrupted pulls, the build cache and expired images, unused images that can be
//! pulled again, least recently used first, and finally the built images of the oldest revisions.
//!
//! An image's last use is stored as the timestamp of its config blob, which costs only a metadata
//! write and survives restarts.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_files::free_space::{Reclaimer, spare_bytes};
use shoal_spawn::Blocking;
use tokio::runtime::Handle;

use crate::error::ImageError;
use crate::layer::{shortfall, with_reclaimer};
use crate::local_images::Pruned;
use crate::local_images::expire::{EXPIRED, Superseded};
use crate::oci::digest::Digest;
use crate::store::peer_client::{ImageIdentifiers, Removal};
use crate::store::{ImageStore, Inner, PruneSteps};

/// Minimum idle time before an image can be evicted. Protects a freshly pulled image that has no
/// container yet.
const MIN_IDLE_TIME: Duration = Duration::from_secs(600);
const SUBJECT: &str = "the eviction candidates";
/// The reason shown to users when an image is evicted.
const REASON: &str = "the disk is nearly full";

impl ImageStore {
    /// Evicts data if the disk is nearly full. Returns the bytes freed and the removed images of
    /// registries. Keeps the images that containers use, that users have created, that deploys built
    /// for a current or previous revision, and pulled images that too few other nodes have.
    ///
    /// # Errors
    ///
    /// Fails if the free space cannot be determined or the index cannot be written.
    pub async fn reclaim_space(&self) -> Result<Pruned, ImageError> {
        self.inner.reclaim_space().await
    }
}

/// Returns how many bytes must be freed so that the filesystem of `dir` is not nearly full after
/// `expected_bytes` more have been written.
fn bytes_to_free(dir: &Path, expected_bytes: u64) -> io::Result<u64> {
    Ok(shortfall(dir)? + expected_bytes.saturating_sub(spare_bytes(dir)?))
}

impl Inner {
    /// Evicts data if the disk is nearly full, and waits until the space has been released.
    pub(crate) async fn reclaim_space(self: &Arc<Self>) -> Result<Pruned, ImageError> {
        self.reclaim_space_for(0).await
    }

    /// Evicts data if the disk would be nearly full after `expected_bytes` more have been written.
    pub(crate) async fn reclaim_space_for(
        self: &Arc<Self>,
        expected_bytes: u64,
    ) -> Result<Pruned, ImageError> {
        // Serialize evictions so that a second caller sees the space that the first freed.
        let _guard = self.evictions.lock().await;

        // Returns the bytes to free and the bytes freed.
        let evict_caches = move |store: &Arc<Self>| {
            if store.content.has_expired_layers() {
                store.collect_garbage();
            }
            let root = store.content.layout().root();
            let target = bytes_to_free(root, expected_bytes);
            let target =
                target.map_err(|error| ImageError::io("check free space in", root, error))?;
            if target == 0 {
                return Ok((0, 0));
            }

            // The build cache can be regenerated, so evict it before images.
            let until = SystemTime::now().checked_sub(MIN_IDLE_TIME);
            let mut freed = store.content.evict_packed_blobs() + store.evict_retained();
            if freed < target {
                freed += store.drop_contexts();
            }
            if freed < target {
                freed += store.prune_steps(&PruneSteps { until, keep_bytes: 0 }).1;
            }
            Ok((target, freed))
        };

        let (target, freed) = self.blocking(SUBJECT, evict_caches).await?;
        if target == 0 {
            return Ok(Pruned::default());
        }

        let mut superseded = Vec::new();
        if freed < target {
            superseded = self.superseded_images(MIN_IDLE_TIME).await?;
        }
        let (expired, of_old_revisions): (Vec<_>, Vec<_>) =
            superseded.into_iter().partition(|image| image.revision_version == 0);

        let evict_unneeded = move |store: &Arc<Self>| {
            let mut freed = freed;
            for image in &expired {
                freed += store.remove_superseded(image, EXPIRED)?;
            }
            // Frequent builds can fill the disk with steps that are not yet idle.
            if freed < target {
                freed += store.prune_unused_steps(|_, _| true);
            }
            Ok((freed, if freed < target { store.idle() } else { Vec::new() }))
        };
        let (freed, mut idle) = self.blocking(SUBJECT, evict_unneeded).await?;

        // Without a manager, any image may be needed, so none is evicted.
        let needed = self.needed(idle.iter().map(|(_, id)| id.clone()).collect()).await;
        idle.retain(|(_, id)| needed.as_ref().is_some_and(|needed| !needed.contains(id)));

        let evict_images = move |store: &Arc<Self>| {
            let mut pruned = store.remove_idle(target, freed, idle)?;
            let remaining = target.saturating_sub(pruned.freed);
            pruned.freed += store.remove_old_revisions(remaining, &of_old_revisions)?;
            if pruned.freed > 0 {
                store.content.deleter().finish();
            }
            Ok(pruned)
        };
        self.blocking(SUBJECT, evict_images).await
    }

    /// Removes `images` in order until `target` bytes have been freed. Returns the bytes freed.
    fn remove_old_revisions(
        self: &Arc<Self>,
        target: u64,
        images: &[Superseded],
    ) -> Result<u64, ImageError> {
        if target == 0 || images.is_empty() {
            return Ok(0);
        }

        // Cache mounts are slow to measure, so they go only if that can save an image.
        let (_, mut freed) = self.prune_caches(SystemTime::now().checked_sub(MIN_IDLE_TIME), 0)?;
        for image in images {
            if freed >= target {
                break;
            }
            freed += self.remove_superseded(image, REASON)?;
        }
        Ok(freed)
    }

    /// Runs `work` on a blocking thread. If it fills the disk, unused images are evicted.
    pub(crate) fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> T + Send + 'static,
    ) -> Blocking<T> {
        let store = Arc::clone(self);
        shoal_spawn::blocking(move || with_reclaimer(store.reclaimer(), || work(&store)))
    }

    /// Returns a function that evicts unused images, and reports whether that freed any space.
    fn reclaimer(self: &Arc<Self>) -> Reclaimer {
        let weak = Arc::downgrade(self);
        let runtime = Handle::current();
        Arc::new(move || {
            let Some(store) = weak.upgrade() else { return false };
            let pruned = runtime.block_on(store.reclaim_space());
            pruned.is_ok_and(|pruned| pruned.freed > 0)
        })
    }

    /// Returns the images among `ids` that services need this node to keep, or `None` if no manager
    /// is reachable.
    pub(crate) async fn needed(&self, ids: Vec<Digest>) -> Option<BTreeSet<Digest>> {
        if ids.is_empty() {
            return Some(BTreeSet::new());
        }
        let Some(peers) = self.peers.get() else {
            return Some(BTreeSet::new());
        };
        let index = self.catalog.current();
        let images: Vec<ImageIdentifiers> = ids.iter().map(|id| index.identifiers(id)).collect();
        let needed = peers.needed(&images).await;
        let is_complete = needed.len() == ids.len();
        let needed =
            ids.into_iter().zip(needed).filter_map(|(id, is_needed)| is_needed.then_some(id));
        is_complete.then(|| needed.collect())
    }

    /// Removes idle images until `target` bytes have been freed, counting the `freed` bytes already
    /// reclaimed.
    fn remove_idle(
        &self,
        target: u64,
        freed: u64,
        idle: Vec<(SystemTime, Digest)>,
    ) -> Result<Pruned, ImageError> {
        let mut all = Pruned { freed, ..Pruned::default() };
        for (used, id) in idle {
            if all.freed >= target {
                break;
            }
            // Check again, because the image may have been used or tagged since it was selected.
            let (removed, freed) = self.remove_and_collect(|index| {
                let is_evictable = index.is_at_registry(&id) && self.content.users(&id).is_empty();
                Ok(is_evictable.then(|| index.remove_image(&id)))
            })?;

            let Some(removed) = removed else { continue };
            let idle = used.elapsed().unwrap_or_default().as_secs();
            let names = removed.untagged.join(", ");
            tracing::warn!(
                id = %id,
                names,
                bytes = freed,
                idle,
                fix = "free space in the data directory",
                "image removed: the disk is nearly full"
            );

            self.report_removed([Removal::new(id, &removed, REASON)]);
            all.freed += freed;
            all.removed.untagged.extend(removed.untagged);
            all.removed.deleted.extend(removed.deleted);
        }
        Ok(all)
    }

    /// Returns the evictable images with their last use times, oldest first.
    fn idle(&self) -> Vec<(SystemTime, Digest)> {
        let index = self.catalog.current();
        let is_candidate = |id: &&Digest| {
            // A copy of another node's build looks like a pulled image.
            let is_recent_build = !index.images[*id].retention.recent_in.is_empty();
            index.is_at_registry(id) && !is_recent_build && self.content.users(id).is_empty()
        };
        let used = |id: &Digest| Some((self.content.last_used(id)?, id.clone()));
        let mut idle: Vec<_> = index.images.keys().filter(is_candidate).filter_map(used).collect();
        idle.retain(|(used, _)| used.elapsed().is_ok_and(|age| age >= MIN_IDLE_TIME));
        idle.sort();
        idle
    }
}
