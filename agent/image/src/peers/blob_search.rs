//! One blob that this node looks for at others. As long as it does, others are sent to it for the same blob.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use shoal_proto::NodeId;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use super::PART;
use crate::layer::Feed;
use crate::progress::Counter;
use crate::store::Inner;
use crate::store::inflight_blobs::Arrival;
use crate::store::peer_client::{Part, Peer, PeerError, Peers, Wanted};

/// Parts of one blob that are asked for at once, of several nodes where there are several.
const AT_ONCE: usize = 4;
/// Bytes that are handed on at once: a reader that is slow has some dozens of them waiting.
const PIECE: usize = 64 << 10;
/// The longest wait for an answer.
const SILENCE: Duration = Duration::from_secs(10);
/// A node that is still getting the blob itself is left when nothing has come of it for so long.
const STANDSTILL: Duration = Duration::from_secs(30);
/// Before a node is asked again that had nothing yet; it has waited for some itself.
const PAUSE: Duration = Duration::from_millis(50);
/// What nodes must give in a second on average. In a crowd all are as slow as the registry is to one of them.
const SLOWEST: u64 = 64 << 10;
/// How often the managers are asked for other nodes.
const SEARCHES: usize = 8;
/// A node that does not answer is asked for nothing for so long ...
const AFTER_SILENCE: Duration = Duration::from_secs(60);
/// ... and one that has sent something else than was asked for.
const AFTER_LIES: Duration = Duration::from_secs(600);

pub(crate) struct Search {
    store: Arc<Inner>,
    peers: Arc<dyn Peers>,
    wanted: Wanted,
    /// Only one at a time is asked, so that it is known whose the bytes are.
    is_doubtful: bool,
    state: Mutex<State>,
    has: AtomicBool,
}

#[derive(Default)]
struct State {
    /// Who is asked, and when something last came of it.
    asked: Vec<(Peer, Instant)>,
    avoid: BTreeSet<NodeId>,
    givers: BTreeSet<NodeId>,
    searches: usize,
    /// See [`Wanted`].
    is_last: bool,
    /// Whoever is sent here waits while there is one.
    arrival: Option<Arrival>,
}

impl Search {
    pub(crate) fn begin(
        store: &Arc<Inner>,
        peers: &Arc<dyn Peers>,
        wanted: Wanted,
        is_doubtful: bool,
    ) -> Self {
        // Whoever is sent here has to find it.
        let arrival = Some(store.content.arrivals().begin(&wanted.blob));
        Self {
            store: Arc::clone(store),
            peers: Arc::clone(peers),
            wanted,
            is_doubtful,
            state: Mutex::new(State { arrival, ..State::default() }),
            has: AtomicBool::new(false),
        }
    }

    /// The blob is in the store.
    pub(crate) fn has_it(&self) {
        self.has.store(true, Ordering::Relaxed);
    }

    /// The registry has failed this node. Others may have more luck with it, or have got it meanwhile: they are asked
    /// once more.
    pub(crate) async fn begin_anew(&self) {
        let mut state = self.state.lock().await;
        (state.is_last, state.searches) = (true, 0);
        // Those behind it in line are before it now: they must not wait for it any more.
        state.arrival = None;
    }

    /// What has come was something else. Returns whether some of it was other nodes'; a single one is not believed
    /// for a while.
    pub(crate) async fn blame(&self) -> bool {
        let state = self.state.lock().await;
        if let Some(node) = state.givers.first().filter(|_| state.givers.len() == 1) {
            tracing::warn!(node.id = %node, blob = %self.wanted.blob, "a node sends wrong bytes");
            self.store.shunned.add(*node, AFTER_LIES);
        }
        !state.givers.is_empty()
    }

    /// Sends what nodes have of the blob into `feed`, after the bytes that `progress` has counted, and its end.
    /// Returns whether that is all: the rest is to be had elsewhere.
    pub(crate) async fn blob(
        &self,
        size: u64,
        feed: &mpsc::Sender<Feed>,
        progress: &Counter,
    ) -> bool {
        let starts = (progress.current()..size).step_by(PART as usize);
        let all = async {
            let part = |at| self.part(at, PART.min(size - at));
            let mut parts = stream::iter(starts).map(part).buffered(AT_ONCE);
            while let Some(part) = parts.next().await {
                let Some(mut data) = part else { return false };
                while !data.is_empty() {
                    let piece = data.split_to(data.len().min(PIECE));
                    let length = piece.len() as u64;
                    // Whoever reads has stopped, and knows why.
                    if feed.send(Feed::Data(piece)).await.is_err() {
                        return true;
                    }
                    progress.add(length);
                }
            }
            let _ = feed.send(Feed::End).await;
            true
        };
        let longest = STANDSTILL + Duration::from_secs(size / SLOWEST);
        timeout(longest, all).await.unwrap_or(false)
    }

    /// Bytes of the blob, as the first node says that has all of it.
    pub(crate) async fn size(&self) -> Option<u64> {
        let found = async {
            loop {
                let peer = self.peer(0).await?;
                if let Some(size) = self.read(&peer, 0, 1).await.and_then(|part| part.size) {
                    return Some(size);
                }
            }
        };
        timeout(STANDSTILL, found).await.ok().flatten()
    }

    /// The whole blob, checked, if a node has it by then and it is not longer than that.
    pub(crate) async fn document(&self, longest: u64, patience: Duration) -> Option<Bytes> {
        let found = async {
            loop {
                let peer = self.peer(0).await?;
                match self.whole(&peer, longest).await {
                    Some(bytes) if self.wanted.blob.matches(&bytes) => return Some(bytes),
                    Some(_) => self.leave(&peer, "it sends something else", AFTER_LIES).await,
                    None => {}
                }
            }
        };
        timeout(patience, found).await.ok().flatten()
    }

    async fn whole(&self, peer: &Peer, longest: u64) -> Option<Bytes> {
        let mut got = BytesMut::new();
        loop {
            let part = self.read(peer, got.len() as u64, PART).await?;
            got.extend_from_slice(&part.data);
            match part.size {
                Some(size) if got.len() as u64 == size => return Some(got.freeze()),
                Some(size) if size <= longest && (got.len() as u64) < size => {}
                // It is still getting it.
                None if got.len() as u64 <= longest => {}
                _ => {
                    self.leave(peer, "it sends more than there is", AFTER_LIES).await;
                    return None;
                }
            }
        }
    }

    /// A part, of one node after the other until it is whole; nothing when nobody has the rest.
    async fn part(&self, at: u64, length: u64) -> Option<Bytes> {
        let mut got = BytesMut::new();
        let mut turn = at / PART;
        loop {
            let peer = self.peer(turn).await?;
            turn += 1;
            let have = got.len() as u64;
            let Some(part) = self.read(&peer, at + have, length - have).await else { continue };
            if got.is_empty() && part.data.len() as u64 == length {
                return Some(part.data);
            }
            got.extend_from_slice(&part.data);
            if got.len() as u64 == length {
                return Some(got.freeze());
            }
        }
    }

    /// Somebody to ask; nobody when all have been.
    async fn peer(&self, turn: u64) -> Option<Peer> {
        // Held while the managers are asked: the other parts need the same answer.
        let mut state = self.state.lock().await;
        if state.asked.is_empty() && state.searches < SEARCHES {
            state.searches += 1;
            let mut avoid = self.store.shunned.now();
            avoid.extend(&state.avoid);
            state.asked = self.find(state.is_last, &avoid).await;
            // One damaged layer is not to cost all images that a node alone has. What comes is checked anyway.
            if state.asked.is_empty() && state.is_last && avoid != state.avoid {
                state.asked = self.find(true, &state.avoid).await;
            }
            if state.asked.is_empty() {
                // Others are sent here from now on.
                state.searches = SEARCHES;
            }
        }
        let turn = if self.is_doubtful { 0 } else { usize::try_from(turn).unwrap_or_default() };
        let turn = turn.checked_rem(state.asked.len())?;
        Some(state.asked[turn].0.clone())
    }

    /// Whom the managers name, but for those.
    async fn find(&self, is_last: bool, avoid: &BTreeSet<NodeId>) -> Vec<(Peer, Instant)> {
        let found = self.peers.find(&Wanted { is_last, ..self.wanted.clone() }, avoid).await;
        let new = found.into_iter().filter(|peer| !avoid.contains(&peer.node));
        new.map(|peer| (peer, Instant::now())).collect()
    }

    /// What a node gives; nothing when it is not asked any more.
    async fn read(&self, peer: &Peer, at: u64, length: u64) -> Option<Part> {
        let read = self.peers.read(peer, &self.wanted, at, length);
        let silent = || Err(PeerError::Failed("it does not answer".to_owned()));
        let (reason, time) = match timeout(SILENCE, read).await.unwrap_or_else(|_| silent()) {
            // It says that it has all, so nothing more will come.
            Ok(Part { data, size: Some(size) }) if data.is_empty() && (1..=at).contains(&size) => {
                tracing::warn!(node.id = %peer.node, blob = %self.wanted.blob, "a node's copy is too short");
                ("its copy is too short".to_owned(), Duration::ZERO)
            }
            Ok(part) if part.data.len() as u64 <= length => {
                return self.note(peer, !part.data.is_empty()).await.then_some(part);
            }
            Ok(_) => ("it sends more than was asked for".to_owned(), AFTER_LIES),
            Err(error @ PeerError::Missing) => (error.to_string(), Duration::ZERO),
            Err(error) => (error.to_string(), AFTER_SILENCE),
        };
        self.leave(peer, &reason, time).await;
        None
    }

    /// Something has come of a node, or nothing yet. Returns whether it is still asked.
    async fn note(&self, peer: &Peer, came: bool) -> bool {
        let mut state = self.state.lock().await;
        if came {
            state.givers.insert(peer.node);
        }
        let Some((_, moved)) = state.asked.iter_mut().find(|(one, _)| one == peer) else {
            // Another part has found it wanting; what it gave is as good as before.
            return came;
        };
        if came {
            *moved = Instant::now();
            return true;
        }
        let stands_still = moved.elapsed() > STANDSTILL;
        drop(state);
        match stands_still {
            true => self.leave(peer, "nothing comes of it", Duration::ZERO).await,
            false => tokio::time::sleep(PAUSE).await,
        }
        !stands_still
    }

    /// Asks a node for nothing more of this blob, nor for any other for so long.
    async fn leave(&self, peer: &Peer, reason: &str, time: Duration) {
        let mut state = self.state.lock().await;
        state.asked.retain(|(one, _)| one != peer);
        if state.avoid.insert(peer.node) {
            tracing::debug!(node.id = %peer.node, blob = %self.wanted.blob, reason, "a node does not serve");
        }
        if !time.is_zero() {
            self.store.shunned.add(peer.node, time);
        }
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        self.peers.ended(&self.wanted.blob, self.has.load(Ordering::Relaxed));
    }
}
