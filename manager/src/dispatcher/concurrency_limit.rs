//! Limits concurrent calls per node and RPC, across all of the node's connections. A request is
//! buffered before its cost is known, so unfinished requests could otherwise exhaust memory.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use shoal_proto::NodeId;
use shoal_rpc::limit::concurrency::{ConcurrencyLimiter, with_permit};
use shoal_rpc::limit::decode::{self, DecodeLimits, Pace, Reservation};
use shoal_rpc::limit::schema::MessageType;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use crate::throttle::Throttle;

/// Maximum number of concurrent calls. Further calls wait without being read.
const MAX_CONCURRENT_CALLS: usize = 16;
/// Maximum size of a message in bytes: encoded, which is tonic's default, and decoded. The decoded
/// size must cover a node with ten thousand volumes, each of which embeds a mirror's record.
const MAX_MESSAGE_BYTES: u32 = 4 << 20;
const MAX_DECODED_BYTES: u32 = 32 << 20;
/// Memory budget in bytes per node and kind of [`Traffic`].
const MAX_RESERVED_BYTES: usize = 32 << 20;
const LOGS_PATH: &str = "/PublishLogs";
/// Concurrency limit of PublishLogs, which has one long-lived call per log reader. Matches the
/// per-connection stream limit.
const MAX_CONCURRENT_LOG_CALLS: usize = 200;
/// Rate limit cost per kilobyte received ([`shoal_core::dispatch::rate_limit`]): 5 MB/s in general
/// and 50 MB/s for logs.
const KILOBYTE_COST: Duration = Duration::from_micros(200);
const LOG_KILOBYTE_COST: Duration = Duration::from_micros(20);

/// A node and the RPC path that it calls.
type Caller = (Option<NodeId>, String);

/// Kinds of calls that have separate memory budgets, so that no other call can delay heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Traffic {
    Session,
    Logs,
    Other,
}

impl Traffic {
    fn of(path: &str) -> Self {
        if path.ends_with("/Session") {
            Self::Session
        } else if path.ends_with(LOGS_PATH) {
            Self::Logs
        } else {
            Self::Other
        }
    }
}

/// Middleware that applies the limits. It takes the node ID from the request extensions.
#[derive(Clone)]
pub(crate) struct ConcurrencyLimit<S> {
    inner: S,
    calls: ConcurrencyLimiter<Caller>,
    bytes: ConcurrencyLimiter<(Option<NodeId>, Traffic)>,
    /// Bandwidth limits, keyed by node and by whether the traffic is logs.
    reading: Arc<Throttle<(Option<NodeId>, bool)>>,
}

impl<S> ConcurrencyLimit<S> {
    pub(crate) fn new(inner: S) -> Self {
        Self {
            inner,
            calls: ConcurrencyLimiter::default(),
            bytes: ConcurrencyLimiter::default(),
            reading: Arc::default(),
        }
    }

    /// Returns the callback that charges received bytes to the node's bandwidth limit.
    fn pace(&self, node: Option<NodeId>, is_logs: bool) -> Pace {
        let reading = Arc::clone(&self.reading);
        Box::new(move |bytes| match is_logs {
            true => reading.charge((node, true), LOG_KILOBYTE_COST * (1 + bytes / 1024)),
            // Small messages are covered by the per-call and per-session costs.
            false if bytes < 1024 => Duration::ZERO,
            false => reading.charge((node, false), KILOBYTE_COST * (bytes / 1024)),
        })
    }
}

impl<S: NamedService> NamedService for ConcurrencyLimit<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for ConcurrencyLimit<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Future: Send>
        + Clone
        + Send
        + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let node: Option<NodeId> = request.extensions().get().copied();
        let path = request.uri().path().to_owned();
        let limits = DecodeLimits {
            message: MessageType::request(&path),
            max_bytes: MAX_MESSAGE_BYTES,
            max_decoded_bytes: MAX_DECODED_BYTES,
        };
        let traffic = Traffic::of(&path);
        let is_logs = traffic == Traffic::Logs;
        let pace = self.pace(node, is_logs);
        let memory =
            Reservation::new(self.bytes.semaphore_for((node, traffic), MAX_RESERVED_BYTES));
        let max_calls = if is_logs { MAX_CONCURRENT_LOG_CALLS } else { MAX_CONCURRENT_CALLS };
        let semaphore = self.calls.semaphore_for((node, path), max_calls);

        let request = request.map(|body| decode::checked(body, limits, memory.clone(), pace));
        let mut inner = self.inner.clone();
        Box::pin(async move {
            let permit = semaphore.acquire_owned().await;
            std::future::poll_fn(|context| inner.poll_ready(context)).await?;
            let response = inner.call(request).await?;
            // Release the memory only now: a unary handler keeps its message after dropping the
            // body.
            drop(memory);
            Ok(response.map(|response| with_permit(response, permit)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn unread_responses_count_toward_limit() {
        let mut service =
            ConcurrencyLimit::new(tower::service_fn(async |_: http::Request<Body>| {
                Ok::<_, ()>(http::Response::new(Body::new("assignments".to_owned())))
            }));
        let mut call = || service.call(http::Request::new(Body::empty())).now_or_never();
        let mut unread: Vec<_> = (0..2 * MAX_CONCURRENT_CALLS).filter_map(|_| call()).collect();
        assert_eq!(unread.len(), MAX_CONCURRENT_CALLS);
        unread.pop();
        assert!(call().is_some());
    }

    #[tokio::test]
    async fn unfinished_calls_of_a_node_share_one_memory_budget() {
        use http_body_util::{BodyExt as _, Full};
        let received = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&received);
        let mut service =
            ConcurrencyLimit::new(tower::service_fn(move |request: http::Request<Body>| {
                let count = Arc::clone(&count);
                async move {
                    request.into_body().collect().await.unwrap();
                    count.fetch_add(1, Ordering::Relaxed);
                    std::future::pending::<Result<http::Response<Body>, ()>>().await
                }
            }));
        // These 20,000 empty entries take about 11 MB once they are decoded.
        let message = shoal_rpc::framing::prefixed(&[0x12, 0].repeat(20_000));
        let mut call = |node| {
            let request = http::Request::builder()
                .uri("/shoal.v1.Dispatcher/PublishLogs")
                .extension(NodeId::from_bits(node))
                .body(Body::new(Full::new(message.clone())));
            let mut call = service.call(request.unwrap());
            assert!((&mut call).now_or_never().is_none());
            call
        };
        let _held = [1; 10].map(&mut call);
        let admitted = received.load(Ordering::Relaxed);
        assert!((1..=3).contains(&admitted), "{admitted}");
        let _other = call(2);
        assert_eq!(received.load(Ordering::Relaxed), admitted + 1);
    }

    #[test]
    fn bandwidth_is_limited_per_node() {
        let service = ConcurrencyLimit::new(());
        let [greedy, honest] =
            [1, 2].map(|node| service.pace(Some(NodeId::from_bits(node)), false));
        let last = (0..20).map(|_| greedy(4 << 20)).max().unwrap();
        assert!(last > Duration::from_secs(10) && honest(4 << 20).is_zero());
    }

    #[test]
    fn stuck_calls_block_only_same_node_and_rpc() {
        let begun = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&begun);
        let mut service =
            ConcurrencyLimit::new(tower::service_fn(move |_: http::Request<Body>| {
                count.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<Result<http::Response<Body>, ()>>()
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
        let _held: Vec<_> = (0..2 * MAX_CONCURRENT_CALLS).map(|_| call(1, "/FindBlob")).collect();
        assert_eq!(begun.load(Ordering::Relaxed), MAX_CONCURRENT_CALLS);
        let _others = [call(2, "/FindBlob"), call(1, "/Session")];
        let _readers: Vec<_> = (0..2 * MAX_CONCURRENT_CALLS).map(|_| call(1, LOGS_PATH)).collect();
        assert_eq!(begun.load(Ordering::Relaxed), 3 * MAX_CONCURRENT_CALLS + 2);
    }
}
