//! One layer's way into the store.

use std::sync::Arc;

use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinError;

use crate::error::ImageError;
use crate::layer::{Expected, Feed, LayerError};
use crate::oci::digest::Digest;
use crate::oci::manifest::Blob;
use crate::oci::reference::Reference;
use crate::progress::{Counter, LayerState, Row};
use crate::store::ingest::{IntakeError, receive};
use crate::store::{Inner, Lease};
use crate::transfer::source_chain::{MOST_SPOILT, Supply};

/// Pieces of a transfer between the network and the disk; each is some 10 to 100 KiB.
const PIECES: usize = 32;

/// Of one pull's layers, one at a time waits for a turn of the node's: so pulls take turns, however many layers each has.
pub(super) type Queue = Mutex<()>;

/// Sees that a layer, which the caller has pinned, is in the store.
pub(super) async fn fetch(
    store: &Arc<Inner>,
    supply: &Arc<Supply>,
    queue: &Arc<Queue>,
    image: &Reference,
    blob: &Blob,
    diff_id: &Digest,
    row: &Row,
) -> Result<(), ImageError> {
    let mut doubts = 0;
    loop {
        if store.content.layer_blob(diff_id).is_some() {
            row.counter().set(LayerState::Exists);
            return Ok(());
        }
        let key = (image.registry().to_owned(), diff_id.clone(), blob.digest.clone());
        let (flight, begun) = store.layers.join(key, |counter| {
            let (store, supply) = (Arc::clone(store), Arc::clone(supply));
            transfer(store, supply, Arc::clone(queue), blob.clone(), diff_id.clone(), counter)
        });
        row.follow(Arc::clone(&flight.progress));
        let result = flight.wait().await;
        match result {
            Some(Ok(())) => return Ok(()),
            // Another pull has tried, from another repository maybe: this one's may do better.
            _ if !begun => {}
            Some(Err(IntakeError::Content(_))) if supply.distrust(&blob.digest, &mut doubts) => {}
            Some(Err(IntakeError::Other(error @ ImageError::Nowhere(_)))) => {
                let has_come = in_any_form(store, supply, diff_id, &row.counter()).await?;
                return if has_come { Ok(()) } else { Err(error) };
            }
            Some(Err(IntakeError::Other(error))) => return Err(error),
            Some(Err(IntakeError::Content(source))) => {
                let (image, digest) = (image.familiar(), blob.digest.clone());
                return Err(ImageError::Layer { image, digest, source });
            }
            None => return Err(ImageError::Interrupted(image.familiar())),
        }
    }
}

/// Downloads, checks and unpacks, all at the same time.
async fn transfer(
    store: Arc<Inner>,
    supply: Arc<Supply>,
    queue: Arc<Queue>,
    blob: Blob,
    diff_id: Digest,
    counter: Arc<Counter>,
) -> Result<(), IntakeError> {
    let first = queue.lock().await;
    let _turn = store.downloads.acquire().await;
    drop(first);
    counter.set(LayerState::Downloading);
    let search = supply.search(&blob.digest);
    let (feed, source) = mpsc::channel(PIECES);
    // Its own lease: it may outlive the pull that began it by a moment, and then it cleans up.
    let lease = Lease::new(&store, vec![blob.digest.clone(), diff_id.clone()]);
    let expected = Expected {
        blob: Some((blob.digest.clone(), blob.size)),
        diff_id: Some(diff_id),
        ..Expected::default()
    };
    let unpacking = unpack(&store, source, expected, lease);
    let downloaded = supply.blob(search.as_ref(), &blob, &feed, &counter).await;
    // Without an end, the other side gives up and cleans up.
    drop(feed);
    let unpacked = unpacking.await;
    let came = match (downloaded, unpacked) {
        (Ok(()), Ok(Ok(()))) => {
            counter.set(LayerState::Done);
            Ok(())
        }
        (Err(error), Ok(Ok(()) | Err(IntakeError::Content(LayerError::Stopped)))) => {
            Err(error.into())
        }
        // A disk that has filled up, or damaged data, explains more than what became of the rest.
        (_, Ok(Err(error))) => Err(error),
        (_, Err(_)) => Err(ImageError::Interrupted(blob.digest.to_string()).into()),
    };
    if let Some(search) = search {
        supply.settle(&search, &blob.digest, &came).await;
    }
    came
}

/// A node that had a layer before an image has it as it came then, which may be packed in another way than that image says.
/// Returns whether one has given it so.
async fn in_any_form(
    store: &Arc<Inner>,
    supply: &Supply,
    diff_id: &Digest,
    counter: &Counter,
) -> Result<bool, ImageError> {
    for _ in 0..MOST_SPOILT {
        let Some(search) = supply.search_layer(diff_id).await else { break };
        let Some(size) = search.size().await else { break };
        counter.rewind(0);
        let (feed, source) = mpsc::channel(PIECES);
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
            Ok(Err(IntakeError::Other(error))) => return Err(error),
            Ok(Err(IntakeError::Content(LayerError::Stopped))) | Err(_) => break,
            Ok(Err(IntakeError::Content(_))) => drop(search.blame().await),
        }
    }
    Ok(false)
}

/// Has a thread put what comes into the store, as long as somebody waits for that. `lease`: of what is known of it before.
fn unpack(
    store: &Arc<Inner>,
    source: mpsc::Receiver<Feed>,
    expected: Expected,
    lease: Lease,
) -> impl Future<Output = Result<Result<(), IntakeError>, JoinError>> + use<> {
    let waiting = expected.stop.when_dropped();
    let work = store.spawn(move |store| {
        let received = receive(&store.content, source, expected)?;
        let _leases = [lease, Lease::new(store, vec![received.layer.blob.clone()])];
        let layer = received.keep(&store.content)?;
        store.content.wait_for_image(&layer.diff_id);
        Ok(())
    });
    async move {
        let _waiting = waiting;
        work.await
    }
}
