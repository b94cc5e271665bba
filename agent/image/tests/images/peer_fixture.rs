//! An in-process cluster for testing peer-to-peer image distribution. Each node has its own store
//! and finds peers through the leader's image location table. No network connections are used.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_core::image::locations::{self, ContentKey, Holders, Told};
use shoal_image::{
    Digest, ImageStore, KnownAs, Logins, Part, Peer, PeerError, Peers, Reference, RegistryConfig,
    Removal, Wanted,
};
use shoal_proto::NodeId;

use crate::amd64;

/// Behavior of a node when it serves peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Faith {
    #[default]
    Good,
    /// Serves truncated layers.
    Short,
    /// Serves corrupt layers.
    Wrong,
    /// Sends more bytes than requested.
    Endless,
    /// Never responds.
    Stalled,
}

/// A simulated node.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) store: ImageStore,
    told: Told,
    _folder: tempfile::TempDir,
}

#[derive(Default)]
struct State {
    holders: Holders,
    stores: BTreeMap<NodeId, ImageStore>,
    faith: BTreeMap<NodeId, Faith>,
    /// Peer lookups: the blob, the requesting node and whether a peer was found.
    searches: Vec<(Digest, NodeId, bool)>,
    /// Number of chunk requests that each node has received.
    given: BTreeMap<NodeId, usize>,
    /// Fully qualified names of images that services need.
    needed: BTreeSet<String>,
    /// Image removals reported by nodes.
    removed: Vec<Removal>,
}

pub(crate) struct Network {
    state: Arc<Mutex<State>>,
    began: Instant,
}

struct Link {
    own: NodeId,
    /// Weak, because the stores inside the state hold references to this value.
    state: Weak<Mutex<State>>,
    began: Instant,
}

impl Network {
    pub(crate) fn new() -> Self {
        Self { state: Arc::default(), began: Instant::now() }
    }

    /// Adds a node with an empty store. The store is on tmpfs, because a hundred stores would be
    /// disk-bound.
    pub(crate) async fn node(&self, number: u128) -> Node {
        self.node_with(number, RegistryConfig::default()).await
    }

    pub(crate) async fn node_with(&self, number: u128, config: RegistryConfig) -> Node {
        let folder = tempfile::tempdir_in(Path::new("/dev/shm")).unwrap();
        let store = ImageStore::open(folder.path(), config).await.unwrap();
        let id = NodeId::from_bits(number);
        let state = Arc::downgrade(&self.state);
        store.set_peers(Arc::new(Link { own: id, state, began: self.began }));
        let mut state = self.state.lock().unwrap();
        let told = state.holders.begin(id, &format!("10.0.{}.1:2377", number / 10));
        state.stores.insert(id, store.clone());
        Node { id, store, told, _folder: folder }
    }

    pub(crate) fn set(&self, node: &Node, faith: Faith) {
        self.state.lock().unwrap().faith.insert(node.id, faith);
    }

    /// Reports to the managers that the node has these manifests.
    pub(crate) fn tell(&self, node: &Node, documents: &[Digest]) {
        let keys = documents.iter().filter_map(|one| ContentKey::of(one.as_str()));
        let mut state = self.state.lock().unwrap();
        state.holders.note(node.id, node.told, keys, std::iter::empty());
    }

    /// Makes the node unreachable.
    pub(crate) fn lose(&self, node: NodeId) {
        let mut state = self.state.lock().unwrap();
        state.stores.remove(&node);
    }

    /// Marks the image as needed by a service.
    pub(crate) fn need(&self, name: &Reference) {
        self.state.lock().unwrap().needed.insert(name.to_string());
    }

    /// Returns the image removals reported by all nodes, in order.
    pub(crate) fn removed(&self) -> Vec<Removal> {
        self.state.lock().unwrap().removed.clone()
    }

    /// Returns the nodes that have looked up a blob.
    pub(crate) fn seekers(&self, blob: &Digest) -> BTreeSet<NodeId> {
        let state = self.state.lock().unwrap();
        let own = state.searches.iter().filter(|(one, ..)| one == blob);
        own.map(|(_, node, _)| *node).collect()
    }

    /// Returns the nodes that found no peer for a blob and fell back to the registry.
    pub(crate) fn sent_away(&self, blob: &Digest) -> Vec<NodeId> {
        let state = self.state.lock().unwrap();
        let own = state.searches.iter().filter(|(one, _, found)| one == blob && !found);
        own.map(|(_, node, _)| *node).collect()
    }

    /// Returns the highest number of chunk requests received by any node.
    pub(crate) fn most_given(&self) -> usize {
        self.state.lock().unwrap().given.values().copied().max().unwrap_or(0)
    }
}

impl Node {
    pub(crate) async fn pull(&self, name: &Reference) -> Result<Digest, shoal_image::ImageError> {
        let pulled = self.store.pull(name, &amd64(), &Logins::default(), |_| ()).await;
        pulled.map(|image| image.id)
    }
}

impl Link {
    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.state.upgrade().map(|state| work(&mut state.lock().unwrap()))
    }
}

impl Peers for Link {
    fn find<'a>(
        &'a self,
        wanted: &'a Wanted,
        avoid: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, Vec<Peer>> {
        let key = |digest: &Digest| ContentKey::of(digest.as_str()).unwrap();
        let sought = locations::Wanted {
            blob: key(&wanted.blob),
            manifest: wanted.manifest.as_ref().map(key),
            avoid: avoid.clone(),
            is_last: wanted.is_last,
        };
        let found = self.with(|state| {
            let random = (state.searches.len() as u128 + 1) * 0x9e37_79b9_7f4a_7c15_f39c_c060;
            let found = state.holders.seek(self.own, &sought, random, self.began.elapsed());
            state.searches.push((wanted.blob.clone(), self.own, !found.is_empty()));
            found
        });
        let peer = |one: locations::Source| Peer { node: one.node, address: one.address };
        let found = found.unwrap_or_default().into_iter().map(peer).collect();
        std::future::ready(found).boxed()
    }

    fn read<'a>(
        &'a self,
        peer: &'a Peer,
        wanted: &'a Wanted,
        at: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Part, PeerError>> {
        async move {
            let found = self.with(|state| {
                *state.given.entry(peer.node).or_default() += 1;
                (state.stores.get(&peer.node).cloned(), state.faith.get(&peer.node).copied())
            });
            let (store, faith) = found.unwrap_or_default();
            let store = store.ok_or_else(|| PeerError::Failed("the node is unreachable".to_owned()))?;
            let faith = faith.unwrap_or_default();
            match faith {
                Faith::Stalled => std::future::pending().await,
                Faith::Endless => {
                    return Ok(Part { data: vec![b' '; length as usize + 1].into(), size: None });
                }
                Faith::Good | Faith::Short | Faith::Wrong => {}
            }
            let blob = store.meant_blob(wanted.blob.clone(), wanted.any_form);
            let given = store.give_part(&blob, at, length, async {}).await;
            let given = given.map_err(|error| PeerError::Failed(error.to_string()))?;
            let mut part = given.ok_or(PeerError::Missing)?.part;
            // Only corrupt layers: manifests and configs are verified immediately, but a layer only
            // once it is complete.
            if faith == Faith::Wrong && part.size.is_some_and(|size| size > 100_000) {
                part.data = part.data.iter().map(|byte| !byte).collect();
            }
            if faith == Faith::Short && part.size.is_some_and(|size| size > 100_000) {
                let left = usize::try_from(100_000_u64.saturating_sub(at)).unwrap();
                part.data.truncate(left);
                part.size = Some(100_000);
            }
            Ok(part)
        }
        .boxed()
    }

    fn ended(&self, blob: &Digest, found: bool) {
        let key = ContentKey::of(blob.as_str()).unwrap();
        self.with(|state| state.holders.ended(self.own, key, found, self.began.elapsed()));
    }

    fn needed<'a>(&'a self, images: &'a [KnownAs]) -> BoxFuture<'a, Vec<bool>> {
        let needed = self.with(|state| {
            let is_needed =
                |image: &KnownAs| image.names.iter().any(|name| state.needed.contains(name));
            images.iter().map(is_needed).collect::<Vec<bool>>()
        });
        std::future::ready(needed.unwrap_or_default()).boxed()
    }

    fn removed(&self, images: Vec<Removal>) {
        self.with(|state| state.removed.extend(images));
    }
}
