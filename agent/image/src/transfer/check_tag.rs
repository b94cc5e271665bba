//! Finds out whether a tag has a new image that may run, without pulling it.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{CheckImageTagRequest, CheckImageTagResponse};

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Document, Index};
use crate::oci::reference::Reference;
use crate::registry::{Fetched, RegistryCredentials, Sources};
use crate::signature;
use crate::store::ImageStore;
use crate::transfer::source_chain::SourceChain;

/// Time limit for reading the earlier images. One that no source provides counts as different.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_CONCURRENT_READS: usize = 4;

/// The top document of an image.
struct Top {
    digest: Digest,
    /// `None` if the document is a single manifest.
    index: Option<Index>,
}

impl Top {
    fn parse(reference: &Reference, fetched: Fetched) -> Result<Self, ImageError> {
        let invalid =
            |source| ImageError::Manifest { image: reference.familiar(), what: "manifest", source };
        let document = manifest::read(fetched.content_type.as_deref(), &fetched.bytes);
        let index = match document.map_err(invalid)? {
            Document::Index(index) => Some(index),
            Document::Manifest(_) => None,
        };
        Ok(Self { digest: fetched.digest, index })
    }

    /// Returns the manifest that a node of `platform` would pull.
    fn manifest(&self, platform: &Platform) -> Option<&Digest> {
        let Some(index) = &self.index else { return Some(&self.digest) };
        index.choose_for_node(platform).map(|blob| &blob.digest)
    }
}

impl ImageStore {
    /// Resolves `reference` with a HEAD request. An image that is not yet vetted is compared with the
    /// request's images by platform, because an index also changes with its attestations.
    ///
    /// # Errors
    ///
    /// Fails if the registry does not provide the tag, or if its image lacks a required signature or
    /// platform. Publishers often add both after the first push.
    pub async fn check_tag(
        &self,
        reference: &Reference,
        request: &CheckImageTagRequest,
        credentials: &RegistryCredentials,
    ) -> Result<CheckImageTagResponse, ImageError> {
        let digest = self.resolve_remote(reference, credentials).await?;
        let mut found = CheckImageTagResponse { digest: digest.to_string(), same_as: Vec::new() };
        if request.vetted.contains(&found.digest) {
            return Ok(found);
        }
        // The registry must supply the document itself. It could name any image that a node has.
        let sources = Sources::new(&self.inner.registries, reference, credentials);
        let new = Top::parse(reference, sources.document(Err(&digest)).await?)?;
        let earlier = self.read_earlier(reference, request, credentials).await;
        let platforms: Vec<Platform> = request.platforms.iter().map(Platform::from).collect();
        let manifests: Vec<&Digest> =
            platforms.iter().filter_map(|one| new.manifest(one)).collect();
        for wanted in platforms.iter().filter(|one| new.manifest(one).is_none()) {
            let runs_there = |old: &Top| {
                request.running.contains(&old.digest.to_string())
                    && old.index.is_some()
                    && old.manifest(wanted).is_some()
            };
            if manifests.is_empty() || earlier.iter().any(runs_there) {
                let available = new.index.iter().flat_map(Index::platforms).collect();
                let (image, wanted) = (reference.familiar(), wanted.clone());
                return Err(ImageError::NoPlatform { image, wanted, available });
            }
        }
        let signers = self.inner.registries.signers(reference);
        if !signers.is_empty() {
            for manifest in manifests {
                let mut signed = vec![&digest, manifest];
                signed.dedup();
                signature::check(&self.inner, &sources, reference, &signed, signers).await?;
            }
        }
        for old in earlier.iter().filter(|_| !platforms.is_empty()) {
            if platforms.iter().all(|one| old.manifest(one) == new.manifest(one)) {
                found.same_as.push(old.digest.to_string());
            }
        }
        Ok(found)
    }

    async fn read_earlier(
        &self,
        reference: &Reference,
        request: &CheckImageTagRequest,
        credentials: &RegistryCredentials,
    ) -> Vec<Top> {
        let chain = &SourceChain::new(&self.inner, reference, credentials);
        let digests: Vec<Digest> = request
            .running
            .iter()
            .chain(&request.others)
            .filter_map(|one| one.parse().ok())
            .collect();
        let reads = stream::iter(digests).map(|digest| async move {
            Top::parse(reference, chain.document(Err(&digest)).await.ok()?).ok()
        });
        let reads = reads.buffer_unordered(MAX_CONCURRENT_READS);
        let all: Vec<_> = reads.take_until(tokio::time::sleep(COMPARE_TIMEOUT)).collect().await;
        all.into_iter().flatten().collect()
    }
}
