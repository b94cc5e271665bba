//! The work that all watches of a manager share: batching commits, computing counts and
//! reservations, and confirming the quorum. It runs only while a watch is open.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shoal_core::store::Store;
use shoal_core::view::RaftGroup;
use shoal_core::watch::Subject;
use shoal_lock::Mutex;
use shoal_proto::v1::{ObjectKind, WatchEvent};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::linearizable_read::{QUORUM_CHECK_INTERVAL, barrier};
use crate::raft::Raft;

/// Minimum time between two frames.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Interval for detecting changes of the leader and the voters, which are not commits.
const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A state of the cluster, and its difference from the previous frame.
#[derive(Default)]
pub(super) struct Frame {
    pub(super) number: u64,
    pub(super) store: Store,
    pub(super) previous_store: Store,
    /// The subjects that differ from the previous frame, or `None` if they are unknown.
    pub(super) changed: Option<BTreeSet<Subject>>,
    /// For each kind, the number of the last frame in which one of its objects has changed.
    last_changes: BTreeMap<ObjectKind, u64>,
    group: RaftGroup,
    /// The events of the changed subjects that are costly to compute.
    computed: BTreeMap<Subject, WatchEvent>,
}

impl Frame {
    fn next(&self, raft: &Raft) -> Self {
        let (store, group) = (raft.store(), raft.group());
        let mut computed = BTreeMap::new();
        let mut changed = raft.changed_since(self.store.version(), &store);
        if let Some(changed) = &mut changed {
            changed.retain(|&subject| {
                if !subject.is_computed() {
                    return true;
                }
                let event = subject.event(&store, &group, false);
                let differs = event != self.event(subject, false);
                computed.insert(subject, event);
                differs
            });
        }

        let number = self.number + 1;
        let mut last_changes = self.last_changes.clone();
        // Responses show the leader and the voters as properties of the nodes.
        let of_group = (group != self.group).then_some(ObjectKind::Node);
        for kind in store.changed_kinds(&self.store).into_iter().chain(of_group) {
            last_changes.insert(kind, number);
        }

        let previous_store = self.store.clone();
        Self { number, store, previous_store, changed, last_changes, group, computed }
    }

    /// Returns the kinds of the objects that have changed since the frame with `number`.
    pub(super) fn kinds_changed_since(&self, number: u64) -> Vec<ObjectKind> {
        let changed = self.last_changes.iter().filter(|(_, last)| **last > number);
        changed.map(|(kind, _)| *kind).collect()
    }

    pub(super) fn event(&self, subject: Subject, omit_task_spec: bool) -> WatchEvent {
        let computed = self.computed.get(&subject).cloned();
        computed.unwrap_or_else(|| subject.event(&self.store, &self.group, omit_task_spec))
    }
}

/// Publishes frames and the results of quorum checks until it is dropped.
pub(super) struct Feed {
    pub(super) frames: watch::Receiver<Arc<Frame>>,
    pub(super) quorum: watch::Receiver<Result<(), Status>>,
    tasks: [JoinHandle<()>; 2],
}

impl Feed {
    fn start(raft: &Raft) -> Self {
        let first = Frame { store: raft.store(), group: raft.group(), ..Frame::default() };
        let (frame_sender, frames) = watch::channel(Arc::new(first));
        let (quorum_sender, quorum) = watch::channel(Ok(()));
        let tasks = [
            shoal_spawn::task(publish_frames(raft.clone(), frame_sender)),
            shoal_spawn::task(check_quorum(raft.clone(), quorum_sender)),
        ];
        Self { frames, quorum, tasks }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// The manager's feed, if any watch is open.
#[derive(Default)]
pub(in crate::api) struct SharedFeed(Mutex<Weak<Feed>>);

impl SharedFeed {
    pub(super) fn get_or_start(&self, raft: &Raft) -> Arc<Feed> {
        let mut shared = self.0.lock();
        let feed = shared.upgrade().unwrap_or_else(|| Arc::new(Feed::start(raft)));
        *shared = Arc::downgrade(&feed);
        feed
    }
}

/// Publishes a frame after each change, until Raft stops.
async fn publish_frames(raft: Raft, frames: watch::Sender<Arc<Frame>>) {
    loop {
        let last = Arc::clone(&frames.borrow());
        let index = last.store.version();
        let committed = raft.store_until(|store| store.version() != index);
        match timeout(GROUP_POLL_INTERVAL, committed).await {
            Ok(false) => return,
            Err(_) if raft.group() == last.group => continue,
            // There is a new commit, or the Raft group has changed.
            Ok(true) | Err(_) => {}
        }
        let raft = raft.clone();
        let Ok(frame) = spawn_blocking(move || last.next(&raft)).await else { return };
        frames.send_replace(Arc::new(frame));
        sleep(BATCH_INTERVAL).await;
    }
}

async fn check_quorum(raft: Raft, results: watch::Sender<Result<(), Status>>) {
    loop {
        sleep(QUORUM_CHECK_INTERVAL).await;
        if results.send(barrier(&raft).await.map(drop)).is_err() {
            return;
        }
    }
}
