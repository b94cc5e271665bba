//! Blob and manifest uploads (OCI distribution-spec 1.1, "Push"). Existing blobs are skipped, blobs
//! in other repositories are mounted, and interrupted uploads are resumed.
//!
//! Any 2xx status counts as success, because registries differ from the specification and from each
//! other in which they send.

use std::io::SeekFrom;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderName, LOCATION, RANGE};
use reqwest::{Method, StatusCode, Url};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};

use super::client::{Body, HttpRequest, HttpResponse, MIN_BYTES_PER_PERIOD};
use super::{Backoff, RegistryError, Session};
use crate::oci::digest::Digest;
use crate::oci::manifest::Blob;
use crate::progress::{Counter, LayerState};

const CHUNK_MIN_LENGTH: HeaderName = HeaderName::from_static("oci-chunk-min-length");
/// Read buffer size in bytes.
const BUFFER_SIZE: usize = 512 << 10;
/// Initial chunk size in bytes if the registry rejects a monolithic upload. It is halved until
/// accepted.
const INITIAL_CHUNK_SIZE: u64 = 32 << 20;
/// The chunk size with which any blob is sent in one request.
const UNCHUNKED: u64 = u64::MAX;
/// The smallest chunk size to try, in bytes.
const MIN_CHUNK_SIZE: u64 = 256 << 10;

/// A byte range of a file to upload, with a progress counter.
#[derive(Clone)]
pub(super) struct FileRange {
    path: PathBuf,
    from: u64,
    to: u64,
    sent: Arc<Counter>,
}

/// The state of an upload session.
struct UploadState {
    url: Url,
    /// The number of bytes that the registry has received.
    from: u64,
    /// The registry's minimum chunk size (`OCI-Chunk-Min-Length`).
    min_chunk: u64,
}

impl FileRange {
    pub(super) fn sent(&self) -> u64 {
        self.sent.current()
    }

    pub(super) fn body(&self) -> reqwest::Body {
        let part = self.clone();
        let chunks = futures_util::stream::try_unfold(None, move |file| {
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

                let mut chunk = BytesMut::with_capacity(BUFFER_SIZE);
                let length = file.read_buf(&mut chunk).await?;
                part.sent.add(length as u64);
                Ok::<_, std::io::Error>((length > 0).then(|| (chunk.freeze(), Some(file))))
            }
        });
        reqwest::Body::wrap_stream(chunks)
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
        if let Some(state) = self.find_or_mount(&blob.digest, others).await? {
            return Ok(state);
        }

        sent.set(LayerState::Uploading);
        let mut backoff = Backoff::default();
        let mut resumed = None;
        let mut chunk_size = UNCHUNKED;
        loop {
            let mut upload = match resumed.take() {
                Some(upload) => upload,
                None => self.begin_upload().await?,
            };
            let from = upload.from;
            sent.rewind(from);
            let Err(error) = self.send_blob(&mut upload, blob, &path, chunk_size, sent).await
            else {
                return Ok(LayerState::Done);
            };

            if error.is_too_large() && chunk_size > upload.min_chunk.max(MIN_CHUNK_SIZE) {
                let smaller = if chunk_size == UNCHUNKED {
                    INITIAL_CHUNK_SIZE.min(blob.size / 2)
                } else {
                    chunk_size / 2
                };
                chunk_size = smaller.max(upload.min_chunk).max(MIN_CHUNK_SIZE);
                tracing::debug!(blob = %blob.digest, size = chunk_size, "upload too large, retrying with smaller chunks");
                continue;
            }

            // After progress, start counting failures again.
            if sent.current() >= from + MIN_BYTES_PER_PERIOD {
                backoff.reset();
            }
            // A resumed upload is rejected if the registry has received more than it reported.
            // Start again.
            let is_stale = from > 0 && !error.is_transient();
            let can_retry = error.is_transient() || is_stale;
            if !can_retry || !backoff.wait(error.retry_after()).await {
                return Err(error);
            }

            if !is_stale {
                resumed = self.upload_status(&upload).await;
            }
            tracing::debug!(blob = %blob.digest, at = sent.current(), %error, "retrying blob upload");
        }
    }

    /// Checks whether the repository has a blob, or mounts it from `others`. Returns `None` if it
    /// must be uploaded.
    pub(crate) async fn find_or_mount(
        &self,
        blob: &Digest,
        others: &[String],
    ) -> Result<Option<LayerState>, RegistryError> {
        if self.has(blob).await? {
            return Ok(Some(LayerState::Exists));
        }
        for other in others {
            match self.mount(blob, other).await {
                Ok(true) => return Ok(Some(LayerState::Mounted)),
                Ok(false) => {}
                // A client without read access to the other repository can still upload.
                Err(error) => tracing::debug!(%blob, from = other, %error, "cannot mount blob"),
            }
        }
        Ok(None)
    }

    /// Requests a cross-repository mount of a blob. Returns whether the registry mounted it.
    async fn mount(&self, blob: &Digest, from: &str) -> Result<bool, RegistryError> {
        let url = self.url(&format!("blobs/uploads/?mount={blob}&from={from}"))?;
        let authorization = self.authorization_to_mount(from).boxed().await?;
        let request = HttpRequest::empty(Method::POST);
        let response = self.client.send(&url, &authorization, &request).await?;
        Ok(response.status() == StatusCode::CREATED)
    }

    /// Uploads the remaining bytes in chunks of `size` and commits the blob.
    async fn send_blob(
        &self,
        upload: &mut UploadState,
        blob: &Blob,
        path: &Path,
        size: u64,
        sent: &Arc<Counter>,
    ) -> Result<(), RegistryError> {
        let part = |from, to| FileRange { path: path.to_owned(), from, to, sent: Arc::clone(sent) };

        // The registry may report an offset past the end. Its digest check catches any real
        // mismatch.
        upload.from = upload.from.min(blob.size);
        while blob.size - upload.from > size {
            let to = upload.from + size;
            let response =
                self.send_part(Method::PATCH, &upload.url, part(upload.from, to)).await?;
            if !response.status().is_success() {
                return Err(self.status_error(response, "a blob chunk").await);
            }
            upload.url = self.upload_url(&response)?;
            upload.from = to;
        }

        let mut url = upload.url.clone();
        url.query_pairs_mut().append_pair("digest", blob.digest.as_str());
        let response = self.send_part(Method::PUT, &url, part(upload.from, blob.size)).await?;
        match response.status() {
            status if status.is_success() => Ok(()),
            _ => Err(self.status_error(response, &format!("the blob {}", blob.digest)).await),
        }
    }

    async fn send_part(
        &self,
        method: Method,
        url: &Url,
        part: FileRange,
    ) -> Result<HttpResponse, RegistryError> {
        let mut headers = vec![
            (CONTENT_TYPE, "application/octet-stream".to_owned()),
            (CONTENT_LENGTH, (part.to - part.from).to_string()),
        ];
        if part.from > 0 || method == Method::PATCH {
            headers.push((CONTENT_RANGE, format!("{}-{}", part.from, part.to.max(1) - 1)));
        }
        self.request_at(
            url,
            &HttpRequest { method, headers: &headers, body: Some(Body::File(part)) },
        )
        .await
    }

    /// Returns whether the repository is known to have a blob. Some registries reject HEAD requests
    /// or hide missing blobs behind 403, so only the upload can show whether access is denied.
    async fn has(&self, digest: &Digest) -> Result<bool, RegistryError> {
        let response =
            self.request(&format!("blobs/{digest}"), &HttpRequest::empty(Method::HEAD)).await?;
        Ok(response.status() == StatusCode::OK)
    }

    /// Starts an upload session.
    async fn begin_upload(&self) -> Result<UploadState, RegistryError> {
        let response = self.request("blobs/uploads/", &HttpRequest::empty(Method::POST)).await?;
        let min_chunk =
            response.header(CHUNK_MIN_LENGTH).and_then(|text| text.parse().ok()).unwrap_or(0);
        match response.status() {
            status if status.is_success() => {
                Ok(UploadState { url: self.upload_url(&response)?, from: 0, min_chunk })
            }
            _ => Err(self.status_error(response, "an upload").await),
        }
    }

    /// Returns the next upload URL from the `Location` header.
    fn upload_url(&self, response: &HttpResponse) -> Result<Url, RegistryError> {
        let upload = response.header(LOCATION).and_then(|text| response.url().join(text).ok());
        let upload = upload.ok_or_else(|| RegistryError::Broken {
            host: self.host.clone(),
            reason: "the upload response has no valid Location header".to_owned(),
        })?;
        match self.base.scheme() == "https" && upload.scheme() != "https" {
            true => Err(self.client.redirect_error(&upload, "which does not use TLS")),
            false => Ok(upload),
        }
    }

    /// Queries the URL and offset at which to resume an upload. Returns `None` if it must be
    /// restarted.
    async fn upload_status(&self, upload: &UploadState) -> Option<UploadState> {
        let response = self.request_at(&upload.url, &HttpRequest::default()).await.ok()?;
        let last: u64 = response.header(RANGE)?.rsplit('-').next()?.parse().ok()?;
        // `0-0` is ambiguous: it means either one byte or none.
        let is_begun = response.status() == StatusCode::NO_CONTENT && last > 0;
        let url = self.upload_url(&response).ok()?;
        is_begun.then_some(UploadState {
            url,
            from: last.checked_add(1)?,
            min_chunk: upload.min_chunk,
        })
    }

    /// Uploads a manifest under a tag or digest, which makes the image available.
    pub(crate) async fn put_manifest(
        &self,
        tag: &str,
        kind: &str,
        bytes: bytes::Bytes,
    ) -> Result<(), RegistryError> {
        let headers = [(CONTENT_TYPE, kind.to_owned())];
        let request =
            HttpRequest { method: Method::PUT, headers: &headers, body: Some(Body::Bytes(bytes)) };
        let response = self.request(&format!("manifests/{tag}"), &request).await?;
        match response.status() {
            status if status.is_success() => Ok(()),
            _ => Err(self.status_error(response, &format!("the manifest {tag}")).await),
        }
    }
}
