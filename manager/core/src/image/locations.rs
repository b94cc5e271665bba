//! Tracks which nodes have which images or are downloading blobs, to select sources for
//! peer-to-peer transfers.
//!
//! This state lives only in the leader's memory. Agents report all their images when a session
//! starts and send deltas afterward, so a new leader rebuilds it quickly. Stale data only costs an
//! extra request or transfer, because downloaders verify every blob.
//!
//! Nodes that need the same blob form a queue. Each downloads from nodes ahead of it, which
//! prevents wait cycles. Only the first node pulls from the registry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use shoal_proto::NodeId;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{MountType, NodeState};

use crate::clock_random::Instant;
use crate::store::Store;

/// Maximum number of sources returned for one request.
pub const MAX_SOURCES: usize = 4;
/// Maximum number of candidates sampled from each set of nodes that have a blob.
const MAX_CANDIDATES: usize = 32;
/// Maximum number of manifests and indexes tracked per node.
const MAX_IMAGES: usize = 1000;
/// Maximum number of download queues that one node can be in.
const MAX_BLOBS: usize = 256;
/// How long a node remains a source for a blob after downloading it. By then it has either reported
/// the image or abandoned the pull.
const BLOB_SOURCE_TTL: Duration = Duration::from_secs(600);
/// Number of nodes that must keep an image that a service needs, so that one node can fail.
pub(super) const MIN_COPIES: usize = 2;

/// A 128-bit digest prefix used for lookups. Content is still verified against the full digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentKey(u128);

impl ContentKey {
    /// Encoded length of a key in bytes.
    pub const LENGTH: usize = size_of::<u128>();

    /// Creates a key from a digest such as `sha256:9f86…`. Returns `None` if the digest is
    /// malformed.
    #[must_use]
    pub fn from_digest(digest: &str) -> Option<Self> {
        let (_, hex) = digest.split_once(':')?;
        u128::from_str_radix(hex.get(..2 * Self::LENGTH)?, 16).ok().map(Self)
    }

    /// Concatenates keys into a byte string.
    pub fn pack(keys: impl IntoIterator<Item = Self>) -> Vec<u8> {
        keys.into_iter().flat_map(|key| key.0.to_be_bytes()).collect()
    }

    /// Decodes the output of [`Self::pack`], ignoring an incomplete trailing key.
    pub fn unpack(bytes: &[u8]) -> impl Iterator<Item = Self> {
        let (keys, _) = bytes.as_chunks();
        keys.iter().map(|key| Self(u128::from_be_bytes(*key)))
    }
}

/// A node's request for sources of a blob.
#[derive(Debug, Clone)]
pub struct BlobQuery {
    /// The requested blob.
    pub blob: ContentKey,
    /// The manifest that references the blob.
    pub manifest: Option<ContentKey>,
    /// Nodes to exclude because they failed to serve the blob.
    pub avoid: BTreeSet<NodeId>,
    /// Whether the node's registry pull failed, which moves it to the end of the queue.
    pub registry_failed: bool,
}

/// A node that has a blob or is downloading it, and that node's address.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Source {
    pub node: NodeId,
    pub address: String,
}

/// Identifies a node's session, so that reports from earlier sessions are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionToken(u64);

/// Image locations and download queues for all connected nodes.
#[derive(Debug, Default)]
pub struct ImageLocations {
    nodes: BTreeMap<NodeId, Member>,
    /// The nodes that have each manifest or index.
    images: BTreeMap<ContentKey, BTreeSet<NodeId>>,
    /// The download queue of each blob, by position.
    queues: BTreeMap<ContentKey, BTreeMap<u64, QueueEntry>>,
    /// Completed downloads as (time, blob, queue position), oldest first.
    done: VecDeque<(Instant, ContentKey, u64)>,
    /// Last number assigned to a session or queue entry. Numbers are never reused.
    last_number: u64,
}

#[derive(Debug)]
struct Member {
    session: SessionToken,
    address: String,
    host: Option<IpAddr>,
    images: BTreeSet<ContentKey>,
    /// Whether the node has reported its images in this session.
    has_reported: bool,
    /// Whether the node has had more images than `images` can hold.
    is_truncated: bool,
    /// The node's position in each blob's queue.
    positions: BTreeMap<ContentKey, u64>,
    /// Number of downloads that currently use this node as a source.
    active_uploads: usize,
}

/// A node's entry in a blob's download queue.
#[derive(Debug)]
struct QueueEntry {
    node: NodeId,
    complete: bool,
    /// The sources assigned to this download.
    from: Vec<NodeId>,
}

impl ImageLocations {
    /// Registers a new session for `node`, which is reachable at `address` (HOST:PORT).
    pub fn begin_session(&mut self, node: NodeId, address: &str) -> SessionToken {
        self.remove_node(node);
        self.last_number += 1;
        let session = SessionToken(self.last_number);
        let host = address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical());
        let member = Member {
            session,
            address: address.to_owned(),
            host,
            images: BTreeSet::new(),
            has_reported: false,
            is_truncated: false,
            positions: BTreeMap::new(),
            active_uploads: 0,
        };
        self.nodes.insert(node, member);
        session
    }

    /// Removes the node's state if the given session is still current.
    pub fn end_session(&mut self, node: NodeId, session: SessionToken) {
        if self.nodes.get(&node).is_some_and(|member| member.session == session) {
            self.remove_node(node);
        }
    }

    fn remove_node(&mut self, node: NodeId) {
        let Some(member) = self.nodes.remove(&node) else { return };
        for image in &member.images {
            self.remove_image(*image, node);
        }
        for (blob, position) in member.positions {
            self.dequeue(blob, position);
        }
    }

    fn remove_image(&mut self, image: ContentKey, node: NodeId) {
        if let Some(holders) = self.images.get_mut(&image) {
            holders.remove(&node);
            if holders.is_empty() {
                self.images.remove(&image);
            }
        }
    }

    /// Records the manifests and indexes that a node has added or removed.
    pub fn record_images(
        &mut self,
        node: NodeId,
        session: SessionToken,
        added: impl Iterator<Item = ContentKey>,
        removed: impl Iterator<Item = ContentKey>,
    ) {
        for image in removed {
            let member = self.nodes.get_mut(&node).filter(|member| member.session == session);
            if member.is_some_and(|member| member.images.remove(&image)) {
                self.remove_image(image, node);
            }
        }
        let Some(member) = self.nodes.get_mut(&node).filter(|member| member.session == session)
        else {
            return;
        };
        member.has_reported = true;
        for image in added {
            member.is_truncated |= member.images.len() >= MAX_IMAGES;
            if member.images.len() < MAX_IMAGES && member.images.insert(image) {
                self.images.entry(image).or_default().insert(node);
            }
        }
    }

    /// Returns whether it is certain that no ready node has a manifest or index. A new leader cannot
    /// tell until all of them have reported their images.
    #[must_use]
    pub fn is_missing(&self, store: &Store, image: ContentKey) -> bool {
        let is_known = |member: &Member| member.has_reported && !member.is_truncated;
        let mut ready = store.nodes().filter(|node| node.status.state() == NodeState::Ready);
        !self.images.contains_key(&image)
            && !self.nodes.is_empty()
            && ready.all(|node| self.nodes.get(&node.id).is_some_and(is_known))
    }

    /// Returns sources for a blob, preferring idle and nearby nodes and breaking ties with
    /// `random`. An empty result means that the node must use the registry. Also queues `node` as a
    /// source for other nodes.
    pub fn find_sources(
        &mut self,
        node: NodeId,
        query: &BlobQuery,
        random: u128,
        now: Instant,
    ) -> Vec<Source> {
        self.expire(now);
        if query.registry_failed {
            self.cancel(node, query.blob);
        }
        let Some(position) = self.enqueue(node, query.blob) else { return Vec::new() };

        let host = self.nodes.get(&node).and_then(|member| member.host);
        let mut found: Vec<_> = self.candidates(query, position, random).into_iter().collect();
        // Lower ranks come first, and `None` excludes a node. The load is compared first, in steps
        // of `MAX_SOURCES` uploads, so an idle distant node beats a busy nearby node.
        let rank = |(node, is_complete): &(NodeId, bool)| {
            let member = self.nodes.get(node).filter(|_| !query.avoid.contains(node))?;
            let is_far =
                !member.host.zip(host).is_some_and(|(source, other)| is_near(source, other));
            Some((member.active_uploads / MAX_SOURCES, is_far, !is_complete, member.active_uploads))
        };
        found.retain(|candidate| candidate.0 != node && rank(candidate).is_some());
        // Break ties randomly.
        found.sort_by_key(|candidate| (rank(candidate), candidate.0.bits() ^ random));
        found.truncate(MAX_SOURCES);

        let from: Vec<NodeId> = found.into_iter().map(|(node, _)| node).collect();
        let mut sources = Vec::new();
        for node in &from {
            if let Some(member) = self.nodes.get_mut(node) {
                member.active_uploads += 1;
                sources.push(Source { node: *node, address: member.address.clone() });
            }
        }
        if let Some(entry) =
            self.queues.get_mut(&query.blob).and_then(|queue| queue.get_mut(&position))
        {
            entry.from = from;
        }
        sources
    }

    /// Samples nodes that have the blob or are ahead of `position` in its queue. The value is
    /// whether the node has the complete blob.
    fn candidates(&self, query: &BlobQuery, position: u64, random: u128) -> BTreeMap<NodeId, bool> {
        let mut found = BTreeMap::new();
        // Each sample starts at a random point and wraps around, which spreads the load.
        let begin = NodeId::from_bits(random);
        for image in [Some(query.blob), query.manifest].into_iter().flatten() {
            let Some(holders) = self.images.get(&image) else { continue };
            let sample = holders.range(begin..).chain(holders.range(..begin)).take(MAX_CANDIDATES);
            found.extend(sample.map(|node| (*node, true)));
        }

        let Some(queue) = self.queues.get(&query.blob) else { return found };
        let first = queue.first_key_value().map_or(position, |(first, _)| *first);
        let begin = first + u64::try_from(random % u128::from(position - first + 1)).unwrap_or(0);
        let ahead = queue.range(begin..position).chain(queue.range(..begin)).take(MAX_CANDIDATES);
        let behind =
            queue.range(position..).take(MAX_CANDIDATES).filter(|(_, other)| other.complete);
        for (_, other) in ahead.chain(behind) {
            *found.entry(other.node).or_default() |= other.complete;
        }
        found
    }

    /// Returns the node's position in the blob's queue, appending the node if necessary.
    fn enqueue(&mut self, node: NodeId, blob: ContentKey) -> Option<u64> {
        let member = self.nodes.get(&node)?;
        if let Some(position) = member.positions.get(&blob).copied() {
            let entry = self.queues.get_mut(&blob).and_then(|queue| queue.get_mut(&position));
            if let Some(entry) = entry.filter(|entry| !entry.complete) {
                let from = std::mem::take(&mut entry.from);
                self.release_sources(&from);
                return Some(position);
            }
            // The node had the blob but lost it, so it rejoins at the end of the queue.
            self.cancel(node, blob);
        } else if member.positions.len() >= MAX_BLOBS {
            let oldest = member.positions.iter().min_by_key(|(_, position)| **position);
            let oldest = oldest.map(|(blob, _)| *blob);
            if let Some(oldest) = oldest {
                self.cancel(node, oldest);
            }
        }

        self.last_number += 1;
        let entry = QueueEntry { node, complete: false, from: Vec::new() };
        self.queues.entry(blob).or_default().insert(self.last_number, entry);
        self.nodes.get_mut(&node)?.positions.insert(blob, self.last_number);
        Some(self.last_number)
    }

    /// Records that a node finished or abandoned a blob download.
    pub fn end_search(&mut self, node: NodeId, blob: ContentKey, complete: bool, now: Instant) {
        self.expire(now);
        if !complete {
            return self.cancel(node, blob);
        }
        let position =
            self.nodes.get(&node).and_then(|member| member.positions.get(&blob)).copied();
        let Some(position) = position else { return };
        let entry = self.queues.get_mut(&blob).and_then(|queue| queue.get_mut(&position));
        let Some(entry) = entry.filter(|entry| !entry.complete) else { return };
        entry.complete = true;
        let from = std::mem::take(&mut entry.from);
        self.release_sources(&from);
        self.done.push_back((now, blob, position));
    }

    /// Removes the node from the blob's queue.
    fn cancel(&mut self, node: NodeId, blob: ContentKey) {
        let member = self.nodes.get_mut(&node);
        if let Some(position) = member.and_then(|member| member.positions.remove(&blob)) {
            self.dequeue(blob, position);
        }
    }

    /// Removes a queue entry and returns its node.
    fn dequeue(&mut self, blob: ContentKey, position: u64) -> Option<NodeId> {
        let queue = self.queues.get_mut(&blob)?;
        let entry = queue.remove(&position)?;
        if queue.is_empty() {
            self.queues.remove(&blob);
        }
        self.release_sources(&entry.from);
        Some(entry.node)
    }

    fn release_sources(&mut self, sources: &[NodeId]) {
        for node in sources {
            if let Some(member) = self.nodes.get_mut(node) {
                member.active_uploads = member.active_uploads.saturating_sub(1);
            }
        }
    }

    /// Removes the downloads that completed [`BLOB_SOURCE_TTL`] ago from their queues.
    fn expire(&mut self, now: Instant) {
        while let Some((since, blob, position)) = self.done.front().copied()
            && since + BLOB_SOURCE_TTL <= now
        {
            self.done.pop_front();
            if let Some(node) = self.dequeue(blob, position)
                && let Some(member) = self.nodes.get_mut(&node)
            {
                member.positions.remove(&blob);
            }
        }
    }

    /// Returns whether `node` must keep an image because a service needs it and too few other nodes
    /// have it. The image is identified by its manifest keys and its names on that node.
    #[must_use]
    pub fn is_needed(
        &self,
        node: NodeId,
        manifests: &[ContentKey],
        names: &[String],
        needed: &RequiredImages,
    ) -> bool {
        let is_named = names.iter().any(|name| needed.names.contains(name));
        let is_required = |document: &&ContentKey| is_named || needed.manifests.contains(document);
        manifests.iter().filter(is_required).any(|document| {
            let Some(holders) = self.images.get(document) else { return true };
            // Choose the keepers deterministically, so that two nodes never both delete their copy
            // in reliance on each other.
            holders.len() <= MIN_COPIES
                || holders.iter().take(MIN_COPIES).any(|keeper| *keeper == node)
        })
    }
}

/// The images used by any retained service revision, so that rollbacks remain possible.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RequiredImages {
    /// Digests of pinned images.
    manifests: BTreeSet<ContentKey>,
    /// Fully qualified names of unpinned images, which each node resolves locally.
    names: BTreeSet<String>,
}

impl RequiredImages {
    /// Collects the images of all services and of their revisions.
    #[must_use]
    pub fn from_store(store: &Store) -> Self {
        let mut needed = Self::default();
        for spec in store.retained_specs() {
            let task = spec.task.as_ref();
            let container = task.and_then(|task| task.container.as_ref());
            let Some(container) = container else { continue };
            let mounts = container.mounts.iter();
            let mounted = mounts.filter(|mount| mount.r#type() == MountType::Image);
            let names = mounted.map(|mount| &mount.source).chain([&container.image]);
            names.for_each(|name| needed.add(name));
            container.file_images().for_each(|name| needed.add(name));
        }
        needed
    }

    fn add(&mut self, name: &str) {
        match name.split_once('@') {
            Some((_, digest)) => self.manifests.extend(ContentKey::from_digest(digest)),
            None => self.names.extend([image_name::fully_qualified(name)]),
        }
    }
}

/// Returns whether two addresses are in the same /24 (IPv4) or /64 (IPv6).
fn is_near(first: IpAddr, second: IpAddr) -> bool {
    match (first, second) {
        (IpAddr::V4(first), IpAddr::V4(second)) => first.octets()[..3] == second.octets()[..3],
        (IpAddr::V6(first), IpAddr::V6(second)) => first.segments()[..4] == second.segments()[..4],
        _ => false,
    }
}

#[cfg(test)]
mod tests;
