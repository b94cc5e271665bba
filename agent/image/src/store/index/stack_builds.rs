//! Each stack's last build of a tag. Stacks from one compose file build the same tags, and a tag
//! names only the newest of their images.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1;

use super::{Index, repository};
use crate::oci::digest::Digest;
use crate::oci::reference::Reference;

/// The images that stacks have built under one tag.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StackBuilds {
    holder: Holder,
    /// The manifest or index of each stack's last build, by stack name.
    digests: BTreeMap<String, Digest>,
}

/// The origin of the image that a tag names now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Holder {
    /// The tag has been removed.
    #[default]
    Nobody,
    Stack(String),
    /// A user has built, tagged, loaded or pulled it outside any stack. That applies to all stacks.
    User,
}

impl Index {
    /// Points `tag` at the image `id` for `stack`. Other stacks keep the images that they have.
    pub(crate) fn name_for_stack(&mut self, stack: &str, tag: &Reference, id: Digest, top: Digest) {
        let mut builds = self.stack_builds.remove(&tag.to_string()).unwrap_or_default();
        if builds.holder == Holder::User {
            match self.top_digest(tag).filter(|_| self.is_created_locally(tag)) {
                Some(chosen) => builds.digests.values_mut().for_each(|own| own.clone_from(&chosen)),
                None => builds.digests.clear(),
            }
        }

        builds.holder = Holder::Stack(stack.to_owned());
        builds.digests.insert(stack.to_owned(), top.clone());
        self.name(tag, id, Some(top));
        self.stack_builds.insert(tag.to_string(), builds);
    }

    /// Records that `tag` has been assigned outside any stack.
    pub(super) fn override_stack_builds(&mut self, tag: &Reference) {
        if let Some(builds) = self.stack_builds.get_mut(&tag.to_string()) {
            builds.holder = Holder::User;
        }
    }

    /// Returns the last build of `stack`, if `tag` does not name it.
    pub(crate) fn displaced_build(&self, stack: &str, tag: &Reference) -> Option<&Digest> {
        let builds = self.stack_builds.get(&tag.to_string())?;
        let is_displaced = match &builds.holder {
            Holder::Nobody => true,
            Holder::Stack(holder) => holder != stack,
            Holder::User => false,
        };
        builds.digests.get(stack).filter(|_| is_displaced)
    }

    /// Returns the tags whose stack builds apply, which are those that no user has assigned since.
    fn valid_stack_builds(&self) -> impl Iterator<Item = (&String, &StackBuilds)> {
        self.stack_builds.iter().filter(|(_, builds)| builds.holder != Holder::User)
    }

    /// Returns the image of a stack's last build with the digest `top` in the repository `name`.
    pub(super) fn stack_build_in(&self, name: &str, top: &Digest) -> Option<Digest> {
        self.valid_stack_builds().find(|(tag, builds)| {
            repository(tag) == name && builds.digests.values().any(|own| own == top)
        })?;
        let any_platform = || self.images.iter().find(|(_, image)| image.documents.contains(top));
        let native = self.variant_in_index(top, &Platform::host());
        native.or_else(|| any_platform().map(|(id, _)| id.clone()))
    }

    /// Returns the tags of which the image `id` is a stack's last build, but which name another image.
    pub(super) fn displaced_tags<'a>(&'a self, id: &'a Digest) -> impl Iterator<Item = &'a String> {
        let is_listed =
            |top: &Digest| self.images.get(id).is_some_and(|image| image.documents.contains(top));
        let displaced = self.valid_stack_builds().filter(move |(tag, builds)| {
            builds.digests.values().any(is_listed)
                && !self.root_digests.get(*tag).is_some_and(is_listed)
        });
        displaced.map(|(tag, _)| tag)
    }

    /// Returns whether `stack` has a last build of any tag.
    pub(super) fn has_builds_of(&self, stack: &str) -> bool {
        self.stack_builds.values().any(|builds| builds.digests.contains_key(stack))
    }

    /// Forgets the last builds of `stack`.
    pub(super) fn forget_builds_of(&mut self, stack: &str) {
        for builds in self.stack_builds.values_mut() {
            builds.digests.remove(stack);
            if matches!(&builds.holder, Holder::Stack(holder) if holder == stack) {
                builds.holder = Holder::Nobody;
            }
        }
    }

    /// Forgets the builds whose image or tag has been removed.
    pub(super) fn prune_stack_builds(&mut self) {
        let Self { stack_builds, names, images, .. } = self;
        stack_builds.retain(|tag, builds| {
            if !names.contains_key(tag) {
                match std::mem::take(&mut builds.holder) {
                    Holder::Nobody => {}
                    Holder::Stack(holder) => drop(builds.digests.remove(&holder)),
                    Holder::User => builds.digests.clear(),
                }
            }
            builds
                .digests
                .retain(|_, top| images.values().any(|image| image.documents.contains(top)));
            !builds.digests.is_empty()
        });
    }

    /// Lists the stacks' builds as the API shows them.
    pub(crate) fn list_stack_builds(&self) -> Vec<v1::StackBuilds> {
        let describe = |(tag, builds): (&String, &StackBuilds)| v1::StackBuilds {
            tag: tag.clone(),
            holder: match &builds.holder {
                Holder::Stack(holder) => holder.clone(),
                Holder::Nobody | Holder::User => String::new(),
            },
            digests: builds
                .digests
                .iter()
                .map(|(stack, top)| (stack.clone(), top.to_string()))
                .collect(),
            is_pushed: self.pulled.contains_key(tag),
        };
        self.valid_stack_builds().map(describe).collect()
    }
}
