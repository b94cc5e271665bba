//! Monolithic, chunked and resumable blob uploads (distribution-spec 1.1, "Pushing blobs"). A blob
//! becomes visible only after its digest is verified. Abandoned uploads expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::body::Body;
use http::header::{CONTENT_RANGE, LOCATION, RANGE};
use http::{HeaderName, Method, Request, Response, StatusCode};
use ring::rand::{SecureRandom as _, SystemRandom};
use shoal_image::{BlobUpload, Digest};
use shoal_lock::{Mutex, MutexGuard};
use shoal_spawn::sync::OwnedMutexGuard;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

use super::error::RegistryError;
use super::manifests::CONTENT_DIGEST;
use super::{RequestContext, full_response, query_param};

const UPLOAD_ID: HeaderName = HeaderName::from_static("docker-upload-uuid");
/// Maximum number of concurrent uploads.
const MAX_UPLOADS: usize = 256;
/// Idle timeout while reading a request body.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request waits for an earlier request on the same upload.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle time after which an upload is discarded.
const UPLOAD_TTL: Duration = Duration::from_secs(3600);

/// Active uploads by ID.
#[derive(Default)]
pub(super) struct Uploads(Mutex<BTreeMap<String, Arc<Upload>>>);

struct Upload {
    repository: String,
    /// The partial blob. `None` once the upload has completed or failed.
    incoming: Arc<shoal_spawn::sync::Mutex<Option<BlobUpload>>>,
    size: AtomicU64,
    last_used: Mutex<Instant>,
}

type UploadGuard = OwnedMutexGuard<Option<BlobUpload>>;

impl Uploads {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Upload>>> {
        self.0.lock()
    }

    /// Discards expired uploads and returns whether any remain.
    pub(super) fn sweep(&self) -> bool {
        let mut all = self.lock();
        all.retain(|_, upload| upload.idle_time() < UPLOAD_TTL);
        !all.is_empty()
    }

    fn add(
        &self,
        node: &str,
        repository: &str,
        incoming: BlobUpload,
    ) -> Result<String, RegistryError> {
        let mut random = [0; 16];
        SystemRandom::new().fill(&mut random).map_err(|_| RegistryError::Busy)?;
        // Include the node ID, so that other managers can forward later requests here.
        let id = format!("{node}.{:032x}", u128::from_be_bytes(random));
        let mut all = self.lock();
        if all.len() >= MAX_UPLOADS {
            return Err(RegistryError::Busy);
        }
        let upload = Upload {
            repository: repository.to_owned(),
            incoming: Arc::new(shoal_spawn::sync::Mutex::new(Some(incoming))),
            size: AtomicU64::new(0),
            last_used: Mutex::new(Instant::now()),
        };
        all.insert(id.clone(), Arc::new(upload));
        Ok(id)
    }

    fn find(&self, repository: &str, id: &str) -> Result<Arc<Upload>, RegistryError> {
        let upload = self.lock().get(id).filter(|upload| upload.repository == repository).cloned();
        upload.ok_or(RegistryError::NoUpload)
    }
}

impl Upload {
    fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    fn idle_time(&self) -> Duration {
        self.last_used.lock().elapsed()
    }

    async fn acquire(&self) -> Result<UploadGuard, RegistryError> {
        let guard = timeout(LOCK_TIMEOUT, Arc::clone(&self.incoming).lock_owned()).await;
        guard.map_err(|_| RegistryError::Busy)
    }

    /// Appends a request body to the upload. Data received before an interruption is kept.
    async fn receive(
        self: Arc<Self>,
        mut guard: UploadGuard,
        body: Body,
    ) -> Result<UploadGuard, RegistryError> {
        let mut chunks = body.into_data_stream();
        loop {
            *self.last_used.lock() = Instant::now();
            let chunk = match timeout(IDLE_TIMEOUT, chunks.next()).await {
                Ok(None) => return Ok(guard),
                Ok(Some(Ok(chunk))) => chunk,
                Ok(Some(Err(_))) | Err(_) => return Err(RegistryError::Truncated),
            };
            let incoming = guard.take().ok_or(RegistryError::NoUpload)?.write(chunk).await?;
            self.size.store(incoming.size(), Ordering::Relaxed);
            *guard = Some(incoming);
        }
    }
}

/// Formats the received bytes as a `Range` value. Both zero and one byte yield `0-0`.
pub(super) fn received_range(size: u64) -> String {
    format!("0-{}", size.saturating_sub(1))
}

fn upload_url(repository: &str, id: &str) -> String {
    format!("/v2/{repository}/blobs/uploads/{id}")
}

fn progress_response(status: StatusCode, repository: &str, id: &str, size: u64) -> Response<Body> {
    let location = upload_url(repository, id);
    let range = received_range(size);
    full_response(status, &[(LOCATION, &location), (RANGE, &range), (UPLOAD_ID, id)], "")
}

fn created_response(repository: &str, digest: &Digest) -> Response<Body> {
    let location = format!("/v2/{repository}/blobs/{digest}");
    full_response(
        StatusCode::CREATED,
        &[(LOCATION, &location), (CONTENT_DIGEST, digest.as_str())],
        "",
    )
}

impl RequestContext<'_> {
    pub(super) async fn begin_upload(
        &self,
        repository: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        // A cross-repository mount needs no copy, because all repositories share their blobs.
        if let Some(mounted) = query_param(&request, "mount") {
            let digest: Digest = mounted.parse()?;
            if self.size_of(&digest).await?.is_some() {
                return Ok(created_response(repository, &digest));
            }
        }
        let shared = &self.registry.shared;
        let incoming = shared.blobs.receive().await?;
        let id = shared.uploads.add(&shared.node.id.to_string(), repository, incoming)?;
        match query_param(&request, "digest") {
            Some(_) => self.finish_upload(repository, &id, request).await,
            None => Ok(progress_response(StatusCode::ACCEPTED, repository, &id, 0)),
        }
    }

    pub(super) async fn upload(
        &self,
        repository: &str,
        id: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        let shared = &self.registry.shared;
        // Only the manager that began an upload has its data.
        let node = id.split_once('.').map(|(node, _)| node).unwrap_or_default();
        if node != shared.node.id.to_string() && !self.no_forward {
            let store = self.manager.store();
            let node = node.parse().ok().and_then(|id| store.node(id));
            let address = node.map(|node| node.status.address.clone());
            return self
                .registry
                .forward_to(&address.ok_or(RegistryError::NoUpload)?, request)
                .await;
        }

        let upload = shared.uploads.find(repository, id)?;
        match *request.method() {
            Method::GET => {
                Ok(progress_response(StatusCode::NO_CONTENT, repository, id, upload.size()))
            }
            Method::PATCH => {
                let guard = self.append_chunk(&upload, id, request).await?;
                drop(guard);
                Ok(progress_response(StatusCode::ACCEPTED, repository, id, upload.size()))
            }
            Method::PUT => self.finish_upload(repository, id, request).await,
            Method::DELETE => {
                shared.uploads.lock().remove(id);
                Ok(full_response(StatusCode::NO_CONTENT, &[], ""))
            }
            _ => Err(RegistryError::Method(request.method().to_string())),
        }
    }

    /// Appends the request's body, which must continue at the current size. Returns the upload's
    /// lock.
    async fn append_chunk(
        &self,
        upload: &Arc<Upload>,
        id: &str,
        request: Request<Body>,
    ) -> Result<UploadGuard, RegistryError> {
        let guard = upload.acquire().await?;
        let size = upload.size();
        if let Some(range) = request.headers().get(CONTENT_RANGE) {
            let first = range.to_str().unwrap_or_default().trim_start_matches("bytes ");
            if first.split('-').next().and_then(|first| first.parse().ok()) != Some(size) {
                return Err(RegistryError::OutOfOrder {
                    location: upload_url(&upload.repository, id),
                    size,
                });
            }
        }
        // Use a separate task, so that a client disconnect cannot cancel a write midway.
        let receive = Arc::clone(upload).receive(guard, request.into_body());
        shoal_spawn::task(receive).await.map_err(|_| RegistryError::Truncated)?
    }

    /// Receives the final chunk and verifies the digest.
    async fn finish_upload(
        &self,
        repository: &str,
        id: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, RegistryError> {
        let uploads = &self.registry.shared.uploads;
        let digest: Digest =
            query_param(&request, "digest").ok_or(RegistryError::NoDigest)?.parse()?;
        let upload = uploads.find(repository, id)?;
        let mut guard = self.append_chunk(&upload, id, request).await?;
        let incoming = guard.take().ok_or(RegistryError::NoUpload)?;
        uploads.lock().remove(id);
        match incoming.commit(&digest).await? {
            true => Ok(created_response(repository, &digest)),
            false => Err(RegistryError::DigestMismatch),
        }
    }
}
