//! Blob and manifest uploads (OCI distribution-spec 1.1, "Push"). Existing blobs are skipped, blobs
//! in other repositories are mounted, and interrupted uploads are resumed.

use std::io::SeekFrom;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderName, LOCATION, RANGE};
use reqwest::{Method, StatusCode, Url};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};

use super::client::{Answer, Ask, Body, SLOWEST};
use super::{Backoff, RegistryError, Session};
use crate::oci::digest::Digest;
use crate::oci::manifest::Blob;
use crate::progress::{Counter, LayerState};

const CHUNK_MIN_LENGTH: HeaderName = HeaderName::from_static("oci-chunk-min-length");
/// Read buffer size in bytes.
const PIECE: usize = 512 << 10;
/// Initial chunk size in bytes if the registry rejects a monolithic upload. It is halved until
/// accepted.
const PART: u64 = 32 << 20;
/// The smallest chunk size to try, in bytes.
const SMALLEST: u64 = 256 << 10;

/// A byte range of a file to upload, with a progress counter.
#[derive(Clone)]
pub(super) struct Part {
    path: PathBuf,
    from: u64,
    to: u64,
    sent: Arc<Counter>,
}

/// The state of an upload session.
struct Place {
    url: Url,
    /// The number of bytes that the registry has received.
    from: u64,
    /// The registry's minimum chunk size (`OCI-Chunk-Min-Length`).
    least: u64,
}

impl Part {
    pub(super) fn sent(&self) -> u64 {
        self.sent.current()
    }

    pub(super) fn body(&self) -> reqwest::Body {
        let part = self.clone();
        let pieces = futures_util::stream::try_unfold(None, move |file| {
            let part = part.clone();
            async move {
                let mut file = match file {
                    Some(file) => file,
                    None => {
                        let mut file = tokio::fs::File::open(&part.path).await?;
                        file.seek(SeekFrom::Start(part.from)).await?;
                        file.take(part.to - part.from)
                    }
                };
                let mut piece = BytesMut::with_capacity(PIECE);
                let length = file.read_buf(&mut piece).await?;
                part.sent.add(length as u64);
                Ok::<_, std::io::Error>((length > 0).then(|| (piece.freeze(), Some(file))))
            }
        });
        reqwest::Body::wrap_stream(pieces)
    }
}

impl Session {
    /// Ensures that the repository has a blob, mounting it from `others` or uploading it from
    /// `path`. Returns whether it existed, was mounted or was uploaded.
    pub(crate) async fn upload(
        &self,
        blob: &Blob,
        path: PathBuf,
        others: &[String],
        sent: &Arc<Counter>,
    ) -> Result<LayerState, RegistryError> {
        if let Some(state) = self.find(&blob.digest, others).await? {
            return Ok(state);
        }
        sent.set(LayerState::Uploading);
        let mut backoff = Backoff::default();
        let (mut begun, mut size) = (None, u64::MAX);
        loop {
            let mut place = match begun.take() {
                Some(place) => place,
                None => self.begin_upload().await?,
            };
            let from = place.from;
            sent.rewind(from);
            let Err(error) = self.send_blob(&mut place, blob, &path, size, sent).await else {
                return Ok(LayerState::Done);
            };
            if error.is_too_large() && size > place.least.max(SMALLEST) {
                size = if size == u64::MAX { PART.min(blob.size / 2) } else { size / 2 };
                size = size.max(place.least).max(SMALLEST);
                tracing::debug!(blob = %blob.digest, size, "upload too large, retrying with smaller chunks");
                continue;
            }
            if sent.current() >= from + SLOWEST {
                backoff.progress();
            }
            // A resumed upload is rejected if the registry has received more than it reported.
            // Start again.
            let is_stale = from > 0 && !error.is_transient();
            if !(error.is_transient() || is_stale) || !backoff.wait(error.retry_after()).await {
                return Err(error);
            }
            if !is_stale {
                begun = self.upload_status(&place).await;
            }
            tracing::debug!(blob = %blob.digest, at = sent.current(), %error, "retrying blob upload");
        }
    }

    /// Checks whether the repository has a blob, or mounts it from `others`. Returns `None` if it
    /// must be uploaded.
    pub(crate) async fn find(
        &self,
        blob: &Digest,
        others: &[String],
    ) -> Result<Option<LayerState>, RegistryError> {
        if self.has(blob).await? {
            return Ok(Some(LayerState::Exists));
        }
        for other in others {
            let query = format!("blobs/uploads/?mount={blob}&from={other}");
            // Ignore errors: a client without read access to the other repository can still upload.
            if let Ok(answer) = self.request(&query, &Ask::empty(Method::POST)).await
                && answer.status() == StatusCode::CREATED
            {
                return Ok(Some(LayerState::Mounted));
            }
        }
        Ok(None)
    }

    /// Uploads the remaining bytes in chunks of `size` and commits the blob.
    async fn send_blob(
        &self,
        place: &mut Place,
        blob: &Blob,
        path: &Path,
        size: u64,
        sent: &Arc<Counter>,
    ) -> Result<(), RegistryError> {
        let part = |from, to| Part { path: path.to_owned(), from, to, sent: Arc::clone(sent) };
        // The registry may report an offset past the end. Its digest check catches any real
        // mismatch.
        place.from = place.from.min(blob.size);
        while blob.size - place.from > size {
            let to = place.from + size;
            let answer = self.send_part(Method::PATCH, &place.url, part(place.from, to)).await?;
            match answer.status() {
                StatusCode::ACCEPTED | StatusCode::NO_CONTENT | StatusCode::CREATED => {}
                _ => return Err(self.status(answer, "a blob chunk").await),
            }
            (place.url, place.from) = (self.place(&answer)?, to);
        }
        let mut url = place.url.clone();
        url.query_pairs_mut().append_pair("digest", blob.digest.as_str());
        let answer = self.send_part(Method::PUT, &url, part(place.from, blob.size)).await?;
        match answer.status() {
            StatusCode::CREATED | StatusCode::OK | StatusCode::NO_CONTENT => Ok(()),
            _ => Err(self.status(answer, &format!("the blob {}", blob.digest)).await),
        }
    }

    async fn send_part(
        &self,
        method: Method,
        url: &Url,
        part: Part,
    ) -> Result<Answer, RegistryError> {
        let mut headers = vec![
            (CONTENT_TYPE, "application/octet-stream".to_owned()),
            (CONTENT_LENGTH, (part.to - part.from).to_string()),
        ];
        if part.from > 0 || method == Method::PATCH {
            headers.push((CONTENT_RANGE, format!("{}-{}", part.from, part.to.max(1) - 1)));
        }
        self.request_at(url, &Ask { method, headers: &headers, body: Some(Body::File(part)) }).await
    }

    async fn has(&self, digest: &Digest) -> Result<bool, RegistryError> {
        let answer = self.request(&format!("blobs/{digest}"), &Ask::empty(Method::HEAD)).await?;
        match answer.status() {
            StatusCode::OK => Ok(true),
            StatusCode::NOT_FOUND => Ok(false),
            _ => Err(self.status(answer, &format!("the existence check of blob {digest}")).await),
        }
    }

    /// Starts an upload session.
    async fn begin_upload(&self) -> Result<Place, RegistryError> {
        let answer = self.request("blobs/uploads/", &Ask::empty(Method::POST)).await?;
        let least = answer.header(CHUNK_MIN_LENGTH).and_then(|text| text.parse().ok()).unwrap_or(0);
        match answer.status() {
            StatusCode::ACCEPTED => Ok(Place { url: self.place(&answer)?, from: 0, least }),
            _ => Err(self.status(answer, "an upload").await),
        }
    }

    /// Returns the next upload URL from the `Location` header.
    fn place(&self, answer: &Answer) -> Result<Url, RegistryError> {
        let place = answer.header(LOCATION).and_then(|text| answer.url().join(text).ok());
        let place = place.ok_or_else(|| RegistryError::Broken {
            host: self.host.clone(),
            reason: "the upload response has no valid Location header".to_owned(),
        })?;
        match self.base.scheme() == "https" && place.scheme() != "https" {
            true => Err(self.client.astray(&place, "which has no TLS")),
            false => Ok(place),
        }
    }

    /// Queries the URL and offset at which to resume an upload. Returns `None` if it must be
    /// restarted.
    async fn upload_status(&self, place: &Place) -> Option<Place> {
        let answer = self.request_at(&place.url, &Ask::default()).await.ok()?;
        let last: u64 = answer.header(RANGE)?.rsplit('-').next()?.parse().ok()?;
        // `0-0` is ambiguous: it means either one byte or none.
        let is_begun = answer.status() == StatusCode::NO_CONTENT && last > 0;
        let url = self.place(&answer).ok()?;
        is_begun.then_some(Place { url, from: last.checked_add(1)?, least: place.least })
    }

    /// Uploads a manifest under a tag or digest, which makes the image available.
    pub(crate) async fn put_manifest(
        &self,
        tag: &str,
        kind: &str,
        bytes: bytes::Bytes,
    ) -> Result<(), RegistryError> {
        let headers = [(CONTENT_TYPE, kind.to_owned())];
        let ask = Ask { method: Method::PUT, headers: &headers, body: Some(Body::Bytes(bytes)) };
        let answer = self.request(&format!("manifests/{tag}"), &ask).await?;
        match answer.status() {
            StatusCode::CREATED | StatusCode::OK | StatusCode::ACCEPTED => Ok(()),
            _ => Err(self.status(answer, &format!("the manifest {tag}")).await),
        }
    }
}
