//! Removes a stack from the index. Only recorded owners count, never the names of images.

use std::collections::BTreeSet;

use shoal_proto::spec::image_name;

use super::{Index, Removed, familiar};
use crate::oci::digest::Digest;
use crate::oci::owners::Owners;

impl Index {
    /// Returns whether `stack` owns an image or has a last build.
    pub(crate) fn knows_stack(&self, stack: &str) -> bool {
        self.has_builds_of(stack) || !self.images_of(stack).is_empty()
    }

    /// Returns the IDs of the images that `stack` owns, each with all of its owners.
    pub(crate) fn images_of(&self, stack: &str) -> Vec<(Digest, Owners)> {
        let all = self.images.iter().filter_map(|(id, image)| Some((id, image.owners.as_ref()?)));
        let own = all.filter(|(_, owners)| owners.has_stack(stack));
        own.map(|(id, owners)| (id.clone(), owners.clone())).collect()
    }

    /// Removes the images that only `stack` owns, except those for which `is_used` holds. An image
    /// with further owners only loses this owner, and the names that no other owner has.
    pub(crate) fn remove_stack(
        &mut self,
        stack: &str,
        is_used: impl Fn(&Digest) -> bool,
    ) -> Vec<(Digest, Removed)> {
        self.forget_builds_of(stack);

        let mut removals = Vec::new();
        for (id, owners) in self.images_of(stack) {
            let others = owners.without_stack(stack);
            let removed = if !others.is_empty() {
                self.reduce_owners(&id, &owners, others)
            } else if is_used(&id) {
                continue;
            } else {
                self.remove_image(&id)
            };
            removals.push((id, removed));
        }

        self.prune_name_metadata();
        removals
    }

    /// Replaces the `owners` of an image with the `remaining` ones, and removes its names in the
    /// repositories that it loses.
    fn reduce_owners(&mut self, id: &Digest, owners: &Owners, remaining: Owners) -> Removed {
        let kept: BTreeSet<&str> = remaining.repositories().collect();
        let lost: BTreeSet<&str> =
            owners.repositories().filter(|repository| !kept.contains(repository)).collect();

        let mut removed = Removed::default();
        self.names.retain(|name, image| {
            let is_lost = image == id && lost.contains(image_name::repository(name).as_str());
            if is_lost {
                removed.untagged.push(familiar(name));
            }
            !is_lost
        });

        if let Some(image) = self.images.get_mut(id) {
            image.owners = Some(remaining);
        }
        removed
    }
}
