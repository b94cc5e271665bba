//! Resumable blob downloads.

use reqwest::StatusCode;
use reqwest::header::{CONTENT_RANGE, RANGE};

use super::client::{HttpRequest, HttpResponse, MIN_BYTES_PER_PERIOD};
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
            if got >= before + MIN_BYTES_PER_PERIOD {
                backoff.reset();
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
        let request = HttpRequest { headers: &headers, ..HttpRequest::default() };
        let response = self.request(&format!("blobs/{digest}"), &request).await?;
        let mut response = self.check_blob_status(response, digest).await?;
        // A server without range support restarts from the beginning, so skip the bytes already
        // received.
        let mut skip = if starts_at(&response, got) { 0 } else { got };
        while let Some(mut chunk) = response.chunk().await? {
            let skipped = skip.min(chunk.len() as u64);
            skip -= skipped;
            let _ = chunk.split_to(skipped as usize);
            progress.add(chunk.len() as u64);
            if !chunk.is_empty() && feed.send(Feed::Data(chunk)).await.is_err() {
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

fn starts_at(response: &HttpResponse, offset: u64) -> bool {
    if offset == 0 {
        return true;
    }
    response.status() == StatusCode::PARTIAL_CONTENT
        && response
            .header(CONTENT_RANGE)
            .is_some_and(|text| text.starts_with(&format!("bytes {offset}-")))
}
