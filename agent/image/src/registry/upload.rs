//! Uploads (OCI distribution-spec 1.1, "Push"): what a repository has is not sent, what another one of the
//! same registry has is mounted, and a transfer that breaks goes on where it broke.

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
/// Bytes that are read at once.
const PIECE: usize = 512 << 10;
/// Bytes of a part, for a registry that does not take a whole blob at once; halved until it takes one.
const PART: u64 = 32 << 20;
/// With less of them at once, it takes none.
const SMALLEST: u64 = 256 << 10;

/// A part of a file, on its way. Counts what has gone.
#[derive(Clone)]
pub(super) struct Part {
    path: PathBuf,
    from: u64,
    to: u64,
    sent: Arc<Counter>,
}

/// Where an upload goes on.
struct Place {
    url: Url,
    /// Bytes that are there.
    from: u64,
    /// Parts that are smaller are not taken (`OCI-Chunk-Min-Length`).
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
    /// Sees that the repository has a blob, whose bytes are in a file. `others` are repositories of the same
    /// registry that may have it. Returns how it has come there.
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
                tracing::debug!(blob = %blob.digest, size, "the registry takes no blob of that size at once");
                continue;
            }
            if sent.current() >= from + SLOWEST {
                backoff.progress();
            }
            // A registry that has more of it by now than it said takes no continuation.
            let is_stale = from > 0 && !error.is_transient();
            if !(error.is_transient() || is_stale) || !backoff.wait(error.retry_after()).await {
                return Err(error);
            }
            if !is_stale {
                begun = self.upload_status(&place).await;
            }
            tracing::debug!(blob = %blob.digest, at = sent.current(), %error, "taking an upload up again");
        }
    }

    /// How the repository has a blob without its bytes being sent, if it does: by itself, or of one of `others`.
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
            // Whoever may not read there may upload all the same.
            if let Ok(answer) = self.request(&query, &Ask::empty(Method::POST)).await
                && answer.status() == StatusCode::CREATED
            {
                return Ok(Some(LayerState::Mounted));
            }
        }
        Ok(None)
    }

    /// Sends what is not there yet, in parts of that size, and has the registry check it.
    async fn send_blob(
        &self,
        place: &mut Place,
        blob: &Blob,
        path: &Path,
        size: u64,
        sent: &Arc<Counter>,
    ) -> Result<(), RegistryError> {
        let part = |from, to| Part { path: path.to_owned(), from, to, sent: Arc::clone(sent) };
        // The registry may say that it has more than there is; its check of the digest tells.
        place.from = place.from.min(blob.size);
        while blob.size - place.from > size {
            let to = place.from + size;
            let answer = self.send_part(Method::PATCH, &place.url, part(place.from, to)).await?;
            match answer.status() {
                StatusCode::ACCEPTED | StatusCode::NO_CONTENT | StatusCode::CREATED => {}
                _ => return Err(self.status(answer, "a part of a blob").await),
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
            _ => Err(self.status(answer, &format!("the question for the blob {digest}")).await),
        }
    }

    /// Returns where the bytes are to go.
    async fn begin_upload(&self) -> Result<Place, RegistryError> {
        let answer = self.request("blobs/uploads/", &Ask::empty(Method::POST)).await?;
        let least = answer.header(CHUNK_MIN_LENGTH).and_then(|text| text.parse().ok()).unwrap_or(0);
        match answer.status() {
            StatusCode::ACCEPTED => Ok(Place { url: self.place(&answer)?, from: 0, least }),
            _ => Err(self.status(answer, "an upload").await),
        }
    }

    /// Where an answer sends what comes next.
    fn place(&self, answer: &Answer) -> Result<Url, RegistryError> {
        let place = answer.header(LOCATION).and_then(|text| answer.url().join(text).ok());
        let place = place.ok_or_else(|| RegistryError::Broken {
            host: self.host.clone(),
            reason: "it does not say where to send a blob".to_owned(),
        })?;
        match self.base.scheme() == "https" && place.scheme() != "https" {
            true => Err(self.client.astray(&place, "which has no TLS")),
            false => Ok(place),
        }
    }

    /// Where an upload goes on, and after how many bytes. None: it begins anew.
    async fn upload_status(&self, place: &Place) -> Option<Place> {
        let answer = self.request_at(&place.url, &Ask::default()).await.ok()?;
        let last: u64 = answer.header(RANGE)?.rsplit('-').next()?.parse().ok()?;
        // `0-0` is said of one byte, and of none.
        let is_begun = answer.status() == StatusCode::NO_CONTENT && last > 0;
        let url = self.place(&answer).ok()?;
        is_begun.then_some(Place { url, from: last.checked_add(1)?, least: place.least })
    }

    /// Puts a manifest under a tag: from then on it is an image there.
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
