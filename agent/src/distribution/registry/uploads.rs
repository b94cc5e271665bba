//! Monolithic, chunked and resumable blob uploads (distribution-spec 1.1, "Pushing blobs"). A blob
//! becomes visible only after its digest is verified. Abandoned uploads expire.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use http::header::{CONTENT_RANGE, LOCATION, RANGE};
use http::{HeaderName, Method, Request, Response, StatusCode};
use ring::rand::{SecureRandom as _, SystemRandom};
use shoal_image::{Digest, Incoming};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

use super::error::Refusal;
use super::manifests::CONTENT_DIGEST;
use super::{Call, field, whole};

const UPLOAD_ID: HeaderName = HeaderName::from_static("docker-upload-uuid");
/// Maximum number of concurrent uploads.
const MOST: usize = 256;
/// Idle timeout while reading a request body.
const SILENCE: Duration = Duration::from_secs(60);
/// How long a request waits for an earlier request on the same upload.
const TURN: Duration = Duration::from_secs(5);
/// Idle time after which an upload is discarded.
const GIVEN_UP: Duration = Duration::from_secs(3600);

/// Active uploads by ID.
#[derive(Default)]
pub(super) struct Uploads(Mutex<BTreeMap<String, Arc<Upload>>>);

struct Upload {
    repository: String,
    /// The partial blob. `None` once the upload has completed or failed.
    incoming: Arc<tokio::sync::Mutex<Option<Incoming>>>,
    size: AtomicU64,
    used: Mutex<Instant>,
}

type Turn = OwnedMutexGuard<Option<Incoming>>;

impl Uploads {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Upload>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Discards expired uploads and returns whether any remain.
    pub(super) fn sweep(&self) -> bool {
        let mut all = self.lock();
        all.retain(|_, upload| upload.idle() < GIVEN_UP);
        !all.is_empty()
    }

    fn add(&self, node: &str, repository: &str, incoming: Incoming) -> Result<String, Refusal> {
        let mut random = [0; 16];
        SystemRandom::new().fill(&mut random).map_err(|_| Refusal::Busy)?;
        // Include the node ID, so that other managers can forward later requests here.
        let id = format!("{node}.{:032x}", u128::from_be_bytes(random));
        let mut all = self.lock();
        if all.len() >= MOST {
            return Err(Refusal::Busy);
        }
        let upload = Upload {
            repository: repository.to_owned(),
            incoming: Arc::new(tokio::sync::Mutex::new(Some(incoming))),
            size: AtomicU64::new(0),
            used: Mutex::new(Instant::now()),
        };
        all.insert(id.clone(), Arc::new(upload));
        Ok(id)
    }

    fn find(&self, repository: &str, id: &str) -> Result<Arc<Upload>, Refusal> {
        let upload = self.lock().get(id).filter(|one| one.repository == repository).cloned();
        upload.ok_or(Refusal::NoUpload)
    }
}

impl Upload {
    fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    fn used(&self) -> MutexGuard<'_, Instant> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn idle(&self) -> Duration {
        self.used().elapsed()
    }

    async fn turn(&self) -> Result<Turn, Refusal> {
        let turn = timeout(TURN, Arc::clone(&self.incoming).lock_owned()).await;
        turn.map_err(|_| Refusal::Busy)
    }

    /// Appends a request body to the upload. Data received before an interruption is kept.
    async fn receive(self: Arc<Self>, mut turn: Turn, body: Body) -> Result<Turn, Refusal> {
        let mut pieces = body.into_data_stream();
        loop {
            *self.used() = Instant::now();
            let piece = match timeout(SILENCE, pieces.next()).await {
                Ok(None) => return Ok(turn),
                Ok(Some(Ok(piece))) => piece,
                Ok(Some(Err(_))) | Err(_) => return Err(Refusal::CutOff),
            };
            let incoming = turn.take().ok_or(Refusal::NoUpload)?.write(piece).await?;
            self.size.store(incoming.size(), Ordering::Relaxed);
            *turn = Some(incoming);
        }
    }
}

/// Formats the received bytes as a `Range` value. Both zero and one byte yield `0-0`.
pub(super) fn so_far(size: u64) -> String {
    format!("0-{}", size.saturating_sub(1))
}

fn place(repository: &str, id: &str) -> String {
    format!("/v2/{repository}/blobs/uploads/{id}")
}

fn goes_on(status: StatusCode, repository: &str, id: &str, size: u64) -> Response<Body> {
    let (place, range) = (place(repository, id), so_far(size));
    whole(status, &[(LOCATION, &place), (RANGE, &range), (UPLOAD_ID, id)], "")
}

fn is_there(repository: &str, digest: &Digest) -> Response<Body> {
    let place = format!("/v2/{repository}/blobs/{digest}");
    whole(StatusCode::CREATED, &[(LOCATION, &place), (CONTENT_DIGEST, digest.as_str())], "")
}

impl Call<'_> {
    pub(super) async fn begin_upload(
        &self,
        repository: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Refusal> {
        if let Some(mounted) = field(&request, "mount") {
            let digest: Digest = mounted.parse()?;
            if self.size_of(&digest).await?.is_some() {
                return Ok(is_there(repository, &digest));
            }
        }
        let shared = &self.registry.shared;
        let incoming = shared.shelf.receive().await?;
        let id = shared.uploads.add(&shared.node.id.to_string(), repository, incoming)?;
        match field(&request, "digest") {
            Some(_) => self.end_upload(repository, &id, request).await,
            None => Ok(goes_on(StatusCode::ACCEPTED, repository, &id, 0)),
        }
    }

    pub(super) async fn upload(
        &self,
        repository: &str,
        id: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Refusal> {
        let shared = &self.registry.shared;
        let node = id.split_once('.').map(|(node, _)| node).unwrap_or_default();
        if node != shared.node.id.to_string() && !self.is_for_here {
            let store = self.manager.store();
            let node = node.parse().ok().and_then(|id| store.node(id));
            let address = node.map(|node| node.status.address.clone());
            return self.registry.pass_on(&address.ok_or(Refusal::NoUpload)?, request).await;
        }
        let upload = shared.uploads.find(repository, id)?;
        match *request.method() {
            Method::GET => Ok(goes_on(StatusCode::NO_CONTENT, repository, id, upload.size())),
            Method::PATCH => {
                drop(self.take_in(&upload, id, request).await?);
                Ok(goes_on(StatusCode::ACCEPTED, repository, id, upload.size()))
            }
            Method::PUT => self.end_upload(repository, id, request).await,
            Method::DELETE => {
                shared.uploads.lock().remove(id);
                Ok(whole(StatusCode::NO_CONTENT, &[], ""))
            }
            _ => Err(Refusal::Method(request.method().to_string())),
        }
    }

    async fn take_in(
        &self,
        upload: &Arc<Upload>,
        id: &str,
        request: Request<Body>,
    ) -> Result<Turn, Refusal> {
        let turn = upload.turn().await?;
        let size = upload.size();
        if let Some(range) = request.headers().get(CONTENT_RANGE) {
            let first = range.to_str().unwrap_or_default().trim_start_matches("bytes ");
            if first.split('-').next().and_then(|first| first.parse().ok()) != Some(size) {
                return Err(Refusal::OutOfOrder { place: place(&upload.repository, id), size });
            }
        }
        // Use a separate task, so that a client disconnect cannot cancel a write midway.
        let receive = Arc::clone(upload).receive(turn, request.into_body());
        tokio::spawn(receive).await.map_err(|_| Refusal::CutOff)?
    }

    /// Receives the final chunk and verifies the digest.
    async fn end_upload(
        &self,
        repository: &str,
        id: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Refusal> {
        let uploads = &self.registry.shared.uploads;
        let digest: Digest = field(&request, "digest").ok_or(Refusal::NoDigest)?.parse()?;
        let upload = uploads.find(repository, id)?;
        let mut turn = self.take_in(&upload, id, request).await?;
        let incoming = turn.take().ok_or(Refusal::NoUpload)?;
        uploads.lock().remove(id);
        match incoming.keep(&digest).await? {
            true => Ok(is_there(repository, &digest)),
            false => Err(Refusal::OtherContent),
        }
    }
}
