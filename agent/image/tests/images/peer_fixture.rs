//! Nodes that have images from each other: each with a store of its own, sent to each other by what a cluster's leader
//! remembers, without connections between.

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

/// How a node answers others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Faith {
    #[default]
    Good,
    /// Has lost the end of its layers.
    Short,
    /// Sends layers with other bytes.
    Wrong,
    /// Sends more than it was asked for.
    Endless,
    /// Says nothing.
    Stalled,
}

/// A node of the network.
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
    /// Who has looked for which blob, and whether he was sent to somebody.
    searches: Vec<(Digest, NodeId, bool)>,
    /// Parts that each has given.
    given: BTreeMap<NodeId, usize>,
    /// Names in full of images that services need.
    needed: BTreeSet<String>,
    /// What nodes have told of.
    removed: Vec<Removal>,
}

pub(crate) struct Network {
    state: Arc<Mutex<State>>,
    began: Instant,
}

struct Link {
    own: NodeId,
    /// The stores know their links.
    state: Weak<Mutex<State>>,
    began: Instant,
}

impl Network {
    pub(crate) fn new() -> Self {
        Self { state: Arc::default(), began: Instant::now() }
    }

    /// A node without images. Its store is in memory: a hundred of them would wait for the disk most of the time.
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

    /// The node tells the managers that it has these.
    pub(crate) fn tell(&self, node: &Node, documents: &[Digest]) {
        let keys = documents.iter().filter_map(|one| ContentKey::of(one.as_str()));
        let mut state = self.state.lock().unwrap();
        state.holders.note(node.id, node.told, keys, std::iter::empty());
    }

    /// Nobody hears of the node any more.
    pub(crate) fn lose(&self, node: NodeId) {
        let mut state = self.state.lock().unwrap();
        state.stores.remove(&node);
    }

    /// A service needs the image of that name from wherever it is.
    pub(crate) fn need(&self, name: &Reference) {
        self.state.lock().unwrap().needed.insert(name.to_string());
    }

    /// What is gone from all nodes, in order.
    pub(crate) fn removed(&self) -> Vec<Removal> {
        self.state.lock().unwrap().removed.clone()
    }

    /// Who has looked for a blob.
    pub(crate) fn seekers(&self, blob: &Digest) -> BTreeSet<NodeId> {
        let state = self.state.lock().unwrap();
        let own = state.searches.iter().filter(|(one, ..)| one == blob);
        own.map(|(_, node, _)| *node).collect()
    }

    /// Who was sent to the registry for a blob.
    pub(crate) fn sent_away(&self, blob: &Digest) -> Vec<NodeId> {
        let state = self.state.lock().unwrap();
        let own = state.searches.iter().filter(|(one, _, found)| one == blob && !found);
        own.map(|(_, node, _)| *node).collect()
    }

    /// The most parts that one node has given.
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
            let store = store.ok_or_else(|| PeerError::Failed("it is gone".to_owned()))?;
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
            // Documents are checked at once: a layer is not before its end.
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
