//! The image index, which maps references to images. Does no I/O.
//!
//! A name is a fully qualified tag or digest reference; only the latter contains `@`. The `top`
//! digest of a name is the manifest or multi-platform index that the name resolves to.

mod stack_builds;
mod stack_removal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use shoal_proto::spec::image_name::{CLUSTER, DOCKER_HUB};
use shoal_proto::spec::platform::Platform;

use self::stack_builds::StackBuilds;
use crate::error::{ImageError, IndexError};
use crate::oci::digest::Digest;
use crate::oci::image::ImageSummary;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::store::peer_client::ImageIdentifiers;
use crate::store::retention::Retention;

const VERSION: u32 = 6;
/// Maximum number of repositories to try for a cross-repository mount. Each costs a registry
/// request.
const MAX_MOUNT_CANDIDATES: usize = 3;

/// All images in the store and the references to them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Index {
    version: u32,
    /// The images by ID.
    pub(crate) images: BTreeMap<Digest, Record>,
    /// Image IDs by fully qualified tag or digest reference.
    names: BTreeMap<String, Digest>,
    /// The manifest or index digest that each name was assigned with. Exports by name use only
    /// this, because any pull or load of the same image can add indexes to its record that list
    /// arbitrary images.
    root_digests: BTreeMap<String, Digest>,
    /// When each name was last resolved at a registry. The Unix epoch marks a tag that was only
    /// adopted (see [`Self::adopt`]).
    pulled: BTreeMap<String, SystemTime>,
    /// The images that stacks have built, by fully qualified tag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    stack_builds: BTreeMap<String, StackBuilds>,
    /// A revision counter, incremented on every change.
    changes: u64,
}

/// The field that all index format versions share.
#[derive(Deserialize)]
struct Version {
    version: u32,
}

/// The index entry of one image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The platform-specific manifest.
    pub(crate) manifest: Digest,
    /// All manifests of the image and the indexes that led to them.
    pub(crate) documents: BTreeSet<Digest>,
    /// Diff ids, lowest first.
    pub(crate) layers: Vec<Digest>,
    pub(crate) size: u64,
    /// The blobs of verified signatures, keyed by the digest under which peers request them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) signatures: BTreeMap<Digest, Digest>,
    /// The creation time from the config. Reproducible builds may use year 1, Go's zero time.
    pub(crate) created: Option<Timestamp>,
    pub(crate) platform: Platform,
    /// Absent only in a file of release 0.1, until [`Index::infer_owners`] has run.
    #[serde(default)]
    pub(crate) owners: Option<Owners>,
    #[serde(default, skip_serializing_if = "Retention::is_default")]
    pub(crate) retention: Retention,
}

/// The result of removing images.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removed {
    /// The removed references, in short form.
    pub untagged: Vec<String>,
    /// The IDs of the deleted images.
    pub deleted: Vec<Digest>,
}

impl Default for Index {
    fn default() -> Self {
        Self {
            version: VERSION,
            images: BTreeMap::new(),
            names: BTreeMap::new(),
            root_digests: BTreeMap::new(),
            pulled: BTreeMap::new(),
            stack_builds: BTreeMap::new(),
            changes: 0,
        }
    }
}

impl Index {
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, IndexError> {
        let damaged = |error: serde_json::Error| IndexError::Malformed(error.into());
        // Check the version first, because other versions may have a different schema.
        let Version { version } = serde_json::from_slice(bytes).map_err(damaged)?;
        if version != VERSION {
            return Err(IndexError::Version { found: version, expected: VERSION });
        }
        let index: Self = serde_json::from_slice(bytes).map_err(damaged)?;
        match index.names.values().find(|id| !index.images.contains_key(id)) {
            Some(id) => Err(IndexError::MissingImage(id.clone())),
            None => Ok(index),
        }
    }

    /// Increments the revision.
    pub(crate) fn bump_revision(&mut self) {
        self.changes += 1;
    }

    /// Returns whether this index has a later revision than `other`.
    pub(crate) fn is_after(&self, other: &Self) -> bool {
        self.changes > other.changes
    }

    /// Adds an image or merges it into its existing record, and points `names` at it. `top` is the
    /// manifest or index that the names resolve to.
    pub(crate) fn insert(&mut self, id: Digest, record: Record, names: &[Reference], top: &Digest) {
        let known = self.images.entry(id.clone()).or_insert_with(|| record.clone());
        known.documents.extend(record.documents);
        known.owners.get_or_insert_default().add(record.owners.unwrap_or_default());
        let is_native = |image: &Record| Platform::host().rank(&image.platform).is_some();
        let is_foreign = !is_native(known);
        for name in names {
            // Keep an index digest pointing at the native platform's image, because services are
            // pinned to it.
            let holder = self.names.get(&name.to_string()).filter(|_| name.digest().is_some());
            if is_foreign && holder.is_some_and(|holder| is_native(&self.images[holder])) {
                continue;
            }
            self.name(name, id.clone(), Some(top.clone()));
        }
    }

    /// Returns the owners of an image, if it exists.
    pub(crate) fn owners(&self, id: &Digest) -> Option<&Owners> {
        self.images.get(id)?.owners.as_ref()
    }

    /// Adds owners to an image if it exists.
    pub(crate) fn add_owners(&mut self, id: &Digest, owners: Owners) {
        if let Some(image) = self.images.get_mut(id) {
            image.owners.get_or_insert_default().add(owners);
        }
    }

    /// Makes the repository of `name` an owner of its image, on all platforms.
    pub(crate) fn hand_over(&mut self, name: &Reference) {
        let named = self.by_reference(name);
        let top = self.top_digest(name);
        for (id, image) in &mut self.images {
            let is_listed = top.as_ref().is_some_and(|top| image.documents.contains(top));
            let owners = image.owners.get_or_insert_default();
            if (is_listed || named.as_ref() == Some(id)) && !owners.cover(name) {
                owners.add(Owners::private(std::slice::from_ref(name)));
            }
        }
    }

    /// Derives the owners of the images that release 0.1 stored from their present names. That
    /// release did not record whether an image was built or loaded, so both count as loaded. An
    /// image without any name gets no owner.
    pub(crate) fn infer_owners(&mut self) {
        let old = self.images.iter().filter(|(_, image)| image.owners.is_none());
        for id in old.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            let mut owners = Owners::default();
            for (text, named) in &self.names {
                let top = self.root_digests.get(text);
                let lists_image = |top: &Digest| self.images[&id].documents.contains(top);
                let refers_to_image = *named == id || top.is_some_and(lists_image);
                if !refers_to_image {
                    continue;
                }
                let Ok(name) = text.parse::<Reference>() else { continue };
                let was_resolved =
                    self.pulled(&name).is_some_and(|at| at != SystemTime::UNIX_EPOCH);
                // A copy from a peer looks like a pull by digest from Docker Hub.
                let may_be_from_peer = name.registry() == DOCKER_HUB && name.digest().is_some();
                let is_pulled = was_resolved && name.registry() != CLUSTER && !may_be_from_peer;
                owners.add(if is_pulled { Owners::public() } else { Owners::shared(&[name]) });
            }

            self.add_owners(&id, owners);
        }
    }

    /// Records a verified signature if the image exists. See [`Record::signatures`].
    pub(crate) fn sign(&mut self, id: &Digest, name: Digest, blob: Digest) {
        if let Some(image) = self.images.get_mut(id) {
            image.signatures.insert(name, blob);
        }
    }

    /// Returns the signature blob that peers request as `name`.
    pub(crate) fn signature(&self, name: &Digest) -> Option<&Digest> {
        self.images.values().find_map(|image| image.signatures.get(name))
    }

    /// Points `name` at an image, moving it from another image if necessary.
    pub(crate) fn name(&mut self, name: &Reference, id: Digest, top: Option<Digest>) {
        // The recorded pull time applied to the previous image.
        self.pulled.remove(&name.to_string());
        self.override_stack_builds(name);
        self.set_name(name, id, top);
    }

    /// Points `name` at an image like [`Self::name`], but keeps its pull time.
    fn set_name(&mut self, name: &Reference, id: Digest, top: Option<Digest>) {
        let name = name.to_string();
        match top {
            Some(top) => self.root_digests.insert(name.clone(), top),
            None => self.root_digests.remove(&name),
        };
        self.names.insert(name, id);
    }

    /// Returns the manifest or index that `name` resolves to, or `None` if the image was tagged by
    /// ID.
    pub(crate) fn top_digest(&self, name: &Reference) -> Option<Digest> {
        let image = self.images.get(&self.by_reference(name)?)?;
        let top = name.digest().or_else(|| self.root_digests.get(&name.to_string()));
        top.filter(|top| image.documents.contains(top)).cloned()
    }

    /// Returns the local image of `name` for `platform`: the named image, or another image of the
    /// same multi-platform index.
    pub(crate) fn variant(&self, name: &Reference, platform: &Platform) -> Option<Digest> {
        let named = self.by_reference(name)?;
        let top = self.top_digest(name);
        let is_listed =
            |image: &Record| top.as_ref().is_some_and(|top| image.documents.contains(top));
        let all = self.images.iter().filter(|(id, image)| **id == named || is_listed(image));
        // Prefer the best platform, and among equals the named image.
        let ranked =
            all.filter_map(|(id, image)| Some((platform.rank(&image.platform)?, *id != named, id)));
        ranked.min().map(|(_, _, id)| id.clone())
    }

    /// Returns the stored image of the index `top` that best matches `platform`.
    pub(crate) fn variant_in_index(&self, top: &Digest, platform: &Platform) -> Option<Digest> {
        let listed = self.images.iter().filter(|(_, image)| image.documents.contains(top));
        let ranked = listed.filter_map(|(id, image)| Some((platform.rank(&image.platform)?, id)));
        ranked.min().map(|(_, id)| id.clone())
    }

    /// Returns whether the manifest or index `top` was pulled or pushed under any name.
    pub(crate) fn is_published(&self, top: &Digest) -> bool {
        self.pulled.keys().any(|name| name.ends_with(top.as_str()))
    }

    /// Returns whether `name` refers to an image that was built, loaded or tagged on this node.
    pub(crate) fn is_created_locally(&self, name: &Reference) -> bool {
        let Some(id) = self.by_reference(name) else { return false };
        if name.digest().is_none() {
            return self.pulled(name).is_none();
        }
        let wanted = name.name();
        let mut names_in_repository =
            self.names.iter().filter(|(name, image)| **image == id && repository(name) == wanted);
        names_in_repository.all(|(name, _)| !self.pulled.contains_key(name))
    }

    /// Returns the images and tags to export for `name`. As with `docker save`, a bare repository
    /// name selects all of its tags.
    pub(crate) fn named(&self, name: &str) -> Result<Vec<(Digest, Option<Reference>)>, ImageError> {
        let reference = name.parse::<Reference>().ok();
        let has_version = name.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
        if let Some(reference) = reference.as_ref().filter(|_| !has_version) {
            let wanted = reference.name();
            let tags = self.names.iter().filter_map(|(name, id)| {
                let is_tag = repository(name) == wanted && !name.contains('@');
                is_tag.then(|| (id.clone(), name.parse().ok()))
            });
            let tags: Vec<_> = tags.collect();
            if !tags.is_empty() {
                return Ok(tags);
            }
        }

        let id = self.find(name)?.ok_or_else(|| ImageError::NotFound(name.to_owned()))?;
        let tag = reference
            .filter(|tag| tag.digest().is_none() && self.by_reference(tag).as_ref() == Some(&id));
        Ok(vec![(id, tag)])
    }

    /// Returns whether every name of the image came from a registry, so that it can be pulled
    /// again.
    pub(crate) fn is_at_registry(&self, id: &Digest) -> bool {
        let mut image_names = self.names.iter().filter(|(_, image)| *image == id).peekable();
        image_names.peek().is_some() && image_names.all(|(name, _)| self.pulled.contains_key(name))
    }

    /// Removes an image and all of its names.
    pub(crate) fn remove_image(&mut self, id: &Digest) -> Removed {
        let (tags, digests) = self.names_of(id);
        self.names.retain(|_, image| image != id);
        self.images.remove(id);
        self.prune_name_metadata();
        Removed { untagged: [tags, digests].concat(), deleted: vec![id.clone()] }
    }

    /// Adds names that a registry is known to resolve to the image as of `at`.
    pub(crate) fn add_names(
        &mut self,
        id: &Digest,
        names: &[Reference],
        top: &Digest,
        at: SystemTime,
    ) {
        for name in names {
            self.set_name(name, id.clone(), Some(top.clone()));
            self.set_pulled(name, at);
        }
    }

    /// Records a new manifest and optional index for an image. Its previous digests stay valid.
    pub(crate) fn update_manifest(
        &mut self,
        id: &Digest,
        manifest: &Digest,
        list: Option<&Digest>,
    ) {
        if let Some(image) = self.images.get_mut(id) {
            image.manifest = manifest.clone();
            image.documents.extend([manifest].into_iter().chain(list).cloned());
        }
    }

    /// Returns other repositories on the registry of `name` that are known to contain `layer`.
    pub(crate) fn repositories_with(&self, layer: &Digest, name: &Reference) -> Vec<String> {
        // Digest references record the repositories that an image was pulled from or pushed to.
        let has_layer = |id: &Digest| self.images[id].layers.contains(layer);
        let known = self.names.iter().filter(|(text, id)| text.contains('@') && has_layer(id));
        let known = known.filter_map(|(text, _)| text.parse::<Reference>().ok());
        let others = known.filter(|other| other.registry() == name.registry());
        let others = others.map(|other| other.repository().to_owned());
        let others: BTreeSet<String> =
            others.filter(|repository| repository != name.repository()).collect();
        others.into_iter().take(MAX_MOUNT_CANDIDATES).collect()
    }

    /// Tags an image that was pulled by digest, unless a locally built image has that tag or the
    /// image was created under another name. A deployer could otherwise point its tag at any image.
    pub(crate) fn adopt(&mut self, tag: &Reference, id: Digest, top: Digest) {
        let name = tag.to_string();
        let is_free = !self.names.contains_key(&name) || self.pulled.contains_key(&name);
        if is_free && self.owners(&id).is_some_and(|owners| owners.cover(tag)) {
            // The epoch marks a tag that this node has never resolved at a registry.
            self.pulled.entry(name).or_insert(SystemTime::UNIX_EPOCH);
            self.set_name(tag, id, Some(top));
        }
    }

    /// Returns the last known registry digest of `tag`.
    pub(crate) fn digest_at_registry(&self, tag: &Reference) -> Option<Digest> {
        self.top_digest(tag)
            .filter(|top| self.names.contains_key(&tag.with_digest(top.clone()).to_string()))
    }

    /// Removes the images for which `keep` returns false, along with their names.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&Digest, &Record) -> bool) {
        self.images.retain(|id, record| keep(id, record));
        let images = &self.images;
        self.names.retain(|_, id| images.contains_key(id));
        self.prune_name_metadata();
    }

    /// Removes the pull times and top digests of names that no longer exist.
    fn prune_name_metadata(&mut self) {
        self.pulled.retain(|name, _| self.names.contains_key(name));
        self.root_digests.retain(|name, _| self.names.contains_key(name));
        self.prune_stack_builds();
    }

    pub(crate) fn set_pulled(&mut self, name: &Reference, at: SystemTime) {
        self.pulled.insert(name.to_string(), at);
    }

    /// Returns when `name` was last resolved at a registry.
    pub(crate) fn pulled(&self, name: &Reference) -> Option<SystemTime> {
        let name = name.to_string();
        self.pulled.get(&name).filter(|_| self.names.contains_key(&name)).copied()
    }

    /// Looks up an image by name, digest, ID or ID prefix.
    pub(crate) fn find(&self, name: &str) -> Result<Option<Digest>, ImageError> {
        if let Ok(digest) = name.parse::<Digest>() {
            let by_manifest =
                || self.images.iter().find(|(_, image)| image.documents.contains(&digest));
            return Ok(match self.images.contains_key(&digest) {
                true => Some(digest),
                false => by_manifest().map(|(id, _)| id.clone()),
            });
        }

        let prefix = name.strip_prefix("sha256:").unwrap_or(name);
        // A short ID takes precedence, so that a tag from an archive cannot impersonate it.
        let matches_short_id =
            |id: &Digest| prefix.starts_with(id.short()) && id.hex().starts_with(prefix);
        let reference = name.parse::<Reference>();
        if let Some(id) = reference.as_ref().ok().and_then(|reference| self.by_reference(reference))
            && !self.images.keys().any(matches_short_id)
        {
            return Ok(Some(id));
        }

        if !prefix.is_empty() && prefix.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            let found: Vec<&Digest> =
                self.images.keys().filter(|id| id.hex().starts_with(prefix)).collect();
            return match found.as_slice() {
                [] => Ok(None),
                [id] => Ok(Some((*id).clone())),
                several => Err(ImageError::Ambiguous {
                    prefix: prefix.to_owned(),
                    candidates: several.iter().map(|id| id.short().to_owned()).collect(),
                }),
            };
        }
        // Nothing matches. That is an error only if `name` is not a valid reference either.
        reference.map(|_| None).map_err(ImageError::from)
    }

    /// Looks up an image by full name, digest or ID. Prefixes are rejected so that untrusted input
    /// cannot enumerate images.
    pub(crate) fn find_exact(&self, name: &str) -> Option<Digest> {
        let by_id =
            || format!("sha256:{name}").parse().ok().filter(|id| self.images.contains_key(id));
        match name.parse::<Digest>() {
            Ok(_) => self.find(name).ok().flatten(),
            Err(_) => name.parse().ok().and_then(|name| self.by_reference(&name)).or_else(by_id),
        }
    }

    /// Resolves a reference by its digest within its repository, or else by its tag.
    pub(crate) fn by_reference(&self, reference: &Reference) -> Option<Digest> {
        let Some(digest) = reference.digest() else {
            return self.names.get(&reference.to_string()).cloned();
        };
        let pinned = reference.with_digest(digest.clone()).to_string();
        self.names.get(&pinned).cloned().or_else(|| {
            let name = reference.name();
            let in_repository = self.names.iter().filter(|(text, _)| repository(text) == name);
            let mut ids = in_repository.map(|(_, id)| id);
            let named = ids.find(|id| self.images[*id].documents.contains(digest)).cloned();
            named.or_else(|| self.stack_build_in(&name, digest))
        })
    }

    /// Returns the digests and tags that identify an image across the cluster.
    pub(crate) fn identifiers(&self, id: &Digest) -> ImageIdentifiers {
        let tags = self.names.iter().filter(|(name, image)| *image == id && !name.contains('@'));
        ImageIdentifiers {
            documents: self.images.get(id).map(|image| image.documents.clone()).unwrap_or_default(),
            names: tags.map(|(name, _)| name.clone()).collect(),
        }
    }

    /// Returns whether an image is tagged, directly or as one platform of a tagged index. A stack's
    /// last build counts as tagged, even if another stack's build has the tag.
    pub(crate) fn is_tagged(&self, id: &Digest) -> bool {
        self.tags_of(id).chain(self.displaced_tags(id)).next().is_some()
    }

    /// Returns the fully qualified tags of an image, and of the indexes that list it.
    pub(crate) fn tags_of<'a>(&'a self, id: &'a Digest) -> impl Iterator<Item = &'a String> {
        let is_listed = move |name: &String| {
            let top = self.root_digests.get(name);
            top.zip(self.images.get(id)).is_some_and(|(top, image)| image.documents.contains(top))
        };
        let tags = self.names.iter().filter(|(name, _)| !name.contains('@'));
        tags.filter(move |&(name, image)| image == id || is_listed(name)).map(|(name, _)| name)
    }

    /// Records that a user has chosen `tags` for an image, if it exists.
    pub(crate) fn record_user_tags(&mut self, id: &Digest, tags: &[Reference]) {
        if let Some(image) = self.images.get_mut(id) {
            tags.iter().for_each(|tag| image.retention.record_user_tag(tag));
        }
    }

    /// Returns whether an image has a tag that came neither from a deploy nor with a service's image.
    pub(crate) fn has_user_tag(&self, id: &Digest) -> bool {
        let is_users = |tag: &String| {
            let is_adopted = self.pulled.get(tag) == Some(&SystemTime::UNIX_EPOCH);
            !is_adopted && !self.images[&self.names[tag]].retention.is_deploy_tag(tag)
        };
        self.tags_of(id).any(is_users)
            || self.displaced_tags(id).any(|tag| self.images[id].retention.is_user_tag(tag))
    }

    /// Returns the images that were built or committed in the cluster, and never pulled or loaded.
    pub(crate) fn built_images(&self) -> impl Iterator<Item = &Digest> {
        let is_built = |image: &Record| image.owners.as_ref().is_some_and(Owners::is_private);
        self.images.iter().filter(move |(_, image)| is_built(image)).map(|(id, _)| id)
    }

    /// Returns an image's tags and its digest references.
    pub(crate) fn names_of(&self, id: &Digest) -> (Vec<String>, Vec<String>) {
        let image_names = self.names.iter().filter(|(_, image)| *image == id);
        image_names.map(|(name, _)| familiar(name)).partition(|name| !name.contains('@'))
    }

    pub(crate) fn summaries(&self) -> Vec<ImageSummary> {
        let summary = |(id, record): (&Digest, &Record)| {
            let (tags, digests) = self.names_of(id);
            ImageSummary {
                id: id.clone(),
                tags,
                digests,
                created: record.created.map(SystemTime::from),
                size: record.size,
                platform: record.platform.clone(),
                is_restricted: record.owners.as_ref().is_some_and(Owners::is_private),
            }
        };
        let mut all: Vec<_> = self.images.iter().map(summary).collect();
        // Newest first, as in Docker.
        all.sort_by(|a, b| b.created.cmp(&a.created).then_with(|| a.id.cmp(&b.id)));
        all
    }

    /// Removes a name by Docker's rules, deleting the image with its last name. Removal by ID
    /// requires `force` if the image has names in several repositories. An image with `users` loses
    /// its last name only with `force`, and is not deleted.
    pub(crate) fn remove(
        &mut self,
        name: &str,
        force: bool,
        users: impl Fn(&Digest) -> Vec<String>,
    ) -> Result<Removed, ImageError> {
        let id = self.find(name)?.ok_or_else(|| ImageError::NotFound(name.to_owned()))?;
        let image_names: Vec<String> = self
            .names
            .iter()
            .filter(|(_, image)| **image == id)
            .map(|(name, _)| name.clone())
            .collect();

        // This is `None` if the image was specified by ID or by a bare digest.
        let requested = name.parse::<Reference>().ok().filter(|requested| {
            self.by_reference(requested).as_ref() == Some(&id) && name.parse::<Digest>().is_err()
        });
        let to_remove: Vec<String> = match &requested {
            Some(requested) => names_removed_with(requested, &image_names),
            None => {
                let repositories: BTreeSet<&str> =
                    image_names.iter().map(|name| repository(name)).collect();
                if repositories.len() > 1 && !force {
                    let names = self.names_of(&id).0;
                    return Err(ImageError::SeveralNames { image: id.short().to_owned(), names });
                }
                image_names.clone()
            }
        };

        let removes_all_names = to_remove.len() == image_names.len();
        let users = if removes_all_names { users(&id) } else { Vec::new() };
        let deletes_image = removes_all_names && users.is_empty();
        let can_untag = force && !to_remove.is_empty();
        if !users.is_empty() && !can_untag {
            return Err(ImageError::InUse { image: name.to_owned(), users });
        }

        let mut removed = Removed::default();
        for name in to_remove {
            self.names.remove(&name);
            removed.untagged.push(familiar(&name));
        }
        if deletes_image {
            self.images.remove(&id);
            removed.deleted.push(id);
        }
        self.prune_name_metadata();
        Ok(removed)
    }
}

/// Returns the registry and repository of a fully qualified reference.
fn repository(name: &str) -> &str {
    let name = name.split('@').next().unwrap_or(name);
    let slash = name.rfind('/').map_or(0, |at| at + 1);
    name[slash..].find(':').map_or(name, |colon| &name[..slash + colon])
}

/// Returns which of `image_names` are removed with `requested`. Removing the last tag in a
/// repository also removes the digest references in it.
fn names_removed_with(requested: &Reference, image_names: &[String]) -> Vec<String> {
    let tag = requested.to_string();
    let name = requested.name();
    let is_other_tag =
        |other: &String| *other != tag && repository(other) == name && !other.contains('@');
    let is_last_tag = !image_names.iter().any(is_other_tag);

    let is_removed = |other: &&String| {
        let goes_with_tag = is_last_tag && repository(other) == name;
        **other == tag || goes_with_tag
    };
    image_names.iter().filter(is_removed).cloned().collect()
}

/// Shortens a fully qualified name for display.
fn familiar(name: &str) -> String {
    name.parse::<Reference>().map_or_else(|_| name.to_owned(), |reference| reference.familiar())
}

#[cfg(test)]
mod tests;
