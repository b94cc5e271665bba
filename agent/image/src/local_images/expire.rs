//! Removes the images that deploys have built, once nothing needs them.
//!
//! The leader knows the revisions, and this node knows its containers and tags. Without a response
//! from the leader, every image is kept.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use shoal_proto::backoff::doubled;
use shoal_proto::v1::BuiltImage;

use crate::error::ImageError;
use crate::oci::config_json;
use crate::oci::digest::Digest;
use crate::store::peer_client::Removal;
use crate::store::retention::{COMMIT_TIMEOUT, Retention};
use crate::store::{ImageStore, Index, Inner, PREVIEW_SCOPE_KEY};

/// Delay of the second check after a local change. It doubles with each further check.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time between checks. It applies when only the cluster's state changes.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(120);
/// Time since its last use for which an image is kept if a request may be about to use it.
const RECENT_USE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of images in one request to the leader.
const MAX_IMAGES_PER_REQUEST: usize = 500;
const SUBJECT: &str = "the built images";
/// The reason shown to users when an image expires.
pub(super) const EXPIRED: &str = "no revision needs it";

/// Removes a store's expired images. It asks the leader often after a deploy, and rarely otherwise.
pub struct ImageExpiry {
    store: Arc<Inner>,
    /// The index and its unused built images at the last check.
    seen: Option<(Arc<Index>, Vec<Digest>)>,
    checked_at: Instant,
    interval: Duration,
}

/// A built image that at most older revisions need.
pub(super) struct Superseded {
    id: Digest,
    /// The state on which the decision rests.
    retention: Retention,
    /// Orders the newest revisions that have the images. It is 0 if no revision has the image.
    pub(super) revision_version: u64,
}

impl ImageExpiry {
    /// Creates the schedule for `store`. The first check is due at once.
    #[must_use]
    pub fn new(store: &ImageStore) -> Self {
        let store = Arc::clone(&store.inner);
        Self { store, seen: None, checked_at: Instant::now(), interval: MIN_CHECK_INTERVAL }
    }

    /// Removes the expired images and their cached build steps if a check is due. Call this about
    /// once a second.
    ///
    /// # Errors
    ///
    /// Fails if the index cannot be written.
    pub async fn run_if_due(&mut self) -> Result<(), ImageError> {
        if !self.begin_check() {
            return Ok(());
        }

        let mut expired = self.store.superseded_images(COMMIT_TIMEOUT).await?;
        expired.retain(|image| image.revision_version == 0);
        if expired.is_empty() {
            return Ok(());
        }

        let remove = move |store: &Arc<Inner>| {
            for image in expired.iter().filter(|image| !store.may_be_used_soon(image)) {
                store.remove_superseded(image, EXPIRED)?;
            }
            Ok(())
        };
        self.store.blocking(SUBJECT, remove).await
    }

    /// Returns whether a check is due, and if so schedules the next.
    fn begin_check(&mut self) -> bool {
        let index = self.store.catalog.current();
        let unused = index.built_images().filter(|id| self.store.content.users(id).is_empty());
        let unused: Vec<Digest> = unused.cloned().collect();
        let is_unchanged = self.seen.as_ref().is_some_and(|(seen_index, seen_unused)| {
            Arc::ptr_eq(seen_index, &index) && *seen_unused == unused
        });
        if is_unchanged && self.checked_at.elapsed() < self.interval {
            return false;
        }

        self.interval = match is_unchanged {
            true => doubled(self.interval, 1, MAX_CHECK_INTERVAL),
            false => MIN_CHECK_INTERVAL,
        };
        self.checked_at = Instant::now();
        self.seen = Some((index, unused));
        true
    }
}

impl Inner {
    /// Asks the leader about the built images, and records its response. Returns the images that
    /// this node could remove, those of the oldest revisions first. An image that no deploy has
    /// committed is kept for `grace`.
    pub(super) async fn superseded_images(
        self: &Arc<Self>,
        grace: Duration,
    ) -> Result<Vec<Superseded>, ImageError> {
        let Some(peers) = self.peers.get() else { return Ok(Vec::new()) };
        let asked = self.catalog.current();
        let ids: Vec<Digest> = asked.built_images().cloned().collect();

        let mut images = Vec::new();
        for ids in ids.chunks(MAX_IMAGES_PER_REQUEST) {
            let built = ids.iter().map(|id| describe(&asked, id)).collect();
            let Some((cluster, uses)) = peers.uses_of(built).await else { break };
            for (id, usage) in ids.iter().zip(uses) {
                let mut retention = asked.images[id].retention.clone();
                retention.record_use(&cluster, &usage, SystemTime::now());
                let revision_version = usage.revision_version;
                images.push(Superseded { id: id.clone(), retention, revision_version });
            }
        }
        if images.is_empty() {
            return Ok(images);
        }

        let record = move |store: &Arc<Self>| {
            store.record_retention(&asked, &images)?;

            let (index, now) = (store.catalog.current(), SystemTime::now());
            images.retain(|image| {
                image.retention.is_superseded(grace, now) && store.is_removable(&index, image)
            });
            images.sort_by_key(|image| image.revision_version);
            Ok(images)
        };
        self.blocking(SUBJECT, record).await
    }

    /// Stores the state of `images`, except those that were built or tagged since the index `asked`.
    fn record_retention(
        self: &Arc<Self>,
        asked: &Index,
        images: &[Superseded],
    ) -> Result<(), ImageError> {
        let previous = |image: &Superseded| &asked.images[&image.id].retention;
        if images.iter().all(|image| image.retention == *previous(image)) {
            return Ok(());
        }

        self.add(|index| {
            for image in images {
                if let Some(record) = index.images.get_mut(&image.id)
                    && record.retention == *previous(image)
                {
                    record.retention = image.retention.clone();
                }
            }
            Ok(())
        })
    }

    /// Returns whether nothing on this node needs the image, and it is as the leader has seen it.
    fn is_removable(&self, index: &Index, image: &Superseded) -> bool {
        let record = index.images.get(&image.id);
        record.is_some_and(|record| record.retention == image.retention)
            && !index.has_user_tag(&image.id)
            && self.content.users(&image.id).is_empty()
    }

    /// Returns whether a deploy may just have resolved the image's tag or may still commit it, or a user
    /// may just have pulled it by its digest.
    fn may_be_used_soon(&self, image: &Superseded) -> bool {
        let is_tagged = self.catalog.current().is_tagged(&image.id);
        if is_tagged && image.retention.may_be_committed(SystemTime::now()) {
            return true;
        }

        let may_be_requested = is_tagged || !image.retention.was_deployed;
        let idle = self.content.last_used(&image.id).and_then(|used| used.elapsed().ok());
        may_be_requested && idle.is_none_or(|idle| idle < RECENT_USE_TIMEOUT)
    }

    /// Removes an image unless it has come into use, and the cached steps that would keep its layers
    /// on the disk. Returns the bytes freed.
    pub(super) fn remove_superseded(
        &self,
        image: &Superseded,
        reason: &'static str,
    ) -> Result<u64, ImageError> {
        let id = &image.id;
        let preview_scope = self.preview_scope(id);
        let (removed, freed) = self.remove_and_collect(|index| {
            if !self.is_removable(index, image) {
                return Ok(None);
            }
            let layers: BTreeSet<Digest> = index.images[id].layers.iter().cloned().collect();
            Ok(Some((index.remove_image(id), layers)))
        })?;
        let Some((removed, layers)) = removed else { return Ok(0) };

        // A preview's image can have the layers of steps that it has only read.
        let is_own = |scope: &str| preview_scope.as_ref().is_none_or(|own| own == scope);
        let freed =
            freed + self.prune_unused_steps(|scope, layer| is_own(scope) && layers.contains(layer));
        tracing::info!(%id, bytes = freed, reason, "built image removed");
        self.report_removed([Removal::new(id.clone(), &removed, reason)]);
        Ok(freed)
    }

    /// Returns the cache scope of the preview that has built the image `id`, if any.
    fn preview_scope(&self, id: &Digest) -> Option<String> {
        let config = config_json::read(&self.content.read_blob(id).ok()?).ok()?;
        config[PREVIEW_SCOPE_KEY].as_str().map(str::to_owned)
    }
}

/// Describes the image `id`, which `index` must have, for the leader.
fn describe(index: &Index, id: &Digest) -> BuiltImage {
    let record = &index.images[id];
    let owners = record.owners.iter().flat_map(|owners| owners.repositories());
    BuiltImage {
        digests: record.documents.iter().chain([id]).map(ToString::to_string).collect(),
        tags: index.tags_of(id).cloned().collect(),
        repositories: owners.map(str::to_owned).collect(),
        recent_in: record.retention.recent_in.clone(),
    }
}
