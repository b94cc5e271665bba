//! Pulls and verifies images.
//!
//! Concurrent pulls of the same image share one task, and every caller receives its progress.

mod layer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_util::future::{Either, try_join_all};
use shoal_proto::spec::image_name::CLUSTER;
use shoal_proto::spec::platform::Platform;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::image::Image;
use crate::oci::manifest::{self, Document, Manifest, ManifestError};
use crate::oci::reference::Reference;
use crate::progress::{LayerTracker, PullEvent, PullTracker, follow};
use crate::registry::{Credentials, RegistryCredentials, Sources};
use crate::signature;
use crate::store::assemble::Documents;
use crate::store::{ImageStore, Inner, Lease};
use crate::transfer::authorize::OwnerSearch;
use crate::transfer::source_chain::SourceChain;

/// The verified manifests of an image whose layers have not been fetched yet.
struct Plan {
    /// The digest of the index or manifest that the reference resolves to.
    top: Digest,
    manifest: Manifest,
    /// The manifest, followed by the index if there is one.
    documents: Vec<(Digest, Bytes)>,
}

impl ImageStore {
    /// Pulls an image and reports to `progress`. Concurrent pulls with the same credentials are
    /// shared.
    ///
    /// Dropping the future cancels the pull. Completed layers are kept for an hour for the next
    /// attempt. The tag in `NAME:TAG@DIGEST` is unverified and is not applied; see
    /// [`Self::adopt_tag`].
    ///
    /// # Errors
    ///
    /// Fails if the registry is unreachable, denies access, lacks the image or platform, or serves
    /// corrupt data, if the disk is full, or if the reader in `credentials` may not read the image.
    pub async fn pull(
        &self,
        reference: &Reference,
        platform: &Platform,
        credentials: &RegistryCredentials,
        progress: impl FnMut(PullEvent) + Send,
    ) -> Result<Image, ImageError> {
        let name = reference.familiar();
        let key = (reference.to_string(), platform.clone(), credentials.clone());
        let (flight, _) = self.inner.pulls.join(key, |tracker| {
            let reference = reference.clone();
            let platform = platform.clone();
            pull_with_retries(
                Arc::clone(&self.inner),
                reference,
                platform,
                credentials.clone(),
                tracker,
            )
        });

        let result = follow(&flight.progress, flight.wait(), progress).await;
        let id = result.unwrap_or_else(|| Err(ImageError::Interrupted(name.clone())))?;
        let image = self.blocking(&name, move |inner| inner.image(&id)).await?;
        image.ok_or(ImageError::NotFound(name))
    }

    /// Stores the image `pinned` for those of `platforms` that it supports, so that peers can fetch
    /// it from this node.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::pull`], after it has tried every platform.
    pub async fn replicate(
        &self,
        pinned: &Reference,
        platforms: &BTreeSet<Platform>,
        credentials: &RegistryCredentials,
    ) -> Result<(), ImageError> {
        let is_new = self.inner.catalog.current().by_reference(pinned).is_none();
        let mut result = Ok(());
        for platform in platforms {
            match self.pull(pinned, platform, credentials, |_| ()).await {
                Ok(_) | Err(ImageError::NoPlatform { .. }) => {}
                Err(error) => result = Err(error),
            }
        }
        if is_new && self.inner.catalog.current().by_reference(pinned).is_some() {
            self.adopt_tag(pinned).await?;
        }
        result
    }

    /// Verifies `credentials` against a registry without storing them. `registry` is written as in
    /// an image name.
    ///
    /// # Errors
    ///
    /// Fails if the registry rejects the credentials or is unreachable.
    pub async fn check_login(
        &self,
        registry: &str,
        credentials: Credentials,
    ) -> Result<(), ImageError> {
        // Validate the registry name by parsing it as part of a reference.
        let reference = format!("{registry}/image").parse::<Reference>()?;
        let checked = self.inner.registries.check_login(reference.registry(), credentials);
        Ok(checked.await.map_err(crate::RegistryError::during_login)?)
    }
}

/// Number of retries when no source has the image. A node that can reach the registry may be about
/// to pull it.
const MAX_RETRIES: usize = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Pulls an image with retries and returns its ID. Space is reclaimed as layers arrive, because the
/// sizes that a registry declares are untrusted. If the disk was too full to start, evicts images
/// and retries once.
async fn pull_with_retries(
    store: Arc<Inner>,
    reference: Reference,
    platform: Platform,
    credentials: RegistryCredentials,
    tracker: Arc<PullTracker>,
) -> Result<Digest, ImageError> {
    let attempt = || {
        let reference = reference.clone();
        let platform = platform.clone();
        pull(Arc::clone(&store), reference, platform, credentials.clone(), Arc::clone(&tracker))
    };

    let is_present = find_local_by_digest(&store, &reference, &platform).is_some();
    let started = Instant::now();
    let mut pulled = attempt().await;
    for _ in 0..MAX_RETRIES {
        if !matches!(pulled, Err(ImageError::Unavailable(_) | ImageError::NoReplica(_))) {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        pulled = attempt().await;
    }

    if matches!(pulled, Err(ImageError::DiskFull { .. })) && store.reclaim_space().await?.freed > 0
    {
        pulled = attempt().await;
    }
    if pulled.is_err() {
        store.pull_metrics.failures.inc();
    } else if !is_present {
        store.pull_metrics.durations.observe(started.elapsed().as_secs_f64());
    }
    pulled
}

/// Makes one attempt to pull an image, and returns its ID.
async fn pull(
    store: Arc<Inner>,
    reference: Reference,
    platform: Platform,
    credentials: RegistryCredentials,
    tracker: Arc<PullTracker>,
) -> Result<Digest, ImageError> {
    let name = reference.familiar();
    if let Some((id, digest)) = find_local_by_digest(&store, &reference, &platform) {
        ImageStore { inner: Arc::clone(&store) }.authorize(&id, &name, &credentials).await?;
        let _ = tracker.resolved.set(digest);
        store.content.mark_used(&id);
        return Ok(id);
    }

    let chain = Arc::new(SourceChain::new(&store, &reference, &credentials));
    let plan = fetch_plan(&chain, &reference, &platform).await?;
    chain.set_manifest(&plan.documents[0].0);
    let _ = tracker.resolved.set(plan.top.clone());
    let signed = check_signatures(&store, &reference, &credentials, &plan).await?;
    let id = plan.manifest.config.digest.clone();

    let documents = plan.documents.iter().map(|(digest, _)| digest);
    let blob_lease = Lease::new(&store, documents.chain([&id]).cloned().collect());
    let (config, mut owners) = chain.config(&plan.manifest.config).await?;
    let search = OwnerSearch {
        store: &store,
        id: &id,
        manifest: &plan.documents[0].0,
        reference: Some(&reference),
        credentials: &credentials,
    };
    if credentials.is_local_image || reference.registry() == CLUSTER {
        // A replica must know the image's owners after the node that built it is lost.
        owners = search.complete(owners, |owners| owners.cover(&reference)).await;
    }
    // Authorize before progress reports reveal the layer digests, which suffice to read the layers.
    let owners = search.authorize(&name, owners).await?;

    let diff_ids = check_config(&name, &config, &plan.manifest, &platform)?;
    let layer_lease = Lease::new(&store, diff_ids.clone());

    let rows: Vec<LayerTracker> = plan
        .manifest
        .layers
        .iter()
        .map(|blob| LayerTracker::new(blob.digest.clone(), blob.size))
        .collect();
    let rows = tracker.rows.get_or_init(|| rows);
    let wanted = plan.manifest.layers.iter().zip(&diff_ids).zip(rows);
    let queue = Arc::default();
    let unproven = search.unproven_layers(&owners, &diff_ids).await;
    let fetched = try_join_all(wanted.map(|((blob, diff_id), row)| {
        if unproven.contains(diff_id) {
            Either::Left(layer::prove(&store, &chain, &reference, blob, diff_id, row))
        } else {
            Either::Right(layer::fetch(&store, &chain, &queue, &reference, blob, diff_id, row))
        }
    }))
    .await;

    if matches!(fetched, Err(ImageError::DiskFull { .. })) {
        // Release the downloaded layers, because their space is needed.
        store.content.release_retained(&diff_ids);
    }
    fetched?;

    let mut names = vec![reference.with_digest(plan.top.clone())];
    if reference.digest().is_none() {
        names.push(reference.clone());
    }

    let documents = Documents { config: (id.clone(), config), manifests: plan.documents, platform };
    store
        .blocking(&name, move |store| {
            let id = store.register_image(documents, &names, owners, Some(SystemTime::now()))?;
            if let Some(signed) = signed {
                signed.store(store, &id)?;
            }
            // This thread owns the leases because it continues even if the pull is cancelled.
            drop((blob_lease, layer_lease));
            Ok(())
        })
        .await?;

    tracing::info!(image = name, id = %id, "image pulled");
    Ok(id)
}

/// Verifies the image's signature if the policy requires one.
async fn check_signatures(
    store: &Inner,
    reference: &Reference,
    credentials: &RegistryCredentials,
    plan: &Plan,
) -> Result<Option<signature::Signed>, ImageError> {
    let signers = store.registries.signers(reference);
    if signers.is_empty() {
        return Ok(None);
    }

    let sources = Sources::new(&store.registries, reference, credentials);
    let manifests: Vec<&Digest> = plan.documents.iter().rev().map(|(digest, _)| digest).collect();
    let checked = signature::check(store, &sources, reference, &manifests, signers);
    checked.await.map(Some)
}

/// Checks that the image's config matches its manifest and `platform`, and returns its diff IDs.
fn check_config(
    name: &str,
    config: &[u8],
    manifest: &Manifest,
    platform: &Platform,
) -> Result<Vec<Digest>, ImageError> {
    let broken = |what, source| ImageError::Manifest { image: name.to_owned(), what, source };
    let (parsed, diff_ids) =
        manifest::read_config(config).map_err(|source| broken("configuration", source))?;
    let layers = manifest.layers.len();
    let count = diff_ids.len();
    if layers != count {
        return Err(broken("manifest", ManifestError::Layers { layers, diff_ids: count }));
    }

    let image_platform = manifest::platform_of(&parsed).unwrap_or_else(|| platform.clone());
    // As in Docker, the default platform accepts any architecture, because the image may be
    // mislabeled or run under emulation.
    let is_default = *platform == Platform::host() && platform.os == image_platform.os;
    if !is_default && platform.rank(&image_platform).is_none() {
        return Err(ImageError::NoPlatform {
            image: name.to_owned(),
            wanted: platform.clone(),
            available: vec![image_platform],
        });
    }
    Ok(diff_ids)
}

/// Returns the ID of the intact local image for a digest reference, and the reference's digest.
/// Such a pull needs no registry request.
fn find_local_by_digest(
    store: &Inner,
    reference: &Reference,
    platform: &Platform,
) -> Option<(Digest, Digest)> {
    let digest = reference.digest()?;
    let index = store.catalog.current();
    let id = index.variant(reference, platform)?;
    let is_damaged =
        index.images.get(&id)?.layers.iter().any(|layer| store.content.is_damaged(layer));
    (!is_damaged).then(|| (id, digest.clone()))
}

/// Resolves the reference to the manifest for `platform`.
async fn fetch_plan(
    chain: &SourceChain,
    reference: &Reference,
    platform: &Platform,
) -> Result<Plan, ImageError> {
    let image = reference.familiar();
    let broken = |source| ImageError::Manifest { image: image.clone(), what: "manifest", source };
    // The chain takes `Ok` for a tag and `Err` for a digest.
    let version = match (reference.digest(), reference.tag()) {
        (Some(digest), _) => Err(digest),
        (None, tag) => Ok(tag.unwrap_or("latest")),
    };

    let top = chain.document(version).await?;
    let document = manifest::read(top.content_type.as_deref(), &top.bytes).map_err(broken)?;
    let index = match document {
        Document::Manifest(manifest) => {
            return Ok(Plan {
                top: top.digest.clone(),
                manifest,
                documents: vec![(top.digest, top.bytes)],
            });
        }
        Document::Index(index) => index,
    };

    let chosen = if *platform == Platform::host() {
        index.choose_for_host()
    } else {
        index.choose(platform)
    };
    let chosen = chosen.ok_or_else(|| ImageError::NoPlatform {
        image: image.clone(),
        wanted: platform.clone(),
        available: index.platforms(),
    })?;

    let fetched = chain.document(Err(&chosen.digest)).await?;
    match manifest::read(fetched.content_type.as_deref(), &fetched.bytes).map_err(broken)? {
        Document::Manifest(manifest) => Ok(Plan {
            top: top.digest.clone(),
            manifest,
            documents: vec![(fetched.digest, fetched.bytes), (top.digest, top.bytes)],
        }),
        Document::Index(_) => Err(broken(ManifestError::Type("nested index".to_owned()))),
    }
}
