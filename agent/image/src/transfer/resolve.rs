//! What a tag means, so that all nodes have the same bytes.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Blob, Document};
use crate::oci::reference::Reference;
use crate::registry::{Logins, RegistryError, Sources};
use crate::store::{ImageStore, Inner};

/// Whoever waits for the answer has something else in mind.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a name was found to mean.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pinned {
    /// Of a manifest, or of an index.
    pub digest: Digest,
    /// The registry is away, and has said so some time ago.
    pub is_remembered: bool,
}

impl ImageStore {
    /// The digest by which all nodes have the same bytes under a name: what its registry says now, or what
    /// it has said last when it is away and the image is here. An image that was made here is known by its manifest,
    /// and other nodes have it from this one.
    ///
    /// # Errors
    ///
    /// When the registry does not have the image, or does not say so.
    pub async fn pin(&self, reference: &Reference, logins: &Logins) -> Result<Pinned, ImageError> {
        let known = |digest| Pinned { digest, is_remembered: false };
        if let Some(digest) = reference.digest() {
            return Ok(known(digest.clone()));
        }
        let index = self.inner.catalog.current();
        let pulled = index.pulled(reference);
        if let Some(id) = index.by_reference(reference).filter(|_| pulled.is_none()) {
            let (name, reference) = (reference.familiar(), reference.clone());
            let find = move |store: &Arc<Inner>| match store.pinned_before(&reference, &id) {
                Some(digest) => Ok(digest),
                None => store.manifest_to_pass_on(&id),
            };
            return self.blocking(&name, find).await.map(known);
        }
        let asked = self.ask_digest(reference, logins).await;
        asked.map(known).or_else(|error| {
            // It may be of another node, where it was made, and no registry have it.
            let is_only_here = pulled == Some(SystemTime::UNIX_EPOCH);
            let last =
                index.digest_at_registry(reference).filter(|_| error.is_away() || is_only_here);
            let digest = last.ok_or(error)?;
            Ok(Pinned { digest, is_remembered: true })
        })
    }

    /// Gives the image of `NAME:TAG@DIGEST` that tag, where it is here, and no image that was made here has it. For names
    /// that the cluster vouches for: no registry is asked.
    ///
    /// # Errors
    ///
    /// When the list of images can't be written.
    pub async fn adopt_tag(&self, pinned: &Reference) -> Result<(), ImageError> {
        let Some((top, tag)) = pinned.digest().cloned().zip(pinned.without_digest()) else {
            return Ok(());
        };
        let (name, pinned) = (pinned.familiar(), pinned.clone());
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

    /// What its registry says that a tag means, whatever has that name here.
    pub(crate) async fn ask_digest(
        &self,
        reference: &Reference,
        logins: &Logins,
    ) -> Result<Digest, RegistryError> {
        let sources = Sources::new(&self.inner.registries, reference, logins);
        let ask = sources.digest(reference.tag().unwrap_or("latest"));
        tokio::time::timeout(PATIENCE, ask).await.unwrap_or_else(|_| {
            let (host, seconds) = (reference.registry().to_owned(), PATIENCE.as_secs());
            Err(RegistryError::Timeout { host, seconds })
        })
    }
}

impl Inner {
    /// The manifest that a name of an image was given with, while other nodes can have all that it names. A push of any
    /// image compresses the layers that this one has too: that is no reason to replace its tasks.
    pub(crate) fn pinned_before(&self, name: &Reference, id: &Digest) -> Option<Digest> {
        let index = self.catalog.current();
        let top = index.top(name).filter(|_| index.by_reference(name).as_ref() == Some(id))?;
        let bytes = self.content.read_blob(&top).ok()?;
        let Ok(Document::Manifest(own)) = manifest::read(None, &bytes) else { return None };
        let layers = &index.images.get(id)?.layers;
        let is_here = |(blob, layer): (&Blob, &Digest)| match self.content.layer_blob(layer) {
            Some(kept) if kept.digest == blob.digest => kept.size == blob.size,
            _ => blob.digest == *layer && self.content.is_made(layer),
        };
        (own.layers.len() == layers.len() && own.layers.iter().zip(layers).all(is_here))
            .then_some(top)
    }

    /// The digest of a manifest of an image all of whose blobs are here.
    fn manifest_to_pass_on(self: &Arc<Self>, id: &Digest) -> Result<Digest, ImageError> {
        let bundle = self.bundle(id, None)?;
        self.keep_manifests(std::slice::from_ref(&bundle), None)?;
        Ok(bundle.manifest.0.clone())
    }
}
