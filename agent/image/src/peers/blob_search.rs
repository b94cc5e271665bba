//! Fetches one blob from peers. While the fetch is active, other nodes that need the blob are
//! directed to this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use shoal_proto::NodeId;
use shoal_proto::v1::ImageOwner;
use shoal_spawn::sync::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::MAX_PART_BYTES;
use crate::layer::Feed;
use crate::progress::Counter;
use crate::store::Inner;
use crate::store::inflight_blobs::InflightGuard;
use crate::store::peer_client::{BlobPart, BlobRequest, Peer, PeerError, Peers};

/// Maximum number of concurrent part requests per blob, spread across the available peers.
const MAX_CONCURRENT_PARTS: usize = 4;
/// Size in bytes of the chunks sent to the reader. A slow reader has a few dozen queued.
const CHUNK_SIZE: usize = 64 << 10;
/// Timeout for one peer request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a peer that is itself still downloading may make no progress before it is dropped.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before retrying a peer that had no data yet. The peer has already long-polled.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum average throughput in bytes per second. It is low because peers that pull together are
/// limited by one node's registry download.
const MIN_BYTES_PER_SEC: u64 = 64 << 10;
/// Maximum number of peer lookups sent to the managers per blob.
const MAX_LOOKUPS: usize = 8;
/// How long an unresponsive peer is denylisted.
const UNRESPONSIVE_PENALTY: Duration = Duration::from_secs(60);
/// How long a peer that sent invalid data is denylisted.
const CORRUPT_DATA_PENALTY: Duration = Duration::from_secs(600);

/// The fetch of one blob from peers. Reports its outcome to the cluster when dropped.
pub(crate) struct PeerFetch {
    store: Arc<Inner>,
    peers: Arc<dyn Peers>,
    request: BlobRequest,
    /// Whether to use one peer at a time, so that corrupt data can be attributed.
    single_peer: bool,
    state: Mutex<State>,
    is_stored: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The active peers, each with the time it last sent data.
    active: Vec<(Peer, Instant)>,
    /// The peers that have been dropped for this blob.
    avoid: BTreeSet<NodeId>,
    /// The peers that have sent data.
    contributors: BTreeSet<NodeId>,
    /// The owners that came with the last complete document. See [`BlobPart::owners`].
    owners: Vec<ImageOwner>,
    /// The number of peer lookups so far.
    searches: usize,
    /// Whether peers are the last resort. See [`BlobRequest`].
    is_last_resort: bool,
    /// Marks the blob as in flight, so that requesting peers wait for it.
    inflight: Option<InflightGuard>,
}

impl PeerFetch {
    pub(crate) fn begin(
        store: &Arc<Inner>,
        peers: &Arc<dyn Peers>,
        request: BlobRequest,
        single_peer: bool,
    ) -> Self {
        // Register the blob before other nodes can be directed here.
        let inflight = Some(store.content.inflight().begin(&request.blob));
        Self {
            store: Arc::clone(store),
            peers: Arc::clone(peers),
            request,
            single_peer,
            state: Mutex::new(State { inflight, ..State::default() }),
            is_stored: AtomicBool::new(false),
        }
    }

    /// Records that the blob has been stored.
    pub(crate) fn mark_stored(&self) {
        self.is_stored.store(true, Ordering::Relaxed);
    }

    /// Restarts the peer lookup after the registry failed. Other nodes may be able to reach it or
    /// may have the blob by now.
    pub(crate) async fn restart(&self) {
        let mut state = self.state.lock().await;
        state.is_last_resort = true;
        state.searches = 0;
        // This node may now wait for nodes that started later, so they must stop waiting for it.
        state.inflight = None;
    }

    /// Handles a failed verification. Returns whether any of the data came from peers. If only one
    /// peer contributed, it is denylisted.
    pub(crate) async fn report_corrupt(&self) -> bool {
        let state = self.state.lock().await;
        if let Some(node) = state.contributors.first().filter(|_| state.contributors.len() == 1) {
            tracing::warn!(node.id = %node, blob = %self.request.blob, "peer sent corrupt data");
            self.store.denylist.add(*node, CORRUPT_DATA_PENALTY);
        }
        !state.contributors.is_empty()
    }

    /// Streams the blob from peers into `feed`, resuming at the offset in `progress`. Returns false
    /// if the rest must be fetched from another source.
    pub(crate) async fn blob(
        &self,
        size: u64,
        feed: &mpsc::Sender<Feed>,
        progress: &Counter,
    ) -> bool {
        let starts = (progress.current()..size).step_by(MAX_PART_BYTES as usize);
        let all = async {
            let part = |at| self.part(at, MAX_PART_BYTES.min(size - at));
            let mut parts = stream::iter(starts).map(part).buffered(MAX_CONCURRENT_PARTS);
            while let Some(part) = parts.next().await {
                let Some(mut data) = part else { return false };
                while !data.is_empty() {
                    let chunk = data.split_to(data.len().min(CHUNK_SIZE));
                    let length = chunk.len() as u64;
                    // The reader has stopped and reports its own error.
                    if feed.send(Feed::Data(chunk)).await.is_err() {
                        return true;
                    }
                    progress.add(length);
                }
            }
            let _ = feed.send(Feed::End).await;
            true
        };

        let limit = STALL_TIMEOUT + Duration::from_secs(size / MIN_BYTES_PER_SEC);
        timeout(limit, all).await.unwrap_or(false)
    }

    /// Returns the blob size reported by the first peer that has the complete blob.
    pub(crate) async fn size(&self) -> Option<u64> {
        let found = async {
            loop {
                let peer = self.select_peer(0).await?;
                if let Some(size) = self.read(&peer, 0, 1).await.and_then(|part| part.size) {
                    return Some(size);
                }
            }
        };
        timeout(STALL_TIMEOUT, found).await.ok().flatten()
    }

    /// Fetches and verifies a blob of at most `limit` bytes. Returns `None` if no peer provides
    /// it in time.
    pub(crate) async fn document(&self, limit: u64, time_limit: Duration) -> Option<Bytes> {
        let found = async {
            loop {
                let peer = self.select_peer(0).await?;
                match self.read_whole(&peer, limit).await {
                    Some(bytes) if self.request.blob.matches(&bytes) => return Some(bytes),
                    Some(_) => self.drop_peer(&peer, "digest mismatch", CORRUPT_DATA_PENALTY).await,
                    None => {}
                }
            }
        };
        timeout(time_limit, found).await.ok().flatten()
    }

    /// Returns the owners that the peer sent with the result of [`Self::document`].
    pub(crate) async fn owners(&self) -> Vec<ImageOwner> {
        self.state.lock().await.owners.clone()
    }

    async fn read_whole(&self, peer: &Peer, limit: u64) -> Option<Bytes> {
        let mut got = BytesMut::new();
        loop {
            let part = self.read(peer, got.len() as u64, MAX_PART_BYTES).await?;
            got.extend_from_slice(&part.data);
            match part.size {
                Some(size) if got.len() as u64 == size => {
                    self.state.lock().await.owners = part.owners;
                    return Some(got.freeze());
                }
                // More parts follow.
                Some(size) if size <= limit && (got.len() as u64) < size => {}
                // The peer is still downloading the blob.
                None if got.len() as u64 <= limit => {}
                _ => {
                    self.drop_peer(peer, "blob is larger than expected", CORRUPT_DATA_PENALTY)
                        .await;
                    return None;
                }
            }
        }
    }

    /// Fetches one byte range, trying peers round-robin. Returns `None` if no peer can complete it.
    async fn part(&self, at: u64, length: u64) -> Option<Bytes> {
        let mut got = BytesMut::new();
        let mut index = at / MAX_PART_BYTES;
        loop {
            let peer = self.select_peer(index).await?;
            index += 1;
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

    /// Selects a peer round-robin by `index`, querying the managers if necessary. Returns `None`
    /// when no peers are left.
    async fn select_peer(&self, index: u64) -> Option<Peer> {
        // Hold the lock during the lookup so that concurrent parts share its result.
        let mut state = self.state.lock().await;
        if state.active.is_empty() && state.searches < MAX_LOOKUPS {
            state.searches += 1;
            let mut excluded = self.store.denylist.active();
            excluded.extend(&state.avoid);
            state.active = self.find(state.is_last_resort, &excluded).await;
            // As a last resort, retry denylisted peers. One corrupt layer should not block all
            // images that only that node has, and the data is verified anyway.
            if state.active.is_empty() && state.is_last_resort && excluded != state.avoid {
                state.active = self.find(true, &state.avoid).await;
            }
            if state.active.is_empty() {
                // The managers now direct other nodes here, so stop searching.
                state.searches = MAX_LOOKUPS;
            }
        }

        let index = if self.single_peer { 0 } else { usize::try_from(index).unwrap_or_default() };
        let index = index.checked_rem(state.active.len())?;
        Some(state.active[index].0.clone())
    }

    /// Queries the managers for peers, excluding `avoid`.
    async fn find(&self, is_last_resort: bool, avoid: &BTreeSet<NodeId>) -> Vec<(Peer, Instant)> {
        let found =
            self.peers.find(&BlobRequest { is_last_resort, ..self.request.clone() }, avoid).await;
        let new = found.into_iter().filter(|peer| !avoid.contains(&peer.node));
        new.map(|peer| (peer, Instant::now())).collect()
    }

    /// Reads a range from `peer`. Returns `None` if the peer has been dropped.
    async fn read(&self, peer: &Peer, at: u64, length: u64) -> Option<BlobPart> {
        let read = self.peers.read(peer, &self.request, at, length);
        let timed_out = || Err(PeerError::Failed("request timed out".to_owned()));

        let (reason, penalty) = match timeout(REQUEST_TIMEOUT, read)
            .await
            .unwrap_or_else(|_| timed_out())
        {
            // The peer's complete copy ends at or before the offset, so no more data will arrive.
            Ok(BlobPart { data, size: Some(size), .. })
                if data.is_empty() && (1..=at).contains(&size) =>
            {
                tracing::warn!(node.id = %peer.node, blob = %self.request.blob, "peer has a truncated copy of the blob");
                ("blob is truncated".to_owned(), Duration::ZERO)
            }
            Ok(part) if part.data.len() as u64 <= length => {
                return self.record_progress(peer, !part.data.is_empty()).await.then_some(part);
            }
            Ok(_) => ("response is longer than requested".to_owned(), CORRUPT_DATA_PENALTY),
            Err(error @ PeerError::Missing) => (error.to_string(), Duration::ZERO),
            Err(error) => (error.to_string(), UNRESPONSIVE_PENALTY),
        };

        self.drop_peer(peer, &reason, penalty).await;
        None
    }

    /// Records whether `peer` sent data and drops it if it has stalled. Returns whether the
    /// response can be used.
    async fn record_progress(&self, peer: &Peer, got_data: bool) -> bool {
        let mut state = self.state.lock().await;
        if got_data {
            state.contributors.insert(peer.node);
        }

        let Some((_, last_data)) = state.active.iter_mut().find(|(other, _)| other == peer) else {
            // Another request has dropped this peer, but the data it sent is still usable.
            return got_data;
        };
        if got_data {
            *last_data = Instant::now();
            return true;
        }

        let is_stalled = last_data.elapsed() > STALL_TIMEOUT;
        drop(state);
        match is_stalled {
            true => self.drop_peer(peer, "transfer stalled", Duration::ZERO).await,
            false => tokio::time::sleep(RETRY_INTERVAL).await,
        }
        !is_stalled
    }

    /// Stops using `peer` for this blob and denylists it for `penalty`, unless that is zero.
    async fn drop_peer(&self, peer: &Peer, reason: &str, penalty: Duration) {
        let mut state = self.state.lock().await;
        state.active.retain(|(other, _)| other != peer);
        if state.avoid.insert(peer.node) {
            tracing::debug!(node.id = %peer.node, blob = %self.request.blob, reason, "dropping peer");
        }
        if !penalty.is_zero() {
            self.store.denylist.add(peer.node, penalty);
        }
    }
}

impl Drop for PeerFetch {
    fn drop(&mut self) {
        self.peers.report_finished(&self.request.blob, self.is_stored.load(Ordering::Relaxed));
    }
}
