//! Frees disk space before the disk fills up. Data is evicted in this order: regenerable blobs and
//! leftovers of interrupted pulls, the build cache, then unused images that can be pulled again,
//! least recently used first.
//!
//! An image's last use is stored as the timestamp of its config blob, which costs only a metadata
//! write and survives restarts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::error::ImageError;
use crate::layer::{missing, with_relief};
use crate::manage::Pruned;
use crate::oci::digest::Digest;
use crate::store::peer_client::{KnownAs, Removal};
use crate::store::{ImageStore, Inner, PruneSteps};

/// Minimum idle time before an image can be evicted. Protects a freshly pulled image that has no
/// container yet.
const IDLE: Duration = Duration::from_secs(600);
const WHAT: &str = "the eviction candidates";
/// The reason shown to users when an image is evicted.
const REASON: &str = "the disk is nearly full";

impl ImageStore {
    /// Evicts images if the disk is nearly full and returns what was removed. Keeps images that
    /// containers use, that no registry has, or that a service needs and too few other nodes have.
    ///
    /// # Errors
    ///
    /// Fails if the free space cannot be determined or the index cannot be written.
    pub async fn make_room(&self) -> Result<Pruned, ImageError> {
        self.inner.make_room().await
    }
}

impl Inner {
    /// Evicts data if the disk is nearly full, and waits until the space has been released.
    pub(crate) async fn make_room(self: &Arc<Self>) -> Result<Pruned, ImageError> {
        // Serialize evictions so that a second caller sees the space that the first freed.
        let _turn = self.evictions.lock().await;
        let look = move |store: &Arc<Self>| {
            if store.content.is_overdue() {
                store.collect();
            }
            let root = store.content.layout().root();
            let wanted = missing(root);
            let wanted = wanted.map_err(|error| ImageError::io("check free space in", root, error))?;
            if wanted == 0 {
                return Ok((0, 0, Vec::new()));
            }
            // The build cache can be regenerated, so evict it before images.
            let until = SystemTime::now().checked_sub(IDLE);
            let mut freed = store.content.drop_copies() + store.drop_waiting();
            if freed < wanted {
                freed += store.drop_contexts();
            }
            if freed < wanted {
                freed += store.prune_steps(&PruneSteps { until, keep_bytes: 0 }).1;
            }
            Ok((wanted, freed, if freed < wanted { store.idle() } else { Vec::new() }))
        };
        let (wanted, freed, mut idle) = self.blocking(WHAT, look).await?;
        if wanted == 0 {
            return Ok(Pruned::default());
        }
        let needed = self.needed(idle.iter().map(|(_, id)| id.clone()).collect()).await;
        idle.retain(|(_, id)| needed.as_ref().is_some_and(|needed| !needed.contains(id)));
        self.blocking(WHAT, move |store| store.remove_idle(wanted, freed, idle)).await
    }

    /// Runs `work` on a blocking thread. If it fills the disk, unused images are evicted.
    pub(crate) fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let store = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            let (own, runtime) = (Arc::downgrade(&store), Handle::current());
            let relief = move || {
                let Some(store) = own.upgrade() else { return false };
                let made = runtime.block_on(store.make_room());
                made.is_ok_and(|made| made.freed > 0)
            };
            with_relief(Arc::new(relief), || work(&store))
        })
    }

    /// Returns the images among `ids` that services need this node to keep, or `None` if no manager
    /// is reachable.
    pub(crate) async fn needed(&self, ids: Vec<Digest>) -> Option<BTreeSet<Digest>> {
        let Some(peers) = self.peers.get().filter(|_| !ids.is_empty()) else {
            return Some(BTreeSet::new());
        };
        let index = self.catalog.current();
        let images: Vec<KnownAs> = ids.iter().map(|id| index.known_as(id)).collect();
        let needed = peers.needed(&images).await;
        let is_whole = needed.len() == ids.len();
        let needed =
            ids.into_iter().zip(needed).filter_map(|(id, is_needed)| is_needed.then_some(id));
        is_whole.then(|| needed.collect())
    }

    /// Removes idle images until `wanted` bytes have been freed, counting the `freed` bytes already
    /// reclaimed.
    fn remove_idle(
        &self,
        wanted: u64,
        freed: u64,
        idle: Vec<(SystemTime, Digest)>,
    ) -> Result<Pruned, ImageError> {
        let mut all = Pruned { freed, ..Pruned::default() };
        for (used, id) in idle {
            if all.freed >= wanted {
                break;
            }
            // Check again, because the image may have been used or tagged since it was selected.
            let (removed, freed) = self.freeing(|index| {
                let goes = index.is_at_registry(&id) && self.content.users(&id).is_empty();
                Ok(goes.then(|| index.take(&id)))
            })?;
            let Some(removed) = removed else { continue };
            let idle = used.elapsed().unwrap_or_default().as_secs();
            let names = removed.untagged.join(", ");
            tracing::warn!(id = %id, names, bytes = freed, idle, "image removed: the disk is nearly full");
            self.tell_removed([Removal::new(id, &removed, REASON)]);
            all.freed += freed;
            all.removed.untagged.extend(removed.untagged);
            all.removed.deleted.extend(removed.deleted);
        }
        if all.freed > 0 {
            self.content.janitor().finish();
        }
        Ok(all)
    }

    /// Returns the evictable images with their last use times, oldest first.
    fn idle(&self) -> Vec<(SystemTime, Digest)> {
        let index = self.catalog.current();
        let can_go = |id: &&Digest| index.is_at_registry(id) && self.content.users(id).is_empty();
        let used = |id: &Digest| Some((self.content.used(id)?, id.clone()));
        let mut idle: Vec<_> = index.images.keys().filter(can_go).filter_map(used).collect();
        idle.retain(|(used, _)| used.elapsed().is_ok_and(|age| age >= IDLE));
        idle.sort();
        idle
    }
}
