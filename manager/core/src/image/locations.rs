//! Which nodes have which images, and which are getting parts of them: whom a node is sent to that needs one.
//!
//! It lives in the leader's memory alone. An agent says what it has when its session begins, and then what changes,
//! so that a new leader soon knows again. A mistake here costs a question or a transfer and brings nobody a wrong
//! image: whoever gets a blob checks it.
//!
//! Those who need the same blob at the same time stand in line for it. Each gets it from some who came before it, so that
//! no two wait for each other, and only the first is sent to nobody and asks the registry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use shoal_proto::NodeId;
use shoal_proto::spec::image_name;
use shoal_proto::v1::MountType;

use crate::dispatch::liveness::Instant;
use crate::store::Store;

/// Nodes that one is sent to at once.
pub const SOURCES: usize = 4;
/// Of thousands that have a blob so many are looked at.
const WEIGHED: usize = 32;
/// Manifests and indexes of a node that are remembered.
const MOST_IMAGES: usize = 1000;
/// Blobs for which a node stands in line.
const MOST_BLOBS: usize = 256;
/// How long others are sent to a node for a blob that it has got. Then it has told of the image, or given it up.
const REMEMBERED: Duration = Duration::from_secs(600);
/// So many nodes keep an image that a service needs: one may be lost.
const KEEPERS: usize = 2;

/// The beginning of a digest: enough to find by it what is checked by all of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentKey(u128);

impl ContentKey {
    /// Bytes of one.
    pub const LENGTH: usize = size_of::<u128>();

    /// Of a digest as images have them, `sha256:9f86…`; none when it is no such thing.
    #[must_use]
    pub fn of(digest: &str) -> Option<Self> {
        let (_, hex) = digest.split_once(':')?;
        u128::from_str_radix(hex.get(..2 * Self::LENGTH)?, 16).ok().map(Self)
    }

    /// Several, one after the other.
    pub fn pack(keys: impl IntoIterator<Item = Self>) -> Vec<u8> {
        keys.into_iter().flat_map(|key| key.0.to_be_bytes()).collect()
    }

    /// What [`Self::pack`] has packed; an end that is too short for one is left out.
    pub fn unpack(bytes: &[u8]) -> impl Iterator<Item = Self> {
        let (keys, _) = bytes.as_chunks();
        keys.iter().map(|key| Self(u128::from_be_bytes(*key)))
    }
}

/// What a node looks for.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// The blob itself.
    pub blob: ContentKey,
    /// The manifest of the image that it is a part of.
    pub manifest: Option<ContentKey>,
    /// Nodes that did not serve.
    pub avoid: BTreeSet<NodeId>,
    /// It can't have it elsewhere, and goes to the end of the line.
    pub is_last: bool,
}

/// A node that has a blob or is getting it, and where it is to be found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Source {
    pub node: NodeId,
    pub address: String,
}

/// One session's part: what earlier ones have said counts no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Told(u64);

/// All nodes that have a session.
#[derive(Debug, Default)]
pub struct Holders {
    nodes: BTreeMap<NodeId, Member>,
    images: BTreeMap<ContentKey, BTreeSet<NodeId>>,
    lines: BTreeMap<ContentKey, BTreeMap<u64, Place>>,
    /// Places of those who have got a blob, the oldest first.
    done: VecDeque<(Instant, ContentKey, u64)>,
    /// No two sessions and no two places have the same number.
    last: u64,
}

#[derive(Debug)]
struct Member {
    told: Told,
    address: String,
    host: Option<IpAddr>,
    images: BTreeSet<ContentKey>,
    /// Where it stands in which line.
    places: BTreeMap<ContentKey, u64>,
    /// How many are getting something from it.
    busy: usize,
}

/// A node in the line for a blob.
#[derive(Debug)]
struct Place {
    node: NodeId,
    has: bool,
    /// Whom it was sent to.
    from: Vec<NodeId>,
}

impl Holders {
    /// A node's session begins; it is to be found at that address (HOST:PORT).
    pub fn begin(&mut self, node: NodeId, address: &str) -> Told {
        self.forget(node);
        self.last += 1;
        let told = Told(self.last);
        let host = address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical());
        let member = Member {
            told,
            address: address.to_owned(),
            host,
            images: BTreeSet::new(),
            places: BTreeMap::new(),
            busy: 0,
        };
        self.nodes.insert(node, member);
        told
    }

    /// A session is over.
    pub fn end(&mut self, node: NodeId, told: Told) {
        if self.nodes.get(&node).is_some_and(|member| member.told == told) {
            self.forget(node);
        }
    }

    fn forget(&mut self, node: NodeId) {
        let Some(member) = self.nodes.remove(&node) else { return };
        for image in &member.images {
            self.lose(*image, node);
        }
        for (blob, place) in member.places {
            self.leave(blob, place);
        }
    }

    fn lose(&mut self, image: ContentKey, node: NodeId) {
        if let Some(holders) = self.images.get_mut(&image) {
            holders.remove(&node);
            if holders.is_empty() {
                self.images.remove(&image);
            }
        }
    }

    /// Manifests and indexes that a node has now, and those that it has no more.
    pub fn note(
        &mut self,
        node: NodeId,
        told: Told,
        added: impl Iterator<Item = ContentKey>,
        removed: impl Iterator<Item = ContentKey>,
    ) {
        for image in removed {
            let member = self.nodes.get_mut(&node).filter(|member| member.told == told);
            if member.is_some_and(|member| member.images.remove(&image)) {
                self.lose(image, node);
            }
        }
        let Some(member) = self.nodes.get_mut(&node).filter(|member| member.told == told) else {
            return;
        };
        for image in added {
            if member.images.len() < MOST_IMAGES && member.images.insert(image) {
                self.images.entry(image).or_default().insert(node);
            }
        }
    }

    /// Whom a node is to ask for a blob, the best first: near, not busy, and spread by `random`. Nobody: it is to get it
    /// elsewhere. Others are sent to it from now on.
    pub fn seek(
        &mut self,
        node: NodeId,
        wanted: &Wanted,
        random: u128,
        now: Instant,
    ) -> Vec<Source> {
        self.forget_old(now);
        if wanted.is_last {
            self.give_up(node, wanted.blob);
        }
        let Some(place) = self.take_place(node, wanted.blob) else { return Vec::new() };
        let host = self.nodes.get(&node).and_then(|member| member.host);
        let mut found: Vec<_> = self.candidates(wanted, place, random).into_iter().collect();
        // One that has done nothing yet is better than a neighbour that has its hands full.
        let weigh = |(node, is_whole): &(NodeId, bool)| {
            let member = self.nodes.get(node).filter(|_| !wanted.avoid.contains(node))?;
            let is_far = !member.host.zip(host).is_some_and(|(one, other)| is_near(one, other));
            Some((member.busy / SOURCES, is_far, !is_whole, member.busy))
        };
        found.retain(|found| found.0 != node && weigh(found).is_some());
        // Those that are as good as each other are in an order of their own each time.
        found.sort_by_key(|found| (weigh(found), found.0.bits() ^ random));
        found.truncate(SOURCES);
        let from: Vec<NodeId> = found.into_iter().map(|(node, _)| node).collect();
        let mut sources = Vec::new();
        for node in &from {
            if let Some(member) = self.nodes.get_mut(node) {
                member.busy += 1;
                sources.push(Source { node: *node, address: member.address.clone() });
            }
        }
        if let Some(own) = self.lines.get_mut(&wanted.blob).and_then(|line| line.get_mut(&place)) {
            own.from = from;
        }
        sources
    }

    /// Some of those that have the blob, or are before that place in line; with whether they have it whole.
    fn candidates(&self, wanted: &Wanted, place: u64, random: u128) -> BTreeMap<NodeId, bool> {
        let mut found = BTreeMap::new();
        let begin = NodeId::from_bits(random);
        for image in [Some(wanted.blob), wanted.manifest].into_iter().flatten() {
            let Some(holders) = self.images.get(&image) else { continue };
            let some = holders.range(begin..).chain(holders.range(..begin)).take(WEIGHED);
            found.extend(some.map(|node| (*node, true)));
        }
        let Some(line) = self.lines.get(&wanted.blob) else { return found };
        let first = line.first_key_value().map_or(place, |(first, _)| *first);
        let begin = first + u64::try_from(random % u128::from(place - first + 1)).unwrap_or(0);
        let before = line.range(begin..place).chain(line.range(..begin)).take(WEIGHED);
        let behind = line.range(place..).take(WEIGHED).filter(|(_, other)| other.has);
        for (_, other) in before.chain(behind) {
            *found.entry(other.node).or_default() |= other.has;
        }
        found
    }

    /// The node's place in line: the one that it has, or the last.
    fn take_place(&mut self, node: NodeId, blob: ContentKey) -> Option<u64> {
        let member = self.nodes.get(&node)?;
        if let Some(place) = member.places.get(&blob).copied() {
            let own = self.lines.get_mut(&blob).and_then(|line| line.get_mut(&place));
            if let Some(own) = own.filter(|own| !own.has) {
                let from = std::mem::take(&mut own.from);
                self.relieve(&from);
                return Some(place);
            }
            // It has lost the blob: those behind it have theirs from others.
            self.give_up(node, blob);
        } else if member.places.len() >= MOST_BLOBS {
            let oldest = member.places.iter().min_by_key(|(_, place)| **place);
            let oldest = oldest.map(|(blob, _)| *blob);
            oldest.into_iter().for_each(|blob| self.give_up(node, blob));
        }
        self.last += 1;
        let place = Place { node, has: false, from: Vec::new() };
        self.lines.entry(blob).or_default().insert(self.last, place);
        self.nodes.get_mut(&node)?.places.insert(blob, self.last);
        Some(self.last)
    }

    /// A node has got a blob, or does not look for it any more.
    pub fn ended(&mut self, node: NodeId, blob: ContentKey, has: bool, now: Instant) {
        self.forget_old(now);
        if !has {
            return self.give_up(node, blob);
        }
        let place = self.nodes.get(&node).and_then(|member| member.places.get(&blob)).copied();
        let Some(place) = place else { return };
        let own = self.lines.get_mut(&blob).and_then(|line| line.get_mut(&place));
        let Some(own) = own.filter(|own| !own.has) else { return };
        own.has = true;
        let from = std::mem::take(&mut own.from);
        self.relieve(&from);
        self.done.push_back((now, blob, place));
    }

    fn give_up(&mut self, node: NodeId, blob: ContentKey) {
        let member = self.nodes.get_mut(&node);
        if let Some(place) = member.and_then(|member| member.places.remove(&blob)) {
            self.leave(blob, place);
        }
    }

    /// Takes a place out of its line; returns whose it was.
    fn leave(&mut self, blob: ContentKey, place: u64) -> Option<NodeId> {
        let line = self.lines.get_mut(&blob)?;
        let own = line.remove(&place)?;
        if line.is_empty() {
            self.lines.remove(&blob);
        }
        self.relieve(&own.from);
        Some(own.node)
    }

    fn relieve(&mut self, sources: &[NodeId]) {
        for node in sources {
            if let Some(member) = self.nodes.get_mut(node) {
                member.busy = member.busy.saturating_sub(1);
            }
        }
    }

    fn forget_old(&mut self, now: Instant) {
        while let Some((since, blob, place)) = self.done.front().copied()
            && since + REMEMBERED <= now
        {
            self.done.pop_front();
            if let Some(node) = self.leave(blob, place)
                && let Some(member) = self.nodes.get_mut(&node)
            {
                member.places.remove(&blob);
            }
        }
    }

    /// Whether a node must keep an image, which has these manifests and indexes and these names there, because a service
    /// needs it and too few others have it.
    #[must_use]
    pub fn is_needed(
        &self,
        node: NodeId,
        documents: &[ContentKey],
        names: &[String],
        needed: &Needed,
    ) -> bool {
        let is_named = names.iter().any(|name| needed.names.contains(name));
        let is_meant = |document: &&ContentKey| is_named || needed.documents.contains(document);
        documents.iter().filter(is_meant).any(|document| {
            let Some(holders) = self.images.get(document) else { return true };
            // The same ones whoever asks: no two rely on each other.
            holders.len() <= KEEPERS || holders.iter().take(KEEPERS).any(|keeper| *keeper == node)
        })
    }
}

/// The images that services need, in all revisions that are kept: what a service can go back to is there.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Needed {
    /// Those that they are pinned to.
    documents: BTreeSet<ContentKey>,
    /// Names in full of the others, which each node takes as it has them.
    names: BTreeSet<String>,
}

impl Needed {
    /// By all services but those that are being removed.
    #[must_use]
    pub fn of(store: &Store) -> Self {
        let mut needed = Self::default();
        for service in store.services().filter(|service| !service.removing) {
            let kept = store.revisions(service.id).map(|revision| &revision.spec);
            for spec in kept.chain([&service.spec]) {
                let task = spec.task.as_ref();
                let container = task.and_then(|task| task.container.as_ref());
                let Some(container) = container else { continue };
                let mounts = container.mounts.iter();
                let mounted = mounts.filter(|mount| mount.r#type() == MountType::Image);
                let names = mounted.map(|mount| &mount.source).chain([&container.image]);
                names.for_each(|name| needed.add(name));
            }
        }
        needed
    }

    fn add(&mut self, name: &str) {
        match name.split_once('@') {
            Some((_, digest)) => self.documents.extend(ContentKey::of(digest)),
            None => self.names.extend([image_name::full(name)]),
        }
    }
}

/// Whether two hosts are in the same subnet, as far as addresses tell.
fn is_near(one: IpAddr, other: IpAddr) -> bool {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => one.octets()[..3] == other.octets()[..3],
        (IpAddr::V6(one), IpAddr::V6(other)) => one.segments()[..4] == other.segments()[..4],
        _ => false,
    }
}

#[cfg(test)]
mod tests;
