//! An in-process cluster for testing peer-to-peer image distribution. Each node has its own store
//! and finds peers through the leader's image location table. No network connections are used.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Instant;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_core::image::locations::{self, ContentKey, ImageLocations, SessionToken};
use shoal_image::{
    BlobPart, BlobRequest, Digest, ImageIdentifiers, ImageStore, Peer, PeerError, Peers, Reference,
    RegistryConfig, RegistryCredentials, Removal,
};
use shoal_lock::Mutex;
use shoal_proto::NodeId;
use shoal_proto::v1::{BuiltImage, BuiltImageUse};

use crate::amd64;

/// Behavior of a node when it serves peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PeerBehavior {
    #[default]
    Honest,
    /// Serves truncated layers.
    Truncated,
    /// Serves corrupt layers.
    Corrupt,
    /// Sends more bytes than requested.
    Oversized,
    /// Fails every request beyond the first chunk of a blob.
    Crashing,
    /// Never responds.
    Stalled,
}

/// A simulated node.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) store: ImageStore,
    registration: SessionToken,
    _dir: tempfile::TempDir,
}

#[derive(Default)]
struct State {
    holders: ImageLocations,
    stores: BTreeMap<NodeId, ImageStore>,
    behavior: BTreeMap<NodeId, PeerBehavior>,
    /// Peer lookups: the blob, the requesting node and whether a peer was found.
    searches: Vec<(Digest, NodeId, bool)>,
    /// Number of chunk requests that each node has received.
    chunks_served: BTreeMap<NodeId, usize>,
    /// Fully qualified names of images that services need.
    needed: BTreeSet<String>,
    /// Image removals reported by nodes.
    removed: Vec<Removal>,
}

pub(crate) struct Network {
    state: Arc<Mutex<State>>,
    started_at: Instant,
}

struct FakePeers {
    node_id: NodeId,
    /// Weak, because the stores inside the state hold references to this value.
    state: Weak<Mutex<State>>,
    started_at: Instant,
}

impl Network {
    pub(crate) fn new() -> Self {
        Self { state: Arc::default(), started_at: Instant::now() }
    }

    /// Adds a node with an empty store. The store is on tmpfs, because a hundred stores would be
    /// disk-bound.
    pub(crate) async fn node(&self, number: u128) -> Node {
        self.node_with(number, RegistryConfig::default()).await
    }

    pub(crate) async fn node_with(&self, number: u128, config: RegistryConfig) -> Node {
        let dir = tempfile::tempdir_in(Path::new("/dev/shm")).unwrap();
        let store = ImageStore::open(dir.path(), config).await.unwrap();
        let id = NodeId::from_bits(number);
        let state = Arc::downgrade(&self.state);
        store.set_peers(Arc::new(FakePeers { node_id: id, state, started_at: self.started_at }));
        let mut state = self.state.lock();
        let registration = state.holders.begin_session(id, &format!("10.0.{}.1:2377", number / 10));
        state.stores.insert(id, store.clone());
        Node { id, store, registration, _dir: dir }
    }

    pub(crate) fn set_behavior(&self, node: &Node, behavior: PeerBehavior) {
        self.state.lock().behavior.insert(node.id, behavior);
    }

    /// Reports to the managers that the node has these manifests.
    pub(crate) fn announce(&self, node: &Node, documents: &[Digest]) {
        let keys = documents.iter().filter_map(|digest| ContentKey::from_digest(digest.as_str()));
        let mut state = self.state.lock();
        state.holders.record_images(node.id, node.registration, keys, std::iter::empty());
    }

    /// Makes the node unreachable.
    pub(crate) fn disconnect(&self, node: NodeId) {
        let mut state = self.state.lock();
        state.stores.remove(&node);
    }

    /// Marks the image as needed by a service.
    pub(crate) fn need(&self, name: &Reference) {
        self.state.lock().needed.insert(name.to_string());
    }

    /// Returns the image removals reported by all nodes, in order.
    pub(crate) fn removed(&self) -> Vec<Removal> {
        self.state.lock().removed.clone()
    }

    /// Returns the nodes that have looked up a blob.
    pub(crate) fn requesters(&self, blob: &Digest) -> BTreeSet<NodeId> {
        let state = self.state.lock();
        let matching = state.searches.iter().filter(|(searched, ..)| searched == blob);
        matching.map(|(_, node, _)| *node).collect()
    }

    /// Returns the nodes that found no peer for a blob and fell back to the registry.
    pub(crate) fn registry_fallbacks(&self, blob: &Digest) -> Vec<NodeId> {
        let state = self.state.lock();
        let matching =
            state.searches.iter().filter(|(searched, _, found)| searched == blob && !found);
        matching.map(|(_, node, _)| *node).collect()
    }

    /// Returns the highest number of chunk requests received by any node.
    pub(crate) fn max_chunks_served(&self) -> usize {
        self.state.lock().chunks_served.values().copied().max().unwrap_or(0)
    }
}

impl Node {
    pub(crate) async fn pull(&self, name: &Reference) -> Result<Digest, shoal_image::ImageError> {
        let pulled = self.store.pull(name, &amd64(), &RegistryCredentials::default(), |_| ()).await;
        pulled.map(|image| image.id)
    }
}

impl FakePeers {
    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.state.upgrade().map(|state| work(&mut state.lock()))
    }
}

impl Peers for FakePeers {
    fn find<'a>(
        &'a self,
        wanted: &'a BlobRequest,
        avoid: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Vec<Peer>> {
        let key = |digest: &Digest| ContentKey::from_digest(digest.as_str()).unwrap();
        let query = locations::BlobQuery {
            blob: key(&wanted.blob),
            manifest: wanted.manifest.as_ref().map(key),
            avoid: avoid.clone(),
            registry_failed: wanted.is_last_resort,
        };
        let found = self.with(|state| {
            let random = (state.searches.len() as u128 + 1) * 0x9e37_79b9_7f4a_7c15_f39c_c060;
            let found =
                state.holders.find_sources(self.node_id, &query, random, self.started_at.elapsed());
            state.searches.push((wanted.blob.clone(), self.node_id, !found.is_empty()));
            found
        });
        let peer = |source: locations::Source| Peer { node: source.node, address: source.address };
        let found = found.unwrap_or_default().into_iter().map(peer).collect();
        std::future::ready(found).boxed()
    }

    fn read<'a>(
        &'a self,
        peer: &'a Peer,
        wanted: &'a BlobRequest,
        at: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<BlobPart, PeerError>> {
        async move {
            let found = self.with(|state| {
                *state.chunks_served.entry(peer.node).or_default() += 1;
                (state.stores.get(&peer.node).cloned(), state.behavior.get(&peer.node).copied())
            });
            let (store, behavior) = found.unwrap_or_default();
            let store =
                store.ok_or_else(|| PeerError::Failed("the node is unreachable".to_owned()))?;
            let behavior = behavior.unwrap_or_default();
            match behavior {
                PeerBehavior::Stalled => std::future::pending().await,
                PeerBehavior::Oversized => {
                    return Ok(BlobPart {
                        data: vec![b' '; length as usize + 1].into(),
                        ..BlobPart::default()
                    });
                }
                PeerBehavior::Crashing if at > 0 => {
                    return Err(PeerError::Failed("connection reset".to_owned()));
                }
                PeerBehavior::Crashing
                | PeerBehavior::Honest
                | PeerBehavior::Truncated
                | PeerBehavior::Corrupt => {}
            }
            let blob = store.resolve_peer_blob(wanted.blob.clone(), wanted.any_form);
            let served = store.serve_part(&blob, at, length, async {}).await;
            let served = served.map_err(|error| PeerError::Failed(error.to_string()))?;
            let mut part = served.ok_or(PeerError::Missing)?.part;
            // Only corrupt layers: manifests and configs are verified immediately, but a layer only
            // once it is complete.
            if behavior == PeerBehavior::Corrupt && part.size.is_some_and(|size| size > 100_000) {
                part.data = part.data.iter().map(|byte| !byte).collect();
            }
            if behavior == PeerBehavior::Truncated && part.size.is_some_and(|size| size > 100_000) {
                let left = usize::try_from(100_000_u64.saturating_sub(at)).unwrap();
                part.data.truncate(left);
                part.size = Some(100_000);
            }
            Ok(part)
        }
        .boxed()
    }

    fn report_finished(&self, blob: &Digest, found: bool) {
        let key = ContentKey::from_digest(blob.as_str()).unwrap();
        self.with(|state| {
            state.holders.end_search(self.node_id, key, found, self.started_at.elapsed())
        });
    }

    fn needed<'a>(&'a self, images: &'a [ImageIdentifiers]) -> BoxFuture<'a, Vec<bool>> {
        let needed = self.with(|state| {
            let is_needed = |image: &ImageIdentifiers| {
                image.names.iter().any(|name| state.needed.contains(name))
            };
            images.iter().map(is_needed).collect::<Vec<bool>>()
        });
        std::future::ready(needed.unwrap_or_default()).boxed()
    }

    fn uses_of(&self, _: Vec<BuiltImage>) -> BoxFuture<'_, Option<(String, Vec<BuiltImageUse>)>> {
        std::future::ready(None).boxed()
    }

    fn report_removed(&self, images: Vec<Removal>) {
        self.with(|state| state.removed.extend(images));
    }
}
