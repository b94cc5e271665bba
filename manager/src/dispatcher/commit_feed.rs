//! Follows commits on behalf of all sessions: maintains one shared catalog and wakes the sessions
//! that each commit affects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_core::dispatch::catalog::{AffectedNodes, Catalog};
use shoal_core::dispatch::session::{AckedVersions, Session};
use shoal_core::store::Store;
use shoal_lock::{Mutex, MutexGuard};
use shoal_proto::NodeId;
use shoal_proto::v1::NodeState;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, watch};

use super::node_membership;
use crate::raft::PublishedState;

/// The shared state from which sessions build their messages.
#[derive(Default)]
pub(super) struct Feed {
    state: Mutex<State>,
    /// Signals a new commit or progress in node acknowledgments.
    moved: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// Always at the same commit as `catalog`.
    store: Store,
    catalog: Catalog,
    acked: AckedVersions,
    listeners: BTreeMap<NodeId, Listener>,
}

struct Listener {
    session: u64,
    wake: Arc<Notify>,
    /// Whether the node's membership information may have changed.
    membership: bool,
}

/// A consistent snapshot for building a session's next message.
pub(super) struct FeedSnapshot {
    pub(super) store: Store,
    pub(super) catalog: Catalog,
    /// Whether the node's membership information may have changed since the last snapshot.
    pub(super) membership: bool,
}

impl Feed {
    /// Spawns the task that follows commits. It exits when Raft stops.
    pub(super) fn start(raft: PublishedState) -> Arc<Self> {
        let feed = Arc::new(Self::default());
        shoal_spawn::task(follow(raft, Arc::clone(&feed)));
        feed
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn version(&self) -> u64 {
        self.lock().store.version()
    }

    /// Makes a commit visible to the sessions, and wakes those whose assignments or membership it
    /// affects.
    fn publish(
        &self,
        store: Store,
        catalog: &Catalog,
        assignments: &AffectedNodes,
        membership: &AffectedNodes,
    ) {
        let mut state = self.lock();
        state.acked.record_commit(store.version(), assignments);
        state.store = store;
        state.catalog = catalog.clone();

        let wake = |node: &NodeId, listener: &mut Listener| {
            listener.membership |= membership.contains(*node);
            if listener.membership || assignments.contains(*node) {
                listener.wake.notify_one();
            }
        };
        if assignments.all || membership.all {
            state.listeners.iter_mut().for_each(|(node, listener)| wake(node, listener));
        } else {
            for node in assignments.nodes.union(&membership.nodes) {
                if let Some(listener) = state.listeners.get_mut(node) {
                    wake(node, listener);
                }
            }
        }

        drop(state);
        self.moved.send_replace(());
    }

    /// Waits until the feed has reached `version`, then registers a session for `node`.
    pub(super) async fn begin(&self, node: NodeId, version: u64) -> FeedSubscription<'_> {
        let mut moved = self.moved.subscribe();
        while self.version() < version && moved.changed().await.is_ok() {}
        let mut state = self.lock();
        let session = state.acked.begin(node);
        let wake = Arc::new(Notify::new());
        let listener = Listener { session, wake: Arc::clone(&wake), membership: false };
        state.listeners.insert(node, listener);
        FeedSubscription { feed: self, node, session, wake }
    }

    /// Records that the agent has applied all messages up to `sequence`.
    pub(super) fn acknowledged(&self, node: NodeId, sequence: u64) {
        self.change(|acked| acked.acknowledged(node, sequence));
    }

    /// Returns the newest commit that the node has applied, or 0 if it has no session.
    pub(super) fn applied_by(&self, node: NodeId) -> u64 {
        self.lock().acked.applied_by(node)
    }

    /// Waits until all ready nodes have a session and have applied commit `version`. After an
    /// election, nodes need a moment to connect to the new leader.
    pub(super) async fn all_acked(&self, version: u64) {
        let mut moved = self.moved.subscribe();
        let is_applied = || {
            let state = self.lock();
            let mut ready =
                state.store.nodes().filter(|node| node.status.state() == NodeState::Ready);
            state.acked.all_acked(version)
                && ready.all(|node| state.listeners.contains_key(&node.id))
        };
        while !is_applied() && moved.changed().await.is_ok() {}
    }

    /// Updates the acknowledgment state and wakes waiters if the slowest nodes changed.
    fn change(&self, change: impl FnOnce(&mut AckedVersions)) {
        let mut state = self.lock();
        let last = state.acked.furthest_behind();
        change(&mut state.acked);
        let has_moved = state.acked.furthest_behind() != last;
        drop(state);
        if has_moved {
            self.moved.send_replace(());
        }
    }
}

/// A session's subscription to the feed. Unsubscribes on drop.
pub(super) struct FeedSubscription<'a> {
    feed: &'a Feed,
    node: NodeId,
    session: u64,
    wake: Arc<Notify>,
}

impl Drop for FeedSubscription<'_> {
    fn drop(&mut self) {
        let mut state = self.feed.lock();
        if state.listeners.get(&self.node).is_some_and(|listener| listener.session == self.session)
        {
            state.listeners.remove(&self.node);
        }
        drop(state);
        self.feed.change(|acked| acked.end(self.node, self.session));
    }
}

impl FeedSubscription<'_> {
    /// Waits until the node's assignments may have changed or a withheld shutdown can be sent.
    pub(super) async fn woken(&self, session: &Session) {
        if session.held_until().is_none() {
            return self.wake.notified().await;
        }
        let mut moved = self.feed.moved.subscribe();
        while !session.can_release(|version| self.others_acked(version)) {
            tokio::select! {
                () = self.wake.notified() => return,
                // The sender lives as long as the feed.
                _ = moved.changed() => {}
            }
        }
    }

    /// Returns the snapshot for the next message. The caller must then call [`Self::sent`].
    pub(super) fn snapshot(&self) -> FeedSnapshot {
        let mut state = self.feed.lock();
        state.acked.start_message(self.node, self.session);
        let listener = state.listeners.get_mut(&self.node);
        let listener = listener.filter(|listener| listener.session == self.session);
        let membership = listener.is_some_and(|listener| std::mem::take(&mut listener.membership));
        FeedSnapshot { store: state.store.clone(), catalog: state.catalog.clone(), membership }
    }

    /// Records that the message was sent with `sequence`, or that it was empty (`None`).
    pub(super) fn sent(&self, sequence: Option<u64>) {
        self.feed.change(|acked| acked.sent(self.node, self.session, sequence));
    }

    /// Returns whether all other nodes have applied commit `version`.
    pub(super) fn others_acked(&self, version: u64) -> bool {
        self.feed.lock().acked.others_acked(version, self.node)
    }
}

/// Publishes each commit to the feed. Starts over after a snapshot or missed commits.
async fn follow(raft: PublishedState, feed: Arc<Feed>) {
    let all_nodes = AffectedNodes { all: true, nodes: BTreeSet::new() };
    let mut catalog = Catalog::default();
    loop {
        let (store, mut commits) = raft.subscribe();
        catalog.resync(&store);
        feed.publish(store, &catalog, &all_nodes, &all_nodes);

        loop {
            match commits.recv().await {
                Ok(commit) if commit.from_snapshot => break,
                Ok(commit) => {
                    let assignments = catalog.observe(&commit.store, &commit.events);
                    let membership = node_membership::touched_by(&commit.events);
                    feed.publish(commit.store, &catalog, &assignments, &membership);
                }
                Err(RecvError::Lagged(_)) => break,
                Err(RecvError::Closed) => return,
            }
        }
    }
}
