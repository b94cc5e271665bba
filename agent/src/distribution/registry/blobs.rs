//! Blob endpoints (distribution-spec 1.1, "Pulling blobs"). Blobs are not scoped to a repository,
//! so pull access covers all of them.

use std::io::{Seek as _, SeekFrom};

use axum::body::Body;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use shoal_image::{Digest, ImageError};
use tokio::io::AsyncReadExt as _;
use tokio_util::io::ReaderStream;

use super::error::RegistryError;
use super::manifests::CONTENT_DIGEST;
use super::{Caller, RequestContext, full_response};

/// Read buffer size in bytes.
const CHUNK_SIZE: usize = 256 << 10;

impl RequestContext<'_> {
    /// Returns the size of a blob on any manager, or `None` if none has it. Also protects it from
    /// garbage collection for a while.
    pub(super) async fn size_of(&self, digest: &Digest) -> Result<Option<u64>, RegistryError> {
        if let Some(size) = self.local_size(digest).await? {
            return Ok(Some(size));
        }
        let response = self.fetch_from_managers(Method::HEAD, digest, None).await;
        let length = response.as_ref().and_then(|response| response.headers().get(CONTENT_LENGTH));
        Ok(length.and_then(|length| length.to_str().ok()?.parse().ok()))
    }

    /// Returns the size of a blob on this node. For local pushes, missing blobs are adopted from
    /// the node's image store.
    async fn local_size(&self, digest: &Digest) -> Result<Option<u64>, ImageError> {
        let blobs = &self.registry.shared.blobs;
        match blobs.touch(digest).await? {
            None if self.caller == Caller::Local => blobs.adopt(digest).await,
            size => Ok(size),
        }
    }

    async fn fetch_from_managers(
        &self,
        method: Method,
        digest: &Digest,
        range: Option<&HeaderValue>,
    ) -> Option<Response<Body>> {
        let store = self.manager.store();
        match self.no_forward {
            true => None,
            false => self.registry.request_blob(&store, method, digest, range).await,
        }
    }

    pub(super) async fn blob(
        &self,
        digest: &Digest,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        if request.method() == Method::HEAD {
            let size =
                self.size_of(digest).await?.ok_or_else(|| RegistryError::NoBlob(digest.clone()))?;
            return Ok(blob_response(StatusCode::OK, digest, size, Body::empty()));
        }

        let range = request.headers().get(RANGE);
        let Some((mut file, size)) = self.registry.shared.blobs.open(digest).await? else {
            let found = self.fetch_from_managers(Method::GET, digest, range).await;
            return found.ok_or_else(|| RegistryError::NoBlob(digest.clone()));
        };

        // Ignore ranges for an empty blob.
        let range = range.filter(|_| size > 0);
        let wanted = range.and_then(|range| parse_range(range.to_str().ok()?, size));
        let (from, to) = wanted.unwrap_or((0, size));
        if wanted.is_some() && from >= to {
            return Err(RegistryError::InvalidRange);
        }

        file.seek(SeekFrom::Start(from)).map_err(|_| RegistryError::InvalidRange)?;
        let bytes = tokio::fs::File::from_std(file).take(to - from);
        let body = Body::from_stream(ReaderStream::with_capacity(bytes, CHUNK_SIZE));
        if wanted.is_none() {
            return Ok(blob_response(StatusCode::OK, digest, size, body));
        }

        let mut response = blob_response(StatusCode::PARTIAL_CONTENT, digest, to - from, body);
        if let Ok(range) = format!("bytes {from}-{}/{size}", to - 1).parse() {
            response.headers_mut().insert(CONTENT_RANGE, range);
        }
        Ok(response)
    }

    /// Deletes a blob that no manifest references. Other managers garbage collect their copies.
    pub(super) async fn delete_blob(
        &self,
        digest: &Digest,
    ) -> Result<Response<Body>, RegistryError> {
        if self.size_of(digest).await?.is_none() {
            return Err(RegistryError::NoBlob(digest.clone()));
        }
        if super::replication::referenced_blobs(&self.manager.store()).contains_key(digest) {
            return Err(RegistryError::InUse(digest.clone()));
        }
        self.registry.shared.blobs.remove(digest).await?;
        Ok(full_response(StatusCode::ACCEPTED, &[], ""))
    }
}

fn blob_response(status: StatusCode, digest: &Digest, length: u64, body: Body) -> Response<Body> {
    let length = length.to_string();
    let headers = [
        (CONTENT_TYPE, "application/octet-stream"),
        (CONTENT_DIGEST, digest.as_str()),
        (ACCEPT_RANGES, "bytes"),
    ];
    let mut response = full_response(status, &headers, "");
    if let Ok(length) = length.parse() {
        response.headers_mut().insert(CONTENT_LENGTH, length);
    }
    *response.body_mut() = body;
    response
}

/// Parses a `Range` header into start and end offsets (RFC 9110, 14.1.2). Returns `None` for
/// invalid or multiple ranges, in which case the whole blob is sent.
fn parse_range(range: &str, size: u64) -> Option<(u64, u64)> {
    let (first, last) = range.trim().strip_prefix("bytes=")?.split_once('-')?;
    match (first.trim().parse::<u64>(), last.trim()) {
        (Ok(first), "") => Some((first.min(size), size)),
        (Ok(first), last) => {
            let end = last.parse::<u64>().ok()?.saturating_add(1);
            (first < end).then_some((first.min(size), end.min(size)))
        }
        // Suffix range.
        (Err(_), last) if first.trim().is_empty() => {
            Some((size.saturating_sub(last.parse().ok()?), size))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_range_header() {
        for (range, found) in [
            ("bytes=0-", Some((0, 10))),
            ("bytes=3-4", Some((3, 5))),
            ("bytes=3-99", Some((3, 10))),
            ("bytes=-4", Some((6, 10))),
            ("bytes=10-", Some((10, 10))),
            ("bytes=4-3", None),
            ("bytes=0-1,3-4", None),
            ("lines=1-2", None),
        ] {
            assert_eq!(parse_range(range, 10), found, "{range}");
        }
    }
}
