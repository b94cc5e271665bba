//! Deletes the images of a removed stack, and the build cache of its Git source.

use shoal_proto::api::git_source;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::store::peer_client::Removal;
use crate::store::{ImageStore, Inner};

/// The reason shown to users when an image is deleted.
const STACK_REMOVED: &str = "its stack was removed";

/// The data that the removal of a stack has kept because it is in use.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StackRemains {
    /// The IDs of the kept images, each with the IDs of the snapshots that are based on it.
    pub images: Vec<(Digest, Vec<String>)>,
    /// Whether a running build holds a cache mount or a context.
    pub has_build: bool,
}

impl ImageStore {
    /// Deletes the images that only `stack` owns, its tags and last builds, and the cached steps,
    /// cache mounts and contexts of its Git source. Writes nothing if there are none.
    ///
    /// # Errors
    ///
    /// Fails if the index cannot be written, or a cache directory cannot be moved.
    pub async fn remove_stack(&self, stack: &str) -> Result<StackRemains, ImageError> {
        // The owners of public images and of an admin's builds have an empty stack.
        if stack.is_empty() {
            return Ok(StackRemains::default());
        }

        let name = stack.to_owned();
        self.blocking(stack, move |store| {
            store.remove_images_of(&name)?;

            let scope = git_source::cache_scope(&name);
            store.remove_steps_of(&scope);
            let dirs = store.cached_dirs_of(&scope)?;
            let dir_count = dirs.len();
            let (removed_dirs, _) = store.prune_dirs(dirs, None, 0)?;

            let kept = store.catalog.current().images_of(&name).into_iter();
            Ok(StackRemains {
                images: kept.map(|(id, _)| (id.clone(), store.content.users(&id))).collect(),
                has_build: removed_dirs.len() < dir_count,
            })
        })
        .await
    }
}

impl Inner {
    fn remove_images_of(&self, stack: &str) -> Result<(), ImageError> {
        if !self.catalog.current().knows_stack(stack) {
            return Ok(());
        }

        let is_used = |id: &Digest| !self.content.users(id).is_empty();
        let (removals, freed) =
            self.remove_and_collect(|index| Ok(index.remove_stack(stack, is_used)))?;

        tracing::info!(stack, images = removals.len(), bytes = freed, "stack's images removed");
        let removals = removals.into_iter();
        self.report_removed(removals.map(|(id, gone)| Removal::new(id, &gone, STACK_REMOVED)));
        Ok(())
    }
}
