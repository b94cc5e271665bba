//! The `Watch` stream: a snapshot or the missed changes, followed by batches of changes.
//!
//! Nothing is queued for a client. A watch holds only the keys that it has yet to send, and builds
//! each batch from the latest state when the client is ready for it.

mod feed;
mod reads;

use std::pin::Pin;
use std::sync::Arc;
use std::vec;

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use shoal_core::access::StackScope;
use shoal_core::store::Store;
use shoal_core::watch::{Filter, Subject};
use shoal_proto::StatusExt;
use shoal_proto::v1::{WatchRequest, WatchResponse};
use shoal_rpc::auth::User;
use tokio::sync::watch::Receiver;
use tokio_stream::Stream;
use tonic::{Request, Status};

pub(super) use feed::SharedFeed;

use super::error::{not_found, shutting_down};
use super::{Api, allows_stale};
use crate::raft::Raft;
use feed::Frame;

/// Size in bytes at which a batch is complete.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// Size in bytes of the digest of the permissions in a resume token.
const ACCESS_DIGEST_BYTES: usize = 8;

pub(super) type Responses = Pin<Box<dyn Stream<Item = Result<WatchResponse, Status>> + Send>>;

impl Api {
    pub(super) async fn handle_watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Responses, Status> {
        self.store_for(&request).await?;
        let allows_stale = allows_stale(&request)?;
        let request = request.into_inner();
        let raft = self.shared.raft.clone();
        let store = raft.store();
        let mut filter = Filter::parse(&store, &request).map_err(not_found)?;
        let access = self.user.as_ref().map(|user| user.access.clone());
        if let Some(access) = access.filter(|access| access.is_limited_viewer()) {
            filter.limit_to(move |store, object| {
                StackScope::new(store, Some(&access)).has_watched(object)
            });
        }
        let access_digest = access_digest(self.user.as_ref());
        let index = resume_index(&token_scope(&store, &access_digest), &request.resume_token)?;
        let reports_all_commits = is_unfiltered(&request);

        let feed = self.shared.watch_feed.get_or_start(&raft);
        let mut frames = feed.frames.clone();
        let is_current = |frame: &Arc<Frame>| frame.store.version() >= store.version();
        frames.wait_for(is_current).await.map(drop).map_err(|_| shutting_down())?;
        let mut watcher = Watcher {
            raft,
            frames,
            filter,
            request,
            access_digest,
            index,
            frame: None,
            must_reset: false,
            pending: Vec::new().into_iter(),
            unaffected_methods: Vec::new(),
        };

        Ok(Box::pin(async_stream::try_stream! {
            let mut quorum = feed.quorum.clone();
            // The feed stops with its last reference.
            let _feed = feed;
            quorum.mark_unchanged();
            let mut is_response_due = true;

            loop {
                watcher.advance();
                // The first response and the heartbeats are sent even if they are empty.
                while is_response_due || watcher.has_pending() {
                    is_response_due = false;
                    yield watcher.next_batch();
                }

                let is_heartbeat = tokio::select! {
                    changed = watcher.frames.changed() => changed.map(|()| false),
                    checked = quorum.changed() => checked.map(|()| true),
                };
                let is_heartbeat = is_heartbeat.map_err(|_| shutting_down())?;
                is_response_due = is_heartbeat || reports_all_commits;
                if is_heartbeat && !allows_stale {
                    let checked = quorum.borrow().clone();
                    checked?;
                }
            }
        }))
    }
}

/// The position of one client.
struct Watcher {
    raft: Raft,
    frames: Receiver<Arc<Frame>>,
    filter: Filter,
    request: WatchRequest,
    access_digest: String,
    /// The Raft index that the client reaches once it has received `pending`.
    index: Option<u64>,
    /// The number of the frame with that index.
    frame: Option<u64>,
    must_reset: bool,
    pending: vec::IntoIter<Subject>,
    /// The methods that the changes on the way to `index` do not affect.
    unaffected_methods: Vec<String>,
}

impl Watcher {
    /// Determines the subjects that take the client to the latest frame.
    fn advance(&mut self) {
        let frame = Arc::clone(&self.frames.borrow_and_update());
        let is_recreated = self.filter.follow_names(&frame.store, &self.request);
        let changed = if is_recreated { None } else { self.changes_until(&frame) };
        self.must_reset = changed.is_none();
        self.pending = changed.unwrap_or_else(|| self.filter.snapshot(&frame.store)).into_iter();

        let earlier = self.frame.filter(|&number| number < frame.number);
        self.unaffected_methods = match earlier {
            Some(number) if is_unfiltered(&self.request) => {
                reads::unaffected_methods(&frame.kinds_changed_since(number))
            }
            _ => Vec::new(),
        };
        self.index = Some(frame.store.version());
        self.frame = Some(frame.number);
    }

    /// Returns `None` if the client needs a snapshot.
    fn changes_until(&self, frame: &Frame) -> Option<Vec<Subject>> {
        let filter = &self.filter;
        let store = &frame.store;
        let frames_behind = self.frame.map(|number| frame.number - number);
        Some(match frames_behind {
            Some(0) => Vec::new(),
            Some(1) => {
                let is_wanted = |&subject: &Subject| {
                    filter.matches(store, subject) || filter.matches(&frame.previous_store, subject)
                };
                frame.changed.as_ref()?.iter().copied().filter(is_wanted).collect()
            }
            // The client is new or has skipped frames, so the Raft journal must supply the changes.
            _ => {
                let changed = self.raft.changed_since(self.index?, store)?.into_iter();
                changed.filter(|&subject| filter.may_have_matched(store, subject)).collect()
            }
        })
    }

    fn has_pending(&self) -> bool {
        self.must_reset || !self.pending.as_slice().is_empty()
    }

    fn next_batch(&mut self) -> WatchResponse {
        let frame = Arc::clone(&self.frames.borrow());
        let reset = std::mem::take(&mut self.must_reset);
        let mut response = WatchResponse { reset, ..WatchResponse::default() };
        let mut bytes = 0;

        while bytes < MAX_BATCH_BYTES
            && let Some(subject) = self.pending.next()
        {
            let event = match self.filter.matches(&frame.store, subject) {
                true => frame.event(subject, self.request.omit_task_specs),
                false => subject.removal(),
            };
            bytes += event.encoded_len();
            response.events.push(event);
        }

        if !self.has_pending()
            && let Some(index) = self.index
        {
            response.synced = true;
            response.index = index;
            response.unaffected_methods = std::mem::take(&mut self.unaffected_methods);
            let scope = token_scope(&frame.store, &self.access_digest);
            response.resume_token = format!("{scope}.{index}");
        }
        response
    }
}

/// Returns whether the client follows the whole cluster. It then learns of each commit, also to
/// objects that no watch delivers, so that it need not poll them.
fn is_unfiltered(request: &WatchRequest) -> bool {
    let names = [&request.stack, &request.service, &request.node];
    request.kinds.is_empty() && names.iter().all(|name| name.is_empty())
}

/// Identifies the permissions by which the responses are filtered and redacted.
fn access_digest(user: Option<&User>) -> String {
    let access = user.map(|user| user.access.encode_to_vec()).unwrap_or_default();
    hex::encode(&Sha256::digest(access)[..ACCESS_DIGEST_BYTES])
}

/// Identifies what a client's copy is a copy of. Another cluster, or a forced recovery, reuses the
/// same Raft indexes. With other permissions, the objects that have not changed differ too.
fn token_scope(store: &Store, access_digest: &str) -> String {
    let state = store.cluster().map(|cluster| &cluster.state);
    let log = state.map(|state| format!("{}.{}", state.id, state.epoch)).unwrap_or_default();
    format!("{log}.{access_digest}")
}

/// Returns the Raft index in a resume token, or `None` if the token is empty or has another scope.
fn resume_index(scope: &str, token: &str) -> Result<Option<u64>, Status> {
    match token.rsplit_once('.').map(|(own, index)| (own, index.parse())) {
        Some((own, Ok(index))) => Ok((own == scope).then_some(index)),
        _ if token.is_empty() => Ok(None),
        _ => Err(Status::invalid_argument(
            "invalid resume token: use the token of an earlier watch, or omit it",
        )
        .with_field("resume_token")),
    }
}
