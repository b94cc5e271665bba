//! Publishes the Raft thread's store, leadership state and commits to the rest of the process.
//!
//! Commits are broadcast under the same lock that guards the store, so there is no gap or overlap
//! between a subscriber's initial store and its first commit.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_core::store::Store;
use shoal_core::watch::{Journal, Subject};
use shoal_lock::Mutex;
use shoal_spawn::sync::Modify as _;
use tokio::sync::{broadcast, watch};

use super::{Commit, Leadership, Members, Status};

/// Maximum number of commits by which a subscriber can lag before it must resubscribe. The channel
/// allocates all its slots at once, so commits are boxed.
const COMMIT_BACKLOG: usize = 4096;

#[derive(Debug, Clone)]
struct State {
    store: Store,
    leadership: Leadership,
    status: Status,
    members: Members,
}

/// The sending half, owned by the Raft thread. Dropping it clears the leader and closes the commit
/// channel.
pub(super) struct Publisher {
    state: watch::Sender<State>,
    /// A separate channel for leadership changes, so that commits do not wake its thousands of
    /// waiters.
    leadership: watch::Sender<Leadership>,
    commits: broadcast::Sender<Box<Commit>>,
    journal: Arc<Mutex<Journal>>,
}

/// A cloneable read handle to the state published by the Raft thread.
#[derive(Clone)]
pub struct PublishedState {
    state: watch::Receiver<State>,
    leadership: watch::Receiver<Leadership>,
    /// Weak, so that the channel closes with its publisher.
    commits: broadcast::WeakSender<Box<Commit>>,
    journal: Arc<Mutex<Journal>>,
}

pub(super) fn channel(store: Store, status: Status) -> (Publisher, PublishedState) {
    let leadership = Leadership::Follower { leader: None };
    let journal = Arc::new(Mutex::new(Journal::new(&store)));
    let (state, receiver) =
        watch::channel(State { store, leadership, status, members: Members::default() });
    let (leadership_tx, leadership_rx) = watch::channel(leadership);
    let (commits, _) = broadcast::channel(COMMIT_BACKLOG);
    let published = PublishedState {
        state: receiver,
        leadership: leadership_rx,
        commits: commits.downgrade(),
        journal: Arc::clone(&journal),
    };
    (Publisher { state, leadership: leadership_tx, commits, journal }, published)
}

impl Publisher {
    pub(super) fn commit(&self, commit: &Commit) {
        // The journal must cover every store that a reader can obtain.
        let mut journal = self.journal.lock();
        match commit.from_snapshot {
            true => *journal = Journal::new(&commit.store),
            false => journal.record(&commit.store, &commit.events),
        }
        drop(journal);
        self.state.modify(|state| {
            state.store = commit.store.clone();
            // Sending fails only if there are no subscribers.
            let _ = self.commits.send(Box::new(commit.clone()));
        });
    }

    pub(super) fn members(&self, members: &Members) {
        self.state.modify_if(|state| {
            let changed = state.members != *members;
            if changed {
                state.members = members.clone();
            }
            changed
        });
    }

    pub(super) fn status(&self, leadership: Leadership, status: Status) {
        self.state.modify_if(|state| {
            let changed = state.leadership != leadership || state.status != status;
            state.leadership = leadership;
            state.status = status;
            changed
        });
        self.set_leadership(leadership);
    }

    fn set_leadership(&self, now: Leadership) {
        self.leadership.modify_if(|leadership| {
            let changed = *leadership != now;
            *leadership = now;
            changed
        });
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.state.modify(|state| {
            state.leadership = Leadership::Follower { leader: None };
            state.status.leader = 0;
        });
        self.set_leadership(Leadership::Follower { leader: None });
    }
}

impl PublishedState {
    /// Returns the store as of the last applied entry.
    #[must_use]
    pub fn store(&self) -> Store {
        self.state.borrow().store.clone()
    }

    /// Returns this member's Raft status, for diagnostics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.state.borrow().status
    }

    /// Returns the members of the Raft group.
    #[must_use]
    pub fn members(&self) -> Members {
        self.state.borrow().members.clone()
    }

    /// Returns this member's leadership state.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        self.state.borrow().leadership
    }

    pub(super) fn changed_since(&self, index: u64, store: &Store) -> Option<BTreeSet<Subject>> {
        let entries = self.journal.lock().entries(index, store)?;
        Some(Journal::expand(entries, store))
    }

    /// Waits until `done` accepts the leadership state. Returns `false` if Raft stops first.
    pub(super) async fn leadership_until(&self, done: impl Fn(Leadership) -> bool) -> bool {
        let mut leadership = self.leadership.clone();
        leadership.wait_for(|leadership| done(*leadership)).await.is_ok()
    }

    /// Waits until `done` accepts the store. Returns `false` if Raft stops first.
    pub(super) async fn store_until(&self, done: impl Fn(&Store) -> bool) -> bool {
        let mut state = self.state.clone();
        state.wait_for(|state| done(&state.store)).await.is_ok()
    }

    /// Returns the current store and a receiver that yields each later commit exactly once.
    #[must_use]
    pub fn subscribe(&self) -> (Store, broadcast::Receiver<Box<Commit>>) {
        let state = self.state.borrow();
        let receiver = match self.commits.upgrade() {
            Some(commits) => commits.subscribe(),
            // Raft has stopped, so return a closed channel.
            None => broadcast::channel(1).1,
        };
        (state.store.clone(), receiver)
    }
}
