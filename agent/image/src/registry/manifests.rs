//! Fetches and verifies manifests, indexes and configs.

use bytes::{Bytes, BytesMut};
use reqwest::header::{ACCEPT, CONTENT_TYPE, HeaderName};
use reqwest::{Method, StatusCode};

use super::client::{HttpRequest, HttpResponse};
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
    /// Fetches a manifest or an index by tag (`Ok`) or digest (`Err`), and verifies it.
    pub(crate) async fn document(
        &self,
        reference: &Reference,
        version: Result<&str, &Digest>,
    ) -> Result<Fetched, RegistryError> {
        retry_broken(|| self.document_once(reference, version)).await
    }

    /// Resolves a tag to a digest. The content is verified later, when it is fetched.
    pub(crate) async fn digest(
        &self,
        reference: &Reference,
        tag: &str,
    ) -> Result<Digest, RegistryError> {
        let headers = [(ACCEPT, manifest::ACCEPT.join(", "))];
        let request = HttpRequest { method: Method::HEAD, headers: &headers, body: None };
        let response = self.request(&format!("manifests/{tag}"), &request).await?;
        let reported = response.header(DIGEST).and_then(|text| text.parse().ok());
        match (response.status(), reported) {
            (StatusCode::OK, Some(digest)) => Ok(digest),
            // Some registries omit the header or do not support HEAD, so fall back to fetching the
            // manifest.
            _ => Ok(self.document(reference, Ok(tag)).await?.digest),
        }
    }

    /// Fetches the index of a manifest's referrers, such as signatures (distribution-spec 1.1,
    /// "Listing Referrers"). Returns `None` if the registry does not provide one.
    pub(crate) async fn referrers(&self, digest: &Digest) -> Result<Option<Bytes>, RegistryError> {
        let response =
            self.request(&format!("referrers/{digest}"), &HttpRequest::default()).await?;
        match response.status() {
            StatusCode::OK => {
                Ok(Some(self.body(response, "a list of signatures", MAX_DOCUMENT).await?))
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
        retry_broken(|| self.small_blob_once(digest, size)).await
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
        let response = self
            .request(&path, &HttpRequest { headers: &headers, ..HttpRequest::default() })
            .await?;

        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => {
                return Err(RegistryError::NotFound {
                    reference: reference.clone(),
                    host: self.host.clone(),
                });
            }
            _ => return Err(self.status_error(response, &format!("the manifest {name}")).await),
        }

        let content_type = response.header(CONTENT_TYPE).map(str::to_owned);
        let bytes = self.body(response, "a manifest", MAX_DOCUMENT).await?;
        let mut hasher = Hasher::for_digest(version.err());
        hasher.update(&bytes);
        let got = hasher.finish();
        match version.err() {
            Some(want) if *want != got => Err(self.digest_mismatch("a manifest", want, got)),
            _ => Ok(Fetched { digest: got, content_type, bytes }),
        }
    }

    async fn small_blob_once(&self, digest: &Digest, size: u64) -> Result<Bytes, RegistryError> {
        let what = "an image configuration";
        if size > MAX_DOCUMENT {
            let host = self.host.clone();
            let what = what.to_owned();
            return Err(RegistryError::TooLong { host, what, limit: MAX_DOCUMENT });
        }
        let response = self.request(&format!("blobs/{digest}"), &HttpRequest::default()).await?;
        let response = self.check_blob_status(response, digest).await?;
        let bytes = self.body(response, what, size).await?;
        let mut hasher = Hasher::for_digest(Some(digest));
        hasher.update(&bytes);
        let got = hasher.finish();
        if got == *digest { Ok(bytes) } else { Err(self.digest_mismatch(what, digest, got)) }
    }

    pub(super) async fn check_blob_status(
        &self,
        response: HttpResponse,
        digest: &Digest,
    ) -> Result<HttpResponse, RegistryError> {
        match response.status() {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(response),
            StatusCode::NOT_FOUND => Err(RegistryError::BlobNotFound {
                host: self.host.clone(),
                repository: self.repository.clone(),
                digest: digest.clone(),
            }),
            _ => Err(self.status_error(response, &format!("the blob {digest}")).await),
        }
    }

    /// Reads a response body, failing if it exceeds `limit` bytes.
    pub(super) async fn body(
        &self,
        mut response: HttpResponse,
        what: &str,
        limit: u64,
    ) -> Result<Bytes, RegistryError> {
        let mut body = BytesMut::new();
        while let Some(chunk) = response.chunk().await? {
            if (body.len() + chunk.len()) as u64 > limit {
                let host = self.host.clone();
                let what = what.to_owned();
                return Err(RegistryError::TooLong { host, what, limit });
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body.freeze())
    }

    fn digest_mismatch(&self, what: &str, want: &Digest, got: Digest) -> RegistryError {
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
async fn retry_broken<T, F: Future<Output = Result<T, RegistryError>>>(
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
