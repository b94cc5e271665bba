//! Manifest endpoints (distribution-spec 1.1, "Pulling manifests", "Pushing Manifests", "Listing
//! Referrers"). Manifests are small and live in the Raft store.

use std::time::Duration;

use axum::body::{Body, Bytes};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use http::{HeaderName, Request, Response, StatusCode};
use serde_json::json;
use shoal_core::image::registry::{MANIFESTS, MAX_MANIFEST_BYTES, MEDIA_TYPE, SUBJECT};
use shoal_core::store::{Payload, Store};
use shoal_image::{Digest, ManifestRefs};
use shoal_proto::v1::PayloadKind;

use super::error::RegistryError;
use super::route::ManifestRef;
use super::{RequestContext, full_response, metadata, query_param};

pub(super) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
const OCI_SUBJECT: HeaderName = HeaderName::from_static("oci-subject");
const OCI_FILTERS: HeaderName = HeaderName::from_static("oci-filters-applied");
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// Maximum total size of all manifests in bytes. Every manager keeps them in memory.
const MAX_TOTAL_MANIFEST_BYTES: usize = 128 << 20;
/// Timeout for receiving a manifest.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

fn media_type(manifest: &Payload) -> &str {
    manifest.spec.labels.get(MEDIA_TYPE).map(String::as_str).unwrap_or_default()
}

impl RequestContext<'_> {
    pub(super) fn manifest(
        &self,
        repository: &str,
        version: &ManifestRef,
        is_head: bool,
    ) -> Result<Response<Body>, RegistryError> {
        let store = self.manager.store();
        let (digest, reference) = match version {
            ManifestRef::Tag(tag) => {
                (metadata::tag(&store, repository, tag), format!("{repository}:{tag}"))
            }
            ManifestRef::Digest(digest) => (Some(digest.clone()), format!("{repository}@{digest}")),
        };
        let found = digest.and_then(|digest| {
            metadata::manifest(&store, repository, &digest).map(|manifest| (digest, manifest))
        });
        let (digest, manifest) = found.ok_or(RegistryError::NoManifest(reference))?;

        let headers = [(CONTENT_TYPE, media_type(manifest)), (CONTENT_DIGEST, digest.as_str())];
        let mut response = full_response(StatusCode::OK, &headers, manifest.data.to_vec());
        if is_head {
            *response.body_mut() = Body::empty();
        }
        Ok(response)
    }

    /// Stores a manifest after checking that everything it references exists. This makes the image
    /// visible.
    pub(super) async fn put_manifest(
        &self,
        repository: &str,
        version: ManifestRef,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        let (head, body) = request.into_parts();
        let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let length = text(CONTENT_LENGTH).and_then(|text| text.parse().ok()).unwrap_or(0_usize);
        let bytes = read_manifest(body, length).await?;

        let digest = match &version {
            ManifestRef::Tag(_) => Digest::of(&bytes),
            ManifestRef::Digest(digest) if digest.matches(&bytes) => digest.clone(),
            ManifestRef::Digest(_) => return Err(RegistryError::DigestMismatch),
        };
        let refs = ManifestRefs::read(text(CONTENT_TYPE), &bytes)?;
        self.check_references(repository, &refs).await?;

        let inner: Vec<&str> = refs.manifests.iter().map(Digest::as_str).collect();
        let mut labels = vec![(MEDIA_TYPE, refs.media_type.clone())];
        labels.extend((!inner.is_empty()).then(|| (MANIFESTS, inner.join(" "))));
        labels.extend(refs.subject.iter().map(|subject| (SUBJECT, subject.to_string())));
        self.store_manifest(format!("{repository}@{digest}"), labels, bytes.to_vec()).await?;
        if let ManifestRef::Tag(tag) = &version {
            self.store_tag(&format!("{repository}:{tag}"), &digest).await?;
        }
        self.wait_until(|store| is_visible(store, repository, &version, &digest)).await;
        tracing::info!(repository, %digest, user = self.user.name, "manifest pushed to the registry");

        let location = format!("/v2/{repository}/manifests/{digest}");
        let subject = refs.subject.as_ref().map(|subject| (OCI_SUBJECT, subject.as_str()));
        let headers = [(LOCATION, location.as_str()), (CONTENT_DIGEST, digest.as_str())];
        let headers: Vec<_> = headers.into_iter().chain(subject).collect();
        Ok(full_response(StatusCode::CREATED, &headers, ""))
    }

    /// Checks that the registry has room for a manifest, and has everything that it references.
    async fn check_references(
        &self,
        repository: &str,
        refs: &ManifestRefs,
    ) -> Result<(), RegistryError> {
        let store = self.manager.store();
        let manifests = store.payloads().filter(|payload| payload.kind() == PayloadKind::Manifest);
        if manifests.map(|payload| payload.data.len()).sum::<usize>() > MAX_TOTAL_MANIFEST_BYTES {
            return Err(RegistryError::Full);
        }
        let is_missing =
            |digest: &&Digest| metadata::manifest(&store, repository, digest).is_none();
        if let Some(missing) = refs.manifests.iter().find(is_missing) {
            return Err(RegistryError::Missing(missing.clone()));
        }
        for blob in &refs.blobs {
            if self.size_of(blob).await?.is_none() {
                return Err(RegistryError::Missing(blob.clone()));
            }
        }
        Ok(())
    }

    /// Deletes a tag, or a manifest together with all of its tags.
    pub(super) async fn delete_manifest(
        &self,
        repository: &str,
        version: &ManifestRef,
    ) -> Result<Response<Body>, RegistryError> {
        let name = match version {
            ManifestRef::Tag(tag) => format!("{repository}:{tag}"),
            ManifestRef::Digest(digest) => format!("{repository}@{digest}"),
        };
        let store = self.manager.store();
        let existed = match version {
            ManifestRef::Tag(_) => self.remove(PayloadKind::Tag, name.clone()).await?,
            ManifestRef::Digest(digest) => {
                for tag in metadata::tags_of(&store, repository, digest) {
                    self.remove(PayloadKind::Tag, tag).await?;
                }
                self.remove(PayloadKind::Manifest, name.clone()).await?
            }
        };
        if !existed {
            return Err(RegistryError::NoManifest(name));
        }

        self.wait_until(|store| match version {
            ManifestRef::Tag(tag) => metadata::tag(store, repository, tag).is_none(),
            ManifestRef::Digest(digest) => metadata::manifest(store, repository, digest).is_none(),
        })
        .await;
        Ok(full_response(StatusCode::ACCEPTED, &[], ""))
    }

    /// Returns an index of the manifests whose subject is `subject`. The index may be empty.
    pub(super) fn referrers(
        &self,
        repository: &str,
        subject: &Digest,
        request: &Request<Body>,
    ) -> Response<Body> {
        let store = self.manager.store();
        let wanted = query_param(request, "artifactType").filter(|kind| !kind.is_empty());
        let referring = metadata::manifests(&store, repository).filter(|(_, manifest)| {
            manifest.spec.labels.get(SUBJECT).is_some_and(|label| label == subject.as_str())
        });

        let referring = referring.filter_map(|(digest, manifest)| {
            let ManifestRefs { media_type, artifact_type, annotations, .. } =
                ManifestRefs::read(None, &manifest.data).ok()?;
            let mut entry =
                json!({"mediaType": media_type, "digest": digest, "size": manifest.data.len()});
            if let Some(kind) = &artifact_type {
                entry["artifactType"] = json!(kind);
            }
            if !annotations.is_empty() {
                entry["annotations"] = json!(annotations);
            }
            (wanted.is_none() || wanted == artifact_type).then_some(entry)
        });
        let manifests: Vec<_> = referring.collect();

        let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests});
        let filtered = wanted.as_ref().map(|_| (OCI_FILTERS, "artifactType"));
        let headers: Vec<_> = [(CONTENT_TYPE, INDEX)].into_iter().chain(filtered).collect();
        full_response(StatusCode::OK, &headers, index.to_string())
    }
}

/// Reads a manifest whose announced size is `length` bytes.
async fn read_manifest(body: Body, length: usize) -> Result<Bytes, RegistryError> {
    if length > MAX_MANIFEST_BYTES {
        return Err(RegistryError::TooLong(MAX_MANIFEST_BYTES));
    }
    let read = tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, MAX_MANIFEST_BYTES));
    let bytes = read.await.map_err(|_| RegistryError::Truncated)?;
    bytes.map_err(|_| RegistryError::TooLong(MAX_MANIFEST_BYTES))
}

/// Returns whether `store` has the pushed manifest and its tag, if it has one.
fn is_visible(store: &Store, repository: &str, version: &ManifestRef, digest: &Digest) -> bool {
    let is_tagged = match version {
        ManifestRef::Tag(tag) => metadata::tag(store, repository, tag).as_ref() == Some(digest),
        ManifestRef::Digest(_) => true,
    };
    is_tagged && metadata::manifest(store, repository, digest).is_some()
}
