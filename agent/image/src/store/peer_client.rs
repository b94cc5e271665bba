//! The interface through which the store reaches other nodes. The agent implements it.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use shoal_proto::NodeId;

use super::Removed;
use crate::oci::digest::Digest;

/// Another node that has a blob, or is getting it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Who it is, by its certificate.
    pub node: NodeId,
    /// Where it is to be found, as HOST:PORT.
    pub address: String,
}

/// A blob that a node needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// Its digest.
    pub blob: Digest,
    /// The manifest of the image that it is a part of, where it is none itself.
    pub manifest: Option<Digest>,
    /// No registry gives it to this node: it is to have it from nodes that began later, too.
    pub is_last: bool,
    /// The digest is a layer's own, and whichever blob holds it on a node will do.
    pub any_form: bool,
}

/// A part of a blob.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Part {
    /// Its bytes; none when they have not come to that node yet.
    pub data: Bytes,
    /// Bytes of the whole blob, where the node has it.
    pub size: Option<u64>,
}

/// What others know an image by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownAs {
    /// Its manifest, and the indexes that it came by.
    pub documents: BTreeSet<Digest>,
    /// Its names with a tag, in full.
    pub names: Vec<String>,
}

/// What is gone of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// The image's id.
    pub id: Digest,
    /// Names that it has lost, in their short form.
    pub untagged: Vec<String>,
    /// The image itself is gone.
    pub is_deleted: bool,
    /// Why, when nobody has asked for it; else empty.
    pub reason: &'static str,
}

impl Removal {
    pub(crate) fn new(id: Digest, removed: &Removed, reason: &'static str) -> Self {
        let (untagged, is_deleted) = (removed.untagged.clone(), !removed.deleted.is_empty());
        Self { id, untagged, is_deleted, reason }
    }
}

/// Why a node gives nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The blob has never come there, or is gone.
    #[error("it does not have the blob")]
    Missing,
    /// It can't be reached, or has something else to say.
    #[error("{0}")]
    Failed(String),
}

/// The other nodes of the cluster, as far as images go.
pub trait Peers: Send + Sync {
    /// Whom to ask for a blob, the best first. Nobody: this node is to get it elsewhere, and others are sent to it
    /// meanwhile. `avoid`: nodes that did not serve.
    fn find<'a>(
        &'a self,
        wanted: &'a Wanted,
        avoid: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Vec<Peer>>;

    /// A part of a blob, from there on and not longer than that.
    ///
    /// # Errors
    ///
    /// The node does not have it, or does not answer.
    fn read<'a>(
        &'a self,
        peer: &'a Peer,
        wanted: &'a Wanted,
        at: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Part, PeerError>>;

    /// This node has a blob that it was looking for, or does not look for it any more.
    fn ended(&self, blob: &Digest, has: bool);

    /// Which images this node must keep, because a service needs them and too few others have them; nothing when
    /// nobody is in reach who can say.
    fn needed<'a>(&'a self, images: &'a [KnownAs]) -> BoxFuture<'a, Vec<bool>>;

    /// Images are gone from this node, for people to read of.
    fn removed(&self, images: Vec<Removal>);
}
