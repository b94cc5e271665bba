//! Resumable blob downloads.

use reqwest::StatusCode;
use reqwest::header::{CONTENT_RANGE, RANGE};

use super::client::{Answer, Ask, SLOWEST};
use super::{Backoff, RegistryError, Session};
use crate::layer::Feed;
use crate::oci::digest::Digest;
use crate::progress::Counter;

impl Session {
    /// Streams a blob into `feed`, resuming at the offset in `progress`, and sends `Feed::End` when
    /// it is complete.
    ///
    /// Returns `Ok` early if the reader has stopped, because the reader reports its own error.
    pub(crate) async fn blob(
        &self,
        digest: &Digest,
        size: u64,
        feed: &tokio::sync::mpsc::Sender<Feed>,
        progress: &Counter,
    ) -> Result<(), RegistryError> {
        let mut backoff = Backoff::default();
        loop {
            let before = progress.current();
            let error = match self.blob_from(digest, size, feed, progress).await {
                Ok(true) => {
                    // The reader validates the length.
                    let _ = feed.send(Feed::End).await;
                    return Ok(());
                }
                Ok(false) => return Ok(()),
                Err(error) => error,
            };
            // Require real progress, so that one byte per connection cannot cause endless retries.
            let got = progress.current();
            if got >= before + SLOWEST {
                backoff.progress();
            }
            if !error.is_transient() || !backoff.wait(error.retry_after()).await {
                return Err(error);
            }
            tracing::debug!(blob = %digest, at = got, %error, "resuming blob download");
        }
    }

    /// Makes one download attempt. Returns false if the reader has stopped.
    async fn blob_from(
        &self,
        digest: &Digest,
        size: u64,
        feed: &tokio::sync::mpsc::Sender<Feed>,
        progress: &Counter,
    ) -> Result<bool, RegistryError> {
        let got = progress.current();
        let range = (got > 0).then(|| (RANGE, format!("bytes={got}-")));
        let headers: Vec<_> = range.into_iter().collect();
        let ask = Ask { headers: &headers, ..Ask::default() };
        let answer = self.request(&format!("blobs/{digest}"), &ask).await?;
        let mut answer = self.blob_found(answer, digest).await?;
        // A server without range support restarts from the beginning, so skip the bytes already
        // received.
        let mut skip = if starts_at(&answer, got) { 0 } else { got };
        while let Some(mut piece) = answer.piece().await? {
            let passed = skip.min(piece.len() as u64);
            skip -= passed;
            let _ = piece.split_to(passed as usize);
            progress.add(piece.len() as u64);
            if !piece.is_empty() && feed.send(Feed::Data(piece)).await.is_err() {
                return Ok(false);
            }
        }
        let got = progress.current();
        if got < size {
            let reason = format!("the blob {digest} ended after {got} of {size} bytes");
            return Err(RegistryError::Broken { host: self.host.clone(), reason });
        }
        Ok(true)
    }
}

fn starts_at(answer: &Answer, offset: u64) -> bool {
    if offset == 0 {
        return true;
    }
    answer.status() == StatusCode::PARTIAL_CONTENT
        && answer
            .header(CONTENT_RANGE)
            .is_some_and(|text| text.starts_with(&format!("bytes {offset}-")))
}
