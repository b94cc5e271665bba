//! Fetches and verifies manifests, indexes and configs.

use bytes::{Bytes, BytesMut};
use reqwest::header::{ACCEPT, CONTENT_TYPE, HeaderName};
use reqwest::{Method, StatusCode};

use super::client::{Answer, Ask};
use super::{Backoff, RegistryError, Session};
use crate::oci::digest::{Digest, Hasher};
use crate::oci::manifest::{self, MAX_DOCUMENT};
use crate::oci::reference::Reference;

/// The response header that carries a manifest's digest (distribution-spec, "Pulling manifests").
const DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// A raw manifest or index with its computed digest.
pub(crate) struct Fetched {
    pub(crate) digest: Digest,
    pub(crate) content_type: Option<String>,
    pub(crate) bytes: Bytes,
}

impl Session {
    /// Fetches a manifest or an index by tag or digest, and checks it.
    pub(crate) async fn document(
        &self,
        reference: &Reference,
        version: Result<&str, &Digest>,
    ) -> Result<Fetched, RegistryError> {
        again(|| self.document_once(reference, version)).await
    }

    /// Resolves a tag to a digest. The content is verified later, when it is fetched.
    pub(crate) async fn digest(
        &self,
        reference: &Reference,
        tag: &str,
    ) -> Result<Digest, RegistryError> {
        let headers = [(ACCEPT, manifest::ACCEPT.join(", "))];
        let ask = Ask { method: Method::HEAD, headers: &headers, body: None };
        let answer = self.request(&format!("manifests/{tag}"), &ask).await?;
        let told = answer.header(DIGEST).and_then(|text| text.parse().ok());
        match (answer.status(), told) {
            (StatusCode::OK, Some(digest)) => Ok(digest),
            // Some registries omit the header or do not support HEAD, so fall back to fetching the
            // manifest.
            _ => Ok(self.document(reference, Ok(tag)).await?.digest),
        }
    }

    /// Fetches the index of a manifest's referrers, such as signatures (distribution-spec 1.1,
    /// "Listing Referrers"). Returns `None` if the registry does not provide one.
    pub(crate) async fn referrers(&self, digest: &Digest) -> Result<Option<Bytes>, RegistryError> {
        let answer = self.request(&format!("referrers/{digest}"), &Ask::default()).await?;
        match answer.status() {
            StatusCode::OK => {
                Ok(Some(self.body(answer, "a list of signatures", MAX_DOCUMENT).await?))
            }
            _ => Ok(None),
        }
    }

    /// Downloads a small blob into memory and verifies its digest.
    pub(crate) async fn small_blob(
        &self,
        digest: &Digest,
        size: u64,
    ) -> Result<Bytes, RegistryError> {
        again(|| self.small_blob_once(digest, size)).await
    }

    async fn document_once(
        &self,
        reference: &Reference,
        version: Result<&str, &Digest>,
    ) -> Result<Fetched, RegistryError> {
        let name = version.unwrap_or_else(|digest| digest.as_str());
        let path = format!("manifests/{name}");
        let accept = manifest::ACCEPT.join(", ");
        let headers = [(ACCEPT, accept)];
        let answer = self.request(&path, &Ask { headers: &headers, ..Ask::default() }).await?;
        match answer.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => {
                return Err(RegistryError::NotFound {
                    reference: reference.clone(),
                    host: self.host.clone(),
                });
            }
            _ => return Err(self.status(answer, &format!("the manifest {name}")).await),
        }
        let content_type = answer.header(CONTENT_TYPE).map(str::to_owned);
        let bytes = self.body(answer, "a manifest", MAX_DOCUMENT).await?;
        let mut hasher = Hasher::for_digest(version.err());
        hasher.update(&bytes);
        let got = hasher.finish();
        match version.err() {
            Some(want) if *want != got => Err(self.wrong_digest("a manifest", want, got)),
            _ => Ok(Fetched { digest: got, content_type, bytes }),
        }
    }

    async fn small_blob_once(&self, digest: &Digest, size: u64) -> Result<Bytes, RegistryError> {
        let what = "an image configuration";
        if size > MAX_DOCUMENT {
            let (host, what) = (self.host.clone(), what.to_owned());
            return Err(RegistryError::TooLong { host, what, limit: MAX_DOCUMENT });
        }
        let answer = self.request(&format!("blobs/{digest}"), &Ask::default()).await?;
        let answer = self.blob_found(answer, digest).await?;
        let bytes = self.body(answer, what, size).await?;
        let mut hasher = Hasher::for_digest(Some(digest));
        hasher.update(&bytes);
        let got = hasher.finish();
        if got == *digest { Ok(bytes) } else { Err(self.wrong_digest(what, digest, got)) }
    }

    pub(super) async fn blob_found(
        &self,
        answer: Answer,
        digest: &Digest,
    ) -> Result<Answer, RegistryError> {
        match answer.status() {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(answer),
            StatusCode::NOT_FOUND => Err(RegistryError::BlobNotFound {
                host: self.host.clone(),
                repository: self.repository.clone(),
                digest: digest.clone(),
            }),
            _ => Err(self.status(answer, &format!("the blob {digest}")).await),
        }
    }

    /// Reads a response body, failing if it exceeds `limit` bytes.
    pub(super) async fn body(
        &self,
        mut answer: Answer,
        what: &str,
        limit: u64,
    ) -> Result<Bytes, RegistryError> {
        let mut body = BytesMut::new();
        while let Some(piece) = answer.piece().await? {
            if (body.len() + piece.len()) as u64 > limit {
                let (host, what) = (self.host.clone(), what.to_owned());
                return Err(RegistryError::TooLong { host, what, limit });
            }
            body.extend_from_slice(&piece);
        }
        Ok(body.freeze())
    }

    fn wrong_digest(&self, what: &str, want: &Digest, got: Digest) -> RegistryError {
        RegistryError::Digest {
            host: self.host.clone(),
            what: what.to_owned(),
            want: want.clone(),
            got,
        }
    }
}

/// Retries `attempt` if the connection breaks during a response. Requests that get no response are
/// already retried at a lower level.
async fn again<T, F: Future<Output = Result<T, RegistryError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, RegistryError> {
    let mut backoff = Backoff::default();
    loop {
        match attempt().await {
            Err(RegistryError::Broken { .. }) if backoff.wait(None).await => {}
            result => return result,
        }
    }
}
