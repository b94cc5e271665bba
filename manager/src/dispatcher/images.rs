//! Handles nodes' image reports and their queries about image locations.

use std::time::SystemTime;

use shoal_core::dispatch::rate_limit::log_write_cost;
use shoal_core::image::locations::{self, BlobQuery, ContentKey, RequiredImages, SessionToken};
use shoal_core::image::replicas;
use shoal_core::store::{Store, removed_image};
use shoal_proto::NodeId;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    BlobSource, BuiltImage, BuiltImageUse, CheckImagesRequest, CheckImagesResponse,
    EndSearchRequest, FindBlobRequest, FindBlobResponse, ImageReport, KnownImage,
    ReportRemovedImagesRequest,
};
use tonic::Status;

use super::{Dispatcher, WRITE_COST};
use crate::join::missing;
use crate::{linearizable_read, random};

/// Maximum number of sources that one request may exclude.
const MAX_AVOIDED: usize = 64;
/// Maximum number of history entries that one request may create.
const MAX_EVENTS: usize = 1000;

fn key(digest: &str) -> Result<ContentKey, Status> {
    ContentKey::from_digest(digest).ok_or_else(|| Status::invalid_argument("invalid digest"))
}

impl Dispatcher {
    /// Applies a node's report of added and removed images.
    pub(super) fn record_images(&self, node: NodeId, session: SessionToken, report: &ImageReport) {
        let added = ContentKey::unpack(&report.added);
        let removed = ContentKey::unpack(&report.removed);
        self.image_locations().record_images(node, session, added, removed);
    }

    /// Returns whether it is certain that no ready node has a manifest or index.
    pub(crate) fn is_image_missing(&self, store: &Store, image: ContentKey) -> bool {
        self.image_locations().is_missing(store, image)
    }

    /// Fails unless this manager is the leader, which alone tracks image locations.
    fn require_leader(&self) -> Result<(), Status> {
        match self.shared.raft.is_leader() {
            true => Ok(()),
            false => Err(Status::unavailable("this manager is not the leader")),
        }
    }

    pub(super) fn sources_of(
        &self,
        node: NodeId,
        request: &FindBlobRequest,
    ) -> Result<FindBlobResponse, Status> {
        self.require_leader()?;
        let manifest = Some(&request.manifest).filter(|manifest| !manifest.is_empty());
        let avoid = request.avoid.iter().take(MAX_AVOIDED);
        let query = BlobQuery {
            blob: key(&request.digest)?,
            manifest: manifest.map(|manifest| key(manifest)).transpose()?,
            avoid: avoid.filter_map(|node| node.parse().ok()).collect(),
            registry_failed: request.registry_failed,
        };
        let random = random::bits();
        let now = self.now();
        let found = self.image_locations().find_sources(node, &query, random, now);
        let source = |found: locations::Source| BlobSource {
            node_id: found.node.to_string(),
            address: found.address,
        };
        Ok(FindBlobResponse { sources: found.into_iter().map(source).collect() })
    }

    pub(super) fn search_ended(
        &self,
        node: NodeId,
        request: &EndSearchRequest,
    ) -> Result<(), Status> {
        self.image_locations().end_search(node, key(&request.digest)?, request.found, self.now());
        Ok(())
    }

    fn uses_of(&self, store: &Store, images: &[BuiltImage]) -> Vec<BuiltImageUse> {
        if images.is_empty() {
            return Vec::new();
        }

        let mut references = self.shared.image_references.lock();
        references.refresh(store);
        references.uses(images)
    }

    pub(super) async fn needed_images(
        &self,
        node: NodeId,
        request: &CheckImagesRequest,
    ) -> Result<CheckImagesResponse, Status> {
        self.require_leader()?;
        // The node deletes images, so a deposed leader must not respond from an outdated store.
        let store = linearizable_read::barrier(&self.shared.raft).await?;
        let built = self.uses_of(&store, &request.built);
        let cluster =
            store.cluster().ok_or_else(|| Status::unavailable("no cluster exists yet"))?;
        let cluster_id = cluster.state.id.clone();
        if request.images.is_empty() {
            return Ok(CheckImagesResponse { needed: Vec::new(), built, cluster_id });
        }

        let needed = RequiredImages::from_store(&store);
        let replicas = replicas::kept_by(&store, node);
        let holders = self.image_locations();
        let is_needed = |image: &KnownImage| {
            let documents: Vec<_> = ContentKey::unpack(&image.manifests).collect();
            documents.iter().any(|document| replicas.contains(document))
                || holders.is_needed(node, &documents, &image.names, &needed)
        };
        let needed = request.images.iter().map(is_needed).collect();
        Ok(CheckImagesResponse { needed, built, cluster_id })
    }

    /// Records a node's removed images in the event history.
    pub(super) async fn record_removed(
        &self,
        id: NodeId,
        request: &ReportRemovedImagesRequest,
    ) -> Result<(), Status> {
        let store = self.shared.raft.store();
        let node = store.node(id).ok_or_else(|| missing(&store, id))?;
        let time = timestamp(SystemTime::now());
        let entries = request.images.iter().flat_map(|image| removed_image(node, image, time));
        let entries: Vec<_> = entries.take(MAX_EVENTS).collect();
        // Charge for the bytes written to the log, since a small request can expand into many
        // entries.
        let bytes = entries.iter().map(prost::Message::encoded_len).sum();
        self.shared.calls.admit(id, WRITE_COST + log_write_cost(bytes)).await?;
        self.change(|_, _, changes| {
            entries.iter().for_each(|entry| changes.record_event(entry.clone()));
            Ok(())
        })
        .await
    }
}
