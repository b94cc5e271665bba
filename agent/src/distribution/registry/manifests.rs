//! Manifest endpoints (distribution-spec 1.1, "Pulling manifests", "Pushing Manifests", "Listing
//! Referrers"). Manifests are small and live in the Raft store.

use std::time::Duration;

use axum::body::Body;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use http::{HeaderName, Request, Response, StatusCode};
use serde_json::json;
use shoal_core::image::registry::{MANIFEST_MOST, MANIFESTS, MEDIA_TYPE, SUBJECT};
use shoal_core::store::Payload;
use shoal_image::{Digest, Outline};
use shoal_proto::v1::PayloadKind;

use super::error::Refusal;
use super::route::Version;
use super::{Call, field, metadata, whole};

pub(super) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
const OCI_SUBJECT: HeaderName = HeaderName::from_static("oci-subject");
const OCI_FILTERS: HeaderName = HeaderName::from_static("oci-filters-applied");
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// Maximum total size of all manifests in bytes. Every manager keeps them in memory.
const ALL_MOST: usize = 128 << 20;
/// Timeout for receiving a manifest.
const PATIENCE: Duration = Duration::from_secs(60);

fn media_type(manifest: &Payload) -> &str {
    manifest.spec.labels.get(MEDIA_TYPE).map(String::as_str).unwrap_or_default()
}

impl Call<'_> {
    pub(super) fn manifest(
        &self,
        repository: &str,
        version: &Version,
        is_head: bool,
    ) -> Result<Response<Body>, Refusal> {
        let store = self.manager.store();
        let (digest, written) = match version {
            Version::Tag(tag) => {
                (metadata::tag(&store, repository, tag), format!("{repository}:{tag}"))
            }
            Version::Digest(digest) => (Some(digest.clone()), format!("{repository}@{digest}")),
        };
        let found = digest.and_then(|digest| {
            metadata::manifest(&store, repository, &digest).map(|manifest| (digest, manifest))
        });
        let (digest, manifest) = found.ok_or(Refusal::NoManifest(written))?;
        let headers = [(CONTENT_TYPE, media_type(manifest)), (CONTENT_DIGEST, digest.as_str())];
        let mut answer = whole(StatusCode::OK, &headers, manifest.data.to_vec());
        if is_head {
            *answer.body_mut() = Body::empty();
        }
        Ok(answer)
    }

    /// Stores a manifest after checking that everything it references exists. This makes the image
    /// visible.
    pub(super) async fn put_manifest(
        &self,
        repository: &str,
        version: Version,
        request: Request<Body>,
    ) -> Result<Response<Body>, Refusal> {
        let (head, body) = request.into_parts();
        let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let length = text(CONTENT_LENGTH).and_then(|text| text.parse().ok()).unwrap_or(0_usize);
        let read = tokio::time::timeout(PATIENCE, axum::body::to_bytes(body, MANIFEST_MOST));
        let bytes = match length > MANIFEST_MOST {
            true => return Err(Refusal::TooLong(MANIFEST_MOST)),
            false => read.await.map_err(|_| Refusal::CutOff)?,
        };
        let bytes = bytes.map_err(|_| Refusal::TooLong(MANIFEST_MOST))?;
        let digest = match &version {
            Version::Tag(_) => Digest::of(&bytes),
            Version::Digest(digest) if digest.matches(&bytes) => digest.clone(),
            Version::Digest(_) => return Err(Refusal::OtherContent),
        };
        let outline = Outline::read(text(CONTENT_TYPE), &bytes)?;
        self.has_all(repository, &outline).await?;
        let inner: Vec<&str> = outline.manifests.iter().map(Digest::as_str).collect();
        let mut labels = vec![(MEDIA_TYPE, outline.media_type.clone())];
        labels.extend((!inner.is_empty()).then(|| (MANIFESTS, inner.join(" "))));
        labels.extend(outline.subject.iter().map(|subject| (SUBJECT, subject.to_string())));
        self.keep_manifest(format!("{repository}@{digest}"), labels, bytes.to_vec()).await?;
        if let Version::Tag(tag) = &version {
            self.keep_tag(&format!("{repository}:{tag}"), &digest).await?;
        }
        self.until(|store| {
            let is_tagged = match &version {
                Version::Tag(tag) => {
                    metadata::tag(store, repository, tag).as_ref() == Some(&digest)
                }
                Version::Digest(_) => true,
            };
            is_tagged && metadata::manifest(store, repository, &digest).is_some()
        })
        .await;
        tracing::info!(repository, %digest, user = self.user.name, "manifest pushed to the registry");
        let place = format!("/v2/{repository}/manifests/{digest}");
        let subject = outline.subject.as_ref().map(|subject| (OCI_SUBJECT, subject.as_str()));
        let headers = [(LOCATION, place.as_str()), (CONTENT_DIGEST, digest.as_str())];
        let headers: Vec<_> = headers.into_iter().chain(subject).collect();
        Ok(whole(StatusCode::CREATED, &headers, ""))
    }

    async fn has_all(&self, repository: &str, outline: &Outline) -> Result<(), Refusal> {
        let store = self.manager.store();
        let manifests = store.payloads().filter(|one| one.kind() == PayloadKind::Manifest);
        if manifests.map(|one| one.data.len()).sum::<usize>() > ALL_MOST {
            return Err(Refusal::Full);
        }
        let is_missing =
            |digest: &&Digest| metadata::manifest(&store, repository, digest).is_none();
        if let Some(missing) = outline.manifests.iter().find(is_missing) {
            return Err(Refusal::Missing(missing.clone()));
        }
        for blob in &outline.blobs {
            if self.size_of(blob).await?.is_none() {
                return Err(Refusal::Missing(blob.clone()));
            }
        }
        Ok(())
    }

    /// Deletes a tag, or a manifest together with all of its tags.
    pub(super) async fn delete_manifest(
        &self,
        repository: &str,
        version: &Version,
    ) -> Result<Response<Body>, Refusal> {
        let name = match version {
            Version::Tag(tag) => format!("{repository}:{tag}"),
            Version::Digest(digest) => format!("{repository}@{digest}"),
        };
        let store = self.manager.store();
        let was_there = match version {
            Version::Tag(_) => self.remove(PayloadKind::Tag, name.clone()).await?,
            Version::Digest(digest) => {
                for tag in metadata::tags_of(&store, repository, digest) {
                    self.remove(PayloadKind::Tag, tag).await?;
                }
                self.remove(PayloadKind::Manifest, name.clone()).await?
            }
        };
        if !was_there {
            return Err(Refusal::NoManifest(name));
        }
        self.until(|store| match version {
            Version::Tag(tag) => metadata::tag(store, repository, tag).is_none(),
            Version::Digest(digest) => metadata::manifest(store, repository, digest).is_none(),
        })
        .await;
        Ok(whole(StatusCode::ACCEPTED, &[], ""))
    }

    /// Returns an index of the manifests whose subject is `subject`. The index may be empty.
    pub(super) fn referrers(
        &self,
        repository: &str,
        subject: &Digest,
        request: &Request<Body>,
    ) -> Response<Body> {
        let store = self.manager.store();
        let wanted = field(request, "artifactType").filter(|kind| !kind.is_empty());
        let about = metadata::manifests(&store, repository).filter(|(_, one)| {
            one.spec.labels.get(SUBJECT).is_some_and(|own| own == subject.as_str())
        });
        let about = about.filter_map(|(digest, one)| {
            let Outline { media_type, artifact_type, annotations, .. } =
                Outline::read(None, &one.data).ok()?;
            let mut entry =
                json!({"mediaType": media_type, "digest": digest, "size": one.data.len()});
            if let Some(kind) = &artifact_type {
                entry["artifactType"] = json!(kind);
            }
            if !annotations.is_empty() {
                entry["annotations"] = json!(annotations);
            }
            (wanted.is_none() || wanted == artifact_type).then_some(entry)
        });
        let manifests: Vec<_> = about.collect();
        let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests});
        let filtered = wanted.as_ref().map(|_| (OCI_FILTERS, "artifactType"));
        let headers: Vec<_> = [(CONTENT_TYPE, INDEX)].into_iter().chain(filtered).collect();
        whole(StatusCode::OK, &headers, index.to_string())
    }
}
