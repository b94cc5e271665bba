//! Checks that a deployer may read a resolved image.
//!
//! This node may not know all owners: another stack may have built the same image on another node,
//! or a registry may have it. Peers and the registry are therefore asked before a denial.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use shoal_proto::spec::image_name::{CLUSTER, DOCKER_HUB};
use tokio::time::timeout;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::MAX_DOCUMENT;
use crate::oci::owners::Owners;
use crate::oci::reference::Reference;
use crate::registry::{RegistryCredentials, Sources};
use crate::store::peer_client::BlobRequest;
use crate::store::{ImageStore, Inner};

/// Maximum number of lookups of peers. Each returns up to four.
const MAX_LOOKUPS: usize = 16;
/// Timeout of one request to a peer or a registry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

impl ImageStore {
    /// Checks that the reader in `credentials`, if any, may read the local image `id`, to which
    /// `name` has resolved.
    ///
    /// # Errors
    ///
    /// Returns [`ImageError::OtherStack`] if the image belongs to other stacks.
    pub async fn authorize(
        &self,
        id: &Digest,
        name: &str,
        credentials: &RegistryCredentials,
    ) -> Result<(), ImageError> {
        let known = self.inner.owners(id);
        if credentials.reader.as_ref().is_none_or(|reader| known.permit(reader, id)) {
            return Ok(());
        }

        let index = self.inner.catalog.current();
        let image = index.images.get(id).ok_or_else(|| ImageError::NotFound(name.to_owned()))?;
        let reference =
            name.parse::<Reference>().ok().filter(|reference| !index.is_created_locally(reference));
        let top = reference.as_ref().and_then(|reference| index.top_digest(reference));
        let top = top.filter(|top| image.documents.contains(top));

        let search = OwnerSearch {
            store: &self.inner,
            id,
            manifest: top.as_ref().unwrap_or(&image.manifest),
            reference: reference.as_ref().filter(|_| top.is_some()),
            credentials,
        };
        let id = id.clone();
        let owners = search.authorize(name, known).await?;

        let add = move |store: &Arc<Inner>| {
            store.add(|index| {
                index.add_owners(&id, owners);
                Ok(())
            })
        };
        self.blocking(name, add).await
    }
}

/// A search for further owners of an image.
pub(super) struct OwnerSearch<'a> {
    pub(super) store: &'a Arc<Inner>,
    pub(super) id: &'a Digest,
    /// A manifest or index that is known to lead to `id`.
    pub(super) manifest: &'a Digest,
    /// The name whose registry may have the image.
    pub(super) reference: Option<&'a Reference>,
    pub(super) credentials: &'a RegistryCredentials,
}

impl OwnerSearch<'_> {
    /// Searches for owners beyond `known` until one permits the reader, and returns them all. Fails
    /// with [`ImageError::OtherStack`] if none does.
    pub(super) async fn authorize(&self, name: &str, known: Owners) -> Result<Owners, ImageError> {
        let Some(reader) = &self.credentials.reader else { return Ok(known) };
        let owners = self.complete(known, |owners| owners.permit(reader, self.id)).await;
        if owners.permit(reader, self.id) {
            return Ok(owners);
        }
        let grant = owners.grant(self.id);
        let user = reader.user.clone();
        Err(ImageError::OtherStack { image: name.to_owned(), grant, user })
    }

    /// Returns those of `layers` that the image must not take from this node's store, because only
    /// restricted images have them. A deployer's registry can list any layer in an image.
    pub(super) async fn unproven_layers<'l>(
        &self,
        owners: &Owners,
        layers: &'l [Digest],
    ) -> BTreeSet<&'l Digest> {
        let index = self.store.catalog.current();
        if owners.is_from_cluster() || index.images.contains_key(self.id) {
            return BTreeSet::new();
        }

        // A pull without a reader may still be for a deployer's service, as before a volume move.
        let is_open = |id: &Digest| {
            index.owners(id).is_some_and(|owners| match &self.credentials.reader {
                Some(reader) => owners.permit(reader, id),
                None => !owners.is_private(),
            })
        };
        let is_restricted = |layer: &&Digest| {
            let holders = index.images.iter().filter(|(_, image)| image.layers.contains(layer));
            let mut holders = holders.map(|(id, _)| id).peekable();
            holders.peek().is_some() && !holders.any(is_open)
        };

        let mut unproven: BTreeSet<_> = layers.iter().filter(is_restricted).collect();
        // A node that cannot reach the registry relies on a peer's completed pull.
        if !unproven.is_empty() && self.is_complete_on_a_peer().await {
            unproven.clear();
        }
        unproven
    }

    async fn is_complete_on_a_peer(&self) -> bool {
        let Some(peers) = self.store.peers.get() else { return false };
        // No node is downloading a random blob, so the lookup finds only nodes that have the image.
        let blob = Digest::of(&RandomState::new().hash_one(self.id.as_str()).to_be_bytes());
        let manifest = Some(self.manifest.clone());
        let request = BlobRequest { blob, manifest, is_last_resort: true, any_form: false };
        let found = peers.find(&request, &BTreeSet::new()).await;
        peers.report_finished(&request.blob, false);
        !found.is_empty()
    }

    /// Adds what peers and the registry know to `owners`, until `is_enough` accepts them.
    pub(super) async fn complete(
        &self,
        mut owners: Owners,
        is_enough: impl Fn(&Owners) -> bool + Sync,
    ) -> Owners {
        if !is_enough(&owners) {
            self.ask_peers(&mut owners, &is_enough).await;
        }
        if !is_enough(&owners)
            && let Ok(Some(more)) = timeout(REQUEST_TIMEOUT, self.ask_registry(&owners)).await
        {
            owners.add(more);
        }
        owners
    }

    async fn ask_peers(&self, owners: &mut Owners, is_enough: &(impl Fn(&Owners) -> bool + Sync)) {
        let Some(peers) = self.store.peers.get() else { return };
        let blob = self.id.clone();
        let manifest = Some(self.manifest.clone());
        let request = BlobRequest { blob, manifest, is_last_resort: true, any_form: false };

        let mut asked = BTreeSet::new();
        for _ in 0..MAX_LOOKUPS {
            let mut found = peers.find(&request, &asked).await;
            found.retain(|peer| asked.insert(peer.node));

            // Read one byte of the config, because each response also lists the image's owners.
            let mut reads = Vec::new();
            for peer in &found {
                reads.push(timeout(REQUEST_TIMEOUT, peers.read(peer, &request, 0, 1)));
            }
            for part in join_all(reads).await.into_iter().flatten().flatten() {
                owners.add(Owners::from_proto(&part.owners));
            }
            if found.is_empty() || is_enough(owners) {
                break;
            }
        }
        peers.report_finished(self.id, false);
    }

    /// Checks whether the registry has the image, and returns the owners that this proves.
    async fn ask_registry(&self, known: &Owners) -> Option<Owners> {
        let reference = self.reference?;
        let registry = Sources::new(&self.store.registries, reference, self.credentials);
        if reference.registry() == CLUSTER {
            registry.digest(self.manifest.as_str()).await.ok()?;
            let owners = if known.is_private() { Owners::private } else { Owners::shared };
            return Some(owners(slice::from_ref(reference)));
        }
        // Any short name implies Docker Hub, so do not query it for images built in the cluster.
        let is_short = !reference.familiar().contains('/');
        let is_built_here = self.credentials.is_local_image || (is_short && known.is_private());
        if reference.registry() == DOCKER_HUB && is_built_here {
            return None;
        }
        // A deployer's registry can claim any digest. Only the config's contents are proof.
        registry.small_blob(self.id, MAX_DOCUMENT).await.ok().map(|_| Owners::public())
    }
}
