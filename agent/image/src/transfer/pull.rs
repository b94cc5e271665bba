//! Pulls: from a name to an image that is here, whole and verified.
//!
//! One task does the work for all who ask for the same thing; each of them hears of its progress.

mod layer;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::try_join_all;
use shoal_proto::spec::platform::Platform;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::image::Image;
use crate::oci::manifest::{self, Document, Manifest, ManifestError};
use crate::oci::reference::Reference;
use crate::progress::{Board, PullEvent, Row, follow};
use crate::registry::{Credentials, Logins, Sources};
use crate::signature;
use crate::store::assemble::Documents;
use crate::store::{ImageStore, Inner, Lease};
use crate::transfer::source_chain::Supply;

/// What is known of an image, checked, before its layers are fetched.
struct Plan {
    /// What the name means there: an index or a manifest.
    top: Digest,
    manifest: Manifest,
    /// Its manifest, and the index if there is one.
    documents: Vec<(Digest, Bytes)>,
}

impl ImageStore {
    /// Fetches an image from its registry, unless it is here, and tells `progress` about it. What
    /// others are pulling at the same time with the same logins is shared. Dropped, it stops; layers that
    /// have come whole wait an hour for the next pull that needs them. A tag before a digest is anybody's word, and the image
    /// does not get it: see [`Self::adopt_tag`].
    ///
    /// # Errors
    ///
    /// When the registry can't be reached, doesn't have or give the image, has no variant of it for
    /// the platform, or what it gives is damaged; when the disk is full.
    pub async fn pull(
        &self,
        reference: &Reference,
        platform: &Platform,
        logins: &Logins,
        progress: impl FnMut(PullEvent) + Send,
    ) -> Result<Image, ImageError> {
        let name = reference.familiar();
        let key = (reference.to_string(), platform.clone(), logins.clone());
        let (flight, _) = self.inner.pulls.join(key, |board| {
            let (reference, platform) = (reference.clone(), platform.clone());
            pull_with_room(Arc::clone(&self.inner), reference, platform, logins.clone(), board)
        });
        let result = follow(&flight.progress, flight.wait(), progress).await;
        let id = result.unwrap_or_else(|| Err(ImageError::Interrupted(name.clone())))?;
        let image = self.blocking(&name, move |inner| inner.image(&id)).await?;
        image.ok_or(ImageError::NotHere(name))
    }
}

impl ImageStore {
    /// Asks a registry, called as in image names, whether it takes the credentials. Nothing is kept.
    ///
    /// # Errors
    ///
    /// When it refuses them or can't be reached.
    pub async fn check_login(
        &self,
        registry: &str,
        credentials: Credentials,
    ) -> Result<(), ImageError> {
        // Names of registries are checked with the images'.
        let reference = format!("{registry}/image").parse::<Reference>()?;
        let checked = self.inner.registries.check_login(reference.registry(), credentials);
        Ok(checked.await?)
    }
}

/// Another node may be getting just now what this one finds nowhere: it may reach a registry that this one
/// does not.
const TRIES: usize = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// The shared work. Returns the image's id. Layers get their room as they come, since their sizes are the registry's word;
/// it is done once more where the disk was too full even to begin.
async fn pull_with_room(
    store: Arc<Inner>,
    reference: Reference,
    platform: Platform,
    logins: Logins,
    board: Arc<Board>,
) -> Result<Digest, ImageError> {
    let once = || {
        let (reference, platform) = (reference.clone(), platform.clone());
        pull(Arc::clone(&store), reference, platform, logins.clone(), Arc::clone(&board))
    };
    let mut pulled = once().await;
    for _ in 0..TRIES {
        if !matches!(pulled, Err(ImageError::Nowhere(_))) {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        pulled = once().await;
    }
    match pulled {
        Err(ImageError::DiskFull { path }) => match store.make_room().await?.freed {
            0 => Err(ImageError::DiskFull { path }),
            _ => once().await,
        },
        result => result,
    }
}

async fn pull(
    store: Arc<Inner>,
    reference: Reference,
    platform: Platform,
    logins: Logins,
    board: Arc<Board>,
) -> Result<Digest, ImageError> {
    if let Some((id, digest)) = pinned_here(&store, &reference, &platform) {
        let _ = board.resolved.set(digest);
        store.content.use_now(&id);
        return Ok(id);
    }
    let name = reference.familiar();
    let supply = Arc::new(Supply::new(&store, &reference, &logins));
    let plan = plan(&supply, &reference, &platform).await?;
    supply.is_of(&plan.documents[0].0);
    let _ = board.resolved.set(plan.top.clone());
    let signers = store.registries.signers(&reference);
    let mut signed = None;
    if !signers.is_empty() {
        let sources = Sources::new(&store.registries, &reference, &logins);
        let manifests: Vec<&Digest> = plan.documents.iter().rev().map(|(own, _)| own).collect();
        let checked = signature::check(&store, &sources, &reference, &manifests, signers);
        signed = Some(checked.await?);
    }
    let id = plan.manifest.config.digest.clone();

    let documents = plan.documents.iter().map(|(digest, _)| digest);
    let blob_lease = Lease::new(&store, documents.chain([&id]).cloned().collect());
    let config = supply.config(&plan.manifest.config).await?;
    let broken = |what, source| ImageError::Manifest { image: name.clone(), what, source };
    let (config_read, diff_ids) =
        manifest::read_config(&config).map_err(|source| broken("configuration", source))?;
    let (layers, count) = (plan.manifest.layers.len(), diff_ids.len());
    if layers != count {
        return Err(broken("manifest", ManifestError::Layers { layers, diff_ids: count }));
    }
    let own_platform = manifest::platform_of(&config_read).unwrap_or_else(|| platform.clone());
    if platform.rank(&own_platform).is_none() {
        let (wanted, available) = (platform, vec![own_platform]);
        return Err(ImageError::NoPlatform { image: name, wanted, available });
    }
    let layer_lease = Lease::new(&store, diff_ids.clone());

    let rows: Vec<Row> =
        plan.manifest.layers.iter().map(|l| Row::new(l.digest.clone(), l.size)).collect();
    let rows = board.rows.get_or_init(|| rows);
    let wanted = plan.manifest.layers.iter().zip(&diff_ids).zip(rows);
    let queue = Arc::default();
    let fetched = try_join_all(wanted.map(|((blob, diff_id), row)| {
        layer::fetch(&store, &supply, &queue, &reference, blob, diff_id, row)
    }))
    .await;
    if matches!(fetched, Err(ImageError::DiskFull { .. })) {
        // Those that have come take the room that is missing.
        store.content.wait_no_more(&diff_ids);
    }
    fetched?;

    let mut names = vec![reference.at(plan.top.clone())];
    if reference.digest().is_none() {
        names.push(reference.clone());
    }
    let documents = Documents { config: (id.clone(), config), manifests: plan.documents, platform };
    store
        .blocking(&name, move |store| {
            let id = store.keep_image(documents, &names, Some(SystemTime::now()))?;
            if let Some(signed) = signed {
                signed.keep(store, &id)?;
            }
            // Held by this thread, which goes on even if nobody waits for the pull any more.
            drop((blob_lease, layer_lease));
            Ok(())
        })
        .await?;
    tracing::info!(image = name, id = %id, "image pulled");
    Ok(id)
}

/// The image that a digest pins, if it is here: then there is nothing to ask a registry.
fn pinned_here(
    store: &Inner,
    reference: &Reference,
    platform: &Platform,
) -> Option<(Digest, Digest)> {
    let digest = reference.digest()?;
    let index = store.catalog.current();
    let id = index.by_reference(reference)?;
    let record = index.images.get(&id)?;
    platform.rank(&record.platform).map(|_| (id, digest.clone()))
}

/// Finds out what the image is.
async fn plan(
    supply: &Supply,
    reference: &Reference,
    platform: &Platform,
) -> Result<Plan, ImageError> {
    let image = reference.familiar();
    let broken = |source| ImageError::Manifest { image: image.clone(), what: "manifest", source };
    let version = match (reference.digest(), reference.tag()) {
        (Some(digest), _) => Err(digest),
        (None, tag) => Ok(tag.unwrap_or("latest")),
    };
    let top = supply.document(version).await?;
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
    let chosen = index.choose(platform).ok_or_else(|| ImageError::NoPlatform {
        image: image.clone(),
        wanted: platform.clone(),
        available: index.platforms(),
    })?;
    let own = supply.document(Err(&chosen.digest)).await?;
    match manifest::read(own.content_type.as_deref(), &own.bytes).map_err(broken)? {
        Document::Manifest(manifest) => Ok(Plan {
            top: top.digest.clone(),
            manifest,
            documents: vec![(own.digest, own.bytes), (top.digest, top.bytes)],
        }),
        Document::Index(_) => Err(broken(ManifestError::Type("an index in an index".to_owned()))),
    }
}
