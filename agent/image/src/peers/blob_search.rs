//! Fetches one blob from peers. While the fetch is active, other nodes that need the blob are
//! directed to this node.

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

/// Maximum number of concurrent part requests per blob, spread across the available peers.
const AT_ONCE: usize = 4;
/// Size in bytes of the chunks sent to the reader. A slow reader has a few dozen queued.
const PIECE: usize = 64 << 10;
/// Timeout for one peer request.
const SILENCE: Duration = Duration::from_secs(10);
/// How long a peer that is itself still downloading may make no progress before it is dropped.
const STANDSTILL: Duration = Duration::from_secs(30);
/// Delay before retrying a peer that had no data yet. The peer has already long-polled.
const PAUSE: Duration = Duration::from_millis(50);
/// Minimum average throughput in bytes per second. It is low because peers that pull together are
/// limited by one node's registry download.
const SLOWEST: u64 = 64 << 10;
/// Maximum number of peer lookups sent to the managers per blob.
const SEARCHES: usize = 8;
/// How long an unresponsive peer is denylisted.
const AFTER_SILENCE: Duration = Duration::from_secs(60);
/// How long a peer that sent invalid data is denylisted.
const AFTER_LIES: Duration = Duration::from_secs(600);

pub(crate) struct Search {
    store: Arc<Inner>,
    peers: Arc<dyn Peers>,
    wanted: Wanted,
    /// Whether to use one peer at a time, so that corrupt data can be attributed.
    is_doubtful: bool,
    state: Mutex<State>,
    has: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The active peers, each with the time it last sent data.
    asked: Vec<(Peer, Instant)>,
    avoid: BTreeSet<NodeId>,
    givers: BTreeSet<NodeId>,
    searches: usize,
    /// Whether peers are the last resort. See [`Wanted`].
    is_last: bool,
    /// Marks the blob as in flight, so that requesting peers wait for it.
    arrival: Option<Arrival>,
}

impl Search {
    pub(crate) fn begin(
        store: &Arc<Inner>,
        peers: &Arc<dyn Peers>,
        wanted: Wanted,
        is_doubtful: bool,
    ) -> Self {
        // Register the blob before other nodes can be directed here.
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

    /// Records that the blob has been stored.
    pub(crate) fn has_it(&self) {
        self.has.store(true, Ordering::Relaxed);
    }

    /// Restarts the peer lookup after the registry failed. Other nodes may be able to reach it or
    /// may have the blob by now.
    pub(crate) async fn begin_anew(&self) {
        let mut state = self.state.lock().await;
        (state.is_last, state.searches) = (true, 0);
        // This node may now wait for nodes that started later, so they must stop waiting for it.
        state.arrival = None;
    }

    /// Handles a failed verification. Returns whether any of the data came from peers. If only one
    /// peer contributed, it is denylisted.
    pub(crate) async fn blame(&self) -> bool {
        let state = self.state.lock().await;
        if let Some(node) = state.givers.first().filter(|_| state.givers.len() == 1) {
            tracing::warn!(node.id = %node, blob = %self.wanted.blob, "peer sent corrupt data");
            self.store.shunned.add(*node, AFTER_LIES);
        }
        !state.givers.is_empty()
    }

    /// Streams the blob from peers into `feed`, resuming at the offset in `progress`. Returns false
    /// if the rest must be fetched from another source.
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
                    // The reader has stopped and reports its own error.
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

    /// Returns the blob size reported by the first peer that has the complete blob.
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

    /// Fetches and verifies a blob of at most `longest` bytes. Returns `None` if no peer provides
    /// it in time.
    pub(crate) async fn document(&self, longest: u64, patience: Duration) -> Option<Bytes> {
        let found = async {
            loop {
                let peer = self.peer(0).await?;
                match self.whole(&peer, longest).await {
                    Some(bytes) if self.wanted.blob.matches(&bytes) => return Some(bytes),
                    Some(_) => self.leave(&peer, "digest mismatch", AFTER_LIES).await,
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
                // The peer is still downloading the blob.
                None if got.len() as u64 <= longest => {}
                _ => {
                    self.leave(peer, "blob is larger than expected", AFTER_LIES).await;
                    return None;
                }
            }
        }
    }

    /// Fetches one byte range, trying peers round-robin. Returns `None` if no peer can complete it.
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

    /// Selects a peer, querying the managers if necessary. Returns `None` when no peers are left.
    async fn peer(&self, turn: u64) -> Option<Peer> {
        // Hold the lock during the lookup so that concurrent parts share its result.
        let mut state = self.state.lock().await;
        if state.asked.is_empty() && state.searches < SEARCHES {
            state.searches += 1;
            let mut avoid = self.store.shunned.now();
            avoid.extend(&state.avoid);
            state.asked = self.find(state.is_last, &avoid).await;
            // As a last resort, retry denylisted peers. One corrupt layer should not block all
            // images that only that node has, and the data is verified anyway.
            if state.asked.is_empty() && state.is_last && avoid != state.avoid {
                state.asked = self.find(true, &state.avoid).await;
            }
            if state.asked.is_empty() {
                // The managers now direct other nodes here, so stop searching.
                state.searches = SEARCHES;
            }
        }
        let turn = if self.is_doubtful { 0 } else { usize::try_from(turn).unwrap_or_default() };
        let turn = turn.checked_rem(state.asked.len())?;
        Some(state.asked[turn].0.clone())
    }

    /// Queries the managers for peers, excluding `avoid`.
    async fn find(&self, is_last: bool, avoid: &BTreeSet<NodeId>) -> Vec<(Peer, Instant)> {
        let found = self.peers.find(&Wanted { is_last, ..self.wanted.clone() }, avoid).await;
        let new = found.into_iter().filter(|peer| !avoid.contains(&peer.node));
        new.map(|peer| (peer, Instant::now())).collect()
    }

    /// Reads a range from `peer`. Returns `None` if the peer has been dropped.
    async fn read(&self, peer: &Peer, at: u64, length: u64) -> Option<Part> {
        let read = self.peers.read(peer, &self.wanted, at, length);
        let silent = || Err(PeerError::Failed("request timed out".to_owned()));
        let (reason, time) = match timeout(SILENCE, read).await.unwrap_or_else(|_| silent()) {
            // The peer reports a complete blob, so no more data will arrive.
            Ok(Part { data, size: Some(size) }) if data.is_empty() && (1..=at).contains(&size) => {
                tracing::warn!(node.id = %peer.node, blob = %self.wanted.blob, "peer has a truncated copy of the blob");
                ("blob is truncated".to_owned(), Duration::ZERO)
            }
            Ok(part) if part.data.len() as u64 <= length => {
                return self.note(peer, !part.data.is_empty()).await.then_some(part);
            }
            Ok(_) => ("response is longer than requested".to_owned(), AFTER_LIES),
            Err(error @ PeerError::Missing) => (error.to_string(), Duration::ZERO),
            Err(error) => (error.to_string(), AFTER_SILENCE),
        };
        self.leave(peer, &reason, time).await;
        None
    }

    /// Records whether `peer` sent data and drops it if it has stalled. Returns whether the
    /// response can be used.
    async fn note(&self, peer: &Peer, came: bool) -> bool {
        let mut state = self.state.lock().await;
        if came {
            state.givers.insert(peer.node);
        }
        let Some((_, moved)) = state.asked.iter_mut().find(|(one, _)| one == peer) else {
            // Another request has dropped this peer, but the data it sent is still usable.
            return came;
        };
        if came {
            *moved = Instant::now();
            return true;
        }
        let stands_still = moved.elapsed() > STANDSTILL;
        drop(state);
        match stands_still {
            true => self.leave(peer, "transfer stalled", Duration::ZERO).await,
            false => tokio::time::sleep(PAUSE).await,
        }
        !stands_still
    }

    /// Stops using `peer` for this blob and denylists it for `time`.
    async fn leave(&self, peer: &Peer, reason: &str, time: Duration) {
        let mut state = self.state.lock().await;
        state.asked.retain(|(one, _)| one != peer);
        if state.avoid.insert(peer.node) {
            tracing::debug!(node.id = %peer.node, blob = %self.wanted.blob, reason, "dropping peer");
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
