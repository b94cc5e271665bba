//! The interface through which the store reaches other nodes. The agent implements it.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use shoal_proto::NodeId;
use shoal_proto::v1::{BuiltImage, BuiltImageUse, ImageOwner};

use super::Removed;
use crate::oci::digest::Digest;

/// Another node that has a blob or is downloading it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The node ID in the peer's certificate.
    pub node: NodeId,
    /// The peer's address as `HOST:PORT`.
    pub address: String,
}

/// A request for a blob from peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobRequest {
    /// The blob's digest.
    pub blob: Digest,
    /// The manifest of the image that contains the blob, unless the blob is itself a manifest.
    pub manifest: Option<Digest>,
    /// Whether peers are the last resort because no registry serves the blob. If so, nodes that
    /// started downloading later are also eligible.
    pub is_last_resort: bool,
    /// Whether `blob` is a diff ID, so that any blob of that layer is acceptable.
    pub any_form: bool,
}

/// A byte range of a blob.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlobPart {
    /// The data, which is empty if the peer has not received it yet.
    pub data: Bytes,
    /// The total blob size in bytes, if the peer has the complete blob.
    pub size: Option<u64>,
    /// The image's owners if the blob is an image config.
    pub owners: Vec<ImageOwner>,
}

/// The digests and tags that identify an image across the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageIdentifiers {
    /// The digests of the image's manifest and of the indexes that led to it.
    pub documents: BTreeSet<Digest>,
    /// The image's fully qualified tags.
    pub names: Vec<String>,
}

/// An event describing an image that was untagged or deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// The image's id.
    pub id: Digest,
    /// The removed tags, in short form.
    pub untagged: Vec<String>,
    /// Whether the image itself was deleted.
    pub is_deleted: bool,
    /// The reason for an automatic removal. Empty if a user requested it.
    pub reason: &'static str,
}

impl Removal {
    pub(crate) fn new(id: Digest, removed: &Removed, reason: &'static str) -> Self {
        let untagged = removed.untagged.clone();
        let is_deleted = !removed.deleted.is_empty();
        Self { id, untagged, is_deleted, reason }
    }
}

/// An error while reading a blob from a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The peer does not have the blob.
    #[error("the peer does not have the blob")]
    Missing,
    /// The peer is unreachable or returned another error.
    #[error("{0}")]
    Failed(String),
}

/// The image store's interface to the other nodes of the cluster.
pub trait Peers: Send + Sync {
    /// Returns the peers to fetch a blob from, best first, excluding the nodes in `avoid`. An empty
    /// list means that this node should fetch it from a registry, and other nodes are directed here
    /// meanwhile.
    fn find<'a>(
        &'a self,
        request: &'a BlobRequest,
        avoid: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Vec<Peer>>;

    /// Reads up to `length` bytes of a blob from `peer`, starting at offset `at`.
    ///
    /// # Errors
    ///
    /// Fails if the peer does not have the blob or does not respond.
    fn read<'a>(
        &'a self,
        peer: &'a Peer,
        request: &'a BlobRequest,
        at: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<BlobPart, PeerError>>;

    /// Reports that this node has stopped fetching `blob`, and whether it now has it.
    fn report_finished(&self, blob: &Digest, has: bool);

    /// Returns, for each image, whether this node must keep it because a service needs it and too
    /// few other nodes have it. Returns an empty list if no manager is reachable.
    fn needed<'a>(&'a self, images: &'a [ImageIdentifiers]) -> BoxFuture<'a, Vec<bool>>;

    /// Returns the cluster's ID, and what it needs each of the images for. Returns `None` if the
    /// leader is unreachable or cannot tell.
    fn uses_of(
        &self,
        images: Vec<BuiltImage>,
    ) -> BoxFuture<'_, Option<(String, Vec<BuiltImageUse>)>>;

    /// Reports removed images so that they appear as events.
    fn report_removed(&self, images: Vec<Removal>);
}
