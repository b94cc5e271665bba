//! The owners of an image, which decide whether a deployer may read it
//! (docs/internals/images.md#image-owners).
//!
//! Owners are recorded when an image is created, and are copied with it to other nodes. They never
//! come from the name under which a deployer asks for the image.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_proto::spec::image_name::{self, STACK_SEPARATORS, local_path};
use shoal_proto::text::wildcard::matches;
use shoal_proto::v1::{ImageOwner, ImageReader};

use crate::oci::digest::Digest;
use crate::oci::reference::Reference;

/// Maximum number of owners in one message.
const MAX_OWNERS: usize = 1024;
/// Maximum length in bytes of the names in one owner.
const MAX_OWNER_BYTES: usize = 1024;

/// All known owners of an image. Each of them is enough to permit a reader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owners(BTreeSet<Owner>);

/// The stored form of [`ImageOwner`].
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Owner {
    repository: String,
    stack: String,
    shared: bool,
}

impl Owners {
    /// Returns the owners of an image that an external registry has served.
    pub(crate) fn public() -> Self {
        Self::shared(&[])
    }

    /// Returns the owners of an image that was built or committed with `names`.
    pub(crate) fn private(names: &[Reference]) -> Self {
        Self::named(names, false)
    }

    /// Returns the owners of an image that came from outside the cluster with `names`.
    pub(crate) fn shared(names: &[Reference]) -> Self {
        Self::named(names, true)
    }

    fn named(names: &[Reference], shared: bool) -> Self {
        // An image without names gets one owner with an empty repository.
        let repositories = names.iter().map(repository).chain(names.is_empty().then(String::new));
        let owner = |repository| Owner { repository, stack: String::new(), shared };
        Self(repositories.map(owner).collect())
    }

    pub(crate) fn from_proto(owners: &[ImageOwner]) -> Self {
        let fits =
            |owner: &&ImageOwner| owner.repository.len() + owner.stack.len() <= MAX_OWNER_BYTES;
        let owners = owners.iter().filter(fits).take(MAX_OWNERS).cloned();
        let convert =
            |ImageOwner { repository, stack, shared }| Owner { repository, stack, shared };
        Self(owners.map(convert).collect())
    }

    pub(crate) fn to_proto(&self) -> Vec<ImageOwner> {
        let convert =
            |Owner { repository, stack, shared }| ImageOwner { repository, stack, shared };
        self.0.iter().take(MAX_OWNERS).cloned().map(convert).collect()
    }

    /// Returns the repositories in which the image was created, in short form.
    pub(crate) fn repositories(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|owner| owner.repository.as_str())
    }

    pub(crate) fn add(&mut self, more: Self) {
        self.0.extend(more.0);
    }

    /// Returns whether a deployer or the Git source of `stack` has built the image.
    pub(crate) fn has_stack(&self, stack: &str) -> bool {
        self.0.iter().any(|owner| owner.stack == stack)
    }

    /// Returns the owners other than those that name `stack`.
    pub(crate) fn without_stack(&self, stack: &str) -> Self {
        Self(self.0.iter().filter(|owner| owner.stack != stack).cloned().collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the image is known, and known only, to have been built in the cluster.
    pub(crate) fn is_private(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|owner| !owner.shared)
    }

    /// Returns whether the image is known not to have come from an external registry.
    pub(crate) fn is_from_cluster(&self) -> bool {
        !self.0.is_empty() && !self.0.iter().any(Owner::is_public)
    }

    /// Returns whether the image is public or was created in the repository of `name`.
    pub(crate) fn cover(&self, name: &Reference) -> bool {
        let wanted = repository(name);
        self.0.iter().any(|owner| owner.repository == wanted || owner.is_public())
    }

    /// Returns whether `reader` may read the image `id`.
    pub(crate) fn permit(&self, reader: &ImageReader, id: &Digest) -> bool {
        reader.grants.iter().any(|grant| grant == "*" || grant == id.as_str())
            || self.0.iter().any(|owner| owner.permits(reader))
    }

    /// Returns the value of an `image=` grant that permits reading the image `id`.
    pub(crate) fn grant(&self, id: &Digest) -> String {
        let mut repositories = self.0.iter().map(|owner| owner.repository.as_str());
        repositories.find(|name| !name.is_empty()).unwrap_or(id.as_str()).to_owned()
    }
}

impl Owner {
    /// Returns whether this is the owner of images that an external registry has served.
    fn is_public(&self) -> bool {
        self.shared && self.repository.is_empty()
    }

    fn permits(&self, reader: &ImageReader) -> bool {
        let matches_any =
            |patterns: &[String], text: &str| patterns.iter().any(|pattern| matches(pattern, text));
        if matches_any(&reader.grants, &self.repository) {
            return true;
        }
        if !self.stack.is_empty() {
            return matches_any(&reader.stacks, &self.stack);
        }
        if reader.other_repositories.contains(&self.repository) {
            return false;
        }

        // The known stack with the longest name decides. A pattern counts only if there is none,
        // because `bank-*` also matches `bank-db`, which is an image of the stack `bank`.
        let path = local_path(&self.repository).unwrap_or_default();
        let mut stacks = path.rmatch_indices(STACK_SEPARATORS).map(|(end, _)| &path[..end]);
        for stack in stacks.clone() {
            if reader.other_stacks.iter().any(|other| other == stack) {
                return false;
            }
            if reader.stacks.iter().any(|allowed| allowed == stack) {
                return true;
            }
        }
        self.shared || stacks.any(|stack| !stack.is_empty() && matches_any(&reader.stacks, stack))
    }
}

fn repository(name: &Reference) -> String {
    image_name::repository(&name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_images_are_private_and_others_only_if_named_after_a_stack() {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let reader = ImageReader {
            stacks: list("shop pr-* bank-* bank-pr1"),
            grants: list("tools"),
            other_stacks: list("bank shop-bank pr-9"),
            other_repositories: list("pr-db"),
            user: String::new(),
        };
        let id = Digest::of(b"image");
        for (name, if_built, if_loaded) in [
            ("shop-web:1", true, true),
            ("cluster/pr-1/web", true, true),
            ("tools", true, true),
            ("base", false, true),
            ("ghcr.io/shop/web", false, true),
            ("cluster/bank-db", false, false),
            ("shop-bank-db", false, false),
            ("pr-db", false, false),
            ("pr-9-web", false, false),
            ("bank-db", false, false),
            ("bank-pr1-web", true, true),
            ("bank-pr2-web", false, false),
        ] {
            let names = [name.parse().unwrap()];
            assert_eq!(Owners::private(&names).permit(&reader, &id), if_built, "{name}");
            assert_eq!(Owners::shared(&names).permit(&reader, &id), if_loaded, "{name}");
        }
        assert!(Owners::public().permit(&reader, &id));
        assert!(!Owners::private(&[]).permit(&reader, &id));
        assert!(!Owners::default().permit(&reader, &id));
        // A recorded stack holds even if it does not exist, or another stack has a closer name.
        for (repository, stack, expected) in [
            ("shop-x-db", "shop-x", false),
            ("pr-db", "pr-1", true),
            ("bank-pr2-web", "bank-pr2", true),
        ] {
            let owner =
                ImageOwner { repository: repository.into(), stack: stack.into(), shared: false };
            assert_eq!(Owners::from_proto(&[owner]).permit(&reader, &id), expected);
        }
    }
}
