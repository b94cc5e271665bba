//! Finds out whether a tag has a new image that may run, without pulling it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use shoal_files::truncate_text::excerpt;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{CheckImageTagRequest, CheckImageTagResponse, EarlierImage};
use shoal_proto::volume::dropped_paths;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Document, ManifestError};
use crate::oci::reference::Reference;
use crate::registry::{Fetched, RegistryCredentials, Sources};
use crate::signature;
use crate::store::{ImageStore, Inner};
use crate::transfer::source_chain::SourceChain;

/// Time limit for reading the earlier images. One that no source provides counts as different.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_CONCURRENT_READS: usize = 4;

/// The top document of an image.
struct Top {
    digest: Digest,
    document: Document,
}

impl Top {
    fn parse(reference: &Reference, fetched: Fetched) -> Result<Self, ImageError> {
        let document = manifest::read(fetched.content_type.as_deref(), &fetched.bytes);
        let document = document.map_err(|source| invalid(reference, "manifest", source))?;
        Ok(Self { digest: fetched.digest, document })
    }

    /// Returns the manifest that a node of `platform` would pull.
    fn manifest(&self, platform: &Platform) -> Option<&Digest> {
        let Document::Index(index) = &self.document else { return Some(&self.digest) };
        index.choose_for_node(platform).map(|blob| &blob.digest)
    }
}

fn invalid(reference: &Reference, what: &'static str, source: ManifestError) -> ImageError {
    ImageError::Manifest { image: reference.familiar(), what, source }
}

/// Reads the documents of one repository's images.
struct Reader<'a> {
    store: &'a Arc<Inner>,
    reference: &'a Reference,
    credentials: &'a RegistryCredentials,
    platforms: &'a [Platform],
}

impl Reader<'_> {
    fn chain(&self) -> SourceChain {
        SourceChain::new(self.store, self.reference, self.credentials)
    }

    async fn top(&self, digest: &Digest) -> Result<Top, ImageError> {
        Top::parse(self.reference, self.chain().document(Err(digest)).await?)
    }

    /// Returns the paths that an image declares with `VOLUME`, for the first platform that it has.
    async fn volumes(&self, top: &Top) -> Result<Vec<String>, ImageError> {
        let Some(digest) = self.platforms.iter().find_map(|platform| top.manifest(platform)) else {
            return Ok(Vec::new());
        };
        let document = match *digest == top.digest {
            true => top.document.clone(),
            false => self.top(digest).await?.document,
        };
        let Document::Manifest(parsed) = document else { return Ok(Vec::new()) };
        let chain = self.chain();
        chain.set_manifest(digest);
        let config = manifest::read_config(&chain.config(&parsed.config).await?.0);
        let (config, _) =
            config.map_err(|source| invalid(self.reference, "configuration", source))?;
        let paths = config.config().iter().flat_map(|run| run.volumes()).flatten();
        Ok(paths.map(|path| path.trim_end_matches('/').to_owned()).collect())
    }

    /// Describes what `old` has and `new` lacks. A database whose `VOLUME` has moved would start
    /// healthy on an empty directory.
    async fn hazard(&self, old: &Top, new: &Top) -> Result<Option<String>, ImageError> {
        let is_dropped = |platform: &&Platform| {
            old.manifest(platform).is_some() && new.manifest(platform).is_none()
        };
        if let (Document::Index(_), Some(platform)) =
            (&old.document, self.platforms.iter().find(is_dropped))
        {
            return Ok(Some(format!("the new image has no variant for {platform}")));
        }
        let before = self.volumes(old).await.unwrap_or_default();
        let after = if before.is_empty() { Vec::new() } else { self.volumes(new).await? };
        let dropped = dropped_paths(&before, &after).next();
        Ok(dropped.map(|path| {
            format!(
                "the new image lacks the volume {}, and may start without its data",
                excerpt(path)
            )
        }))
    }

    /// Reads the top documents of the images in `request`. Skips those that fail or time out.
    async fn read_earlier_images(&self, request: &CheckImageTagRequest) -> Vec<Top> {
        let known = request.running.iter().chain(&request.others);
        let digests: Vec<Digest> = known.filter_map(|digest| digest.parse().ok()).collect();
        let reads = stream::iter(digests).map(|digest| async move { self.top(&digest).await.ok() });
        let reads = reads.buffer_unordered(MAX_CONCURRENT_READS);
        let all: Vec<_> = reads.take_until(tokio::time::sleep(COMPARE_TIMEOUT)).collect().await;
        all.into_iter().flatten().collect()
    }
}

impl ImageStore {
    /// Returns the paths that the image `digest` declares with `VOLUME`, for the first of `platforms`
    /// that it has.
    ///
    /// # Errors
    ///
    /// Fails if no source provides the image's documents, or if they are invalid.
    pub async fn declared_volumes(
        &self,
        reference: &Reference,
        digest: &Digest,
        platforms: &[Platform],
        credentials: &RegistryCredentials,
    ) -> Result<Vec<String>, ImageError> {
        let reader = Reader { store: &self.inner, reference, credentials, platforms };
        reader.volumes(&reader.top(digest).await?).await
    }

    /// Compares two images of the repository of `reference`.
    ///
    /// # Errors
    ///
    /// Fails if no source provides the images' documents, or if they are invalid.
    pub async fn compare(
        &self,
        reference: &Reference,
        earlier: &Digest,
        current: &Digest,
        credentials: &RegistryCredentials,
    ) -> Result<EarlierImage, ImageError> {
        let reader = Reader { store: &self.inner, reference, credentials, platforms: &[] };
        let (old, new) = tokio::try_join!(reader.top(earlier), reader.top(current))?;

        let mut platforms = vec![Platform::host()];
        let mut are_indexes = true;
        for top in [&old, &new] {
            match &top.document {
                Document::Index(index) => platforms.extend(index.platforms()),
                Document::Manifest(_) => are_indexes = false,
            }
        }
        let volumes = Reader { platforms: &platforms, ..reader }.volumes(&old).await?;

        platforms.retain(|platform| old.manifest(platform) != new.manifest(platform));
        let changed_platforms = platforms.into_iter().map(Into::into).collect();
        Ok(EarlierImage { volumes, are_indexes, changed_platforms })
    }

    /// Resolves `reference` with a HEAD request. An image that is not yet vetted is compared with the
    /// request's images by platform, because an index also changes with its attestations.
    ///
    /// # Errors
    ///
    /// Fails if the registry does not provide the tag, or if its image lacks a required signature or
    /// all platforms. Publishers often add both after the first push.
    pub async fn check_tag(
        &self,
        reference: &Reference,
        request: &CheckImageTagRequest,
        credentials: &RegistryCredentials,
    ) -> Result<CheckImageTagResponse, ImageError> {
        let digest = self.resolve_remote(reference, credentials).await?;
        let mut found = CheckImageTagResponse { digest: digest.to_string(), ..Default::default() };
        if request.vetted.contains(&found.digest) {
            return Ok(found);
        }

        // The registry must supply the document itself. It could name any image that a node has.
        let sources = Sources::new(&self.inner.registries, reference, credentials);
        let new = Top::parse(reference, sources.document(Err(&digest)).await?)?;
        let platforms: Vec<Platform> = request.platforms.iter().map(Platform::from).collect();
        let manifests: Vec<&Digest> =
            platforms.iter().filter_map(|platform| new.manifest(platform)).collect();
        if let (Document::Index(index), Some(wanted)) = (&new.document, platforms.first())
            && manifests.is_empty()
        {
            let image = reference.familiar();
            let wanted = wanted.clone();
            return Err(ImageError::NoPlatform { image, wanted, available: index.platforms() });
        }

        let signers = self.inner.registries.signers(reference);
        if !signers.is_empty() {
            for manifest in manifests {
                let mut signed = vec![&digest, manifest];
                signed.dedup();
                signature::check(&self.inner, &sources, reference, &signed, signers).await?;
            }
        }

        let reader = Reader { store: &self.inner, reference, credentials, platforms: &platforms };
        for old in reader.read_earlier_images(request).await {
            let name = old.digest.to_string();
            let is_same = !platforms.is_empty()
                && platforms
                    .iter()
                    .all(|platform| old.manifest(platform) == new.manifest(platform));
            if is_same {
                found.same_as.push(name);
            } else if request.running.contains(&name) {
                let hazard = reader.hazard(&old, &new).await?;
                found.hazards.extend(hazard.map(|text| (name, text)));
            }
        }
        Ok(found)
    }
}
