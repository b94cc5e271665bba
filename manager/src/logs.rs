//! Relays task logs from nodes to clients. Requests go out over the nodes' sessions, and log lines
//! come back on separate streams.

mod cursor;
mod lines;
mod merge;
mod origin;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prost::Message as _;
use shoal_core::node::has_log_owner;
use shoal_core::store::Store;
use shoal_lock::{Mutex, MutexGuard};
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{
    DiscardLogs, LogEntry, LogSource, LogSubscription, ManagerMessage, PublishLogsRequest,
};
use shoal_proto::{NodeId, ServiceId};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;

pub(crate) use cursor::{LinePosition, LogCursor};
pub(crate) use lines::Lines;
use lines::Received;
use merge::Merge;
pub(crate) use origin::LogOwner;
use origin::{services_of, verify_origin, verify_requests};

/// Maximum number of batches queued for one client. Node streams block when the queue is full.
const BACKLOG: usize = 256;
/// Maximum bytes queued per node request. A larger batch is queued alone.
const BACKLOG_BYTES: u32 = 64 << 10;
/// Maximum number of lines in one event.
const MAX_EVENT_LINES: usize = 1024;
/// How long an unresponsive node may hold up the lines of other nodes.
const MERGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Routes log requests to node sessions and log lines to their subscribers.
pub(crate) struct LogBroker {
    state: Mutex<State>,
    /// Signals each new session.
    connections: watch::Sender<()>,
}

impl Default for LogBroker {
    fn default() -> Self {
        Self { state: Mutex::default(), connections: watch::channel(()).0 }
    }
}

#[derive(Default)]
struct State {
    sessions: BTreeMap<NodeId, mpsc::Sender<ManagerMessage>>,
    /// The open requests by ID.
    readers: BTreeMap<String, Reader>,
    /// The ID of the latest request.
    last_request_id: u64,
}

/// A message that a node sends for a request.
enum Published {
    Lines(Lines),
    /// The request with this ID has sent its last stored line.
    CaughtUp(String),
}

/// The sink for the lines that a node sends for one request.
#[derive(Clone)]
pub(crate) struct LogSink {
    lines: mpsc::Sender<Published>,
    budget: Arc<Semaphore>,
    /// Whether the request is for removed tasks. The node may include a task that has just started.
    only_removed: bool,
    /// The node's services when it first answered. A slow reader may outlast their removal.
    services: Arc<OnceLock<BTreeSet<String>>>,
    /// The names of the services whose requests are read instead of tasks, by ID.
    request_services: Arc<BTreeMap<String, String>>,
}

impl LogSink {
    /// Verifies and passes on a message from `node`. Returns `None` if the client has disconnected.
    pub(crate) async fn publish(
        &self,
        store: &Store,
        node: NodeId,
        part: PublishLogsRequest,
    ) -> Option<()> {
        let services =
            self.services.get_or_init(|| services_of(store, node).map(String::from).collect());
        let verify = |source: &mut LogSource| {
            if !self.request_services.is_empty() {
                return verify_requests(node, &self.request_services, source);
            }
            let task = verify_origin(store, node, services, source)?;
            let is_unwanted = self.only_removed && store.task(task).is_some();
            (!is_unwanted).then_some(LogOwner::Task(task))
        };
        let request_id = part.subscription_id;

        for mut entry in part.entries {
            let error = std::mem::take(&mut entry.error);
            // An error stands for a single line, so that it is reported once.
            entry.batch = entry.batch.filter(|_| error.is_empty());
            let mut batch = entry.into_batch();
            let owners = Vec::from_iter(batch.sources.iter_mut().map(&verify));
            if owners.iter().any(Option::is_some) {
                let request_id = request_id.clone();
                self.send(Received { request_id, batch, owners, error, permit: None }).await?;
            }
        }

        if !part.error.is_empty() {
            let batch = LogEntry { node_id: node.to_string(), ..LogEntry::default() }.into_batch();
            let (request_id, error) = (request_id.clone(), part.error);
            self.send(Received { request_id, batch, owners: vec![None], error, permit: None })
                .await?;
        }
        if part.caught_up {
            self.lines.send(Published::CaughtUp(request_id)).await.ok()?;
        }
        Some(())
    }

    /// Sends a batch, waiting for capacity. Returns `None` if the client has disconnected.
    async fn send(&self, mut received: Received) -> Option<()> {
        let batch = &received.batch;
        let bytes = batch.encoded_len() + size_of_val(&*batch.sources) + received.error.len();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(BACKLOG_BYTES);
        let permit = Arc::clone(&self.budget).acquire_many_owned(bytes).await.ok()?;
        received.permit.replace(permit);
        self.lines.send(Published::Lines(Lines::new(received))).await.ok()
    }
}

/// An event delivered to a log subscriber.
pub(crate) enum LogEvent {
    /// Lines in the order in which to deliver them.
    Lines(Vec<Lines>),
    /// The stored lines of the request with this ID have all been delivered.
    CaughtUp(String),
    /// The request ended prematurely because its node disconnected.
    Lost(String, NodeId),
}

/// The broker's record of one open request.
struct Reader {
    /// The node that the request was sent to.
    node: NodeId,
    /// The session that carried the request.
    session: mpsc::Sender<ManagerMessage>,
    /// Whether the request follows the log, so that it never completes normally.
    follows: bool,
    lines: LogSink,
    /// Unbounded so that loss notices, at most one per request, are not blocked by queued lines.
    lost: mpsc::UnboundedSender<(String, NodeId)>,
}

impl Reader {
    fn notify_lost(&self, request_id: &str) {
        // Ignore the error if the subscriber is gone.
        let _ = self.lost.send((request_id.to_owned(), self.node));
    }
}

/// Guard that ends a log request when its stream ends for any reason.
pub(crate) struct RequestGuard<'a> {
    broker: &'a LogBroker,
    id: String,
    is_complete: bool,
}

impl RequestGuard<'_> {
    /// Marks the request as fully answered.
    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        let reader = self.broker.state().readers.remove(&self.id);
        // A request that follows the log never completes, so any end of its stream is a loss.
        if let Some(reader) = reader.filter(|reader| reader.follows || !self.is_complete) {
            reader.notify_lost(&self.id);
        }
    }
}

/// Senders for log lines and for notices of interrupted requests.
type Senders = (mpsc::Sender<Published>, mpsc::UnboundedSender<(String, NodeId)>);

/// A client's log subscription. Dropping it cancels its requests on the nodes.
pub(crate) struct Subscription<'a> {
    broker: &'a LogBroker,
    lines: mpsc::Receiver<Published>,
    lost: mpsc::UnboundedReceiver<(String, NodeId)>,
    /// Cloned for each request. `None` once [`Self::close`] has been called.
    senders: Option<Senders>,
    /// Outstanding request IDs and their nodes.
    open: BTreeMap<String, NodeId>,
    merge: Merge,
    /// The requests that have caught up, while the merge may still hold their lines.
    caught_up: Vec<String>,
    /// Since when the merge has been holding lines back.
    blocked_since: Option<Instant>,
}

impl LogBroker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn add_session(&self, node: NodeId, sender: mpsc::Sender<ManagerMessage>) {
        self.state().sessions.insert(node, sender);
        self.connections.send_replace(());
    }

    /// Makes `node` delete the logs of those `services` that can no longer be requested.
    pub(crate) fn discard_removed(&self, store: &Store, node: NodeId, services: &[ServiceId]) {
        let removed = services.iter().filter(|id| store.service(**id).is_none());
        let mut service_ids: Vec<_> = removed.map(ToString::to_string).collect();
        let Some(logged) = store.node(node).map(|node| &node.status.logged_services) else {
            return;
        };
        service_ids.retain(|id| {
            !logged.iter().any(|service| service.id == *id && has_log_owner(store, service))
        });
        if !service_ids.is_empty()
            && let Some(session) = self.state().sessions.get(&node)
        {
            // If the session's queue is full, the next heartbeat retries.
            let message = Some(Message::DiscardLogs(DiscardLogs { service_ids }));
            let _ = session.try_send(ManagerMessage { message });
        }
    }

    /// Returns a receiver that is notified whenever a node connects.
    pub(crate) fn connections(&self) -> watch::Receiver<()> {
        self.connections.subscribe()
    }

    /// Removes a session and marks its requests as lost. A newer session of the same node is
    /// unaffected.
    pub(crate) fn remove_session(&self, node: NodeId, sender: &mpsc::Sender<ManagerMessage>) {
        let mut state = self.state();
        if state.sessions.get(&node).is_some_and(|current| current.same_channel(sender)) {
            state.sessions.remove(&node);
        }
        state.readers.retain(|id, reader| {
            let is_of_session = reader.session.same_channel(sender);
            if is_of_session {
                reader.notify_lost(id);
            }
            !is_of_session
        });
    }

    /// Returns the sink for request `id`, or `None` if the client has disconnected or the request
    /// was sent to another node.
    pub(crate) fn reader(&self, id: &str, node: NodeId) -> Option<LogSink> {
        let state = self.state();
        let reader = state.readers.get(id).filter(|reader| reader.node == node)?;
        Some(reader.lines.clone())
    }

    /// Returns a guard that ends request `id` when dropped.
    pub(crate) fn finish_when_dropped(&self, id: String) -> RequestGuard<'_> {
        RequestGuard { broker: self, id, is_complete: false }
    }

    pub(crate) fn subscribe(&self) -> Subscription<'_> {
        let (line_sender, lines) = mpsc::channel(BACKLOG);
        let (lost_sender, lost) = mpsc::unbounded_channel();
        let senders = Some((line_sender, lost_sender));
        Subscription {
            broker: self,
            lines,
            lost,
            senders,
            open: BTreeMap::new(),
            merge: Merge::new(),
            caught_up: Vec::new(),
            blocked_since: None,
        }
    }
}

impl Subscription<'_> {
    /// Sends a request to a node and returns its ID. With `is_merged`, other lines wait for the
    /// node's stored lines. Returns `None` if the node has no session or its queue is full.
    pub(crate) fn request(
        &mut self,
        node: NodeId,
        mut request: LogSubscription,
        is_merged: bool,
    ) -> Option<String> {
        let mut state = self.broker.state();
        state.last_request_id += 1;
        let id = state.last_request_id.to_string();
        // An older node ignores this, and sends single lines.
        let options = request.options.get_or_insert_default();
        options.batched = true;
        let follows = options.follow;
        let only_removed = !request.service_ids.is_empty();
        let request_services = Arc::new(request.request_services.clone());
        let message = Message::LogSubscription(LogSubscription { id: id.clone(), ..request });

        let session = state.sessions.get(&node)?.clone();
        let (lines, lost) = self.senders.clone()?;
        session.try_send(ManagerMessage { message: Some(message) }).ok()?;

        let budget = Arc::new(Semaphore::new(BACKLOG_BYTES as usize));
        let lines =
            LogSink { lines, budget, only_removed, services: Arc::default(), request_services };
        let reader = Reader { node, session, follows, lines, lost };
        state.readers.insert(id.clone(), reader);
        self.open.insert(id.clone(), node);
        if is_merged {
            self.merge.expect(&id);
        }
        Some(id)
    }

    /// Declares that no more requests will be sent, so that the stream ends once all have finished.
    pub(crate) fn close(&mut self) {
        self.senders = None;
    }

    /// Returns the next event, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Option<LogEvent> {
        loop {
            let ready = self.merge.pop_ready(MAX_EVENT_LINES);
            if !ready.is_empty() {
                self.blocked_since = None;
                return Some(LogEvent::Lines(ready));
            }
            if self.merge.is_empty()
                && let Some(request_id) = self.caught_up.pop()
            {
                return Some(LogEvent::CaughtUp(request_id));
            }

            let deadline = (!self.merge.is_empty())
                .then(|| *self.blocked_since.get_or_insert_with(Instant::now) + MERGE_TIMEOUT);
            let timeout = async {
                tokio::time::sleep_until(deadline?).await;
                Some(())
            };
            tokio::select! {
                Some(published) = self.lines.recv() => match published {
                    Published::Lines(lines) => self.merge.push(lines),
                    Published::CaughtUp(request_id) => {
                        self.merge.release(&request_id);
                        if !self.caught_up.contains(&request_id) {
                            self.caught_up.push(request_id);
                        }
                    }
                },
                Some((request_id, node)) = self.lost.recv() => {
                    self.open.remove(&request_id);
                    self.merge.release(&request_id);
                    return Some(LogEvent::Lost(request_id, node));
                }
                Some(()) = timeout => self.merge.release_awaited(),
                else => return None,
            }
        }
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut state = self.broker.state();
        for (id, node) in &self.open {
            if state.readers.remove(id).is_none() {
                continue;
            }
            let close = LogSubscription { id: id.clone(), close: true, ..Default::default() };
            let message = Some(Message::LogSubscription(close));
            if let Some(session) = state.sessions.get(node) {
                // Best effort: a closed session has already dropped its subscriptions, and a busy
                // node finds out when it sends its next line.
                let _ = session.try_send(ManagerMessage { message });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::LogOptions;

    use super::*;

    const NODE: NodeId = NodeId::from_bits(1);

    fn request(subscription: &mut Subscription<'_>, follow: bool) -> String {
        let options = LogOptions { follow, ..LogOptions::default() };
        let request = LogSubscription { options: Some(options), ..Default::default() };
        subscription.request(NODE, request, true).expect("the node is connected")
    }

    async fn lost(subscription: &mut Subscription<'_>) -> String {
        match subscription.next().await {
            Some(LogEvent::Lost(request_id, node)) if node == NODE => request_id,
            _ => panic!("expected a lost request"),
        }
    }

    #[tokio::test]
    async fn byte_budget_applies_backpressure() {
        use futures_util::FutureExt as _;
        let broker = LogBroker::default();
        let (session, _inbox) = mpsc::channel(8);
        broker.add_session(NODE, session);
        let mut subscription = broker.subscribe();
        let request_id = request(&mut subscription, true);
        let inlet = broker.reader(&request_id, NODE).unwrap();
        let long =
            || Received { error: "x".repeat(3 << 20), ..Received::with_times(&request_id, &[0]) };
        let send = || inlet.send(long()).now_or_never();
        assert_eq!((send(), send()), (Some(Some(())), None));
        subscription.next().await;
        assert_eq!(send(), Some(Some(())));
        drop(subscription);
        assert_eq!(send(), Some(None));
    }

    #[tokio::test]
    async fn subscriber_is_notified_of_interrupted_requests() {
        let broker = LogBroker::default();
        let arrivals = broker.connections();
        let (first, _first_inbox) = mpsc::channel(8);
        broker.add_session(NODE, first.clone());
        assert!(arrivals.has_changed().unwrap());
        let mut subscription = broker.subscribe();
        let silent = request(&mut subscription, true);
        let talking = request(&mut subscription, true);
        drop(broker.finish_when_dropped(talking.clone()));
        assert_eq!(lost(&mut subscription).await, talking);
        // The node reconnects before its old session is removed.
        let (second, _second_inbox) = mpsc::channel(8);
        broker.add_session(NODE, second);
        let next = request(&mut subscription, true);
        broker.remove_session(NODE, &first);
        assert_eq!(lost(&mut subscription).await, silent);
        assert!(broker.reader(&next, NODE).is_some());
    }

    #[tokio::test]
    async fn stream_ends_when_all_requests_finish() {
        let broker = LogBroker::default();
        let (session, _inbox) = mpsc::channel(8);
        broker.add_session(NODE, session.clone());
        let mut subscription = broker.subscribe();
        let [whole, part] = [(); 2].map(|()| request(&mut subscription, false));
        subscription.close();
        broker.finish_when_dropped(whole).complete();
        broker.remove_session(NODE, &session);
        assert_eq!(lost(&mut subscription).await, part);
        assert!(subscription.next().await.is_none());
    }
}
