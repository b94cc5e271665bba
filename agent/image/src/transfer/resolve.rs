//! Resolves tags to digests so that all nodes run the same image.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Blob, Document};
use crate::oci::reference::Reference;
use crate::registry::{RegistryCredentials, RegistryError, Sources};
use crate::store::{ImageStore, Inner};

/// Timeout for resolving a tag. It is short because resolution blocks a larger operation.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of resolving a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pinned {
    /// The digest of the manifest or index.
    pub digest: Digest,
    /// Whether this is the last known digest, used because the registry could not resolve the tag.
    pub is_cached: bool,
    /// Whether the image was created in the cluster and no registry is known to have it.
    pub is_local: bool,
}

impl ImageStore {
    /// Resolves a reference to the digest that all nodes should use.
    ///
    /// If the registry is unavailable and the image is local, the last known digest is used. A
    /// locally built image resolves to its own manifest, and other nodes fetch it from this node.
    ///
    /// # Errors
    ///
    /// Fails if the registry lacks the image or is unavailable, and there is no local fallback.
    pub async fn pin(
        &self,
        reference: &Reference,
        credentials: &RegistryCredentials,
    ) -> Result<Pinned, ImageError> {
        let index = self.inner.catalog.current();
        let is_local = index.is_created_locally(reference);
        let known = |digest| Pinned { digest, is_cached: false, is_local };
        if let Some(digest) = reference.digest() {
            return Ok(known(digest.clone()));
        }

        let pulled = index.pulled(reference);
        if is_local && let Some(id) = index.by_reference(reference) {
            let name = reference.familiar();
            let reference = reference.clone();
            let find = move |store: &Arc<Inner>| {
                // The image must not expire before the deploy is committed.
                store.content.mark_used(&id);
                match store.pinned_before(&reference, &id) {
                    Some(digest) => Ok(digest),
                    None => match store.platform_set(&index, &id, index.top_digest(&reference))? {
                        (Some((list, _)), _) => Ok(list),
                        (None, _) => store.servable_manifest(&id),
                    },
                }
            };
            return self.blocking(&name, find).await.map(known);
        }

        let resolved = self.resolve_remote(reference, credentials).await;
        resolved.map(known).or_else(|error| {
            // The epoch marks a tag that arrived with a service's image. That image may have been
            // built on another node and never pushed.
            let came_with_service = pulled == Some(SystemTime::UNIX_EPOCH);
            if !error.is_unavailable() && !came_with_service {
                return Err(error.into());
            }

            let is_local = came_with_service && !error.is_unavailable();
            let digest = index.digest_at_registry(reference).ok_or(error)?;
            Ok(Pinned { digest, is_cached: true, is_local })
        })
    }

    /// Returns whether `tag` was created or pulled on this node, rather than received with a
    /// service's image.
    #[must_use]
    pub fn has_own_tag(&self, tag: &Reference) -> bool {
        let index = self.inner.catalog.current();
        index.by_reference(tag).is_some() && index.pulled(tag) != Some(SystemTime::UNIX_EPOCH)
    }

    /// Returns whether `name` has no slash and was created on this node. An image with that name on
    /// Docker Hub is unrelated, and must not take its place.
    pub(crate) fn shadows_official_image(&self, name: &Reference) -> bool {
        !name.familiar().contains('/') && self.inner.catalog.current().is_created_locally(name)
    }

    /// Returns whether the registry responds, but does not serve `reference` for `credentials`.
    pub async fn is_refused(
        &self,
        reference: &Reference,
        credentials: &RegistryCredentials,
    ) -> bool {
        self.resolve_remote(reference, credentials)
            .await
            .is_err_and(|error| !error.is_unavailable())
    }

    /// Applies the tag of `NAME:TAG@DIGEST` to the local image, unless a locally built image has
    /// that tag. The registry is not consulted, so use this only for references that the cluster
    /// has resolved.
    ///
    /// # Errors
    ///
    /// Fails if the index cannot be written.
    pub async fn adopt_tag(&self, pinned: &Reference) -> Result<(), ImageError> {
        let Some((top, tag)) = pinned.digest().cloned().zip(pinned.without_digest()) else {
            return Ok(());
        };
        let name = pinned.familiar();
        let pinned = pinned.clone();
        let adopt = move |store: &Arc<Inner>| {
            store.add(|index| {
                if let Some(id) = index.by_reference(&pinned) {
                    index.adopt(&tag, id, top);
                }
                Ok(())
            })
        };
        self.blocking(&name, adopt).await
    }

    /// Resolves a tag at its registry, ignoring local images.
    pub(crate) async fn resolve_remote(
        &self,
        reference: &Reference,
        credentials: &RegistryCredentials,
    ) -> Result<Digest, RegistryError> {
        let sources = Sources::new(&self.inner.registries, reference, credentials);
        let version = reference.digest().map(Digest::as_str).or(reference.tag());
        let lookup = sources.digest(version.unwrap_or("latest"));
        tokio::time::timeout(RESOLVE_TIMEOUT, lookup).await.unwrap_or_else(|_| {
            let host = reference.registry().to_owned();
            let seconds = RESOLVE_TIMEOUT.as_secs();
            Err(RegistryError::Timeout { host, seconds })
        })
    }
}

impl Inner {
    /// Returns the manifest that `name` was previously pinned to, if peers can still fetch all of
    /// its blobs. Pushing another image may compress shared layers, which must not change this
    /// digest and cause tasks to be replaced.
    pub(crate) fn pinned_before(&self, name: &Reference, id: &Digest) -> Option<Digest> {
        let index = self.catalog.current();
        if index.by_reference(name).as_ref() != Some(id) {
            return None;
        }

        let top = index.top_digest(name)?;
        let bytes = self.content.read_blob(&top).ok()?;
        let Ok(Document::Manifest(pinned)) = manifest::read(None, &bytes) else { return None };
        let layers = &index.images.get(id)?.layers;
        let is_available = |(blob, layer): (&Blob, &Digest)| match self.content.layer_blob(layer) {
            Some(stored) if stored.digest == blob.digest => stored.size == blob.size,
            _ => blob.digest == *layer && self.content.is_built_locally(layer),
        };
        let is_servable = pinned.layers.len() == layers.len()
            && pinned.layers.iter().zip(layers).all(is_available);
        is_servable.then_some(top)
    }

    /// Returns the digest of a manifest for the image whose blobs are all available locally.
    fn servable_manifest(self: &Arc<Self>, id: &Digest) -> Result<Digest, ImageError> {
        let bundle = self.bundle(id, None)?;
        self.store_manifests(std::slice::from_ref(&bundle), None)?;
        Ok(bundle.manifest.0.clone())
    }
}
