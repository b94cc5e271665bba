//! So many calls of a kind of one node are read and answered at a time, however many connections it has. A request is in memory
//! before anybody knows what it costs, and one that never ends stays there.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use shoal_proto::NodeId;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use super::messages::{self, Parts};

/// Further ones wait, unread.
const AT_ONCE: usize = 16;
/// Of the call that is answered at its end, one for each reader of logs: as many as one connection can have.
const LOGS: (&str, usize) = ("/PublishLogs", 200);
/// Callers that are remembered before those are forgotten that have no call under way.
const MANY: usize = 1024;

/// A node, and the path of what it calls.
type Caller = (Option<NodeId>, String);

/// What a message of the call at that path may have.
fn parts_of(path: &str) -> Parts {
    let (most, depth) = match path.rsplit('/').next() {
        // The states of some thousand tasks, or the names of all volumes.
        Some("Session") => (200_000, 6),
        // Some thousand images.
        Some("CheckImages" | "TellRemovedImages") => (30_000, 2),
        // Lines may look like anything.
        Some("PublishLogs") => (1000, 1),
        _ => (2000, 6),
    };
    Parts { most, depth }
}

/// What a caller may have under way.
struct Permits {
    calls: Semaphore,
    bytes: Arc<Semaphore>,
}

/// A service whose requests have their node's id among their extensions.
#[derive(Clone)]
pub(crate) struct Bounded<S> {
    inner: S,
    permits: Arc<Mutex<BTreeMap<Caller, Weak<Permits>>>>,
}

impl<S> Bounded<S> {
    pub(crate) fn new(inner: S) -> Self {
        Self { inner, permits: Arc::default() }
    }

    fn permits_of(&self, caller: Caller) -> Arc<Permits> {
        let most = if caller.1.ends_with(LOGS.0) { LOGS.1 } else { AT_ONCE };
        let mut all = self.permits.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= MANY {
            all.retain(|_, permits| permits.strong_count() > 0);
        }
        let known = all.entry(caller).or_default();
        known.upgrade().unwrap_or_else(|| {
            let permits = Arc::new(Permits {
                calls: Semaphore::new(most),
                bytes: Arc::new(Semaphore::new(messages::ROOM)),
            });
            *known = Arc::downgrade(&permits);
            permits
        })
    }
}

impl<S: NamedService> NamedService for Bounded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Bounded<S>
where
    S: Service<http::Request<Body>, Future: Send> + Clone + Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let caller: Caller = (request.extensions().get().copied(), request.uri().path().to_owned());
        let parts = parts_of(&caller.1);
        let permits = self.permits_of(caller);
        let request =
            request.map(|body| messages::checked(body, parts, Arc::clone(&permits.bytes)));
        let mut inner = self.inner.clone();
        Box::pin(async move {
            // Until the answer begins: a session that goes on holds none.
            let _permit = permits.calls.acquire().await;
            std::future::poll_fn(|context| inner.poll_ready(context)).await?;
            inner.call(request).await
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn calls_that_never_end_hold_up_their_like_alone() {
        let begun = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&begun);
        let mut service = Bounded::new(tower::service_fn(move |_: http::Request<Body>| {
            count.fetch_add(1, Ordering::Relaxed);
            std::future::pending::<Result<(), ()>>()
        }));
        let mut call = |node, path| {
            let request = http::Request::builder()
                .uri(path)
                .extension(NodeId::from_bits(node))
                .body(Body::empty());
            let mut call = service.call(request.unwrap());
            assert!((&mut call).now_or_never().is_none());
            call
        };
        let _held: Vec<_> = (0..2 * AT_ONCE).map(|_| call(1, "/FindBlob")).collect();
        assert_eq!(begun.load(Ordering::Relaxed), AT_ONCE);
        let _others = [call(2, "/FindBlob"), call(1, "/Session")];
        let _readers: Vec<_> = (0..2 * AT_ONCE).map(|_| call(1, LOGS.0)).collect();
        assert_eq!(begun.load(Ordering::Relaxed), 3 * AT_ONCE + 2);
    }
}
