//! Parts of blobs for other nodes, also of those that are still on their way here: in a crowd each gets them from those
//! that began before.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::TryStreamExt;
use shoal_proto::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::peers::{PART, Part};
use crate::store::ImageStore;
use crate::store::blob_reader::OpenBlob;

/// Whoever asks for what has not come yet waits here for so long, and then asks again.
const HOLD: Duration = Duration::from_secs(2);
/// Between two looks at a file that grows. To be told of each piece would cost more than to look.
const LOOK: Duration = Duration::from_millis(10);
/// Less is not sent on as long as more comes.
const LEAST: u64 = 64 << 10;
/// Parts that are read and sent at once ...
const AT_ONCE: usize = 32;
/// ... and of these for one node: who does not read what it has asked for holds up nobody else.
const FOR_ONE: usize = 12;

/// A part for another node.
#[derive(Debug, Default)]
pub struct Given {
    /// Without bytes: they have not come yet.
    pub part: Part,
    /// To be dropped when it has been sent.
    pub turn: Option<Turn>,
}

/// A place among those who are sent something.
#[derive(Debug)]
pub struct Turn {
    _own: OwnedSemaphorePermit,
    _all: OwnedSemaphorePermit,
}

/// Who is sent something.
#[derive(Debug)]
pub(crate) struct Turns {
    all: Arc<Semaphore>,
    own: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl Default for Turns {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(AT_ONCE)), own: Mutex::default() }
    }
}

impl Turns {
    async fn take(&self, node: NodeId) -> Option<Turn> {
        let own = {
            let mut own = self.own.lock().unwrap_or_else(PoisonError::into_inner);
            own.retain(|_, turns| Arc::strong_count(turns) > 1);
            Arc::clone(own.entry(node).or_insert_with(|| Arc::new(Semaphore::new(FOR_ONE))))
        };
        // None is ever closed.
        let _own = own.acquire_owned().await.ok()?;
        Some(Turn { _own, _all: Arc::clone(&self.all).acquire_owned().await.ok()? })
    }
}

impl ImageStore {
    /// The blob that another node means by a digest. `any_form`: that is a layer's own, and whichever blob holds it here
    /// will do.
    #[must_use]
    pub fn meant_blob(&self, digest: Digest, any_form: bool) -> Digest {
        let layer = self.inner.content.layer_blob(&digest).filter(|_| any_form);
        layer.map_or(digest, |layer| layer.digest)
    }

    /// A part of a blob that is here or on its way here, of up to 1 MiB, for another node. Waits a moment for what has
    /// not come yet. Nothing when the blob is neither.
    ///
    /// # Errors
    ///
    /// When it can't be read.
    pub async fn give_part(
        &self,
        node: NodeId,
        blob: &Digest,
        at: u64,
        length: u64,
    ) -> Result<Option<Given>, ImageError> {
        let length = length.min(PART);
        let deadline = Instant::now() + HOLD;
        let content = &self.inner.content;
        if content.is_made(blob) && !content.has_blob(blob) {
            // To pack it takes its time, and goes on when nobody waits here any more.
            let (store, wanted) = (self.clone(), blob.clone());
            let packing = tokio::spawn(async move { store.open_blob(&wanted).await });
            if timeout_at(deadline, packing).await.is_err() {
                return Ok(Some(Given::default()));
            }
        }
        let (open, size) = loop {
            // In this order: a blob is here before it is no longer on its way.
            let coming = content.arrivals().file(blob);
            if let Some(open) = self.open_blob(blob).await? {
                let size = open.size();
                break (open, Some(size));
            }
            let Some(file) = coming else { return Ok(None) };
            let is_late = Instant::now() >= deadline;
            let least = if is_late { 1 } else { length.min(LEAST) };
            match file.and_then(so_far) {
                Some(open) if open.size() >= at.saturating_add(least) => break (open, None),
                _ if is_late => return Ok(Some(Given::default())),
                _ => sleep(LOOK).await,
            }
        };
        let turn = timeout_at(deadline, self.inner.turns.take(node)).await.ok().flatten();
        if turn.is_none() {
            return Ok(Some(Given::default()));
        }
        let pieces: Vec<_> = open
            .read(at, length)
            .try_collect()
            .await
            .map_err(|error| ImageError::io("read", &content.layout().blob(blob), error))?;
        let data = if let [whole] = &pieces[..] { whole.clone() } else { pieces.concat().into() };
        Ok(Some(Given { part: Part { data, size }, turn }))
    }
}

/// What has been written of a blob.
fn so_far(file: Arc<File>) -> Option<OpenBlob> {
    let size = file.metadata().ok()?.len();
    Some(OpenBlob::new(file, size))
}
