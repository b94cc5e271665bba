//! Blob endpoints (distribution-spec 1.1, "Pulling blobs"). Blobs are not scoped to a repository,
//! so pull access covers all of them.

use std::io::{Seek as _, SeekFrom};

use axum::body::Body;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use shoal_image::{Digest, ImageError};
use tokio::io::AsyncReadExt as _;
use tokio_util::io::ReaderStream;

use super::error::Refusal;
use super::manifests::CONTENT_DIGEST;
use super::{Call, whole};

/// Read buffer size in bytes.
const PIECE: usize = 256 << 10;

impl Call<'_> {
    /// Returns the size of a blob on any manager, or `None` if none has it. Also protects it from
    /// garbage collection for a while.
    pub(super) async fn size_of(&self, digest: &Digest) -> Result<Option<u64>, Refusal> {
        if let Some(size) = self.shelved(digest).await? {
            return Ok(Some(size));
        }
        let answer = self.elsewhere(Method::HEAD, digest, None).await;
        let length = answer.as_ref().and_then(|answer| answer.headers().get(CONTENT_LENGTH));
        Ok(length.and_then(|length| length.to_str().ok()?.parse().ok()))
    }

    /// Returns the size of a blob on this node. For local pushes, missing blobs are adopted from
    /// the node's image store.
    async fn shelved(&self, digest: &Digest) -> Result<Option<u64>, ImageError> {
        let shelf = &self.registry.shared.shelf;
        match shelf.want(digest).await? {
            None if self.is_own => shelf.adopt(digest).await,
            size => Ok(size),
        }
    }

    async fn elsewhere(
        &self,
        method: Method,
        digest: &Digest,
        range: Option<&HeaderValue>,
    ) -> Option<Response<Body>> {
        let store = self.manager.store();
        match self.is_for_here {
            true => None,
            false => self.registry.ask_others(&store, method, digest, range).await,
        }
    }

    pub(super) async fn blob(
        &self,
        digest: &Digest,
        request: Request<Body>,
    ) -> Result<Response<Body>, Refusal> {
        if request.method() == Method::HEAD {
            let size =
                self.size_of(digest).await?.ok_or_else(|| Refusal::NoBlob(digest.clone()))?;
            return Ok(some(StatusCode::OK, digest, size, Body::empty()));
        }
        let range = request.headers().get(RANGE);
        let Some((mut file, size)) = self.registry.shared.shelf.open(digest).await? else {
            let found = self.elsewhere(Method::GET, digest, range).await;
            return found.ok_or_else(|| Refusal::NoBlob(digest.clone()));
        };
        // Ignore ranges for an empty blob.
        let range = range.filter(|_| size > 0);
        let wanted = range.and_then(|range| part(range.to_str().ok()?, size));
        let (from, to) = wanted.unwrap_or((0, size));
        if wanted.is_some() && from >= to {
            return Err(Refusal::Part);
        }
        file.seek(SeekFrom::Start(from)).map_err(|_| Refusal::Part)?;
        let bytes = tokio::fs::File::from_std(file).take(to - from);
        let body = Body::from_stream(ReaderStream::with_capacity(bytes, PIECE));
        let Some((from, to)) = wanted else { return Ok(some(StatusCode::OK, digest, size, body)) };
        let mut answer = some(StatusCode::PARTIAL_CONTENT, digest, to - from, body);
        if let Ok(range) = format!("bytes {from}-{}/{size}", to - 1).parse() {
            answer.headers_mut().insert(CONTENT_RANGE, range);
        }
        Ok(answer)
    }

    /// Deletes a blob that no manifest references. Other managers garbage collect their copies.
    pub(super) async fn delete_blob(&self, digest: &Digest) -> Result<Response<Body>, Refusal> {
        if self.size_of(digest).await?.is_none() {
            return Err(Refusal::NoBlob(digest.clone()));
        }
        if super::replication::needed(&self.manager.store()).contains_key(digest) {
            return Err(Refusal::InUse(digest.clone()));
        }
        self.registry.shared.shelf.remove(digest).await?;
        Ok(whole(StatusCode::ACCEPTED, &[], ""))
    }
}

fn some(status: StatusCode, digest: &Digest, length: u64, body: Body) -> Response<Body> {
    let length = length.to_string();
    let headers = [
        (CONTENT_TYPE, "application/octet-stream"),
        (CONTENT_DIGEST, digest.as_str()),
        (ACCEPT_RANGES, "bytes"),
    ];
    let mut answer = whole(status, &headers, "");
    if let Ok(length) = length.parse() {
        answer.headers_mut().insert(CONTENT_LENGTH, length);
    }
    *answer.body_mut() = body;
    answer
}

/// Parses a `Range` header into start and end offsets (RFC 9110, 14.1.2). Returns `None` for
/// invalid or multiple ranges, in which case the whole blob is sent.
fn part(range: &str, size: u64) -> Option<(u64, u64)> {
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
            assert_eq!(part(range, 10), found, "{range}");
        }
    }
}
