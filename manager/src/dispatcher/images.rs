//! Who has which images: what nodes say of it, and what they are told.

use std::time::SystemTime;

use shoal_core::dispatch::rate_limit::of_log;
use shoal_core::image::locations::{self, ContentKey, Needed, Told, Wanted};
use shoal_core::store::removed_image;
use shoal_proto::NodeId;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    BlobSource, CheckImagesRequest, CheckImagesResponse, EndSearchRequest, FindBlobRequest,
    FindBlobResponse, ImageReport, KnownImage, TellRemovedImagesRequest,
};
use tonic::Status;

use super::{CHANGE, Dispatcher};
use crate::join::missing;
use crate::random;

/// Nodes that one says to be of no use.
const MOST_AVOIDED: usize = 64;
/// Entries of the history that one request makes.
const MOST_TOLD: usize = 1000;

fn key(digest: &str) -> Result<ContentKey, Status> {
    ContentKey::of(digest).ok_or_else(|| Status::invalid_argument("that is no digest"))
}

impl Dispatcher {
    /// A node has other images than it had.
    pub(super) fn note_images(&self, node: NodeId, told: Told, report: &ImageReport) {
        let [added, removed] = [&report.added, &report.removed];
        let (added, removed) = (ContentKey::unpack(added), ContentKey::unpack(removed));
        self.holders().note(node, told, added, removed);
    }

    /// Nodes tell the leader alone what they have.
    fn check_leads(&self) -> Result<(), Status> {
        match self.shared.raft.is_leader() {
            true => Ok(()),
            false => Err(Status::unavailable("this manager does not lead")),
        }
    }

    pub(super) fn sources_of(
        &self,
        node: NodeId,
        request: &FindBlobRequest,
    ) -> Result<FindBlobResponse, Status> {
        self.check_leads()?;
        let manifest = Some(&request.manifest).filter(|manifest| !manifest.is_empty());
        let avoid = request.avoid.iter().take(MOST_AVOIDED);
        let wanted = Wanted {
            blob: key(&request.digest)?,
            manifest: manifest.map(|manifest| key(manifest)).transpose()?,
            avoid: avoid.filter_map(|node| node.parse().ok()).collect(),
            is_last: request.last,
        };
        let (random, now) = (random::bits(), self.now());
        let found = self.holders().seek(node, &wanted, random, now);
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
        self.holders().ended(node, key(&request.digest)?, request.found, self.now());
        Ok(())
    }

    pub(super) fn needed_images(
        &self,
        node: NodeId,
        request: &CheckImagesRequest,
    ) -> Result<CheckImagesResponse, Status> {
        self.check_leads()?;
        let needed = Needed::of(&self.shared.raft.store());
        let holders = self.holders();
        let is_needed = |image: &KnownImage| {
            let documents: Vec<_> = ContentKey::unpack(&image.documents).collect();
            holders.is_needed(node, &documents, &image.names, &needed)
        };
        Ok(CheckImagesResponse { needed: request.images.iter().map(is_needed).collect() })
    }

    /// People read in the history what is gone from a node.
    pub(super) async fn tell_removed(
        &self,
        id: NodeId,
        request: &TellRemovedImagesRequest,
    ) -> Result<(), Status> {
        let store = self.shared.raft.store();
        let node = store.node(id).ok_or_else(|| missing(&store, id))?;
        let time = timestamp(SystemTime::now());
        let entries = request.images.iter().flat_map(|image| removed_image(node, image, time));
        let entries: Vec<_> = entries.take(MOST_TOLD).collect();
        // By what the log gets: a few bytes of a request can be an entry.
        let bytes = entries.iter().map(prost::Message::encoded_len).sum();
        self.shared.calls.admit(id, CHANGE + of_log(bytes)).await?;
        self.change(|_, _, changes| {
            entries.iter().for_each(|entry| changes.tell(entry.clone()));
            Ok(())
        })
        .await
    }
}
