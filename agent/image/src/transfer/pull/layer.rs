//! Fetches one layer into the store.

use std::sync::Arc;

use shoal_spawn::sync::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinError;

use crate::error::ImageError;
use crate::layer::{Expected, Feed, LayerError};
use crate::oci::digest::Digest;
use crate::oci::manifest::Blob;
use crate::oci::reference::Reference;
use crate::progress::{Counter, LayerState, LayerTracker};
use crate::store::ingest::{IngestError, receive};
use crate::store::{Inner, Lease};
use crate::transfer::source_chain::{MAX_CORRUPT_TRANSFERS, SourceChain};

/// Number of chunks buffered between the network and the disk. Each is 10 to 100 KiB.
const CHANNEL_CAPACITY: usize = 32;

/// Lets only one layer per pull wait for a download permit, so that pulls are served fairly
/// regardless of their layer count.
pub(super) type Queue = Mutex<()>;

/// Ensures that a layer is in the store. The caller must hold a lease on it.
pub(super) async fn fetch(
    store: &Arc<Inner>,
    chain: &Arc<SourceChain>,
    queue: &Arc<Queue>,
    image: &Reference,
    blob: &Blob,
    diff_id: &Digest,
    row: &LayerTracker,
) -> Result<(), ImageError> {
    let mut corrupt_attempts = 0;
    loop {
        if !store.content.needs_layer(diff_id) {
            row.counter().set(LayerState::Exists);
            return Ok(());
        }

        let key = (image.registry().to_owned(), diff_id.clone(), blob.digest.clone());
        let (flight, started) = store.layers.join(key, |counter| {
            let store = Arc::clone(store);
            let chain = Arc::clone(chain);
            transfer(store, chain, Arc::clone(queue), blob.clone(), diff_id.clone(), counter)
        });
        row.follow(Arc::clone(&flight.progress));

        let result = flight.wait().await;
        match result {
            Some(Ok(())) => return Ok(()),
            // The failed transfer belonged to another pull, possibly from another repository. Retry
            // with this pull's sources.
            _ if !started => {}
            // The data was corrupt. Retry if a source that may have sent it can be excluded.
            Some(Err(IngestError::Content(_)))
                if chain.distrust(&blob.digest, &mut corrupt_attempts) => {}
            Some(Err(IngestError::Other(
                error @ (ImageError::Unavailable(_) | ImageError::NoReplica(_)),
            ))) => {
                let fetched = fetch_by_diff_id(store, chain, diff_id, &row.counter()).await?;
                return if fetched { Ok(()) } else { Err(error) };
            }
            Some(Err(IngestError::Other(error))) => return Err(error),
            Some(Err(IngestError::Content(source))) => {
                let image = image.familiar();
                let digest = blob.digest.clone();
                return Err(ImageError::Layer { image, digest, source });
            }
            None => return Err(ImageError::Interrupted(image.familiar())),
        }
    }
}

/// Downloads a layer that the store already has, to prove that the image's registry has it too.
pub(super) async fn prove(
    store: &Arc<Inner>,
    chain: &SourceChain,
    image: &Reference,
    blob: &Blob,
    diff_id: &Digest,
    row: &LayerTracker,
) -> Result<(), ImageError> {
    let _permit = store.downloads.acquire().await;
    let counter = row.counter();
    counter.rewind(0);
    counter.set(LayerState::Downloading);

    let (feed, source) = mpsc::channel(CHANNEL_CAPACITY);
    let lease = Lease::new(store, vec![blob.digest.clone(), diff_id.clone()]);
    let expected = Expected {
        blob: Some((blob.digest.clone(), blob.size)),
        diff_id: Some(diff_id.clone()),
        ..Expected::default()
    };
    let unpacking = unpack(store, source, expected, lease);

    let downloaded = chain.external_blob(blob, &feed, &counter).await;
    drop(feed);
    let unpacked = unpacking.await.map_err(|_| ImageError::Interrupted(image.familiar()))?;
    downloaded?;
    unpacked.map(|()| counter.set(LayerState::Done)).map_err(|error| match error {
        IngestError::Other(error) => error,
        IngestError::Content(source) => {
            ImageError::Layer { image: image.familiar(), digest: blob.digest.clone(), source }
        }
    })
}

/// Downloads, verifies and unpacks a layer concurrently.
async fn transfer(
    store: Arc<Inner>,
    chain: Arc<SourceChain>,
    queue: Arc<Queue>,
    blob: Blob,
    diff_id: Digest,
    counter: Arc<Counter>,
) -> Result<(), IngestError> {
    let queue_guard = queue.lock().await;
    let _permit = store.downloads.acquire().await;
    drop(queue_guard);
    counter.set(LayerState::Downloading);

    let search = chain.search(&blob.digest);
    let (feed, source) = mpsc::channel(CHANNEL_CAPACITY);
    // Take a separate lease, because unpacking can briefly outlive the pull and must then clean up.
    let lease = Lease::new(&store, vec![blob.digest.clone(), diff_id.clone()]);
    let expected = Expected {
        blob: Some((blob.digest.clone(), blob.size)),
        diff_id: Some(diff_id),
        ..Expected::default()
    };

    let unpacking = unpack(&store, source, expected, lease);
    let downloaded = chain.blob(search.as_ref(), &blob, &feed, &counter).await;
    // If `Feed::End` was not sent, this makes the unpacker abort and clean up.
    drop(feed);
    let unpacked = unpacking.await;

    let outcome = match (downloaded, unpacked) {
        (Ok(()), Ok(Ok(()))) => {
            counter.set(LayerState::Done);
            Ok(())
        }
        (Err(error), Ok(Ok(()) | Err(IngestError::Content(LayerError::Stopped)))) => {
            Err(error.into())
        }
        // Prefer the unpack error: a full disk or corrupt data is the root cause.
        (_, Ok(Err(error))) => Err(error),
        (_, Err(_)) => Err(ImageError::Interrupted(blob.digest.to_string()).into()),
    };

    if let Some(search) = search {
        chain.record_outcome(&search, &blob.digest, &outcome).await;
    }
    outcome
}

/// Fetches a layer from peers by diff ID and returns whether that succeeded. A peer may store the
/// layer with different compression if it got the layer from another image.
async fn fetch_by_diff_id(
    store: &Arc<Inner>,
    chain: &SourceChain,
    diff_id: &Digest,
    counter: &Counter,
) -> Result<bool, ImageError> {
    for _ in 0..MAX_CORRUPT_TRANSFERS {
        let Some(search) = chain.search_layer(diff_id).await else { break };
        let Some(size) = search.size().await else { break };
        counter.rewind(0);

        let (feed, source) = mpsc::channel(CHANNEL_CAPACITY);
        let lease = Lease::new(store, vec![diff_id.clone()]);
        let expected = Expected { diff_id: Some(diff_id.clone()), ..Expected::default() };
        let unpacking = unpack(store, source, expected, lease);
        search.blob(size, &feed, counter).await;
        drop(feed);

        match unpacking.await {
            Ok(Ok(())) => {
                counter.set(LayerState::Done);
                return Ok(true);
            }
            Ok(Err(IngestError::Other(error))) => return Err(error),
            Ok(Err(IngestError::Content(LayerError::Stopped))) | Err(_) => break,
            Ok(Err(IngestError::Content(_))) => drop(search.report_corrupt().await),
        }
    }
    Ok(false)
}

/// Unpacks and stores a layer on a blocking thread. Dropping the future cancels it. `lease` covers
/// the digests that are known in advance.
fn unpack(
    store: &Arc<Inner>,
    source: mpsc::Receiver<Feed>,
    expected: Expected,
    lease: Lease,
) -> impl Future<Output = Result<Result<(), IngestError>, JoinError>> + use<> {
    let cancel_on_drop = expected.stop.drop_guard();
    let work = store.spawn(move |store| {
        let received = receive(&store.content, source, expected)?;
        let _leases = [lease, Lease::new(store, vec![received.layer.blob.clone()])];
        let layer = received.commit(&store.content)?;
        store.content.retain_layer(&layer.diff_id);
        Ok(())
    });
    async move {
        let _cancel_on_drop = cancel_on_drop;
        work.await
    }
}
